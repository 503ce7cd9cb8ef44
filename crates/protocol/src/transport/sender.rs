//! The sending direction of a lane.

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use zerocopy::IntoBytes;

use crate::error::LaneError;
use crate::transport::compression::{Chooser, PACKED, PAYLOAD_BYTES_MIN, Packer, Scope};
use crate::transport::connection::Connection;
use crate::transport::frame::{
    FrameHeader, Kind, LENGTH_BYTES, MAGIC, PAYLOAD_BYTES_MAX, PAYLOAD_START, TAG_BYTES, VERSION,
};
use crate::transport::receiver::KEPT_BYTES;
use crate::transport::seal::DirectionKey;
use crate::transport::traffic::Traffic;

/// Initial size of the buffer in bytes; most calls fit.
const INITIAL_BYTES: usize = 2048;

/// Number of consecutive frames within [`KEPT_BYTES`] after which a larger buffer is released.
const SMALL_FRAMES_BEFORE_SHRINK: u32 = 256;

/// A tunnel with such a round-trip time leaves the local network. It is taken to carry at most so many bytes a second.
const FAR_TUNNEL: Duration = Duration::from_millis(1);
const FAR_TUNNEL_RATE: u64 = 50_000_000;

/// The sending half of a [`Lane`](crate::Lane). The connection ends when both halves are dropped.
pub struct Sender {
    connection: Arc<Connection>,
    key: DirectionKey,
    /// One record: [`PAYLOAD_START`] reserved bytes, payload, tag.
    buffer: Vec<u8>,
    /// `buffer` holds a payload that has not been sent.
    begun: bool,
    /// Records wait for the next one, to be written with it.
    has_queued: bool,
    failed: bool,
    small_frames: u32,
    /// Made when it is first of use.
    packer: Option<Box<Packer>>,
    chooser: Chooser,
    may_pack: bool,
    /// Most bytes a second that its link can carry, whatever the kernel has measured.
    rate_max: u64,
}

impl Sender {
    pub(crate) fn new(connection: Arc<Connection>, key: DirectionKey) -> Sender {
        Sender {
            connection,
            key,
            buffer: Vec::with_capacity(INITIAL_BYTES),
            begun: false,
            has_queued: false,
            failed: false,
            small_frames: 0,
            may_pack: true,
            packer: None,
            chooser: Chooser::default(),
            rate_max: u64::MAX,
        }
    }

    /// The present TCP connection, to ask the kernel about it.
    pub fn stream(&self) -> Arc<TcpStream> {
        self.connection.stream().0
    }

    /// Records that a connection on this machine leads to a tunnel with this `round_trip` time. The kernel sees only the way to that.
    pub fn mind_tunnel(&mut self, round_trip: Duration) {
        let peer = self.stream().peer_addr();
        if round_trip >= FAR_TUNNEL && peer.is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
        {
            self.rate_max = FAR_TUNNEL_RATE;
            self.chooser.note_rate(FAR_TUNNEL_RATE);
        }
    }

    /// Records that the other end runs on the same cores. Its work would count as the time of the link, which then seems slow.
    pub fn never_pack(&mut self) {
        self.may_pack = false;
    }

    /// Adds the bytes of this lane, both ways, to `traffic` from now on. Only the first call has an effect.
    pub fn count_in(&self, traffic: Arc<Traffic>) {
        let _ = self.connection.traffic.set(traffic);
    }

    /// The buffer for the next payload: append to it, then [`send`](Self::send).
    ///
    /// It starts with [`PAYLOAD_START`] reserved bytes, which must stay in front; what is written
    /// to them has no effect. A payload that was begun before and not sent is discarded.
    pub fn begin(&mut self) -> &mut Vec<u8> {
        self.finish();
        self.buffer.clear();
        if self.small_frames >= SMALL_FRAMES_BEFORE_SHRINK {
            self.small_frames = 0;
            self.buffer.shrink_to(KEPT_BYTES);
        }
        self.buffer.resize(PAYLOAD_START, 0);
        self.begun = true;
        &mut self.buffer
    }

    /// As [`begin`](Self::begin), with a payload of `bytes` bytes already there that the caller
    /// overwrites or cuts off: what they are is unspecified. Spares filling a large buffer twice.
    pub fn begin_sized(&mut self, bytes: usize) -> &mut Vec<u8> {
        self.finish();
        self.buffer.reserve(PAYLOAD_START + bytes + TAG_BYTES);
        sys::buffer::resize(&mut self.buffer, PAYLOAD_START + bytes);
        self.begun = true;
        &mut self.buffer
    }

