//! For how long the hosts of a job did not work for it, why, and what the user can do about that. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cluster::explanation::Why;
use cluster::load::NodeId;
use cluster::slots::Occupancy;

use crate::program_name::is_named;

/// A shorter job gets no line at its end.
const LONG_JOB: Duration = Duration::from_secs(10);
/// Share of the hosts' time that a cause has to cost, for its remedy to be worth trying.
const NOTABLE_SHARE: f64 = 0.2;
/// Round-trip time in milliseconds from which distance limits a job more than home's cores do.
const FAR_MS: u32 = 2;
/// Time of a repeated job under `--whole`, relative to the same job started on that host.
const WHOLE_COST: f64 = 1.05;

/// Why cores of hosts do not work for the job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Logins,
    FirstRun,
    HomeIsBusy,
    /// Home is full of processes that would cost it more as guests.
    MakesCalls,
    HostsAreBusy,
    /// The round-trip time to the nearest host, in milliseconds.
    Distance(u32),
    /// A program's name, and why it cannot leave home.
    Stays(String, String),
    /// The user has given this program a worker count.
    Number(String),
    /// A make keeps the order of its goals.
    Goals,
    /// The job does not have `--jobs`.
    CountsHome,
    /// One process computes at a time.
    FewProcesses,
    /// Several do, but too few or too seldom.
    SerialPhases,
    NothingComputes,
}

impl Cause {
    /// Returns the reason in words, and what the user of this `command` can do.
    pub(crate) fn explain(&self, command: &[String]) -> String {
        match self {
            Cause::Logins => "the logins took long: see `mosctl doctor`",
            Cause::FirstRun => "first run, in which hosts get the programs: run it again",
            Cause::HomeIsBusy => "home is the bottleneck: start the job on a machine with more cores",
            Cause::MakesCalls => "its processes make too many calls, or end too soon, to gain on a host: use `mosexec --whole`",
            Cause::HostsAreBusy => "the hosts were busy with other work: try again when `mosctl nodes` shows less load",
            Cause::Distance(ms) => {
                return format!("a round trip to the hosts takes {ms} ms, too long for processes that make many calls or end soon: use nearer hosts, or `mosexec --whole`");
            }
            Cause::Stays(program, why) => return format!("{program} cannot leave home: {why}"),
            Cause::Number(tool) => return format!("too few workers, as {tool} was given a worker count: leave that out"),
            Cause::Goals => "too few workers, as make keeps the order of its goals: run `make A && make B` instead of `make A B`",
            Cause::CountsHome => "too few workers, as programs counted only the cores of home: use `mosexec -j`",
            Cause::FewProcesses => {
                return format!("one process computed at a time, and threads do not spread: {}", more_processes(command));
            }
            Cause::SerialPhases => {
                "too little of the job runs in parallel: `--timeline FILE` shows its serial phases, such as start-up, linking \
                 or one long task"
            }
            Cause::NothingComputes => "the command mostly waited: `mosexec -q` hides this line",
        }
        .to_owned()
    }
}

/// Says how this `command` would get more processes.
fn more_processes(command: &[String]) -> &'static str {
    let has = |name| command.iter().any(|word| is_named(word, name));
    let has_workers = command
        .iter()
        .any(|word| word.starts_with("-n") || word.starts_with("--numprocesses"));
    if has("pytest") && !has_workers {
        "use `pytest -n auto`"
    } else if has("cargo") && has("test") {
        "use `cargo nextest run`"
    } else {
        "divide the work among processes, or give threads one large host by `mosexec --whole`"
    }
}

/// The time for which one node had an idle core while processes waited for one.
#[derive(Debug, Clone)]
pub(crate) struct Waste {
    pub(crate) node: String,
    /// Microseconds for each reason, the most first.
    pub(crate) reasons: Vec<(Why, u64)>,
}

