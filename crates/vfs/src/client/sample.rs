//! Answers that nothing at home can be watched for: resource limits, affinity, sysinfo(2), the CPU time of children, which of them
//! still run, and the flags and terminals of the standard streams. Most programs ask for some of them when they start, and many runtimes again and again.
//!
//! A sample is what the program would have got by asking a moment earlier. It ends before the program can have learned
//! of a change: with the next reply or signal to any of its threads. A process with shared memory can learn what any guest of its
//! host has, so there each reply and signal counts. One that shares memory with other nodes gets no sample.

use std::time::Duration;

use super::caller::Heard;
use super::fd_table::FdTable;
use super::{Answer, Caller, Isolation};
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

/// A time in the life of a process of which the host sees all that it learns.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    time: Duration,
    heard: Heard,
    replies: u64,
}

impl Moment {
    /// Whether it is less than `term` and the RTT before `now`, and the process has learned nothing since.
    fn is_within(self, term: Duration, now: Option<Moment>, rtt: Duration) -> bool {
        now.is_some_and(|now| {
            (now.heard, now.replies) == (self.heard, self.replies)
                && now.time < self.time + term + rtt
        })
    }
}

/// The replies that a process has got while one of its calls was at home, including that call's own.
#[derive(Default)]
pub(super) struct Meanwhile {
    /// [`FdTable::replies`] before the call.
    before: u64,
    /// How many of them have said when they were [made](crate::messages::Granted::made), and the two latest ends.
    dated: u64,
    latest: [u64; 2],
}

impl Meanwhile {
    pub(super) fn after(before: u64) -> Meanwhile {
        Meanwhile {
            before,
            ..Meanwhile::default()
        }
    }

    pub(super) fn add(&mut self, ended: u64) {
        let [last, second] = self.latest;
        self.latest = [last.max(ended), second.max(last.min(ended))];
        self.dated += 1;
    }

    /// Whether none of the others can have told of a later state than the call's own, which was `made` then. The process has had so
    /// many `replies` by now.
    pub(super) fn are_older(&self, made: Option<(u64, u64)>, replies: u64) -> bool {
        let count = replies - self.before;
        count <= 1 || count == self.dated && made.is_some_and(|(begun, _)| self.latest[1] < begun)
    }
}

fn term(probe: Probe) -> Duration {
    match probe {
        Probe::System | Probe::Terminal(_) | Probe::Flags(_) | Probe::Child(_) => SHORT_TERM,
        Probe::Limit(_) | Probe::Affinity(_) | Probe::AffinityWord(_) => LONG_TERM,
        // Only the process's own waits add to the time of its children.
        Probe::Children | Probe::Times => LONG_TERM,
    }
}

impl FdTable {
    pub(super) fn moment(&self, caller: &Caller) -> Option<Moment> {
        let is_vfork = matches!(caller.isolation, Isolation::Vfork(_));
        Some(Moment {
            time: caller.now,
            heard: caller.isolation.heard().filter(|_| !is_vfork)?,
            replies: self.replies,
        })
    }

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
        self.sample = self
            .moment(caller)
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
        let (sample, now) = (self.sample.as_ref(), self.moment(caller));
        let sample = sample.filter(|of| of.taken.is_within(term(probe), now, caller.rtt));
        let fits = |answer: &&Probed| answer.probe == probe && answer.data.len() as u64 <= room;
        let Some((answer, taken)) =
            sample.and_then(|of| Some((of.answers.iter().find(fits)?, of.taken)))
        else {
            // A pool polls all of its workers, one after the other.
            let children = matches!(probe, Probe::Child(_));
            let has_none = sample.is_none() || probe == Probe::Times || children;
            return Err(Ask {
                sample: has_none && now.is_some(),
                children,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_outlasts_only_replies_that_home_has_made_before_it() {
        let own = Some((10, 13));
        let are_older = |ends: &[u64], undated| {
            let mut meanwhile = Meanwhile::after(5);
            ends.iter().for_each(|ended| meanwhile.add(*ended));
            meanwhile.are_older(own, 5 + ends.len() as u64 + undated)
        };
        assert!(are_older(&[13], 0) && are_older(&[9, 4, 13], 0) && are_older(&[13, 9], 0));
        assert!(!are_older(&[11, 13], 0) && !are_older(&[13, 4, 15], 0));
        assert!(!are_older(&[9, 13], 1));
    }
}
