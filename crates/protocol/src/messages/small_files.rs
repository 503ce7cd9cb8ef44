//! Files that are opened to be read, most of them small: a compiler's headers, a linker's objects.
//!
//! Home describes such a file in the answer to the call that opens it: whether it is *plain*, so
//! that closing it has no effect on other processes, its status, and all of its content if that is
//! short. So the guest reads it without asking, and closes it without waiting: home is notified of
//! both with the next call ([`Front`]), or a moment later ([`Owed`]).

use zerocopy::little_endian::{I32, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::error::LaneError;
use crate::messages::prefetch::piece;

/// Longest content that is sent unasked, in bytes.
pub const CONTENT_BYTES_MAX: usize = 32 << 10;
/// Length of `struct stat` on x86-64.
pub const STATUS_BYTES: usize = 144;

const CLOSES: u32 = 1;
const LOOKS_AT_KIND: u32 = 2;
const LOOKS_INSIDE: u32 = 4;
const LOOKS_AGAIN: u32 = 8;

/// How much home is to tell of the file that a call opens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Look {
    /// Nothing.
    #[default]
    No,
    /// Whether it is plain, and its status.
    Kind,
    /// That, and its content if it is short.
    Content,
    /// The same, of the file that the call reads or writes, as it is afterwards.
    Again,
}

/// Front of a payload of kind [`Calls`](crate::Kind::Calls).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Front {
    /// Descriptor that is to be closed before the call, 0 or more.
    pub closes: Option<i32>,
    /// What home is to tell of the call's file.
    pub look: Look,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct FrontBytes {
    fd: I32,
    flags: U32,
}

impl Front {
    /// Appends it to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        let closes = if self.closes.is_some() { CLOSES } else { 0 };
        let looks = match self.look {
            Look::No => 0,
            Look::Kind => LOOKS_AT_KIND,
            Look::Content => LOOKS_INSIDE,
            Look::Again => LOOKS_AGAIN,
        };
        let bytes = FrontBytes {
            fd: self.closes.unwrap_or(0).into(),
            flags: (closes | looks).into(),
        };
        out.extend_from_slice(bytes.as_bytes());
    }

    /// The front, and what is behind it.
    ///
    /// # Errors
    /// [`Refused`](LaneError::Refused): drop the lane it came on.
    pub fn decode(payload: &[u8]) -> Result<(Front, &[u8]), LaneError> {
        let (bytes, rest) = FrontBytes::ref_from_prefix(payload)
            .map_err(|_| LaneError::Refused("calls without a front"))?;
        let (fd, flags) = (bytes.fd.get(), bytes.flags.get());
        let look = match (flags & !CLOSES, fd) {
            (0, 0..) => Look::No,
            (LOOKS_AT_KIND, 0..) => Look::Kind,
            (LOOKS_INSIDE, 0..) => Look::Content,
            (LOOKS_AGAIN, 0..) => Look::Again,
            _ => return Err(LaneError::Refused("a malformed front of calls")),
        };
        let front = Front {
            closes: (flags & CLOSES != 0).then_some(fd),
            look,
        };
        Ok((front, rest))
    }
}

/// Payload of a frame of kind [`Owed`](crate::Kind::Owed): what the guest has done to a descriptor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Owed {
    /// The descriptor, 0 or more.
    pub fd: i32,
    /// Position, 0 or more, that the guest has set first.
    pub seeks: Option<i32>,
    /// Bytes that the guest has read: the position moves by this number.
    pub consumed: u32,
    /// Value that the guest has given the descriptor's flag `FD_CLOEXEC`.
    pub closes_on_exec: Option<bool>,
    /// Whether the guest has closed the file.
    pub closes: bool,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct OwedBytes {
    fd: I32,
    consumed: U32,
    closes: U32,
    /// Negative: none.
    seeks: I32,
    /// Negative: none.
    closes_on_exec: I32,
}

impl Owed {
    /// Appends it to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        let bytes = OwedBytes {
            fd: self.fd.into(),
            consumed: self.consumed.into(),
            closes: u32::from(self.closes).into(),
            seeks: self.seeks.unwrap_or(-1).into(),
            closes_on_exec: self.closes_on_exec.map_or(-1, i32::from).into(),
        };
        out.extend_from_slice(bytes.as_bytes());
    }

    /// # Errors
    /// [`Refused`](LaneError::Refused): drop the lane it came on.
    pub fn decode(payload: &[u8]) -> Result<Owed, LaneError> {
        let malformed = LaneError::Refused("malformed words about a descriptor");
        let Ok(bytes) = OwedBytes::ref_from_bytes(payload) else {
            return Err(malformed);
        };
        let (fd, closes) = (bytes.fd.get(), bytes.closes.get());
        if fd < 0 || closes > 1 || bytes.consumed.get() as usize > CONTENT_BYTES_MAX {
            return Err(malformed);
        }
        Ok(Owed {
            fd,
            consumed: bytes.consumed.get(),
            closes: closes == 1,
            seeks: Some(bytes.seeks.get()).filter(|at| *at >= 0),
            closes_on_exec: u32::try_from(bytes.closes_on_exec.get())
                .ok()
                .map(|flag| flag != 0),
        })
    }
}

