//! The host's end of a lane: requests and their answers. Those about [`images`] and [`files`] have modules of their own.

mod files;
mod images;

use image::process_state::clocks::Clocks;
use protocol::messages::control;
use protocol::{Frame, Kind, Lane, LaneError, Receiver, Sender};
use sys::patience::{Patience, UNDER_WAY};
use syscalls::CALL_BYTES_MAX;
use syscalls::marshal::Marshalled;
use vfs::messages::{Ask, Granted};

use crate::forwarding::fences::Fences;
use crate::forwarding::latency::Stopwatch;
use crate::forwarding::round_trip;
use crate::migration::home_clocks::RoundTrip;

/// One lane.
pub(crate) struct CallLane {
    pub(crate) sender: Sender,
    receiver: Receiver,
    request: u64,
    patience: Patience,
    pub(crate) fences: Fences,
    /// Delegations that have come with the last answer.
    pub(crate) granted: Option<Granted>,
    /// Times the waits for home.
    pub(crate) stopwatch: Stopwatch,
}

/// Answer to a call.
pub(crate) struct Answer<'a> {
    /// The result, or one of the marks below -4095.
    pub(crate) result: i64,
    /// Number of the last signal sent to the process before the result, and flags:
    /// [`apply_signal_number`](crate::guest::Process::apply_signal_number).
    pub(crate) signals: u64,
    /// Data that the call has written.
    pub(crate) data: &'a [u8],
}

/// The process has executed another program, whose image follows.
pub(crate) const EXECUTED: i64 = i64::MIN + 1;
/// The deputy's thread is gone.
pub(crate) const GONE: i64 = i64::MIN + 2;
/// The process has executed another program, which runs at home.
pub(crate) const STAYS: i64 = i64::MIN + 3;
/// The deputy did not execute the vfork: the process repeats it at home if it can migrate there.
pub(crate) const VFORKS_AT_HOME: i64 = i64::MIN + 4;

/// Splits an answer into the result, the number of the last signal, and the rest.
fn result_of(payload: &[u8]) -> Result<(i64, u64, &[u8]), LaneError> {
    let (result, rest) = payload
        .split_first_chunk::<8>()
        .ok_or(LaneError::Refused("no result"))?;
    let (signals, rest) = rest
        .split_first_chunk::<8>()
        .ok_or(LaneError::Refused("no signal count"))?;
    Ok((
        i64::from_le_bytes(*result),
        u64::from_le_bytes(*signals),
        rest,
    ))
}

impl CallLane {
    /// Wraps the host's end of a lane that is bound to no thread yet.
    pub(crate) fn over(lane: Lane, fences: Fences) -> Result<CallLane, LaneError> {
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
        let sender = &mut self.sender;
        sender.begin().extend_from_slice(&tid.to_le_bytes());
        sender.send(Kind::Bind, 0)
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
        self.fences.put_after_log(&mut self.sender);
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
        self.fences.put_after_log(&mut self.sender);
        self.stopwatch.asks(&mut self.sender);
        self.request += 1;
    }

    /// Sends a call without waiting for its answer; in parts if it may be longer than a frame.
    pub(crate) fn send_call(&mut self, kind: Kind, call: &Marshalled) -> Result<(), LaneError> {
        self.begin_request();
        let sender = &mut self.sender;
        if !call.wants_own_mapping() {
            call.encode(sender.begin());
            return sender.send(kind, self.request);
        }
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        let mut rest = encoded.as_slice();
        while let Some((part, after)) = rest.split_at_checked(CALL_BYTES_MAX) {
            sender.begin().extend_from_slice(part);
            sender.send(Kind::Part, self.request)?;
            rest = after;
        }
        sender.begin().extend_from_slice(rest);
        sender.send(kind, self.request)
    }

    /// Waits for the answer to the last call; polls at first if that has been worth it lately.
    pub(crate) fn await_answer(&mut self) -> Result<(), LaneError> {
        self.patience.watch(|| self.receiver.is_ready());
        self.receive().map(drop)
    }

    /// The same, and returns the answer.
    pub(crate) fn receive_answer(&mut self) -> Result<Answer<'_>, LaneError> {
        self.await_answer()?;
        self.answer()
    }

    /// The answer that has arrived.
    pub(crate) fn answer(&self) -> Result<Answer<'_>, LaneError> {
        let frame = self.receiver.last().ok_or(LaneError::Closed)?;
        if frame.kind != Kind::Result || frame.request != self.request {
            return Err(LaneError::Refused("an answer to another request"));
        }
        let (result, signals, data) = result_of(frame.payload)?;
        Ok(Answer {
            result,
            signals,
            data,
        })
    }
}
