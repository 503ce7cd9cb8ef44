//! Compression of large payloads (LZ4 blocks), where that makes them arrive sooner.
//!
//! That depends on the connection and on the content, and both change. So three figures are
//! measured as frames are sent: the time to transfer a byte, the time to compress it, and the
//! remaining size.
//!
//! A compressed payload is its original length, four bytes, little-endian, then one block. The
//! length of the record reveals how well the content compresses to whoever sees the connection:
//! only payloads sent with [`send_packed`](crate::Sender::send_packed) are compressed, memory of
//! processes and content of files.

use std::time::Duration;

use lz4_flex::block::{
    CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size,
};

use crate::error::LaneError;
use crate::transport::frame::PAYLOAD_BYTES_MAX;

/// Bit in the kind of a header: its payload is packed.
pub(crate) const PACKED: u16 = 1 << 15;
/// Smaller payloads are not worth it.
pub(crate) const PAYLOAD_BYTES_MIN: usize = 16 * 1024;
/// After a try that did not pay, one in this many frames is tried all the same.
const FRAMES_BETWEEN_TRIES: u32 = 32;
/// Time to decompress a byte, as a part of the time to compress it.
const UNPACKING: f64 = 0.5;
/// Weight of what was just measured, against what was measured before.
const WEIGHT: f64 = 0.25;

const LENGTH_BYTES: usize = 4;

/// Measurements of one direction of a connection: all in nanoseconds a byte, but for `left`.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Measured {
    /// To encrypt and send; of what travels.
    sending: f64,
    /// To pack.
    packing: f64,
    /// Compressed size of a byte, in bytes.
    left: f64,
}

impl Measured {
    fn pays(&self) -> bool {
        let packed = self.packing * (1.0 + UNPACKING) + self.left * self.sending;
        packed < self.sending
    }
}

/// Decides which payloads of one direction are packed, and packs them.
pub(crate) struct Packer {
    measured: Option<Measured>,
    /// Frames since one was packed.
    plain: u32,
    table: CompressTable,
    packed: Vec<u8>,
}

impl Packer {
    pub(crate) fn new() -> Packer {
        Packer {
            measured: None,
            plain: 0,
            table: CompressTable::default(),
            packed: Vec::new(),
        }
    }

    /// Whether the next payload, of [`PAYLOAD_BYTES_MIN`] or more, is to be packed.
    pub(crate) fn wants(&mut self) -> bool {
        let pays = self.measured.is_none_or(|measured| measured.pays());
        self.plain = match pays || self.plain >= FRAMES_BETWEEN_TRIES {
            true => 0,
            false => self.plain + 1,
        };
        self.plain == 0
    }

    /// Packs what is in `buffer` from `start` on, unless nothing is gained by that. Returns whether
    /// it is packed.
    pub(crate) fn pack(&mut self, buffer: &mut Vec<u8>, start: usize) -> bool {
        let begun = std::time::Instant::now();
        let payload = &buffer[start..];
        let bytes = payload.len();
        let room = start + LENGTH_BYTES + get_maximum_output_size(bytes);
        self.packed.resize(room, 0);
        let at = start + LENGTH_BYTES;
        let block = compress_into_with_table(payload, &mut self.packed[at..], &mut self.table)
            .unwrap_or(bytes);
        let packed_bytes = LENGTH_BYTES + block;
        let left = packed_bytes as f64 / bytes as f64;
        self.note_packed(begun.elapsed(), bytes, left);
        if packed_bytes >= bytes {
            return false;
        }
        // At most PAYLOAD_BYTES_MAX.
        self.packed[start..at].copy_from_slice(&(bytes as u32).to_le_bytes());
        self.packed.truncate(at + block);
        std::mem::swap(buffer, &mut self.packed);
        true
    }