/// Home's description of a plain file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plain<'a> {
    /// Its `struct stat`.
    pub status: &'a [u8; STATUS_BYTES],
    /// Position of the descriptor.
    pub position: u32,
    /// Its whole content, if that is short and in memory.
    pub content: Option<&'a [u8]>,
}

impl<'a> Plain<'a> {
    /// Appends the description with its length, as a part of [`Results`](crate::Kind::Results). `None`: the file may
    /// be anything.
    pub fn push(plain: Option<Plain<'_>>, out: &mut Vec<u8>) {
        crate::messages::prefetch::push_data(out, |out| {
            let Some(plain) = plain else { return };
            out.extend_from_slice(plain.status);
            out.extend_from_slice(&plain.position.to_le_bytes());
            out.push(plain.content.is_some().into());
            out.extend_from_slice(plain.content.unwrap_or_default());
        });
    }

    /// Decodes the description and returns the bytes behind it.
    ///
    /// # Errors
    /// [`Refused`](LaneError::Refused): drop the lane it came on.
    pub fn decode(bytes: &'a [u8]) -> Result<(Option<Plain<'a>>, &'a [u8]), LaneError> {
        let (piece, rest) = piece(bytes, STATUS_BYTES + 5 + CONTENT_BYTES_MAX)?;
        let parts = || {
            let (status, piece) = piece.split_first_chunk()?;
            let (position, piece) = piece.split_first_chunk()?;
            let content = match piece {
                [0] => None,
                [1, content @ ..] => Some(content),
                _ => return None,
            };
            Some(Plain {
                status,
                position: u32::from_le_bytes(*position),
                content,
            })
        };
        match parts() {
            None if !piece.is_empty() => Err(LaneError::Refused("malformed words about a file")),
            plain => Ok((plain, rest)),
        }
    }

    /// Length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        u64::from_le_bytes(self.status.as_chunks().0[6])
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test ends at the first failure")]
mod tests {
    use super::*;

    #[test]
    fn both_ways_and_back() {
        for (closes, look) in [
            (None, Look::Kind),
            (Some(0), Look::No),
            (None, Look::Again),
            (Some(i32::MAX), Look::Content),
        ] {
            let front = Front { closes, look };
            let mut bytes = Vec::new();
            front.encode(&mut bytes);
            bytes.push(7);
            assert_eq!(Front::decode(&bytes).unwrap(), (front, &[7][..]));
        }
        for (consumed, closes) in [(0, true), (CONTENT_BYTES_MAX as u32, false)] {
            let owed = Owed {
                fd: 9,
                seeks: closes.then_some(i32::MAX),
                consumed,
                closes_on_exec: (!closes).then_some(false),
                closes,
            };
            let mut bytes = Vec::new();
            owed.encode(&mut bytes);
            assert_eq!(Owed::decode(&bytes).unwrap(), owed);
            assert!(Owed::decode(&bytes[1..]).is_err());
        }
        let long = vec![5; CONTENT_BYTES_MAX];
        for plain in [None, plain(None), plain(Some(b"")), plain(Some(&long))] {
            let mut bytes = Vec::new();
            Plain::push(plain, &mut bytes);
            bytes.push(7);
            assert_eq!(Plain::decode(&bytes).unwrap(), (plain, &[7][..]));
        }
    }

    fn plain(content: Option<&[u8]>) -> Option<Plain<'_>> {
        Some(Plain {
            status: &[3; STATUS_BYTES],
            position: 77,
            content,
        })
    }

    #[test]
    fn nonsense_is_refused() {
        assert!(Front::decode(&[0; 7]).is_err());
        assert!(Front::decode(&[0xff; 8]).is_err());
        assert!(Owed::decode(&[0xff; 20]).is_err());
        let mut bytes = Vec::new();
        Plain::push(plain(Some(&vec![0; CONTENT_BYTES_MAX + 1])), &mut bytes);
        assert!(Plain::decode(&bytes).is_err());
        assert!(Plain::decode(&[2, 0, 0, 0, 0, 0]).is_err());
    }
}
