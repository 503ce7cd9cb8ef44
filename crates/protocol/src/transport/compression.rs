//! Compression of large payloads, by the method with which they arrive soonest: none, LZ4, or zstd at one of two
//! levels.
//!
//! That depends on the connection, the content and the load, and all change. So four figures are measured as frames are
//! sent: the time to transfer a byte, the CPU time to compress it, the share of a core that the sender gets for that,
//! and the remaining size.
//!
//! A compressed payload is its original length, four bytes, little-endian, then the number of its format, then one
//! block. In a *stream* a block of zstd refers to the lane's earlier ones, which suits many small files.
//!
//! The length of the record reveals how well the content compresses to whoever sees the connection:
//! only payloads sent with [`send_packed`](crate::Sender::send_packed) are compressed, memory of
//! processes and content of files.

use std::time::{Duration, Instant};

use lz4_flex::block::{
    CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size,
};
use nix::time::ClockId;
use zstd::bulk::{Compressor, decompress_to_buffer};
use zstd::stream::raw::{DParameter, Decoder, Encoder, InBuffer, Operation, OutBuffer};

use crate::error::LaneError;
use crate::transport::frame::PAYLOAD_BYTES_MAX;

/// Bit in the kind of a header: its payload is packed.
pub(crate) const PACKED: u16 = 1 << 15;
/// Smaller payloads are not worth it.
pub(crate) const PAYLOAD_BYTES_MIN: usize = 4 * 1024;
/// The time to send a smaller record is mostly that of the system call.
const TIMED_BYTES_MIN: usize = 16 * 1024;
/// After a try that did not pay, one in this many frames is tried all the same.
const FRAMES_BETWEEN_TRIES: u32 = 32;
/// What the CPU time of packing and unpacking costs the job, as a part of the time to pack.
const CPU_PRICE: f64 = 0.25;
/// The CPU time over which waits for a core are averaged. They are few and long: a quota stops a thread for up to a
/// tenth of a second.
const WAITS_OVER: Duration = Duration::from_millis(50);
/// A longer wait is no sign of load: the process has been stopped.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Weight of what was just measured, against what was measured before.
const WEIGHT: f64 = 0.25;
const ZSTD_LEVEL: i32 = 1;
const TIGHT_LEVEL: i32 = 6;
/// Nanoseconds a byte from which a line is slow: 50 Mbit/s. On a faster one a core would not keep up with that level.
const SLOW_LINE: f64 = 160.0;

/// Bytes of the length and the method.
const HEADER_BYTES: usize = 5;
/// The numbers of the formats. A new stream takes the place of the last one.
const LZ4: u8 = 0;
const ZSTD: u8 = 1;
const NEW_STREAM: u8 = 2;
const STREAM: u8 = 3;
/// A stream refers to the last 2 MiB at most, which its receiver keeps.
const WINDOW_LOG_MAX: u32 = 21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Lz4,
    Zstd,
    /// zstd at a higher level, for a line such as a home has.
    Tight,
}

/// What a packed payload may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Frame,
    /// The lane's earlier payloads of this scope, too. Each end then keeps some megabytes.
    Stream,
}

impl Method {
    /// `None`: it is no method of zstd.
    fn level(self) -> Option<i32> {
        match self {
            Method::Lz4 => None,
            Method::Zstd => Some(ZSTD_LEVEL),
            Method::Tight => Some(TIGHT_LEVEL),
        }
    }

    /// Its usual time and remaining size, relative to those of LZ4. On a slow line the processor's caches are cold for
    /// each frame, which evens the times out.
    fn factors(self) -> (f64, f64) {
        match self {
            Method::Lz4 => (1.0, 1.0),
            Method::Zstd => (2.0, 0.7),
            Method::Tight => (4.0, 0.57),
        }
    }
}

