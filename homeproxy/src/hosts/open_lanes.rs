//! The open lanes of a host: counted, and closed when the host is lost.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use protocol::{Closer, Kind, LaneError, Receiver, Sender};
use sys::thread::lock;

/// Bytes that a lane must have sent since the last sample for its throughput to count: slow start is over then.
const TRANSFER_BYTES_MIN: u64 = 1 << 19;
/// Latest lanes that are sampled. A transfer has a new one, and a job may have thousands.
const SAMPLED_MAX: usize = 32;

/// The open lanes of one host.
#[derive(Default)]
pub(crate) struct Lanes(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    open: BTreeMap<u64, Closer>,
    /// Bytes that lanes had sent at the last sample.
    sent: BTreeMap<u64, u64>,
    /// Number of lanes so far.
    count: u64,
    /// Whether the host is lost.
    is_closed: bool,
}

impl Lanes {
    /// Adds a lane, unless there are `max`, or the host is lost.
    pub(crate) fn open(&self, closer: Closer, max: usize) -> Option<Open> {
        let mut state = lock(&self.0);
        if state.is_closed || state.open.len() >= max {
            return None;
        }
        state.count += 1;
        let number = state.count;
        state.open.insert(number, closer);
        drop(state);
        let lanes = Arc::clone(&self.0);
        Some(Open { lanes, number })
    }

    /// Lets a lane go on whose connection was lost, over that of another one, `by`, on which its host
    /// has asked for it.
    ///
    /// # Errors
    /// It has ended, or the request is malformed.
    pub(crate) fn resume(
        &self,
        mut by: (Sender, Receiver),
        request: u64,
        payload: &[u8],
    ) -> Result<(), LaneError> {
        let meant = {
            let state = lock(&self.0);
            let mut open = state.open.values();
            open.find(|lane| lane.is_meant(payload)).cloned()
        };
        match meant {
            Some(lane) => lane.resume(by, request, payload),
            None => by.0.send(Kind::Error, request),
        }
    }

    /// Returns the throughput to the host in bytes a second, if transfers have filled the link since the last call.
    pub(crate) fn sample_throughput(&self) -> Option<f64> {
        let mut state = lock(&self.0);
        let latest = state.open.iter().rev().take(SAMPLED_MAX);
        let carried = |lane: &Closer| sys::tcp::carried(lane.stream()?.as_fd()).ok();
        let now: Vec<_> = latest
            .filter_map(|(number, lane)| Some((*number, carried(lane)?)))
            .collect();
        let sent = now.iter().map(|(number, now)| (*number, now.sent));
        let before = std::mem::replace(&mut state.sent, sent.collect());
        let rates = now.iter().filter_map(|(number, now)| {
            let more = now
                .sent
                .saturating_sub(before.get(number).copied().unwrap_or(0));
            now.rate.filter(|_| more >= TRANSFER_BYTES_MIN)
        });
        rates.map(|rate| rate as f64).reduce(|sum, rate| sum + rate)
    }

    /// Closes all lanes, and refuses new ones.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.0);
        state.is_closed = true;
        state.open.values().for_each(Closer::close);
    }
}

/// An open lane, until it is dropped.
pub(crate) struct Open {
    lanes: Arc<Mutex<State>>,
    number: u64,
}

impl Drop for Open {
    fn drop(&mut self) {
        lock(&self.lanes).open.remove(&self.number);
    }
}
