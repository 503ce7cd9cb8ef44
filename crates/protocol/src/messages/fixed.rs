//! Messages of a fixed size, which travel as they are laid out in memory.

use zerocopy::little_endian::U64;
use zerocopy::{Immutable, IntoBytes, TryFromBytes};

use crate::LaneError;

/// Such a message.
pub trait Fixed: TryFromBytes + IntoBytes + Immutable + Sized {
    /// Why other bytes are refused.
    const MALFORMED: &'static str;

    /// Appends the message to a payload.
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    /// Reads a message that fills `payload` exactly.
    ///
    /// # Errors
    /// [`Refused`](LaneError::Refused): drop the lane it came on.
    fn decode(payload: &[u8]) -> Result<Self, LaneError> {
        Self::try_read_from_bytes(payload).map_err(|_| LaneError::Refused(Self::MALFORMED))
    }

    /// Reads the message at the start of `payload`, and returns the bytes behind it too.
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    fn decode_front(payload: &[u8]) -> Result<(Self, &[u8]), LaneError> {
        Self::try_read_from_prefix(payload).map_err(|_| LaneError::Refused(Self::MALFORMED))
    }
}

/// A payload that is one number.
pub type Number = U64;

impl Fixed for Number {
    const MALFORMED: &str = "a frame without its number";
}
