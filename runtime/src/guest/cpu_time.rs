//! The CPU time that a process had used before it arrived, which its own reads of that time must include.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use image::Image;
use image::process_state::cpu_time::{Spent, TICK_NS};

/// A program that has used so much CPU time may have read it from a clock that is not traced.
const UNSEEN_NS: u64 = 100_000_000;

#[derive(Default)]
pub(crate) struct ProcessCpuTime {
    spent: Spent,
    /// Reads of CPU time are traced. Otherwise the process may read clocks without the tracer.
    is_traced: bool,
    is_asked: AtomicBool,
}

impl ProcessCpuTime {
    /// Whether the reads of the process of `image` must be traced. Right after an execve a program has used less than a tick at
    /// home, which it cannot notice.
    pub(crate) fn needs_tracing(image: &Image) -> bool {
        image.departure != 0 || image.spent.total_ns() >= TICK_NS
    }

    pub(super) fn arrive(image: &Image) -> ProcessCpuTime {
        let is_traced = ProcessCpuTime::needs_tracing(image);
        ProcessCpuTime {
            spent: if is_traced {
                image.spent
            } else {
                Spent::default()
            },
            is_traced,
            is_asked: false.into(),
        }
    }

    /// A child inherits the filter, and no time.
    pub(super) fn fork(&self) -> ProcessCpuTime {
        ProcessCpuTime {
            is_traced: self.is_traced,
            ..ProcessCpuTime::default()
        }
    }

    pub(crate) fn spent(&self) -> Spent {
        self.spent
    }

    /// Records that the program asks for its CPU time.
    pub(crate) fn note_asked(&self) {
        self.is_asked.store(true, SeqCst);
    }

    /// Whether the program may know its CPU time, having `used` so much here.
    pub(crate) fn may_be_known(&self, used: Spent) -> bool {
        self.is_asked.load(SeqCst) || !self.is_traced && used.total_ns() >= UNSEEN_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_not_traced_may_know_a_long_time_without_asking() {
        let [short, long] = [1000, 200_000].map(|us| Spent::from_us([us, 0]));
        let untraced = ProcessCpuTime::default();
        assert!(!untraced.may_be_known(short) && untraced.may_be_known(long));
        untraced.note_asked();
        assert!(untraced.may_be_known(short) && !untraced.fork().may_be_known(short));
    }
}