impl Waste {
    pub(crate) fn us(&self) -> u64 {
        self.reasons.iter().map(|(_, us)| us).sum()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct IdleTime {
    /// Age of the job at the last sample.
    until: Duration,
    /// Seconds of all hosts together.
    by_cause: BTreeMap<Cause, f64>,
    /// Whether several processes have computed at once.
    pub(crate) was_parallel: bool,
    /// Seconds for which a node had an idle core while processes waited for one, by its name and the scheduler's reason.
    wasted: BTreeMap<(String, Why), f64>,
    /// The most powerful host, and the seconds that the job would have gained there.
    whole: Option<(String, f64)>,
    /// The round-trip time to the nearest host.
    pub(crate) round_trip: Duration,
}

impl IdleTime {
    /// From the last sample until `now`, this `share` of the hosts' cores did not work for the job.
    pub(crate) fn add(&mut self, now: Duration, share: f64, cause: Cause) {
        *self.by_cause.entry(cause).or_default() +=
            share * now.saturating_sub(self.until).as_secs_f64();
        self.until = now;
    }

    /// The job has used the nodes in this way from the last sample until `now`. Call this before [`add`](Self::add).
    pub(crate) fn add_occupancy(
        &mut self,
        now: Duration,
        occupancy: &Occupancy,
        name: impl Fn(NodeId) -> String,
    ) {
        let seconds = now.saturating_sub(self.until).as_secs_f64();
        self.was_parallel |= occupancy.is_parallel;
        if let Some((why, nodes)) = &occupancy.wasted {
            for node in nodes {
                *self.wasted.entry((name(*node), *why)).or_default() += seconds;
            }
        }
        if let Some((host, speed_up)) = occupancy.whole {
            let gained = self.whole.take().map_or(0.0, |(_, gained)| gained);
            self.whole = Some((name(host), gained + seconds - seconds / speed_up));
        }
    }

    /// Returns each node that had an idle core while processes waited, with the seconds for each reason. The most come first.
    pub(crate) fn wasted(&self) -> Vec<Waste> {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for ((node, why), seconds) in &self.wasted {
            let us = (seconds * 1e6) as u64;
            by_node.entry(node.clone()).or_default().push((*why, us));
        }
        let waste = |(node, mut reasons): (_, Vec<(Why, u64)>)| {
            reasons.sort_by_key(|(_, us)| Reverse(*us));
            Waste { node, reasons }
        };
        let mut all = Vec::from_iter(by_node.into_iter().map(waste));
        all.sort_by_key(|it| Reverse(it.us()));
        all
    }

    /// Returns the best host for `--whole`, and the microseconds that a job which has taken `elapsed_us` would take there.
    pub(crate) fn whole(&self, elapsed_us: u64) -> Option<(String, u64)> {
        let (host, gained) = self.whole.clone()?;
        Some((
            host,
            ((elapsed_us as f64 - gained * 1e6) * WHOLE_COST) as u64,
        ))
    }

    /// Returns [`Cause::Distance`] if the hosts are far.
    pub(crate) fn distance(&self) -> Option<Cause> {
        let ms = (self.round_trip.as_secs_f64() * 1e3).round() as u32;
        (ms >= FAR_MS).then_some(Cause::Distance(ms))
    }

    /// Returns the cause that has cost most, if that is much.
    pub(crate) fn main_cause(&self) -> Option<Cause> {
        let notable = NOTABLE_SHARE * self.until.max(LONG_JOB / 2).as_secs_f64();
        let mut causes = self.by_cause.clone();
        causes.retain(|_, seconds| *seconds > notable);
        // Home keeps the programs that would wait for it too often on far hosts. Warm caches do not change that.
        if let Some(distance) = self.distance()
            && let Some(seconds) = causes.remove(&Cause::HomeIsBusy)
        {
            let copying = causes.remove(&Cause::FirstRun).unwrap_or_default();
            causes.insert(distance, seconds + copying);
        }
        match causes
            .into_iter()
            .max_by(|one, other| one.1.total_cmp(&other.1))?
            .0
        {
            Cause::FewProcesses if self.was_parallel => Some(Cause::SerialPhases),
            cause => Some(cause),
        }
    }

    /// Returns the line for the end of a long job that has hardly used its hosts.
    pub(crate) fn summary(&self, command: &[String]) -> Option<String> {
        let share = self.by_cause.values().sum::<f64>() / self.until.as_secs_f64();
        let cause = self
            .main_cause()
            .filter(|_| self.until >= LONG_JOB && share > 0.5)?;
        Some(format!(
            "the job used {:.0} % of the hosts' cores; {}",
            100.0 * (1.0 - share).max(0.0),
            cause.explain(command)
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
            (idle.summary(&[]), idle.main_cause()),
            (None, Some(Cause::FirstRun))
        );
        idle.add(at(20), 0.5, Cause::Number("make".into()));
        let expected = "the job used 40 % of the hosts' cores; too few workers, as make was given a worker count: leave that out";
        assert_eq!(idle.summary(&[]).as_deref(), Some(expected));
        idle.add(at(100), 0.1, Cause::HomeIsBusy);
        assert_eq!((idle.summary(&[]), idle.main_cause()), (None, None));
    }

    #[test]
    fn far_hosts_are_blamed_instead_of_home_and_of_the_first_run() {
        let (mut idle, at) = (IdleTime::default(), Duration::from_secs);
        idle.round_trip = Duration::from_millis(10);
        idle.add(at(20), 1.0, Cause::FirstRun);
        assert_eq!(idle.main_cause(), Some(Cause::FirstRun));
        idle.add(at(30), 1.0, Cause::HomeIsBusy);
        assert_eq!(idle.main_cause(), Some(Cause::Distance(10)));
        idle.round_trip = Duration::from_micros(300);
        idle.add(at(60), 1.0, Cause::HomeIsBusy);
        assert_eq!(idle.main_cause(), Some(Cause::HomeIsBusy));
    }

    #[test]
    fn no_job_is_advised_to_do_what_it_does_or_to_use_a_foreign_tool() {
        let advice = |command: &str, was_parallel| {
            let mut idle = IdleTime {
                was_parallel,
                ..IdleTime::default()
            };
            idle.add(LONG_JOB, 1.0, Cause::FewProcesses);
            idle.summary(&Vec::from_iter(command.split(' ').map(String::from)))
                .unwrap()
        };
        assert!(advice("python3 -m pytest", false).ends_with("`pytest -n auto`"));
        assert!(advice("cargo test", false).ends_with("`cargo nextest run`"));
        for command in ["pytest -n auto", "go build", "cargo nextest run"] {
            assert!(advice(command, true).contains("serial phases"));
            assert!(advice(command, false).contains("divide the work"));
        }
    }
}
