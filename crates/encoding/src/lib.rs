//! Values as bytes, on the wire and in files. Only this crate knows bincode, whose format users have stored.
#![forbid(unsafe_code)]

use bincode::config::standard;
use bincode::error::DecodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Appends a `value` to `out`.
///
/// # Errors
/// Its type has no encoding, as a sequence of unknown length.
pub fn encode(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), String> {
    let encoded = bincode::serde::encode_into_std_write(value, out, standard());
    encoded.map(drop).map_err(|error| error.to_string())
}

/// Takes the first value from `bytes`. It may claim `BYTES_MAX` of memory.
///
/// # Errors
/// It is malformed, or too large.
pub fn decode<T: DeserializeOwned, const BYTES_MAX: usize>(bytes: &mut &[u8]) -> Result<T, String> {
    let decoded = bincode::serde::decode_from_slice(bytes, standard().with_limit::<BYTES_MAX>());
    let (value, taken) = decoded.map_err(|error| match error {
        DecodeError::OtherString(why) => why,
        other => other.to_string(),
    })?;
    *bytes = &bytes[taken..];
    Ok(value)
}

/// The same for a value that fills `bytes`.
///
/// # Errors
/// Also if bytes are left.
pub fn decode_all<T: DeserializeOwned, const BYTES_MAX: usize>(
    mut bytes: &[u8],
) -> Result<T, String> {
    let value = decode::<T, BYTES_MAX>(&mut bytes)?;
    match bytes.len() {
        0 => Ok(value),
        left => Err(format!("{left} bytes too long")),
    }
}
