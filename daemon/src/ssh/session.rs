//! The state of one end of a tunnel: many streams in one, which outlives the ssh connection. Pure: no I/O, clock or thread.
//!
//! Frames carry their place in the stream, and are kept until they are acknowledged. A new connection repeats those, and the receiver drops what it
//! has. Each stream has credit for what its receiver will buffer, so one that is not read stops no other.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::ensure;
use protocol::messages::control::{decode, encode};
use protocol::transport::send_buffer::SendBuffer;
use protocol::window::Window;
use serde::{Deserialize, Serialize};

use super::Message;

/// Most data in one frame.
pub(super) const CHUNK_BYTES: usize = 30 << 10;
/// Bytes of one stream that its receiver buffers.
pub(super) const CREDIT_BYTES: usize = 4 << 20;
/// Bytes that a stream may have in flight even if the window is full: calls never wait for it.
const EXEMPT_BYTES: usize = 32 << 10;
/// Bytes after which an acknowledgement is sent. One for each call would double the wake-ups.
const ACK_BYTES: usize = 16 << 10;
/// Most bytes that are kept for an end which acknowledges nothing.
const KEPT_BYTES_MAX: u64 = 256 << 20;

/// Bytes of the length before a packet.
const LENGTH_BYTES: usize = size_of::<u16>();

pub(super) type StreamId = u32;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Frame {
    Open(StreamId),
    Data(StreamId, #[serde(with = "serde_bytes")] Vec<u8>),
    /// So many more bytes may be sent.
    Credit(StreamId, u32),
    /// No more data follow.
    End(StreamId),
    /// Data are not read any more.
    Reset(StreamId),
    Message(Message),
}

/// What travels, behind its length in two bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Packet {
    /// A frame, after so many bytes of earlier ones.
    Frame(u64, Frame),
    /// Bytes of the frames that have arrived.
    Ack(u64),
    /// The sender's time, which comes back in a pong.
    Ping(Duration),
    Pong(Duration),
}

/// What is noted about a frame until it is acknowledged.
struct Kept {
    stream: Option<StreamId>,
    /// When it was written, and how many bytes were acknowledged then.
    written: (Duration, u64),
}

struct Flow {
    credit: usize,
    in_flight: usize,
}

#[derive(Default)]
pub(super) struct Session {
    kept: SendBuffer<Kept>,
    /// Bytes of the frames that have arrived, in all and since the last acknowledgement.
    received: u64,
    unacknowledged: usize,
    is_ack_due: bool,
    is_ping_due: bool,
    is_probe_due: bool,
    /// The time of the last ping that no data were queued before, and `received` then.
    clear_ping: Option<(Duration, u64)>,
    pong: Option<Duration>,
    flows: HashMap<StreamId, Flow>,
    pub(super) window: Window,
}

