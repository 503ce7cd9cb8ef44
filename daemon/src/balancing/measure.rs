//! Load of this node: demand for its cores, and their speed. Memory is measured by
//! [`node::resources::memory`].

use std::fs;
use std::hint::black_box;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use node::resources::cpu_quota::Quota;
use sys::proc_text::stat::{Field, Stat};

use super::pace::{Pace, cpu_of_thread};

/// Steps of [`chain`] that a core of speed 1 does in a second.
const REFERENCE_STEPS_PER_SECOND: f64 = 300e6;
/// Steps for measuring once: a few ms.
const STEPS: u32 = 1_000_000;
/// Measurements of a core's speed, one with each sample. The best counts: what a virtual machine is not given of its core's
/// time counts as CPU time.
const TRIES: u32 = 10;
/// The variable by which tests and benchmarks emulate an otherwise idle machine of so many cores.
const EMULATED_CORES: &str = "HOMENODE_TEST_CORES";

/// Demand for cores at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Wanting {
    /// Threads that run or could, on the CPUs of this node, ours excepted.
    pub(crate) all: f64,
    /// Guests among them, and the runtimes that serve them.
    pub(crate) guests: f64,
}

/// Measures this node.
#[derive(Debug)]
pub(crate) struct Meter {
    /// CPUs of this node, if not all of the machine.
    cpus: Option<Vec<u16>>,
    /// CPU quota of the node's cgroup, if it is less than whole cores.
    quota: Option<Quota>,
    /// Number of cores offered.
    pub(crate) cores: u16,
    /// Whether that number is from [`EMULATED_CORES`].
    is_emulated: bool,
    /// Speed of one, with what it is given of its time; 1.0 is the cluster's reference.
    pub(crate) speed: f64,
    /// Part of its time that a core is given, and the number of measurements of its speed that are still to come.
    share: f64,
    tries: u32,
    /// Samples taken so far.
    samples: u32,
    /// The last one.
    last: Wanting,
    /// Threads besides guests that the last examination of all processes has found.
    rivals: f64,
    pace: Pace,
}

impl Meter {
    /// For a node with these CPUs, with those that the daemon may use if `None`; of this speed, measured if
    /// `None`.
    pub(crate) fn new(cpus: Option<Vec<u16>>, configured: Option<f64>) -> Meter {
        let may_use = sched_getaffinity(Pid::from_raw(0)).unwrap_or_else(|_| CpuSet::new());
        let usable = (0..CpuSet::count()).filter(|cpu| may_use.is_set(*cpu) == Ok(true));
        let online = online_cpus();
        let cpus: Option<Vec<u16>> = cpus.map(|cpus| {
            cpus.into_iter()
                .filter(|cpu| online.contains(cpu))
                .collect()
        });
        let online = u16::try_from(online.len()).unwrap_or(u16::MAX);
        let cpus = cpus.or_else(|| {
            let usable: Vec<u16> = usable.filter_map(|cpu| u16::try_from(cpu).ok()).collect();
            (usable.len() < usize::from(online) && !usable.is_empty()).then_some(usable)
        });
        let cores = cpus
            .as_ref()
            .map_or(online, |cpus| u16::try_from(cpus.len()).unwrap_or(u16::MAX));
        let quota = Quota::own().filter(|quota| quota.cores < f64::from(cores));
        let (cores, share) = match &quota {
            Some(quota) => in_whole_cores(quota.cores, 1.0),
            None => (cores, 1.0),
        };
        let emulated = std::env::var(EMULATED_CORES).ok();
        let emulated = emulated.and_then(|cores| cores.parse().ok());
        Meter {
            cpus,
            quota,
            cores: emulated.unwrap_or(cores).max(1),
            is_emulated: emulated.is_some(),
            speed: share * configured.unwrap_or_else(speed),
            share,
            tries: configured.map_or(TRIES - 1, |_| 0),
            samples: 0,
            last: Wanting::default(),
            rivals: 0.0,
            pace: Pace::new(),
        }
    }

    /// Takes one sample. `runtimes` are the processes that run guests here.
    ///
    /// With only a part of the machine's CPUs or their time, all processes have to be examined,
    /// which is done for every fifth sample, and sooner if there seem to be rivals. Its result stands until the next examination, so a
    /// burst would seem to last: a thread counts only when a second examination has found it, too.
    pub(crate) fn sample(&mut self, runtimes: &[u32]) -> Wanting {
        if self.tries > 0 {
            (self.tries, self.speed) = (self.tries - 1, self.speed.max(self.share * speed()));
        }
        let number = self.samples;
        self.samples = number.wrapping_add(1);
        let is_whole = self.cpus.is_none() && self.quota.is_none();
        let is_unconfirmed = self.rivals > self.last.all - self.last.guests;
        let has_rivals = is_unconfirmed || !runtimes.is_empty() && self.rivals > 0.0;
        let Some(began) = self
            .pace
            .begin()
            .filter(|_| is_whole || has_rivals || number.is_multiple_of(5))
        else {
            return self.last;
        };
        let all = match (&self.quota, &self.cpus) {
            _ if self.is_emulated => 0.0,
            // Others do not take of what it is given.
            (Some(quota), _) => f64::from(running_of(quota)),
            (None, Some(cpus)) => f64::from(running_on(cpus)),
            // We run ourselves at this moment.
            (None, None) => f64::from(procs_running().saturating_sub(1)),
        };
        let guests: f64 = runtimes.iter().map(|pid| f64::from(guests_of(*pid))).sum();
        let rivals = (all - guests).max(0.0);
        let counted = match is_whole {
            true => rivals,
            false => self.confirm(rivals),
        };
        self.last = Wanting {
            all: guests + counted,
            guests,
        };
        // New rivals are examined again with the next sample.
        if counted == rivals || is_unconfirmed {
            self.pace.end(began);
        }
        self.last
    }

