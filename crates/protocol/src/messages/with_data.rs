//! Frames that have a message and bulk data: the length of the message in four bytes, the message, the data.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::control;
use crate::LaneError;

/// Appends a message and its data to the payload of a frame.
///
/// # Errors
/// The message is too long.
pub fn encode<T: Serialize>(message: &T, data: &[u8], out: &mut Vec<u8>) -> Result<(), LaneError> {
    let start = out.len() + 4;
    out.extend_from_slice(&[0; 4]);
    control::encode(message, out)?;
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
    out.extend_from_slice(data);
    Ok(())
}

/// Splits the payload of a frame into its message and the data.
///
/// # Errors
/// The payload is malformed.
pub fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<(T, &[u8]), LaneError> {
    let parts = payload
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
    let (message, data) = parts.ok_or(LaneError::Refused("a message is cut short"))?;
    Ok((control::decode(message)?, data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::coherence::FromHost;

    #[test]
    fn a_message_keeps_its_data_and_a_cut_one_is_refused() {
        let message = FromHost::Give {
            object: u64::MAX,
            pages: 3..4,
            keeps: true,
        };
        let mut payload = Vec::new();
        assert!(encode(&message, b"data", &mut payload).is_ok());
        assert_eq!(decode(&payload).ok(), Some((message, &b"data"[..])));
        for length in 0..payload.len() - 4 {
            assert!(decode::<FromHost>(&payload[..length]).is_err());
        }
    }
}
