//! Answers that nothing at home can be watched for: resource limits, affinity, sysinfo(2), and whether the standard streams are
//! terminals. Most programs ask for some of them when they start, and many threads for their affinity.
//!
//! A sample is what the program would have got by asking a moment earlier. It ends before the program can have learned
//! of a change: with the next reply or signal to any of its threads, and it serves only a process without shared memory.

use std::time::Duration;

use super::fd_table::FdTable;
use super::{Answer, Caller, SignalCount};
use crate::messages::{Ask, Probe, Probed};

pub(super) struct Sample {
    answers: Vec<Probed>,
    taken: Duration,
    signals: SignalCount,
}

/// Lifetime of an answer, besides the RTT: a program may poll.
fn term(probe: Probe) -> Duration {
    Duration::from_millis(match probe {
        Probe::System | Probe::Terminal(_) => 10,
        Probe::Limit(_) | Probe::Affinity(_) | Probe::AffinityWord(_) => 500,
    })
}

impl FdTable {
    pub(super) fn set_sample(&mut self, caller: &Caller, answers: Vec<Probed>) {
        for answer in answers
            .iter()
            .filter(|answer| answer.result == -i64::from(libc::ENOTTY))
        {
            if let Probe::Terminal(fd) = answer.probe {
                self.meet(fd).is_no_terminal = true;
            }
        }
        let signals = caller.isolation.if_private();
        self.sample = signals
            .filter(|_| !answers.is_empty())
            .map(|signals| Sample {
                answers,
                taken: caller.now,
                signals,
            });
    }

    pub(super) fn probe(&self, caller: &Caller, probe: Probe, room: u64) -> Result<Answer, Ask> {
        let signals = caller.isolation.if_private();
        let sample = self.sample.as_ref().filter(|of| {
            Some(of.signals) == signals && caller.now < of.taken + term(probe) + caller.rtt
        });
        let fits = |answer: &&Probed| answer.probe == probe && answer.data.len() as u64 <= room;
        let found = sample.and_then(|of| of.answers.iter().find(fits));
        let ask = Ask {
            sample: sample.is_none() && signals.is_some(),
            ..Ask::default()
        };
        found
            .map(|answer| Answer::Output(answer.result, answer.data.clone()))
            .ok_or(ask)
    }
}
