//! For how long the hosts of a job were idle, why, and what the user can do about that. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

/// A shorter job gets no line at its end.
const LONG_JOB: Duration = Duration::from_secs(10);
/// Share of the hosts' time that a cause has to cost, for its remedy to be worth trying.
const NOTABLE_SHARE: f64 = 0.2;

/// Why cores of hosts have nothing to do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Logins,
    FirstRun,
    HomeIsBusy,
    /// The user has given this program a number.
    Number(String),
    /// A make keeps the order of its goals.
    Goals,
    /// The job does not have `--jobs`.
    CountsHome,
    FewProcesses,
    NothingComputes,
}

impl Cause {
    /// Returns the reason in words, and what to do.
    pub(crate) fn explain(&self) -> String {
        match self {
            Cause::Logins => "the logins took long: see `mosctl doctor`",
            Cause::FirstRun => "first run, in which hosts get the programs: run it again",
            Cause::HomeIsBusy => "home is the bottleneck: start the job on a machine with more cores",
            Cause::Number(tool) => return format!("too few workers, as {tool} was given a number: leave out that number"),
            Cause::Goals => "too few workers, as make keeps the order of its goals: run `make A && make B` instead of `make A B`",
            Cause::CountsHome => "too few workers, as programs counted only the cores of home: use `mosexec -j`",
            Cause::FewProcesses => {
                "too few workers, and threads do not spread: if the work can be divided, use processes, as `pytest -n auto` and \
                 `cargo nextest run` do"
            }
            Cause::NothingComputes => "the command mostly waited: `mosexec -q` hides this line",
        }
        .to_owned()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct IdleTime {
    /// Age of the job at the last sample.
    until: Duration,
    /// Seconds of all hosts together.
    by_cause: BTreeMap<Cause, f64>,
}

impl IdleTime {
    /// From the last sample until `now`, this `share` of the hosts' cores was idle.
    pub(crate) fn add(&mut self, now: Duration, share: f64, cause: Cause) {
        *self.by_cause.entry(cause).or_default() +=
            share * now.saturating_sub(self.until).as_secs_f64();
        self.until = now;
    }

    /// Returns the cause that has cost most, if that is much.
    pub(crate) fn main_cause(&self) -> Option<&Cause> {
        let (cause, seconds) = self
            .by_cause
            .iter()
            .max_by(|one, other| one.1.total_cmp(other.1))?;
        (*seconds > NOTABLE_SHARE * self.until.as_secs_f64().max(LONG_JOB.as_secs_f64() / 2.0))
            .then_some(cause)
    }

    /// Returns the line for the end of a long job whose hosts were mostly idle.
    pub(crate) fn summary(&self) -> Option<String> {
        let share = self.by_cause.values().sum::<f64>() / self.until.as_secs_f64();
        let cause = self
            .main_cause()
            .filter(|_| self.until >= LONG_JOB && share > 0.5)?;
        Some(format!(
            "the hosts were {:.0} % idle; {}",
            100.0 * share,
            cause.explain()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_job_with_mostly_idle_hosts_is_told_why() {
        let (mut idle, at) = (IdleTime::default(), Duration::from_secs);
        idle.add(at(4), 1.0, Cause::FirstRun);
        assert_eq!(
            (idle.summary(), idle.main_cause()),
            (None, Some(&Cause::FirstRun))
        );
        idle.add(at(20), 0.5, Cause::Number("make".into()));
        let expected = "the hosts were 60 % idle; too few workers, as make was given a number: leave out that number";
        assert_eq!(idle.summary().as_deref(), Some(expected));
        idle.add(at(100), 0.1, Cause::HomeIsBusy);
        assert_eq!((idle.summary(), idle.main_cause()), (None, None));
    }
}
