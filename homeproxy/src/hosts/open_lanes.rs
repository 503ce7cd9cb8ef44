//! The open lanes of a host: counted, and closed when the host is lost.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocol::{Closer, LastingLanes};
use sys::thread::lock;

/// Most lanes that one host of a job may hold open: one for each thread of its guests, two more for
/// each process with post-copy, and spare ones. With 32 Ki threads on the machine (the usual
/// kernel.pid_max) there are at most half as many guest threads: each needs a lane's thread and a
/// deputy's.
pub(crate) const LANES_MAX: usize = 32 * 1024 + 1024;

/// Bytes that a lane must have sent since the last sample for its throughput to count: slow start is over then.
const TRANSFER_BYTES_MIN: u64 = 1 << 19;
/// Latest lanes that are sampled. A transfer has a new one, and a job may have thousands.
const SAMPLED_MAX: usize = 32;

/// The open lanes of one host.
#[derive(Default)]
pub(crate) struct Lanes {
    state: Arc<Mutex<State>>,
    /// Those that outlive their connections, until both ends have closed them.
    pub(crate) lasting: Arc<LastingLanes>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<u64, Closer>,
    /// Bytes that lanes had sent at the last sample.
    sent: BTreeMap<u64, u64>,
    /// Number of lanes so far.
    count: u64,
    /// Number of the control lane.
    control: u64,
    /// Whether the host is lost.
    is_closed: bool,
}

impl Lanes {
    /// Adds a lane, unless there are `max`, or the host is lost.
    pub(crate) fn open(&self, closer: Closer, max: usize) -> Option<Open> {
        let mut state = lock(&self.state);
        if state.is_closed || state.open.len() >= max {
            return None;
        }
        state.count += 1;
        let number = state.count;
        state.open.insert(number, closer);
        drop(state);
        let lanes = Arc::clone(&self.state);
        Some(Open { lanes, number })
    }

    /// Returns for how long no bytes of the host's runtime have come, if that is `long`. Only the control lane has a
    /// heartbeat, and bytes that home has not read there may keep further ones away.
    pub(crate) fn unheard_for(&self, long: Duration) -> Duration {
        let state = lock(&self.state);
        let quiet_for = |lane: &Closer| sys::tcp::without_data_for(lane.stream()?.as_fd()).ok();
        let is_read = |lane: &&Closer| {
            lane.stream()
                .is_some_and(|it| sys::room::unread(it).is_ok_and(|bytes| bytes == 0))
        };
        let control = state.open.get(&state.control);
        let of_kernel = control.and_then(Closer::unheard_for);
        match control.filter(is_read).and_then(quiet_for).max(of_kernel) {
            Some(time) if time >= long => state
                .open
                .values()
                .filter_map(quiet_for)
                .fold(time, Duration::min),
            time => time.unwrap_or_default(),
        }
    }

    /// Whether a lane ends on this machine, as at a tunnel.
    pub(crate) fn use_loopback(&self) -> bool {
        lock(&self.state).open.values().any(Closer::is_loopback)
    }

    /// Returns the throughput to the host in bytes a second, if transfers have filled the link since the last call.
    pub(crate) fn sample_throughput(&self) -> Option<f64> {
        let mut state = lock(&self.state);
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
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.open.values().for_each(Closer::close);
        drop(state);
        self.lasting.close();
    }
}

/// An open lane, until it is dropped.
pub(crate) struct Open {
    lanes: Arc<Mutex<State>>,
    number: u64,
}

impl Open {
    /// Marks this as the host's control lane.
    pub(crate) fn mark_as_control(&self) {
        lock(&self.lanes).control = self.number;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        lock(&self.lanes).open.remove(&self.number);
    }
}