    /// Returns those of the `rivals` of this examination that the last one has found, too.
    fn confirm(&mut self, rivals: f64) -> f64 {
        rivals.min(std::mem::replace(&mut self.rivals, rivals))
    }
}

/// Numbers of the CPUs that this machine has and uses, ascending.
pub(crate) fn online_cpus() -> Vec<u16> {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let number = |line: &str| {
        let (name, _) = line.strip_prefix("cpu")?.split_once(' ')?;
        name.parse().ok()
    };
    stat.lines().filter_map(number).collect()
}

fn procs_running() -> u32 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let count = sys::proc_text::status_field(&stat, "procs_running ");
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Threads of process `pid` that run or could, each with its CPU.
fn running_threads(pid: i32) -> Vec<u16> {
    let cpu = |tid| {
        let text = sys::proc_text::read(format!("/proc/{pid}/task/{tid}/stat")).ok()?;
        let stat = Stat::of(&text);
        stat.get(Field::Processor)
            .filter(|_| stat.get(Field::State) == Some('R'))
    };
    Vec::from_iter(sys::process::threads(pid).into_iter().filter_map(cpu))
}

/// Threads of the machine that run or could on these CPUs.
fn running_on(cpus: &[u16]) -> u32 {
    let own = std::process::id().cast_signed();
    let others = sys::proc_text::processes().filter(|pid| *pid != own);
    let running = others.flat_map(running_threads);
    running.filter(|cpu| cpus.contains(cpu)).count() as u32
}

/// Threads that run or could of those that share what this node is given.
fn running_of(quota: &Quota) -> u32 {
    let own = std::process::id();
    let others = quota.processes().into_iter().filter(|pid| *pid != own);
    let running = others.flat_map(|pid| running_threads(pid.cast_signed()));
    running.count() as u32
}

/// Rounds a share of `given` cores up to whole cores. Returns their number, and the speed at which they do the same work.
fn in_whole_cores(given: f64, speed: f64) -> (u16, f64) {
    let cores = given.ceil().clamp(1.0, f64::from(u16::MAX));
    (cores as u16, speed * given / cores)
}

/// Threads of a runtime and its guests that run or could: what it does is done for those.
fn guests_of(runtime: u32) -> u32 {
    let guests = node::supervisor_process::guests(runtime).into_iter();
    let all = guests.chain([runtime]).map(u32::cast_signed);
    all.flat_map(running_threads).count() as u32
}

/// Speed of a core, by the CPU time of a fixed piece of work: others' load does not count.
fn speed() -> f64 {
    let began = cpu_of_thread();
    black_box(cluster::load::reference_work(black_box(STEPS)));
    let took = cpu_of_thread().saturating_sub(began).as_secs_f64();
    let steps = (took > 0.0).then(|| f64::from(STEPS) / took);
    steps.map_or(1.0, |steps| {
        (steps / REFERENCE_STEPS_PER_SECOND).clamp(0.01, 100.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_core_is_a_slower_one() {
        assert_eq!(in_whole_cores(0.5, 2.0), (1, 1.0));
        assert_eq!(in_whole_cores(1.0, 2.0), (1, 2.0));
        assert_eq!(in_whole_cores(1.5, 2.0), (2, 1.5));
    }

    #[test]
    fn a_rival_counts_from_its_second_examination_until_it_is_gone() {
        let mut meter = Meter::new(None, Some(1.0));
        let counted = [1.0, 0.0, 1.0, 3.0, 3.0, 0.0].map(|rivals| meter.confirm(rivals));
        assert_eq!(counted, [0.0, 0.0, 0.0, 1.0, 3.0, 0.0]);
    }

    #[test]
    fn a_thread_that_computes_is_seen() {
        assert!(!running_threads(std::process::id().cast_signed()).is_empty());
        let mut meter = Meter::new(None, None);
        assert_eq!(meter.sample(&[]).guests, 0.0);
        assert!(meter.cores > 0 && meter.speed > 0.0);
        // A quota on this process's cgroup takes its part.
        let share = node::resources::cpu_quota::Quota::own().map(|_| 0.0..=3.0);
        let speed = Meter::new(None, Some(3.0)).speed;
        assert!(share.unwrap_or(3.0..=3.0).contains(&speed), "{speed}");
    }
}
