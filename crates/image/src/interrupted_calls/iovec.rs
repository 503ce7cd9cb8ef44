//! Pieces of memory for readv(2), writev(2), sendmsg(2) and recvmsg(2), and the rest of them after a
//! part was moved.

use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

/// Reads the program's memory; returns whether it could read all bytes.
pub type Read<'a> = &'a dyn Fn(u64, &mut [u8]) -> bool;

/// Most bytes that the kernel writes in one call, write(2).
pub(crate) const WRITE_BYTES_MAX: u64 = 0x7fff_f000;
/// Most pieces of one call (UIO_MAXIOV).
const PIECES_MAX: u64 = 1024;
/// Bytes of a `struct msghdr`.
pub(crate) const HEADER_BYTES: usize = size_of::<Header>();

/// `struct msghdr`.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Header {
    name: [u64; 2],
    pieces_at: u64,
    count: u64,
    control_at: u64,
    control_bytes: u64,
    flags: u64,
}

/// Pieces of memory that a call reads or writes.
pub(crate) struct Vectors {
    /// `None`: the call has none.
    header: Option<Header>,
    /// Address and length of each piece.
    pieces: Vec<[u64; 2]>,
}

impl Vectors {
    /// Reads the pieces of a call; `None` if the memory cannot be read.
    pub(crate) fn of(nr: u32, args: &[u64; 6], read: Read) -> Option<Vectors> {
        let (header, at, count) = match i64::from(nr) {
            libc::SYS_writev
            | libc::SYS_pwritev2
            | libc::SYS_readv
            | libc::SYS_preadv
            | libc::SYS_preadv2 => (None, args[1], args[2]),
            libc::SYS_sendmsg | libc::SYS_recvmsg => {
                let mut header = Header::new_zeroed();
                read(args[1], header.as_mut_bytes()).then_some(())?;
                (Some(header), header.pieces_at, header.count)
            }
            _ => return None,
        };
        if count > PIECES_MAX {
            return None;
        }
        let mut pieces = vec![[0u64; 2]; count as usize];
        read(at, pieces.as_mut_bytes()).then_some(Vectors { header, pieces })
    }

    /// Whether a message has control data, or room for them.
    pub(crate) fn has_control(&self) -> bool {
        self.header.is_some_and(|header| header.control_at != 0)
    }

    /// Returns the most bytes that the kernel reads or writes.
    pub(crate) fn bytes(&self) -> u64 {
        let lengths = self.pieces.iter().map(|[_, length]| *length);
        lengths.fold(0, u64::saturating_add).min(WRITE_BYTES_MAX)
    }

    /// Removes the first `done` bytes, and the control data, which was sent with them.
    pub(crate) fn skip(&mut self, done: u64) {
        self.keep(done, self.bytes().saturating_sub(done));
    }

    /// As [`Self::skip`], and keeps at most `room` bytes.
    pub(crate) fn keep(&mut self, mut skipped: u64, mut room: u64) {
        for [at, length] in &mut self.pieces {
            let here = skipped.min(*length);
            skipped -= here;
            *at = at.wrapping_add(here);
            *length = (*length - here).min(room);
            room -= *length;
        }
        self.pieces.retain(|[_, length]| *length > 0);
        if let Some(header) = &mut self.header {
            header.control_bytes = 0;
        }
    }

    /// Changes the arguments of a call to these pieces. Returns the bytes to write to the program's
    /// memory first, and their address; they end at `below` or earlier.
    pub(crate) fn give(mut self, args: &mut [u64; 6], below: u64) -> Option<(u64, Vec<u8>)> {
        let header_bytes = self.header.map_or(0, |_| HEADER_BYTES);
        let bytes = header_bytes + self.pieces.as_bytes().len();
        let start = below.checked_sub(bytes as u64)? & !15;
        let pieces_at = start + header_bytes as u64;
        let count = self.pieces.len() as u64;
        args[1] = start;
        match &mut self.header {
            Some(header) => (header.pieces_at, header.count) = (pieces_at, count),
            None => args[2] = count,
        }
        let header = self.header.as_slice().as_bytes();
        Some((start, [header, self.pieces.as_bytes()].concat()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_are_skipped() {
        let pieces = [[0x1000u64, 10], [0x2000, 20], [0x3000, 30]];
        let read = |at: u64, into: &mut [u8]| {
            let bytes = pieces.map(|piece| piece.map(u64::to_ne_bytes)).concat();
            into.copy_from_slice(bytes.as_flattened());
            at == 0x500
        };
        let nr = libc::SYS_writev as u32;
        let mut args = [1, 0x500, 3, 0, 0, 0];
        let mut vectors = Vectors::of(nr, &args, &read).expect("readable vectors");
        assert_eq!(vectors.bytes(), 60);
        vectors.skip(15);
        let (at, bytes) = vectors.give(&mut args, 0x8008).expect("room");
        assert_eq!((at, args[1], args[2]), (0x7fe0, 0x7fe0, 2));
        let rest = [[0x2005u64, 15], [0x3000, 30]].map(|piece| piece.map(u64::to_ne_bytes));
        assert_eq!(bytes, rest.concat().as_flattened());
        assert!(Vectors::of(nr, &[1, 0x600, 3, 0, 0, 0], &read).is_none());
        assert!(Vectors::of(nr, &[1, 0x500, 1025, 0, 0, 0], &read).is_none());
    }
}
