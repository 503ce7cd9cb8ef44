//! Signals that home has sent for a process, until a body of it can take them. Pure.

use std::collections::HashMap;

use sys::ptrace::SignalInfo;

use crate::signals::Sent;

/// The signals, by the pids of their processes at home.
#[derive(Default)]
pub(in crate::tracer) struct FromHome {
    /// Each with its thread; 0: the process.
    waiting: HashMap<i32, Vec<(i32, Sent)>>,
    /// Home's number of the last one.
    last: HashMap<i32, u64>,
}

impl FromHome {
    pub(super) fn add(&mut self, pid: i32, tid: i32, number: u64, sent: Sent) {
        self.last.insert(pid, number);
        self.waiting.entry(pid).or_default().push((tid, sent));
    }

    /// Keeps signals that the last body of process `pid` has not received. They are older than all that wait.
    pub(super) fn put_back(&mut self, pid: i32, undelivered: Vec<SignalInfo>) {
        let older = undelivered.into_iter().map(|info| (0, Sent::Signal(info)));
        self.waiting.entry(pid).or_default().splice(..0, older);
    }

    pub(super) fn take(&mut self, pid: i32) -> Vec<(i32, Sent)> {
        self.waiting.remove(&pid).unwrap_or_default()
    }

    pub(super) fn last_number(&self, pid: i32) -> Option<u64> {
        self.last.get(&pid).copied()
    }

    /// Forgets a process that has ended at home.
    pub(in crate::tracer) fn forget(&mut self, pid: i32) {
        self.waiting.remove(&pid);
        self.last.remove(&pid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signals::info_of_kill;

    #[test]
    fn signals_of_a_replaced_body_precede_later_ones() {
        let mut signals = FromHome::default();
        signals.add(7, 8, 41, Sent::Notice(3));
        signals.put_back(7, [1, 2].map(|signal| info_of_kill(signal, 0, 1, 0)).into());
        let taken = signals
            .take(7)
            .into_iter()
            .map(|(tid, sent)| (tid, sent.signal()));
        assert_eq!(Vec::from_iter(taken), [(0, 1), (0, 2), (8, 3)]);
        assert!(signals.take(7).is_empty());
        assert_eq!(signals.last_number(7), Some(41));
    }
}