    /// Sends what was appended since [`begin`](Self::begin), or an empty payload if there was no
    /// `begin` since the last frame. Blocks while the other side does not read.
    ///
    /// # Errors
    /// [`TooLarge`](LaneError::TooLarge) and [`Misuse`](LaneError::Misuse): the payload is
    /// discarded, nothing was sent, the lane is usable. All others: the frame may or may not have
    /// been received, this direction is closed and every later send is
    /// [`Closed`](LaneError::Closed); frames that have already come in can still be received.
    pub fn send(&mut self, kind: Kind, request: u64) -> Result<(), LaneError> {
        self.send_number(kind.number(), request)
    }

    /// As [`send`](Self::send), for a frame that another one follows at once. It leaves with the next that is
    /// sent, so that the other side is woken once.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn queue(&mut self, kind: Kind, request: u64) -> Result<(), LaneError> {
        let sealed = self.seal_begun(kind.number(), request);
        self.settle(sealed, |sender| {
            sender.connection.queue(&mut sender.buffer);
            sender.has_queued = true;
            Ok(())
        })
    }

    /// As [`send`](Self::send), compressed where what was appended is sooner at the other side that way:
    /// for much memory or content of files, about which its length may tell something. The other side cannot tell.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn send_packed(&mut self, kind: Kind, request: u64) -> Result<(), LaneError> {
        self.send_within(Scope::Frame, kind, request)
    }

    /// As [`send_packed`](Self::send_packed), with references to the earlier payloads that were sent in this way. So
    /// its length tells what it has in common with those: none may have a secret. Only a peer of the same release is
    /// sure to read it.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn send_in_stream(&mut self, kind: Kind, request: u64) -> Result<(), LaneError> {
        self.send_within(Scope::Stream, kind, request)
    }

    fn send_within(&mut self, scope: Scope, kind: Kind, request: u64) -> Result<(), LaneError> {
        let payload_bytes = self.buffer.len().saturating_sub(PAYLOAD_START);
        let is_sound = self.begun && !self.failed && payload_bytes <= PAYLOAD_BYTES_MAX;
        if !is_sound || !self.may_pack || payload_bytes < PAYLOAD_BYTES_MIN {
            return self.send(kind, request);
        }
        if let Ok(rate) = sys::tcp::reached_rate(self.stream().as_fd()) {
            self.chooser.note_rate(rate.min(self.rate_max));
        }
        let mut packer = self.packer.take();
        let mut number = kind.number();
        if let Some(method) = self.chooser.choose() {
            let packer = packer.get_or_insert_default();
            if packer.pack(
                (method, scope),
                (&mut self.buffer, PAYLOAD_START),
                &mut self.chooser,
            ) {
                number |= PACKED;
            }
        }
        let (begun, bytes) = (Instant::now(), self.buffer.len());
        let sent = self.send_number(number, request);
        self.chooser.note_sent(begun.elapsed(), bytes);
        self.packer = packer;
        sent
    }

    /// [`send`](Self::send) for the handshake's own kind too.
    pub(crate) fn send_number(&mut self, kind: u16, request: u64) -> Result<(), LaneError> {
        let sealed = self.seal_begun(kind, request);
        self.settle(sealed, Sender::write)
    }

    /// As [`send`](Self::send) without waiting for the other side to read. `false`: a rest is left,
    /// which [`send_rest`](Self::send_rest) sends, or the next `begin` or `send`.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn send_some(&mut self, kind: Kind, request: u64) -> Result<bool, LaneError> {
        let sealed = self.seal_begun(kind.number(), request);
        self.settle(sealed, Sender::write_some)
    }

    /// Sends more of what [`send_some`](Self::send_some) has left, without waiting. `true`: nothing
    /// is left.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn send_rest(&mut self) -> Result<bool, LaneError> {
        self.settle(Ok(()), |sender| {
            let sent = sender.connection.send_rest(&mut sender.buffer, false);
            sent.map_err(|e| LaneError::of_stream("sending a frame", e))
        })
    }

    /// Sends all that [`send_some`](Self::send_some) has left, and waits for that.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn flush(&mut self) -> Result<(), LaneError> {
        self.settle(Ok(()), |sender| {
            let sent = sender.connection.send_rest(&mut sender.buffer, true);
            sent.map_err(|e| LaneError::of_stream("sending a frame", e))
        })
        .map(drop)
    }

    /// Whether [`send_some`](Self::send_some) has left something.
    pub fn has_rest(&self) -> bool {
        self.connection.has_rest()
    }

    /// Sends the rest of an earlier record; if that fails, the next send reports it.
    fn finish(&mut self) {
        if self.has_queued {
            return;
        }
        let sent = self.connection.send_rest(&mut self.buffer, true);
        if !self.failed && sent.is_err() {
            self.failed = true;
            self.connection.end_sending();
        }
    }

    /// Continues with `write` if the record is `sealed`. Only errors that leave the lane usable do
    /// not end this direction.
    fn settle<T>(
        &mut self,
        sealed: Result<(), LaneError>,
        write: impl FnOnce(&mut Sender) -> Result<T, LaneError>,
    ) -> Result<T, LaneError> {
        if self.failed {
            return Err(LaneError::Closed);
        }
        self.has_queued = false;
        let sent = sealed.and_then(|()| write(self));
        match &sent {
            Ok(_) | Err(LaneError::TooLarge { .. } | LaneError::Misuse(_)) => {}
            Err(_) => {
                self.failed = true;
                self.connection.end_sending();
            }
        }
        sent
    }

    /// Turns what was begun into a record.
    fn seal_begun(&mut self, kind: u16, request: u64) -> Result<(), LaneError> {
        if self.failed {
            return Err(LaneError::Closed);
        }
        if !self.begun {
            self.begin();
        }
        self.begun = false;
        let Some(payload_bytes) = self.buffer.len().checked_sub(PAYLOAD_START) else {
            return Err(LaneError::Misuse(
                "the reserved start of the payload buffer was removed",
            ));
        };
        let payload_bytes = match u32::try_from(payload_bytes) {
            Ok(bytes) if payload_bytes <= PAYLOAD_BYTES_MAX => bytes,
            _ => {
                self.buffer = Vec::new();
                return Err(LaneError::TooLarge {
                    bytes: payload_bytes,
                    bytes_max: PAYLOAD_BYTES_MAX,
                });
            }
        };
        let header = FrameHeader {
            magic: MAGIC,
            version: VERSION,
            kind,
            payload_bytes,
            received: self.connection.received(),
            request,
        };
        self.seal(header)
    }

    /// Turns header and payload in the buffer into a record.
    fn seal(&mut self, header: FrameHeader) -> Result<(), LaneError> {
        // At most SEALED_BYTES_MAX, asserted to fit.
        let sealed_bytes = (self.buffer.len() - LENGTH_BYTES + TAG_BYTES) as u32;
        let length = sealed_bytes.to_le_bytes();
        self.buffer[..LENGTH_BYTES].copy_from_slice(&length);
        self.buffer[LENGTH_BYTES..PAYLOAD_START].copy_from_slice(header.as_bytes());
        let tag = self.key.seal(length, &mut self.buffer[LENGTH_BYTES..])?;
        self.buffer.extend_from_slice(&tag);
        if let Some(traffic) = self.connection.traffic.get() {
            traffic
                .sent
                .fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), LaneError> {
        self.count();
        let sent = self.connection.send(&mut self.buffer, true);
        sent.map(drop)
            .map_err(|e| LaneError::of_stream("sending a frame", e))
    }

    fn count(&mut self) {
        self.small_frames = match self.buffer.len() {
            0..=KEPT_BYTES => self.small_frames.saturating_add(1),
            _ => 0,
        };
        // Between large frames in a row it is taken out.
        if self.small_frames > 0 {
            self.packer.take_if(|packer| !packer.has_stream());
        }
    }

    /// As much of the record as the socket takes now; whether that is all.
    fn write_some(&mut self) -> Result<bool, LaneError> {
        self.count();
        let sent = self.connection.send(&mut self.buffer, false);
        sent.map_err(|e| LaneError::of_stream("sending a frame", e))
    }

    /// An earlier send failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// The buffer, if it holds nothing to be sent and is larger than an idle lane should keep.
    pub(crate) fn releasable(&mut self) -> Option<&mut Vec<u8>> {
        (!self.begun && self.buffer.capacity() > KEPT_BYTES).then_some(&mut self.buffer)
    }
}
