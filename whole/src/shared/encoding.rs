//! Messages as bytes, on lanes, on local sockets and in files.

use protocol::LaneError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Most memory that one decoded message may claim.
const DECODED_BYTES_MAX: usize = 32 << 20;

/// Appends a message to `out`.
pub fn encode(message: &impl Serialize, out: &mut Vec<u8>) {
    // It fails only for types that have no length, and there are none among the messages.
    let _ = encoding::encode(message, out);
}

/// Takes the first message from `bytes`.
///
/// # Errors
/// It is malformed.
pub fn decode<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, LaneError> {
    encoding::decode::<T, DECODED_BYTES_MAX>(bytes)
        .or(Err(LaneError::Refused("a malformed message")))
}

/// Returns the messages of the next frame.
///
/// # Errors
/// The lane has ended, or the frame is malformed.
pub fn receive<T: DeserializeOwned>(
    receiver: &mut protocol::Receiver,
) -> Result<Vec<T>, LaneError> {
    let frame = receiver.recv()?;
    if frame.kind != protocol::Kind::Whole {
        return Err(LaneError::Refused("a frame of another kind"));
    }
    let mut rest = frame.payload;
    std::iter::from_fn(|| (!rest.is_empty()).then(|| decode(&mut rest))).collect()
}
