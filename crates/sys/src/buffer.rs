//! Buffers of bytes.

/// Gives a `buffer` so many `bytes`, of which the new ones are 0. Unless it is optimised for speed, `Vec::resize`
/// writes one byte at a time.
pub fn resize(buffer: &mut Vec<u8>, bytes: usize) {
    static ZEROS: [u8; 4096] = [0; 4096];
    buffer.truncate(bytes);
    buffer.reserve(bytes - buffer.len());
    while buffer.len() < bytes {
        buffer.extend_from_slice(&ZEROS[..ZEROS.len().min(bytes - buffer.len())]);
    }
}