    fn note_packed(&mut self, took: Duration, bytes: usize, left: f64) {
        let packing = took.as_nanos() as f64 / bytes as f64;
        match &mut self.measured {
            Some(measured) => {
                mix(&mut measured.packing, packing);
                // As the content is now.
                measured.left = left;
            }
            // The connection's speed is unknown until it has been used.
            None => {
                self.measured = Some(Measured {
                    sending: f64::INFINITY,
                    packing,
                    left,
                });
            }
        }
    }

    /// Records that a record of `record_bytes` has been encrypted and sent.
    pub(crate) fn note_sent(&mut self, took: Duration, record_bytes: usize) {
        let sending = took.as_nanos() as f64 / record_bytes.max(1) as f64;
        if record_bytes >= PAYLOAD_BYTES_MIN
            && let Some(measured) = &mut self.measured
        {
            match measured.sending.is_finite() {
                true => mix(&mut measured.sending, sending),
                false => measured.sending = sending,
            }
        }
    }
}

fn mix(old: &mut f64, new: f64) {
    *old += WEIGHT * (new - *old);
}

/// Decompresses a payload into `out`, replacing its content.
///
/// # Errors
/// [`LaneError::Refused`]: the payload is damaged, or would be larger than a payload may be; no
/// memory was allocated for that.
pub fn unpack(packed: &[u8], out: &mut Vec<u8>) -> Result<(), LaneError> {
    let Some((length, block)) = packed.split_first_chunk::<LENGTH_BYTES>() else {
        return Err(LaneError::Refused("packed payload without its length"));
    };
    let bytes = u32::from_le_bytes(*length) as usize;
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(LaneError::Refused("packed payload longer than allowed"));
    }
    out.resize(bytes, 0);
    match decompress_into(block, out) {
        Ok(unpacked) if unpacked == bytes => Ok(()),
        _ => Err(LaneError::Refused("packed payload that is damaged")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn compressed_payloads_are_restored(start in 0usize..40, runs in prop::collection::vec((any::<u8>(), 1usize..3000), 0..40)) {
            let payload: Vec<u8> = runs.iter().flat_map(|(byte, count)| std::iter::repeat_n(*byte, *count)).collect();
            let mut buffer = vec![7; start];
            buffer.extend_from_slice(&payload);
            let mut packer = Packer::new();
            let mut out = vec![1; 5];
            match packer.pack(&mut buffer, start) {
                true => unpack(&buffer[start..], &mut out).unwrap(),
                false => out = buffer[start..].to_vec(),
            }
            prop_assert_eq!(out, payload);
        }

        #[test]
        fn no_damage_makes_unpacking_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = unpack(&bytes, &mut Vec::new());
        }
    }

    #[test]
    fn a_length_beyond_all_payloads_is_refused_before_allocation() {
        let mut out = Vec::new();
        let packed = [u32::MAX.to_le_bytes(), [0; 4]].concat();
        assert!(unpack(&packed, &mut out).is_err());
        assert_eq!(out.capacity(), 0);
    }

    #[test]
    fn payloads_are_compressed_where_that_is_faster() {
        let ms = Duration::from_millis;
        let bytes = 1 << 20;
        let mut packer = Packer::new();
        // The first is tried. It packs well, but the connection takes half of what packing takes.
        assert!(packer.wants());
        packer.note_packed(ms(2), bytes, 0.5);
        packer.note_sent(ms(1), bytes);
        let mut tried = 0;
        for _ in 0..10 * (FRAMES_BETWEEN_TRIES + 1) {
            match packer.wants() {
                true => {
                    tried += 1;
                    packer.note_packed(ms(2), bytes, 0.5);
                }
                false => packer.note_sent(ms(1), bytes),
            }
        }
        assert_eq!(tried, 10);
        // The connection becomes slow.
        for _ in 0..20 {
            packer.note_sent(ms(9), bytes);
        }
        assert!((0..100).all(|_| packer.wants()));
        // The content no longer compresses.
        packer.note_packed(ms(2), bytes, 1.0);
        assert!(!packer.wants());
    }
}
