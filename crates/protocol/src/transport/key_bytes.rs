//! 32 bytes that are a secret or a key: from the kernel, and as text.

use std::io;

use ring::rand::{SecureRandom, SystemRandom};

/// 32 bytes from the kernel's random generator.
///
/// # Errors
/// It has none to give.
pub fn random_bytes() -> io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    match SystemRandom::new().fill(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => Err(io::Error::other("the kernel's random generator failed")),
    }
}

/// Reads exactly 64 hexadecimal digits of either case.
pub fn from_hex(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

/// 64 lower-case hexadecimal digits.
pub fn to_hex(bytes: &[u8; 32]) -> String {
    hex::encode(bytes)
}