/// Chooses the methods for one direction of a connection. Times are in nanoseconds a byte.
#[derive(Debug, Default)]
pub(crate) struct Chooser {
    /// To encrypt a record and hand it to the kernel. That shows the link only once the socket's buffer is full.
    sending: Option<f64>,
    /// To cross the link, as far as that is known.
    crossing: f64,
    /// To pack with LZ4, and the part of the content that is left then.
    packing: Option<(f64, f64)>,
    /// The time for which packing waits for a core, as a multiple of its CPU time.
    waits: f64,
    /// Frames since one was packed.
    plain: u32,
}

impl Chooser {
    /// Returns the method for the next payload, of [`PAYLOAD_BYTES_MIN`] or more.
    pub(crate) fn choose(&mut self) -> Option<Method> {
        let (Some((packing, left)), Some(sending)) = (self.packing, self.sending) else {
            return Some(Method::Lz4);
        };
        let (plain, packing) = (sending.max(self.crossing), packing * (1.0 + self.waits));
        let time = |method: Method| {
            let (slower, smaller) = method.factors();
            // The link carries one frame while the next is packed.
            (packing * slower).max(left * smaller * plain) + CPU_PRICE * packing * slower
        };
        let faster = |one, other| if time(other) < time(one) { other } else { one };
        let best = [Method::Zstd, Method::Tight]
            .into_iter()
            .filter(|method| *method != Method::Tight || plain >= SLOW_LINE)
            .fold(Method::Lz4, faster);
        self.plain = match time(best) < plain || self.plain >= FRAMES_BETWEEN_TRIES {
            true => 0,
            false => self.plain + 1,
        };
        (self.plain == 0).then_some(best)
    }

    fn note_packed(&mut self, method: Method, took: Duration, bytes: usize, left: f64) {
        let (slower, smaller) = method.factors();
        let time = took.as_nanos() as f64 / bytes as f64 / slower;
        // The size is that of the content as it is now.
        self.packing = Some((mix(self.packing.map(|(old, _)| old), time), left / smaller));
    }

    /// Records that so much `cpu` time of packing has taken the time `elapsed`.
    fn note_waits(&mut self, cpu: Duration, elapsed: Duration) {
        let (span, waited) = (cpu.max(WAITS_OVER), elapsed.saturating_sub(cpu));
        if waited <= WAIT_MAX {
            self.waits += waited.div_duration_f64(span) - self.waits * cpu.div_duration_f64(span);
        }
    }

    /// Records that a record of `record_bytes` has been encrypted and sent.
    pub(crate) fn note_sent(&mut self, took: Duration, record_bytes: usize) {
        if record_bytes >= TIMED_BYTES_MIN || self.sending.is_none() {
            let time = took.as_nanos() as f64 / record_bytes.max(TIMED_BYTES_MIN) as f64;
            self.sending = Some(mix(self.sending, time));
        }
    }

    /// Records that the link carries so many bytes a second.
    pub(crate) fn note_rate(&mut self, rate: u64) {
        if rate > 0 {
            self.crossing = 1e9 / rate as f64;
        }
    }
}

/// That of this thread.
fn cpu_time() -> Duration {
    let now = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    now.map(Duration::from).unwrap_or_default()
}

fn mix(old: Option<f64>, new: f64) -> f64 {
    old.map_or(new, |old| old + WEIGHT * (new - old))
}