fn put(packet: &Packet, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend([0; LENGTH_BYTES]);
    // Every packet is far below the limit of the encoding.
    let _ = encode(packet, out);
    let length = (out.len() - start - LENGTH_BYTES) as u16;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

impl Session {
    pub(super) fn add_stream(&mut self, id: StreamId) {
        self.flows.insert(
            id,
            Flow {
                credit: CREDIT_BYTES,
                in_flight: 0,
            },
        );
    }

    pub(super) fn remove_stream(&mut self, id: StreamId) {
        self.flows.remove(&id);
    }

    /// Returns how many bytes stream `id` may send now; `None`: it never may again.
    pub(super) fn room(&self, id: StreamId) -> Option<usize> {
        let flow = self.flows.get(&id)?;
        let may =
            flow.in_flight < EXEMPT_BYTES || self.kept.kept_bytes() < self.window.bytes() as u64;
        Some(if may { flow.credit.min(CHUNK_BYTES) } else { 0 })
    }

    pub(super) fn send(&mut self, frame: Frame) {
        let (stream, bytes) = match &frame {
            Frame::Data(id, data) => (Some(*id), data.len()),
            _ => (None, 0),
        };
        let mut packet = Vec::with_capacity(bytes + 32);
        put(&Packet::Frame(self.kept.end(), frame), &mut packet);
        if let Some(flow) = stream.and_then(|id| self.flows.get_mut(&id)) {
            (flow.credit, flow.in_flight) = (
                flow.credit.saturating_sub(bytes),
                flow.in_flight + packet.len(),
            );
        }
        let written = Default::default();
        self.kept.push(packet, Kept { stream, written });
    }

    /// Has a ping sent, and an acknowledgement with it.
    pub(super) fn ping(&mut self) {
        self.is_ping_due = true;
    }

    /// Has an acknowledgement sent, which the other end does not answer.
    pub(super) fn nudge(&mut self) {
        self.is_ack_due = true;
    }

    /// Begins another connection.
    pub(super) fn reconnect(&mut self) {
        self.kept.seek(self.kept.start());
        (self.window, self.is_ping_due) = (Window::default(), true);
    }

    /// Appends all that is to be written `now`.
    pub(super) fn take_output(&mut self, now: Duration, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.is_ack_due)
            || self.is_ping_due
            || self.unacknowledged >= ACK_BYTES
        {
            put(&Packet::Ack(self.received), out);
            self.unacknowledged = 0;
        }
        if std::mem::take(&mut self.is_ping_due) {
            put(&Packet::Ping(now), out);
            if std::mem::take(&mut self.is_probe_due)
                || self.window.is_clear(self.kept.kept_bytes())
            {
                self.clear_ping = Some((now, self.received));
            }
        }
        let delivered = self.kept.start();
        for (packet, kept) in self.kept.rest() {
            kept.written = (now, delivered);
            out.extend(packet);
        }
        self.kept.seek(self.kept.end());
        if let Some(theirs) = self.pong.take() {
            put(&Packet::Pong(theirs), out);
        }
    }

    /// Whether [`take_output`](Self::take_output) has anything.
    pub(super) fn has_output(&self) -> bool {
        self.kept.has_rest()
            || self.is_ping_due
            || self.pong.is_some()
            || self.unacknowledged >= ACK_BYTES
    }

    /// Takes in a packet of so many `bytes`. Returns a frame that is new.
    ///
    /// # Errors
    /// The other end breaks the protocol.
    pub(super) fn receive(
        &mut self,
        packet: Packet,
        bytes: usize,
        now: Duration,
    ) -> anyhow::Result<Option<Frame>> {
        ensure!(
            self.kept.kept_bytes() <= KEPT_BYTES_MAX,
            "it acknowledges nothing"
        );
        match packet {
            Packet::Ping(theirs) => self.pong = Some(theirs),
            Packet::Pong(ours) => {
                let is_clear = self.clear_ping.is_some_and(|(sent, received)| {
                    sent == ours && self.received - received <= EXEMPT_BYTES as u64
                });
                self.window
                    .add_round_trip(now.saturating_sub(ours), is_clear);
            }
            Packet::Ack(place) => self.acknowledge(place, now)?,
            Packet::Frame(place, _) if place < self.received => {}
            Packet::Frame(place, frame) => {
                ensure!(place == self.received, "a frame is missing");
                self.received += (LENGTH_BYTES + bytes) as u64;
                self.unacknowledged += bytes;
                if let Frame::Credit(id, more) = frame
                    && let Some(flow) = self.flows.get_mut(&id)
                {
                    flow.credit = (flow.credit + more as usize).min(CREDIT_BYTES);
                }
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }

    fn acknowledge(&mut self, place: u64, now: Duration) -> anyhow::Result<()> {
        ensure!(
            place <= self.kept.end(),
            "it acknowledges what was not sent"
        );
        let mut last = None;
        while let Some(part) = self.kept.release(place) {
            if let Some(flow) = part.note.stream.and_then(|id| self.flows.get_mut(&id)) {
                flow.in_flight = flow.in_flight.saturating_sub(part.bytes.len());
            }
            last = Some(part.note.written);
        }
        if let Some((then, delivered)) = last {
            self.window
                .add_delivery(self.kept.start() - delivered, now.saturating_sub(then), now);
            self.is_probe_due |= self.window.takes_probe(self.kept.kept_bytes(), now);
            self.is_ping_due |= self.is_probe_due;
        }
        Ok(())
    }
}

/// Gives packets, each behind its length in one byte, to a session that sends on a stream meanwhile.
pub fn fuzz(mut bytes: &[u8]) {
    let (mut session, mut now) = (Session::default(), Duration::ZERO);
    session.add_stream(0);
    while let Some((packet, rest)) = bytes
        .split_first()
        .and_then(|(length, rest)| rest.split_at_checked(usize::from(*length)))
    {
        (bytes, now) = (rest, now + Duration::from_millis(1));
        session.send(Frame::Data(
            0,
            vec![0; session.room(0).unwrap_or(0).min(packet.len())],
        ));
        session.take_output(now, &mut Vec::new());
        if decode(packet).is_ok_and(|decoded| session.receive(decoded, packet.len(), now).is_err())
        {
            session.reconnect();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    /// Hands `to` the first `most` packets of these bytes.
    fn deliver(mut bytes: &[u8], to: &mut Session, most: usize, now: Duration) -> Vec<Frame> {
        let packets = std::iter::from_fn(|| {
            let (length, rest) = bytes.split_first_chunk()?;
            let packet;
            (packet, bytes) = rest.split_at(u16::from_le_bytes(*length).into());
            Some(packet)
        });
        let receive = |packet: &[u8]| {
            to.receive(decode(packet).unwrap(), packet.len(), now)
                .unwrap()
        };
        packets.take(most).filter_map(receive).collect()
    }

    fn output(of: &mut Session, now: Duration) -> Vec<u8> {
        let mut out = Vec::new();
        of.take_output(now, &mut out);
        out
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]
        #[test]
        fn each_frame_arrives_once_wherever_connections_break(rounds in proptest::collection::vec((0..5_u8, 0..8_usize, 0..3_usize), 0..20)) {
            let (mut one, mut other, mut sent, mut arrived) = (Session::default(), Session::default(), Vec::new(), Vec::new());
            let now = Duration::ZERO;
            for (count, forth, back) in rounds.into_iter().chain([(0, usize::MAX, usize::MAX)]) {
                for _ in 0..count {
                    sent.push(Frame::Data(1, vec![sent.len() as u8; 100]));
                    one.send(sent[sent.len() - 1].clone());
                }
                one.reconnect();
                other.reconnect();
                arrived.extend(deliver(&output(&mut one, now), &mut other, forth, now));
                deliver(&output(&mut other, now), &mut one, back, now);
            }
            prop_assert_eq!((arrived, one.kept.kept_bytes()), (sent, 0));
        }
    }

    /// A simulated link of 100 Mbit/s with 20 ms, and a transfer that would fill any buffer.
    #[test]
    fn a_transfer_fills_the_link_and_leaves_a_short_queue() {
        const BYTES_PER_MS: usize = 12_500;
        let (mut one, mut other) = (Session::default(), Session::default());
        let (mut forth, mut back) = (
            VecDeque::<(usize, Vec<u8>)>::new(),
            VecDeque::<(usize, Vec<u8>)>::new(),
        );
        let (mut free_at, mut longest_wait, mut arrived) = (0, 0, 0);
        [1, 2].into_iter().for_each(|id| one.add_stream(id));
        one.reconnect();
        for ms in 0..3000 {
            let now = Duration::from_millis(ms as u64);
            loop {
                let out = output(&mut one, now);
                free_at = free_at.max(ms * BYTES_PER_MS) + out.len();
                forth.push_back((free_at / BYTES_PER_MS + 10, out));
                let Some(room @ 1..) = one.room(1) else { break };
                one.send(Frame::Data(1, vec![0; room]));
            }
            assert_eq!(one.room(2), Some(CHUNK_BYTES), "a call may always be sent");
            longest_wait = longest_wait.max(free_at / BYTES_PER_MS - ms);
            while let Some((_, bytes)) = forth.pop_front_if(|(due, _)| *due <= ms) {
                for frame in deliver(&bytes, &mut other, usize::MAX, now) {
                    let Frame::Data(id, data) = frame else {
                        continue;
                    };
                    arrived += data.len();
                    other.send(Frame::Credit(id, data.len() as u32));
                }
            }
            back.push_back((ms + 10, output(&mut other, now)));
            while let Some((_, bytes)) = back.pop_front_if(|(due, _)| *due <= ms) {
                deliver(&bytes, &mut one, usize::MAX, now);
            }
        }
        assert!(
            arrived > 2800 * BYTES_PER_MS && longest_wait < 35,
            "{arrived} bytes, {longest_wait} ms"
        );
    }

    #[test]
    fn an_end_that_breaks_the_protocol_is_refused() {
        for packet in [Packet::Ack(1), Packet::Frame(1, Frame::Open(1))] {
            assert!(
                Session::default()
                    .receive(packet, 0, Duration::ZERO)
                    .is_err()
            );
        }
    }
}
