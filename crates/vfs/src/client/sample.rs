//! Answers that nothing at home can be watched for: resource limits, affinity, sysinfo(2), the CPU time of children, and the flags and
//! terminals of the standard streams. Most programs ask for some of them when they start, and many runtimes again and again.
//!
//! A sample is what the program would have got by asking a moment earlier. It ends before the program can have learned
//! of a change: with the next reply or signal to any of its threads, and it serves only a process without shared memory.

use std::time::Duration;

use super::fd_table::FdTable;
use super::{Answer, Caller, SignalCount};
use crate::messages::{Ask, Probe, Probed};

/// Lifetimes of answers, besides the RTT: a program may poll.
const SHORT_TERM: Duration = Duration::from_millis(10);
const LONG_TERM: Duration = Duration::from_millis(500);
/// Replies that bring a new sample after a question which runtimes repeat.
const RENEWALS: u8 = 3;
/// The unit of times(2).
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Sample {
    answers: Vec<Probed>,
    taken: Moment,
}

/// A time in the life of a process without shared memory.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    time: Duration,
    signals: SignalCount,
}

impl Moment {
    pub(super) fn of(caller: &Caller) -> Option<Moment> {
        let signals = caller.isolation.if_private()?;
        let time = caller.now;
        Some(Moment { time, signals })
    }

    /// Whether it is less than `term` and the RTT ago, and no signal has come since.
    fn is_within(self, term: Duration, caller: &Caller) -> bool {
        caller.isolation.if_private() == Some(self.signals)
            && caller.now < self.time + term + caller.rtt
    }

    pub(super) fn is_recent(self, caller: &Caller) -> bool {
        self.is_within(SHORT_TERM, caller)
    }
}

fn term(probe: Probe) -> Duration {
    match probe {
        Probe::System | Probe::Terminal(_) | Probe::Flags(_) => SHORT_TERM,
        Probe::Limit(_) | Probe::Affinity(_) | Probe::AffinityWord(_) => LONG_TERM,
        // Only the process's own waits add to the time of its children.
        Probe::Children | Probe::Times => LONG_TERM,
    }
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
        if !answers.is_empty() {
            self.sample_renewals = self.sample_renewals.saturating_sub(1);
        }
        self.sample = Moment::of(caller)
            .filter(|_| !answers.is_empty())
            .map(|taken| Sample { answers, taken });
    }

    pub(super) fn probe(
        &mut self,
        caller: &Caller,
        probe: Probe,
        room: u64,
    ) -> Result<Answer, Ask> {
        if matches!(probe, Probe::System | Probe::Children | Probe::Times) {
            self.sample_renewals = RENEWALS;
        }
        let sample = self.sample.as_ref();
        let sample = sample.filter(|of| of.taken.is_within(term(probe), caller));
        let fits = |answer: &&Probed| answer.probe == probe && answer.data.len() as u64 <= room;
        let Some((answer, taken)) =
            sample.and_then(|of| Some((of.answers.iter().find(fits)?, of.taken)))
        else {
            let has_none = sample.is_none() || probe == Probe::Times;
            return Err(Ask {
                sample: has_none && caller.isolation.if_private().is_some(),
                ..Ask::default()
            });
        };
        // Home counts ticks a little late, and its next answer must not be lower.
        let passed = caller.now.saturating_sub(taken.time + TICK / 2);
        let ticks = match probe {
            Probe::Times => (passed.as_nanos() / TICK.as_nanos()) as i64,
            _ => 0,
        };
        let result = answer.result.wrapping_add(ticks);
        Ok(Answer::Output(result, answer.data.clone()))
    }
}