/// The memory in which payloads are packed.
#[derive(Default)]
pub(crate) struct Packer {
    table: CompressTable,
    zstd: Option<Compressor<'static>>,
    /// With its level.
    stream: Option<(i32, Encoder<'static>)>,
    packed: Vec<u8>,
}

impl Packer {
    /// Whether later payloads would miss it.
    pub(crate) fn has_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Packs what is in `buffer` from `start` on, unless nothing is gained by that, and tells `chooser`. Returns whether it is packed.
    pub(crate) fn pack(
        &mut self,
        (method, scope): (Method, Scope),
        (buffer, start): (&mut Vec<u8>, usize),
        chooser: &mut Chooser,
    ) -> bool {
        let (begun, cpu_before) = (Instant::now(), cpu_time());
        let (payload, at) = (&buffer[start..], start + HEADER_BYTES);
        let bytes = payload.len();
        sys::buffer::resize(&mut self.packed, at + get_maximum_output_size(bytes));
        let room = &mut self.packed[at..];
        let (format, block) = match method.level() {
            None => (
                LZ4,
                compress_into_with_table(payload, room, &mut self.table).ok(),
            ),
            Some(level) if scope == Scope::Stream => {
                let last = self.stream.take().filter(|(own, _)| *own == level);
                let format = if last.is_some() { STREAM } else { NEW_STREAM };
                let mut stream = last.or_else(|| Some((level, Encoder::new(level).ok()?)));
                let block = (stream.as_mut()).and_then(|(_, zstd)| extend(zstd, payload, room));
                // The receiver's stream does not get a payload that is sent as it is.
                self.stream = stream.filter(|_| block.is_some_and(|it| HEADER_BYTES + it < bytes));
                (format, block)
            }
            Some(level) => {
                self.zstd = self.zstd.take().or_else(|| Compressor::new(level).ok());
                let block = self.zstd.as_mut().and_then(|zstd| {
                    zstd.set_compression_level(level).ok()?;
                    zstd.compress_to_buffer(payload, room).ok()
                });
                (ZSTD, block)
            }
        };
        let packed_bytes = HEADER_BYTES + block.unwrap_or(bytes);
        let left = packed_bytes as f64 / bytes as f64;
        let cpu = cpu_time().saturating_sub(cpu_before);
        chooser.note_packed(method, cpu, bytes, left);
        chooser.note_waits(cpu, begun.elapsed());
        if packed_bytes >= bytes {
            return false;
        }
        // At most PAYLOAD_BYTES_MAX.
        self.packed[start..at - 1].copy_from_slice(&(bytes as u32).to_le_bytes());
        self.packed[at - 1] = format;
        self.packed.truncate(start + packed_bytes);
        std::mem::swap(buffer, &mut self.packed);
        true
    }
}

/// Returns the share of `contents` that a slow link is spared; `None` if they are empty.
pub fn spared_share(contents: &[u8]) -> Option<f64> {
    let packed = zstd::bulk::compress(contents, ZSTD_LEVEL).ok()?;
    (!contents.is_empty()).then(|| (1.0 - packed.len() as f64 / contents.len() as f64).max(0.0))
}

/// Adds a `payload` to a stream, and returns the bytes that it takes of the `room`.
fn extend(zstd: &mut Encoder<'_>, payload: &[u8], room: &mut [u8]) -> Option<usize> {
    let (mut input, mut output) = (InBuffer::around(payload), OutBuffer::around(room));
    zstd.run(&mut input, &mut output).ok()?;
    let is_complete = input.pos() == payload.len() && zstd.flush(&mut output).ok()? == 0;
    is_complete.then_some(output.pos())
}

/// Decompresses the payloads of one lane.
#[derive(Default)]
pub struct Unpacker {
    stream: Option<Decoder<'static>>,
}

impl Unpacker {
    /// Decompresses a payload into `out`, replacing its content.
    ///
    /// # Errors
    /// [`LaneError::Refused`]: the payload is damaged, or would be larger than a payload may be; no
    /// memory was allocated for that.
    pub fn unpack(&mut self, packed: &[u8], out: &mut Vec<u8>) -> Result<(), LaneError> {
        let Some((&[length @ .., format], block)) = packed.split_first_chunk::<HEADER_BYTES>()
        else {
            return Err(LaneError::Refused("packed payload without its length"));
        };
        let bytes = u32::from_le_bytes(length) as usize;
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(LaneError::Refused("packed payload longer than allowed"));
        }
        sys::buffer::resize(out, bytes);
        let unpacked = match format {
            LZ4 => decompress_into(block, out).ok(),
            ZSTD => decompress_to_buffer(block, out.as_mut_slice()).ok(),
            NEW_STREAM => self.begin().and_then(|()| self.follow(block, out)),
            STREAM => self.follow(block, out),
            _ => None,
        };
        match unpacked == Some(bytes) {
            true => Ok(()),
            false => Err(LaneError::Refused("packed payload that is damaged")),
        }
    }

