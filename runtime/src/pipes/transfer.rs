//! A plain read or write, and its memory in the guest.

use syscalls::memory::GuestMemory;
use syscalls::wire::USER_END;
use zerocopy::IntoBytes;

/// Most parts of a vector, and most bytes of a part. Home deals with more.
const PARTS_MAX: usize = 8;
const PART_BYTES_MAX: u64 = 128 << 20;

/// A call of read(2), write(2), readv(2) or writev(2).
pub(crate) struct Transfer<'a> {
    pub(crate) writes: bool,
    /// Length of all parts; not 0.
    pub(crate) bytes: usize,
    /// Address and length of each.
    parts: [[u64; 2]; PARTS_MAX],
    memory: &'a dyn GuestMemory,
}

impl<'a> Transfer<'a> {
    /// Describes a call, if it is one of these with usual arguments.
    pub(crate) fn of(
        nr: u32,
        &[_, at, count, ..]: &[u64; 6],
        memory: &'a dyn GuestMemory,
    ) -> Option<Transfer<'a>> {
        let mut parts = [[0; 2]; PARTS_MAX];
        match i64::from(nr) {
            libc::SYS_read | libc::SYS_write => parts[0] = [at, count],
            libc::SYS_readv | libc::SYS_writev => {
                let vector = parts.get_mut(..count as usize)?;
                memory.read(at, vector.as_mut_bytes()).ok()?;
            }
            _ => return None,
        }
        let length = |&[at, bytes]: &[u64; 2]| {
            (bytes <= PART_BYTES_MAX && at <= USER_END - bytes).then_some(bytes as usize)
        };
        Some(Transfer {
            writes: matches!(i64::from(nr), libc::SYS_write | libc::SYS_writev),
            bytes: parts
                .iter()
                .map(length)
                .sum::<Option<usize>>()
                .filter(|bytes| *bytes > 0)?,
            parts,
            memory,
        })
    }

    /// Returns address and length of what follows `offset` in its part.
    fn place(&self, offset: usize) -> Option<(u64, usize)> {
        let mut offset = offset as u64;
        for [at, bytes] in self.parts {
            if offset < bytes {
                return Some((at + offset, (bytes - offset) as usize));
            }
            offset -= bytes;
        }
        None
    }

    /// Copies out of the guest, from `offset` on. `None`: the memory is bad.
    pub(super) fn fetch(&self, mut offset: usize, mut into: &mut [u8]) -> Option<()> {
        while !into.is_empty() {
            let (at, bytes) = self.place(offset)?;
            let bytes = bytes.min(into.len());
            self.memory.read(at, into.split_off_mut(..bytes)?).ok()?;
            offset += bytes;
        }
        Some(())
    }

    /// Copies into the guest, from `offset` on. `None`: the memory is bad.
    pub(super) fn store(&self, mut offset: usize, mut data: &[u8]) -> Option<()> {
        while !data.is_empty() {
            let (at, bytes) = self.place(offset)?;
            let bytes = bytes.min(data.len());
            self.memory.write(at, data.split_off(..bytes)?).ok()?;
            offset += bytes;
        }
        Some(())
    }
}
