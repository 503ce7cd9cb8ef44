//! Details of signals that a migration has deferred. The home proxy sends those again by kill(2), which carries none.

use std::collections::VecDeque;

use sys::ptrace::SignalInfo;

/// The kernel's first real-time signal: from it on, each instance is queued with its own details, signal(7).
const FIRST_REAL_TIME: i32 = 32;

/// The details, in the order of their arrival.
#[derive(Default)]
pub(super) struct KeptDetails(VecDeque<SignalInfo>);

/// Returns number, code and sender.
fn fields(info: &SignalInfo) -> [i32; 3] {
    [0, 2, 4].map(|field| i32::from_ne_bytes(info.as_chunks().0[field]))
}

impl KeptDetails {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn keep(&mut self, info: SignalInfo) {
        let [signal, ..] = fields(&info);
        if signal < FIRST_REAL_TIME {
            self.0.retain(|kept| fields(kept)[0] != signal);
        }
        self.0.push_back(info);
    }

    /// Returns the original details of a signal that has `arrived`, if it is one that this process has sent again.
    pub(super) fn take(&mut self, arrived: &SignalInfo) -> Option<SignalInfo> {
        let [signal, code, sender] = fields(arrived);
        let is_ours = (code, sender) == (libc::SI_USER, std::process::id() as i32);
        // A standard signal of another sender has absorbed ours. Behind a real-time signal, ours is still queued.
        (is_ours || signal < FIRST_REAL_TIME).then_some(())?;
        let at = self.0.iter().position(|kept| fields(kept)[0] == signal)?;
        self.0.remove(at).filter(|_| is_ours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(signal: i32, code: i32, sender: i32) -> SignalInfo {
        let mut info: SignalInfo = [0; _];
        for (field, value) in [(0, signal), (2, code), (4, sender)] {
            info.as_chunks_mut().0[field] = value.to_ne_bytes();
        }
        info
    }

    fn queued(signal: i32, sender: i32) -> SignalInfo {
        info(signal, libc::SI_QUEUE, sender)
    }

    fn resent(signal: i32) -> SignalInfo {
        info(signal, libc::SI_USER, std::process::id() as i32)
    }

    #[test]
    fn each_real_time_signal_keeps_its_details_behind_others_of_its_number() {
        let mut kept = KeptDetails::default();
        kept.keep(queued(34, 1));
        kept.keep(queued(34, 2));
        assert_eq!(kept.take(&queued(34, 3)), None);
        assert_eq!(kept.take(&resent(35)), None);
        assert_eq!(kept.take(&resent(34)), Some(queued(34, 1)));
        assert_eq!(kept.take(&resent(34)), Some(queued(34, 2)));
        assert!(kept.is_empty());
    }

    #[test]
    fn standard_signals_are_merged() {
        let mut kept = KeptDetails::default();
        kept.keep(queued(libc::SIGUSR1, 1));
        kept.keep(queued(libc::SIGUSR1, 2));
        assert_eq!(kept.take(&queued(libc::SIGUSR1, 3)), None);
        assert!(kept.is_empty());
    }
}