    fn begin(&mut self) -> Option<()> {
        let zstd = self.stream.insert(Decoder::new().ok()?);
        (zstd.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))).ok()
    }

    fn follow(&mut self, block: &[u8], out: &mut [u8]) -> Option<usize> {
        let status = self.stream.as_mut()?.run_on_buffers(block, out).ok()?;
        (status.bytes_read == block.len()).then_some(status.bytes_written)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    use super::*;

    fn unpack(packed: &[u8], out: &mut Vec<u8>) -> Result<(), LaneError> {
        Unpacker::default().unpack(packed, out)
    }

    /// Returns the bytes that cross for these payloads of a stream, which have to arrive as they are.
    fn stream(payloads: impl IntoIterator<Item = (Method, Scope, Vec<u8>)>) -> usize {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        let cross = |(method, scope, payload): (Method, Scope, Vec<u8>)| {
            let (mut buffer, mut out) = (payload.clone(), Vec::new());
            match packer.pack((method, scope), (&mut buffer, 0), &mut Chooser::default()) {
                true => unpacker.unpack(&buffer, &mut out).unwrap(),
                false => out.clone_from(&buffer),
            }
            assert!(out == payload);
            buffer.len()
        };
        payloads.into_iter().map(cross).sum()
    }

    /// Returns bytes of which only the lowest `bits` are random.
    fn noise(seed: u8, bytes: usize, bits: u32) -> Vec<u8> {
        let mut noise = vec![0; bytes];
        TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]).fill_bytes(&mut noise);
        noise.iter().map(|byte| byte >> (8 - bits)).collect()
    }

    /// The build leaves compressors of zstd out.
    #[test]
    fn the_tight_level_packs_text_better() {
        let text = include_bytes!("connection.rs");
        let bytes = |method| stream([(method, Scope::Stream, text.to_vec())]);
        let [zstd, tight] = [Method::Zstd, Method::Tight].map(bytes);
        assert!(20 * tight < 19 * zstd, "{tight} and {zstd}");
    }

    #[test]
    fn a_repeated_payload_costs_next_to_nothing_only_if_both_are_of_the_stream() {
        let payload = |scope| (Method::Tight, scope, noise(1, 100_000, 6));
        let is_spared = |scopes: [Scope; 2]| stream(scopes.map(payload)) < 80_000;
        let (own, shared) = (Scope::Frame, Scope::Stream);
        let pairs = [[shared, shared], [own, shared], [shared, own]];
        assert_eq!(pairs.map(is_spared), [true, false, false]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 24, ..ProptestConfig::default() })]
        #[test]
        fn a_stream_survives_other_methods_and_payloads_that_do_not_pack(payloads in prop::collection::vec((prop::sample::select(&[Method::Lz4, Method::Zstd, Method::Tight, Method::Tight]), 0..3u8, prop::sample::select(&[5000, 128 << 10, 300_000, PAYLOAD_BYTES_MAX]), 7..9u32), 0..8)) {
            stream(payloads.into_iter().map(|(method, seed, bytes, bits)| (method, if seed == 0 { Scope::Frame } else { Scope::Stream }, noise(seed, bytes, bits))));
        }
    }

    proptest! {
        #[test]
        fn compressed_payloads_are_restored(method in prop::sample::select(&[Method::Lz4, Method::Zstd, Method::Tight]), start in 0usize..40, runs in prop::collection::vec((any::<u8>(), 1usize..3000), 0..40)) {
            let payload: Vec<u8> = runs.iter().flat_map(|(byte, count)| std::iter::repeat_n(*byte, *count)).collect();
            let mut buffer = vec![7; start];
            buffer.extend_from_slice(&payload);
            let mut out = vec![1; 5];
            match Packer::default().pack((method, Scope::Frame), (&mut buffer, start), &mut Chooser::default()) {
                true => unpack(&buffer[start..], &mut out).unwrap(),
                false => out = buffer[start..].to_vec(),
            }
            prop_assert_eq!(out, payload);
        }

        #[test]
        fn no_damage_makes_unpacking_panic(method in 0..5u8, bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = unpack(&bytes, &mut Vec::new());
            let zstd_magic = [0x28, 0xb5, 0x2f, 0xfd];
            let _ = unpack(&[&[99, 0, 0, 0, method], &zstd_magic[..], &bytes].concat(), &mut Vec::new());
        }
    }

    #[test]
    fn a_length_beyond_all_payloads_is_refused_before_allocation() {
        let mut out = Vec::new();
        let packed = [u32::MAX.to_le_bytes(), [0; 4]].concat();
        assert!(unpack(&packed, &mut out).is_err());
        assert_eq!(out.capacity(), 0);
    }

    /// Returns the method for sources on a link of this `rate`, if the sender gets one part in so many of a core.
    fn method_for(rate: u64, parts: u32) -> Option<Method> {
        let (mut chooser, cpu) = (Chooser::default(), Duration::from_millis(2));
        chooser.note_packed(Method::Lz4, cpu, 1 << 20, 0.33);
        chooser.note_sent(Duration::from_millis(1), 1 << 20);
        chooser.note_rate(rate);
        // A quota stops the thread in every tenth frame.
        for frame in 0..205 {
            chooser.note_waits(
                cpu,
                cpu + cpu * 10 * (parts - 1) * u32::from(frame % 10 == 0),
            );
        }
        chooser.choose()
    }

    #[test]
    fn a_sender_that_waits_for_a_core_packs_less() {
        let methods = |rate| [1, 8, 40].map(|parts| method_for(rate, parts));
        let [lz4, zstd, tight] = [Method::Lz4, Method::Zstd, Method::Tight].map(Some);
        assert_eq!(methods(125_000_000), [lz4, None, None]);
        assert_eq!(methods(25_000_000), [zstd, lz4, None]);
        assert_eq!(methods(2_500_000), [tight, tight, lz4]);
    }

    #[test]
    fn a_sender_that_was_stopped_while_it_packed_goes_on_packing() {
        let (mut chooser, cpu) = (Chooser::default(), Duration::from_millis(2));
        chooser.note_packed(Method::Lz4, cpu, 1 << 20, 0.33);
        chooser.note_sent(Duration::from_millis(1), 1 << 20);
        chooser.note_rate(25_000_000);
        chooser.note_waits(cpu, Duration::from_secs(60));
        assert_eq!(chooser.choose(), Some(Method::Zstd));
    }

    #[test]
    fn a_slow_line_gets_the_tight_level_although_the_caches_are_cold() {
        let mut chooser = Chooser::default();
        chooser.note_packed(Method::Zstd, Duration::from_millis(14), 1 << 20, 0.22);
        chooser.note_sent(Duration::from_millis(1), 1 << 20);
        chooser.note_rate(2_500_000);
        assert_eq!(chooser.choose(), Some(Method::Tight));
    }

    #[test]
    fn payloads_are_compressed_where_that_is_faster() {
        let ms = Duration::from_millis;
        let bytes = 1 << 20;
        let mut chooser = Chooser::default();
        // The first is tried. It packs well, but the connection takes half of what packing takes.
        assert_eq!(chooser.choose(), Some(Method::Lz4));
        chooser.note_packed(Method::Lz4, ms(2), bytes, 0.5);
        chooser.note_sent(ms(1), bytes);
        let frames = 0..10 * (FRAMES_BETWEEN_TRIES + 1);
        assert_eq!(frames.filter_map(|_| chooser.choose()).count(), 10);
        // The connection becomes slow.
        for _ in 0..20 {
            chooser.note_sent(ms(6), bytes);
        }
        assert!((0..100).all(|_| chooser.choose() == Some(Method::Lz4)));
        // The socket's buffer hides that the link is slower still.
        chooser.note_rate(25_000_000);
        assert_eq!(chooser.choose(), Some(Method::Zstd));
        chooser.note_rate(2_500_000);
        assert_eq!(chooser.choose(), Some(Method::Tight));
        // The content no longer compresses.
        chooser.note_packed(Method::Tight, ms(16), bytes, 1.0);
        assert_eq!(chooser.choose(), None);
    }
}
