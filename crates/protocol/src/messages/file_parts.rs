//! Parts of mapped files, which a host fetches: [`Kind::FetchFile`].

use std::fs::File;
use std::os::unix::fs::FileExt;

use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::{Fixed, Kind, LaneError, Sender};

/// Most bytes of a file in one answer.
pub const PART_BYTES_MAX: u32 = 512 * 1024;

/// A request for a part of a file. The answer is shorter where the file ends or cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C, packed)]
pub struct Part {
    /// Digest with which home has described the file.
    pub digest: [u8; 32],
    /// First byte.
    pub offset: u64,
    /// Length, at most [`PART_BYTES_MAX`].
    pub bytes: u32,
}

impl Part {
    /// Answers `request` with this part of `file`.
    ///
    /// # Errors
    /// The lane's.
    pub fn send(&self, file: &File, sender: &mut Sender, request: u64) -> Result<(), LaneError> {
        let out = sender.begin_sized(self.bytes as usize);
        // A failed read is an empty part: the host sees that the file is short.
        let bytes = file
            .read_at(&mut out[crate::PAYLOAD_START..], self.offset)
            .unwrap_or(0);
        out.truncate(crate::PAYLOAD_START + bytes);
        sender.send_packed(Kind::FilePart, request)
    }
}

impl Fixed for Part {
    const MALFORMED: &str = "no part of a file";

    fn decode(payload: &[u8]) -> Result<Part, LaneError> {
        match Part::read_from_bytes(payload) {
            Ok(part) if part.bytes <= PART_BYTES_MAX => Ok(part),
            _ => Err(LaneError::Refused(Self::MALFORMED)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_and_bounded_requests_are_read() {
        for (bytes, is_read) in [
            (0, true),
            (PART_BYTES_MAX, true),
            (PART_BYTES_MAX + 1, false),
        ] {
            let part = Part {
                digest: [7; 32],
                offset: 1 << 40,
                bytes,
            };
            let mut payload = Vec::new();
            part.encode(&mut payload);
            assert_eq!(Part::decode(&payload).ok(), is_read.then_some(part));
            assert!(Part::decode(&payload[1..]).is_err());
        }
    }
}
