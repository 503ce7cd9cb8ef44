//! Whether processes that share memory gain by running on different nodes. A trial tells: if they wait too long
//! for pages that go to and fro, they come together again, and stay so for longer after each trial.

use std::time::{Duration, Instant};

/// Share of what splitting gains that may be lost in waiting for such pages.
const LOST_MAX: f64 = 0.5;
/// Time together after the first trial that has failed, its factor after each further one, and its limit.
const TOGETHER_MIN: Duration = Duration::from_secs(30);
const TOGETHER_FACTOR: u32 = 4;
const TOGETHER_MAX: Duration = Duration::from_secs(3600);

/// What one sample shows of a process that has paged objects.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Sample {
    /// Nodes on which its memory is used.
    pub(crate) nodes: usize,
    /// Share of their time that these have lost since the last sample.
    pub(crate) lost: f64,
    /// Whether the user wants one of its sharers apart.
    pub(crate) is_forced: bool,
}

/// How a process shares memory with processes on other nodes.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    last: Option<Sample>,
    slow_samples: usize,
    /// The end of the last trial that has failed, and how long it stays with its sharers from then on.
    together: Option<(Instant, Duration)>,
}

impl Trial {
    /// Returns how long it still stays with its sharers because of a trial.
    pub(crate) fn time_together(&self, now: Instant) -> Option<Duration> {
        let (since, time) = self.together?;
        (since + time).checked_duration_since(now)
    }

    /// One slow sample for each node ends a trial: the start of a larger pool takes longer, and so does gathering it.
    fn nodes(&self) -> usize {
        self.last.map_or(0, |sample| sample.nodes).max(2)
    }

    /// Whether the process is to come home.
    pub(crate) fn has_failed(&self) -> bool {
        self.slow_samples >= self.nodes()
    }

    /// Records one sample; `None`: the process has no paged object.
    pub(crate) fn record(&mut self, sample: Option<Sample>, now: Instant) {
        self.last = sample;
        let nodes = self.nodes();
        let gained = 1.0 - 1.0 / nodes as f64;
        let is_slow =
            sample.is_some_and(|sample| sample.lost > LOST_MAX * gained && !sample.is_forced);
        self.slow_samples = if is_slow { self.slow_samples + 1 } else { 0 };
        if self.slow_samples == nodes {
            let time = self
                .together
                .map_or(TOGETHER_MIN, |(_, last)| last * TOGETHER_FACTOR);
            self.together = Some((now, time.min(TOGETHER_MAX)));
        }
    }

    /// Says that for the user, in a sentence.
    pub(crate) fn in_words(&self) -> Option<String> {
        if let Some(Sample {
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

    fn sample(lost: f64, is_forced: bool) -> Option<Sample> {
        Some(Sample {
            nodes: 2,
            lost,
            is_forced,
        })
    }

    #[test]
    fn one_slow_sample_and_a_wish_of_the_user_end_no_trial() {
        let (mut trial, now) = (Trial::default(), Instant::now());
        for seen in [
            sample(0.9, false),
            sample(0.1, false),
            sample(0.9, false),
            sample(0.9, true),
            sample(0.9, true),
        ] {
            trial.record(seen, now);
            assert!(!trial.has_failed());
        }
    }

    #[test]
    fn each_failed_trial_keeps_processes_together_for_longer() {
        let (mut trial, now) = (Trial::default(), Instant::now());
        for seconds in [30, 120, 480, 1920, 3600] {
            let ends = [None, sample(0.5, false), sample(0.5, false)].map(|seen| {
                trial.record(seen, now);
                trial.has_failed()
            });
            assert_eq!(ends, [false, false, true]);
            assert!(
                trial
                    .time_together(now + Duration::from_secs(seconds - 1))
                    .is_some()
            );
            assert!(
                trial
                    .time_together(now + Duration::from_secs(seconds + 1))
                    .is_none()
            );
        }
    }
}
