//! Whether processes that share memory gain by running on different nodes. A trial tells: if they wait too long
//! for pages that go to and fro, they come together again, and stay so for longer after each trial.

use std::time::{Duration, Instant};

use node::api::job::Sharers;

/// Share of what splitting gains that may be lost in waiting for such pages.
const LOST_MAX: f64 = 0.5;
/// Time together after the first trial that has failed, its factor after each further one, and its limit.
const TOGETHER_MIN: Duration = Duration::from_secs(30);
const TOGETHER_FACTOR: u32 = 4;
const TOGETHER_MAX: Duration = Duration::from_secs(3600);

/// What one look shows of a process that has paged objects.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Look {
    /// Nodes on which its memory is used.
    pub(crate) nodes: usize,
    /// Share of their time that these have lost since the last look.
    pub(crate) lost: f64,
    /// Whether the user wants one of its sharers apart.
    pub(crate) is_forced: bool,
}

/// How a process shares memory with processes on other nodes.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// What becomes of its sharers in the move that is under way.
    pub(crate) leaves: Sharers,
    /// Whether the user wants it apart from them, whatever that costs.
    pub(crate) is_forced: bool,
    /// It could not split because its shared memory is locked.
    pub(crate) has_locks: bool,
    /// How many times in a row it was recalled to its shared memory.
    pub(crate) refusals: u32,
    last: Option<Look>,
    slow_looks: usize,
    /// The end of the last trial that has failed, and how long it stays with its sharers from then on.
    together: Option<(Instant, Duration)>,
}

impl Sharing {
    /// Whether another trial may begin.
    pub(crate) fn may_split(&self, now: Instant) -> bool {
        !self.has_locks && self.time_together(now).is_none()
    }

    /// Returns how long it still stays with its sharers because of a trial.
    pub(crate) fn time_together(&self, now: Instant) -> Option<Duration> {
        let (since, time) = self.together?;
        (since + time).checked_duration_since(now)
    }

    /// Takes in a look; `None`: the process has no paged object. Returns whether it is to come home.
    pub(crate) fn is_too_slow(&mut self, look: Option<Look>, now: Instant) -> bool {
        self.last = look;
        // One slow look for each node ends the trial: the start of a larger pool takes longer, and so does gathering it.
        let nodes = look.map_or(0, |look| look.nodes).max(2);
        let gained = 1.0 - 1.0 / nodes as f64;
        let is_slow = look.is_some_and(|look| look.lost > LOST_MAX * gained && !look.is_forced);
        self.slow_looks = if is_slow { self.slow_looks + 1 } else { 0 };
        if self.slow_looks == nodes {
            let time = self
                .together
                .map_or(TOGETHER_MIN, |(_, last)| last * TOGETHER_FACTOR);
            self.together = Some((now, time.min(TOGETHER_MAX)));
        }
        self.slow_looks >= nodes
    }

    /// Says that for the user, in a sentence.
    pub(crate) fn in_words(&self) -> Option<String> {
        if let Some(Look {
            nodes: nodes @ 2..,
            lost,
            ..
        }) = self.last
        {
            return Some(format!(
                "Its shared memory is in use on {nodes} nodes, which lose {:.0} % of their time waiting for \
                 pages.",
                lost.min(1.0) * 100.0
            ));
        }
        let seconds = self.time_together(Instant::now())?.as_secs() + 1;
        Some(format!(
            "For {seconds} s it moves only with the processes that share its memory: on separate nodes that \
             memory thrashed."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(lost: f64, is_forced: bool) -> Option<Look> {
        Some(Look {
            nodes: 2,
            lost,
            is_forced,
        })
    }

    #[test]
    fn one_slow_look_and_a_wish_of_the_user_end_no_trial() {
        let (mut sharing, now) = (Sharing::default(), Instant::now());
        for seen in [
            look(0.9, false),
            look(0.1, false),
            look(0.9, false),
            look(0.9, true),
            look(0.9, true),
        ] {
            assert!(!sharing.is_too_slow(seen, now));
        }
    }

    #[test]
    fn each_failed_trial_keeps_processes_together_for_longer() {
        let (mut sharing, now) = (Sharing::default(), Instant::now());
        for seconds in [30, 120, 480, 1920, 3600] {
            let ends = [None, look(0.5, false), look(0.5, false)]
                .map(|seen| sharing.is_too_slow(seen, now));
            assert_eq!(ends, [false, false, true]);
            assert!(!sharing.may_split(now + Duration::from_secs(seconds - 1)));
            assert!(sharing.may_split(now + Duration::from_secs(seconds + 1)));
        }
    }
}
