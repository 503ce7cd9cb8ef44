//! Payloads that hold several messages, each of which may be large.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Kind, LaneError, PAYLOAD_BYTES_MAX, PAYLOAD_START, Sender};

/// Bytes after which a frame is sent. One more message of a MiB and a half fits.
const FULL_BYTES: usize = 512 << 10;
/// Most messages in one frame: a decoded message may be much larger than its bytes.
const MESSAGES_MAX: usize = 4096;

/// Appends one message.
///
/// # Errors
/// Its type cannot be encoded.
pub fn encode<T: Serialize>(message: &T, out: &mut Vec<u8>) -> Result<(), LaneError> {
    encoding::encode(message, out)
        .map_err(|_| LaneError::Misuse("message of a type that cannot be encoded"))
}

/// Sends `messages` in as many frames as they need. The last frame has `number`, the others 0.
///
/// # Errors
/// The lane's.
pub fn send<T: Serialize>(
    sender: &mut Sender,
    kind: Kind,
    number: u64,
    messages: &[T],
) -> Result<(), LaneError> {
    let mut rest = messages;
    loop {
        let (out, mut count) = (sender.begin(), 0);
        while count < rest.len().min(MESSAGES_MAX) && out.len() < PAYLOAD_START + FULL_BYTES {
            encode(&rest[count], out)?;
            count += 1;
        }
        rest = &rest[count..];
        sender.send_packed(kind, if rest.is_empty() { number } else { 0 })?;
        if rest.is_empty() {
            return Ok(());
        }
    }
}

/// Decodes the messages that fill `payload`.
///
/// # Errors
/// [`Refused`](LaneError::Refused): drop the lane it came on.
pub fn decode<T: DeserializeOwned>(mut payload: &[u8]) -> Result<Vec<T>, LaneError> {
    let mut messages = Vec::new();
    while !payload.is_empty() {
        let decoded = encoding::decode::<T, { 4 * PAYLOAD_BYTES_MAX }>(&mut payload).ok();
        let decoded = decoded.filter(|_| messages.len() < MESSAGES_MAX);
        messages.push(decoded.ok_or(LaneError::Refused("a malformed batch"))?);
    }
    Ok(messages)
}
