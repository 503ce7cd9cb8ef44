//! The host's end of a lane: requests and their answers. Those about [`images`] and [`files`] have modules of their own.

mod files;
mod images;

use std::time::Duration;

use image::process_state::clocks::Clocks;
use protocol::messages::calls::{Binding, ResultFlags, ResultHeader};
use protocol::messages::control;
use protocol::{Fixed, Frame, Kind, Lane, LaneError, Receiver, Sender};
use sys::patience::{Patience, UNDER_WAY};
use syscalls::CALL_BYTES_MAX;
use syscalls::marshal::Marshalled;
use vfs::client::{Scope, TableId};
use vfs::messages::{Ask, Granted};

use super::fences::Fences;
use crate::latency::Stopwatch;
use crate::round_trip;
pub(crate) use files::Described;

/// One lane.
pub(crate) struct CallLane {
    sender: Sender,
    receiver: Receiver,
    request: u64,
    patience: Patience,
    fences: Fences,
    /// Delegations that have come with the last answer.
    granted: Option<Granted>,
    /// Times the waits for home.
    stopwatch: Stopwatch,
}

/// Answer to a call.
pub(crate) struct Answer<'a> {
    /// The result, or a mark such as [`GONE`](protocol::messages::calls::GONE).
    pub(crate) result: i64,
    /// For [`Process::follow_answer`](crate::guest::Process::follow_answer).
    pub(crate) last_signal: u64,
    pub(crate) flags: ResultFlags,
    /// Data that the call has written.
    pub(crate) data: &'a [u8],
}

/// One question about home's clocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundTrip {
    /// This node's clocks when the question was sent.
    pub(crate) sent: Clocks,
    /// Home's clocks in between.
    pub(crate) home: Clocks,
    /// This node's clocks when the answer had arrived.
    pub(crate) received: Clocks,
}

impl CallLane {
    /// Wraps the host's end of a lane that is bound to no thread yet.
    pub(super) fn over(lane: Lane, fences: Fences) -> Result<CallLane, LaneError> {
        let (sender, receiver) = lane.split()?;
        round_trip::measure(sender.stream());
        Ok(CallLane {
            sender,
            receiver,
            request: 0,
            patience: Patience::new(UNDER_WAY),
            fences,
            granted: None,
            stopwatch: Stopwatch::default(),
        })
    }

    /// Binds the lane to thread `tid`, whose calls it carries from now on.
    pub(crate) fn bind(&mut self, tid: i32) -> Result<(), LaneError> {
        self.fences.bind();
        Binding { tid: tid.into() }.encode(self.sender.begin());
        self.sender.send(Kind::Bind, 0)
    }

    /// Names the descriptor table of that thread.
    pub(crate) fn set_table(&mut self, table: TableId) {
        self.fences.table = table;
    }

    /// Sets whether home is told how long the thread has waited.
    pub(super) fn time_waits(&mut self, is_on: bool) {
        self.stopwatch.is_on = is_on;
    }

    /// Notes that a call about `fd` has waited for home without a request.
    pub(crate) fn record_stall(&mut self, fd: i32, stalled: Duration) {
        self.stopwatch.record_stall(fd, stalled, &mut self.sender);
    }

    pub(crate) fn round_trip_time(&self) -> Duration {
        round_trip::of(self.sender.stream())
    }

    /// Takes the delegations that have come with the last answer.
    pub(crate) fn take_granted(&mut self) -> Option<Granted> {
        self.granted.take()
    }

    /// Asks home for the time of its clocks. `behind` may send another request before the answer is there.
    pub(crate) fn clocks(
        &mut self,
        behind: impl FnOnce(&mut CallLane) -> Result<(), LaneError>,
    ) -> Result<RoundTrip, LaneError> {
        self.begin_request();
        let sent = Clocks::now();
        let sender = &mut self.sender;
        sender.begin();
        sender.send(Kind::Clocks, self.request)?;
        let request = self.request;
        behind(self)?;
        self.patience.watch(|| self.receiver.is_ready());
        let frame = self.receive()?;
        let received = Clocks::now();
        match <[u8; 16]>::try_from(frame.payload) {
            Ok(home) if frame.kind == Kind::Clocks && frame.request == request => Ok(RoundTrip {
                sent,
                home: Clocks::from_bytes(home),
                received,
            }),
            _ => Err(LaneError::Refused("no clocks")),
        }
    }

