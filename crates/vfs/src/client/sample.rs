//! Answers that nothing at home can be watched for: resource limits, sysinfo(2), and whether the standard streams are
//! terminals. Most programs ask for some of them when they start.
//!
//! A sample is what the program would have got by asking a moment earlier. It ends before the program can have learned
//! of a change: with its next reply or signal, and it serves only a process with one thread and no shared memory.

use std::time::Duration;

use super::fd_table::FdTable;
use super::{Answer, Caller};
use crate::messages::{Ask, Probe, Probed};

/// Lifetime of a sample, besides the RTT: a program may poll.
const TERM: Duration = Duration::from_millis(10);

pub(super) struct Sample {
    answers: Vec<Probed>,
    until: Duration,
    epoch: Option<u64>,
}

impl FdTable {
    pub(super) fn set_sample(&mut self, caller: &Caller, answers: Vec<Probed>) {
        let (until, epoch) = (caller.now + TERM + caller.rtt, caller.epoch);
        self.sample = (epoch.is_some() && !answers.is_empty()).then_some(Sample {
            answers,
            until,
            epoch,
        });
    }

    pub(super) fn probe(&self, caller: &Caller, probe: Probe) -> Result<Answer, Ask> {
        let sample = self
            .sample
            .as_ref()
            .filter(|taken| taken.epoch == caller.epoch && caller.now < taken.until);
        let found =
            sample.and_then(|taken| taken.answers.iter().find(|answer| answer.probe == probe));
        let ask = Ask {
            sample: sample.is_none() && caller.epoch.is_some(),
            ..Ask::default()
        };
        found
            .map(|answer| Answer::Output(answer.result, answer.data.clone()))
            .ok_or(ask)
    }
}
