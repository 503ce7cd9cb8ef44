//! Threads that end while signals for their process are sent into the body.
//!
//! The runtime picks the receiver of such a signal, and sends it to that thread. The kernel would drop it with the
//! thread. A leader that has ended even stays visible, as a zombie, as long as its process runs.

use std::collections::{HashMap, HashSet};

use sys::thread::lock;

use super::{bit, inject, sets, take_incoming};
use crate::guest::{Sent, Thread};
use crate::supervisor::Supervisor;

/// State of a process's threads as receivers of signals, by their ids on this node. Locked while a signal is sent.
#[derive(Default)]
pub(crate) struct Receivers {
    /// Threads that have called exit(2) and are not reaped yet.
    exited: HashSet<i32>,
    /// Signals whose last instance for a thread was meant for its process.
    for_process: HashMap<i32, u64>,
}

impl Receivers {
    pub(crate) fn has_exited(&self, outer: i32) -> bool {
        self.exited.contains(&outer)
    }

    /// Records that `signal` is sent to thread `outer`.
    pub(super) fn sends(&mut self, outer: i32, signal: i32, is_for_process: bool) {
        let set = self.for_process.entry(outer).or_default();
        *set = *set & !bit(signal) | if is_for_process { bit(signal) } else { 0 };
    }

    /// Removes a thread that has been reaped.
    pub(crate) fn forget(&mut self, outer: i32) {
        self.exited.remove(&outer);
        self.for_process.remove(&outer);
    }
}

/// A thread calls exit(2): passes the signals of its process that it blocks on to other threads. Returns `false` if
/// it has to receive one first.
pub(crate) fn may_exit(supervisor: &Supervisor, thread: &Thread) -> bool {
    let process = &thread.process;
    let mut receivers = lock(&process.receivers);
    let chosen = receivers.for_process.get(&thread.outer);
    let pending = chosen.and_then(|chosen| {
        let sets = sets(thread.outer)?;
        Some((sets.own & chosen, sets.blocked))
    });
    let (pending, blocked) = pending.unwrap_or_default();
    if pending & !blocked != 0 {
        return false;
    }
    receivers.exited.insert(thread.outer);
    drop(receivers);
    for signal in (1..=64).filter(|signal| pending & bit(*signal) != 0) {
        let sent = take_incoming(process, signal).map(Sent::Signal);
        if let Some(sent) = sent.or(process.holds(signal).then_some(Sent::Word(signal))) {
            inject(&supervisor.home, &supervisor.threads, process, 0, &sent);
        }
    }
    true
}