    /// Waits until the deputy has made the calls that were answered here.
    pub(crate) fn barrier(&mut self) -> Result<(), LaneError> {
        self.clocks(|_| Ok(())).map(drop)
    }

    /// Has the deputy make those calls, without waiting for it.
    pub(crate) fn catch_up(&mut self) {
        self.fences.put_after_log(&mut self.sender, Scope::Process);
        // The next request reports a lost connection.
        let _ = self.sender.flush();
    }

    /// Has delegations come with the answer to the next call.
    pub(crate) fn ask(&mut self, ask: &Ask) -> Result<(), LaneError> {
        control::encode(ask, self.sender.begin())?;
        self.sender.queue(Kind::Ask, 0)
    }

    /// Has home receive `told` messages about shared objects before the next frame on this lane.
    pub(crate) fn put_after_changes(&mut self, told: u64) -> Result<(), LaneError> {
        self.fences.put_after_changes(told, &mut self.sender)
    }

    /// Waits for the next frame that is an answer, and for all that home has put before it.
    fn receive(&mut self) -> Result<Frame<'_>, LaneError> {
        loop {
            let frame = self.receiver.recv()?;
            match frame.kind {
                Kind::Objects | Kind::After => self.fences.wait(&frame)?,
                Kind::Granted => self.granted = Some(control::decode(frame.payload)?),
                _ => break,
            }
        }
        self.fences.answered();
        self.stopwatch.answered();
        self.receiver.last().ok_or(LaneError::Closed)
    }

    /// The number that the next request will have.
    pub(crate) fn next_request(&self) -> u64 {
        self.request + 1
    }

    fn begin_request(&mut self) {
        self.begin_request_after(Scope::Host);
    }

    fn begin_request_after(&mut self, scope: Scope) {
        self.fences.put_after_log(&mut self.sender, scope);
        self.stopwatch.asks(&mut self.sender);
        self.request += 1;
    }

    /// Sends a call without waiting for its answer; in parts if it may be longer than a frame.
    pub(crate) fn send_call(&mut self, kind: Kind, call: &Marshalled) -> Result<(), LaneError> {
        self.begin_request_after(Scope::Process);
        let sender = &mut self.sender;
        let send = match call.is_whole() {
            true => Sender::send_packed,
            false => Sender::send,
        };
        if !call.wants_own_mapping() {
            call.encode(sender.begin());
            return send(sender, kind, self.request);
        }
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        let mut rest = encoded.as_slice();
        while let Some((part, after)) = rest.split_at_checked(CALL_BYTES_MAX) {
            sender.begin().extend_from_slice(part);
            send(sender, Kind::Part, self.request)?;
            rest = after;
        }
        sender.begin().extend_from_slice(rest);
        send(sender, kind, self.request)
    }

    /// Waits for the answer to the last call; polls at first if that has been worth it lately.
    pub(crate) fn await_answer(&mut self) -> Result<(), LaneError> {
        self.patience.watch(|| self.receiver.is_ready());
        self.receive().map(drop)
    }

    /// The answer that has arrived.
    pub(crate) fn answer(&self) -> Result<Answer<'_>, LaneError> {
        let frame = self.receiver.last().ok_or(LaneError::Closed)?;
        if frame.kind != Kind::Result || frame.request != self.request {
            return Err(LaneError::Refused("an answer to another request"));
        }
        let (header, data) = ResultHeader::decode_front(frame.payload)?;
        Ok(Answer {
            result: header.result.get(),
            last_signal: header.last_signal.get(),
            flags: header.flags,
            data,
        })
    }
}
