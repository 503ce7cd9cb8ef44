//! Samples of this node's processes: the resources that they use and their traffic as guests,
//! from the differences between samples. Values in, values out.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::candidates::Rules;
use cluster::distance::Route;
use cluster::link::Traffic;
use cluster::load::{Load, NodeId};
use cluster::program::{Basis, Need};
use node::api::job::{self, Kept, Process};

/// A process wants a core if it has used this share of what each of those gets that want one.
const WANTS_SHARE: f64 = 0.2;
/// Least time, in seconds, of computing or of waiting for home from which a process's traffic is estimated.
const TELLING_SECONDS: f64 = 0.05;
/// Ages at which the whole life of a process serves as its first sample.
const YOUNG: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_secs(2);
/// Resolution of CPU times in seconds.
const TICK: f64 = 0.01;
/// A process that stays within this factor of its program's learned CPU time and round trips is expected to end as usual.
const USUAL: f64 = 2.0;
/// Traffic that is assumed of a process whose shared pages would go to and fro: it leaves home only if it must.
const TIED: Traffic = Traffic::of_round_trips(1e6);
/// Time until it is tried again to move a process that could not; twice as long after each failure.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// No longer than RETRY_AFTER so often doubled: some four minutes.
const DOUBLINGS_MAX: u32 = 7;

/// A process as last sampled, in the terms of the policy.
#[derive(Debug, Clone)]
pub(crate) struct Looked {
    /// Pid of its home proxy.
    pub(crate) proxy: i32,
    /// Name of the program, fit for a line of text.
    pub(crate) name: String,
    /// Node on which the process runs.
    pub(crate) here: NodeId,
    /// Resources that the process needs; no CPU time if it does not want a core.
    pub(crate) need: Need,
    /// CPU time it has used, in seconds at reference speed; none if it does not want a core.
    pub(crate) used: f64,
    /// Its threads that want a core at the same time; at least 1.
    pub(crate) threads: f64,
    /// When the process arrived there; `None`: it began there, and has never left.
    pub(crate) came: Option<Duration>,
    /// Number of its moves.
    pub(crate) moves: u32,
    /// Whether its job gives its processes slots, and where it has a much better one.
    pub(crate) is_placed: bool,
    pub(crate) better: Option<NodeId>,
    /// Whether samples have shown if it wants a core.
    pub(crate) is_sampled: bool,
    /// Restrictions by the user.
    pub(crate) rules: Rules,
    /// Whether the process is in transit.
    pub(crate) leaving: bool,
    /// Growth in bytes a second; filled in by the caller, which has the earlier samples.
    pub(crate) growth: f64,
}

/// Facts about a process besides its own listing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look<'a> {
    /// The process.
    pub(crate) process: &'a Process,
    /// Restriction of its job by the user.
    pub(crate) kept: Kept,
    /// Whether its job places each program, and where it has a much better slot for this one.
    pub(crate) is_placed: bool,
    pub(crate) better: Option<NodeId>,
    /// Nodes on which the process may run; `None`: all.
    pub(crate) allowed: Option<&'a Arc<[NodeId]>>,
    /// Load of the node where it runs.
    pub(crate) here: &'a Load,
    /// Traffic since it began or came: measured on a host, estimated at home.
    pub(crate) traffic: Traffic,
    /// Route between there and home; `None` at home.
    pub(crate) route: Option<Route>,
    /// Needs of earlier runs of the program.
    pub(crate) expected: Need,
    /// The present.
    pub(crate) now: Duration,
}

/// Record of one process.
#[derive(Debug, Clone)]
struct Record {
    began: u64,
    /// Time of the last sample.
    at: Duration,
    here: NodeId,
    cpu: f64,
    /// Traffic at the last sample.
    traffic: Traffic,
    /// CPU time and traffic when the rate of traffic was last estimated.
    told: (f64, Traffic),
    /// CPU time in seconds at reference speed.
    used: f64,
    /// Runnable threads that the CPU time since the sample before stands for.
    threads: f64,
    /// Traffic for each second of `used`.
    rate: Option<Traffic>,
    /// Whether it wants a core; `None`: it has just begun or come.
    wants: Option<bool>,
    failures: u32,
    not_before: Duration,
}

/// Records of all living processes of this node.
#[derive(Debug, Default)]
pub(crate) struct Looks(HashMap<i32, Record>);

impl Looks {
    /// Forgets all but these processes.
    pub(crate) fn retain(&mut self, lives: impl Fn(i32) -> bool) {
        self.0.retain(|pid, _| lives(*pid));
    }

    /// Records an attempt to move this process.
    pub(crate) fn tried(&mut self, pid: i32, has_moved: bool, now: Duration) {
        let Some(record) = self.0.get_mut(&pid) else {
            return;
        };
        if has_moved {
            record.failures = 0;
            return;
        }
        let wait = RETRY_AFTER * 2_u32.pow(record.failures.min(DOUBLINGS_MAX));
        record.not_before = now + wait;
        record.failures += 1;
    }

    /// Takes in what is seen of a process now.
    pub(crate) fn look(&mut self, look: &Look<'_>, proxy: i32, leaving: bool) -> Looked {
        let process = look.process;
        let record = self.0.entry(process.pid);
        let record = record.or_insert_with(|| Record::first(look));
        if record.began != process.began {
            *record = Record::first(look);
        }
        record.add(look);
        let (wants, expected) = (record.wants == Some(true), look.expected);
        // Programs read their inputs first, and the first on a host fills its caches: early samples overstate the traffic
        // of the rest.
        let cold = look
            .route
            .and_then(|route| route.cold_round_trips())
            .unwrap_or(0.0);
        let is_usual = expected.basis != Basis::Guess
            && (look.route.is_some() || expected.basis == Basis::Measurement)
            && record.used <= USUAL * expected.cpu
            && look.traffic.round_trips
                <= cold + USUAL * expected.cpu * expected.traffic.round_trips;
        // One that has stayed when its sharers left rests, too: parting makes its node look busy for a moment.
        let has_moved =
            process.sharing.is_some() || process.moves > 0 || process.node != job::HOME_NODE;
        Looked {
            proxy,
            name: name(process),
            here: look.here.node,
            need: Need {
                cpu: if wants { expected.cpu } else { 0.0 },
                memory: process.memory.unwrap_or(expected.memory),
                traffic: match process.tied {
                    true => TIED,
                    false => match record.rate {
                        // One script's past says nothing against another that makes fewer calls.
                        Some(rate) if is_usual => rate.zip(expected.traffic, f64::min),
                        rate => rate.unwrap_or(expected.traffic),
                    },
                },
                ..expected
            },
            used: if wants { record.used } else { 0.0 },
            threads: record.threads.min(process.threads as f64).max(1.0),
            moves: process.moves,
            is_placed: look.is_placed,
            better: look.better,
            is_sampled: record.wants.is_some(),
            came: has_moved.then(|| look.now.saturating_sub(seconds(process.stay))),
            rules: Rules {
                locked: look.kept == Kept::Locked || process.bound || look.now < record.not_before,
                home: look.kept == Kept::Home,

                allowed: look.allowed.cloned(),
            },
            leaving: leaving || process.moving,
            growth: 0.0,
        }
    }
}

/// Calls that jobs had forwarded by their last report, by home proxy.
#[derive(Debug, Default)]
pub(crate) struct Forwarded(HashMap<i32, u64>);

impl Forwarded {
    /// Takes in a job's count of forwarded calls. Returns by how many it has grown since the last
    /// report.
    pub(crate) fn more(&mut self, proxy: i32, calls: u64) -> u64 {
        let before = self.0.insert(proxy, calls).unwrap_or(0);
        // Fewer: another job has the number.
        calls.checked_sub(before).unwrap_or(calls)
    }

    /// Forgets all but these. One that has not answered is still to be known when it does.
    pub(crate) fn retain(&mut self, proxies: &[i32]) {
        let proxies: HashSet<&i32> = proxies.iter().collect();
        self.0.retain(|proxy, _| proxies.contains(proxy));
    }
}

impl Record {
    /// The record before the first sample. A young process has used nothing at its start, so that one sample tells.
    fn first(look: &Look<'_>) -> Record {
        let process = look.process;
        let (age, cpu) = (seconds(process.age), process.cpu_there.map_or(0.0, sane));
        let is_young = process.moves == 0 && YOUNG.contains(&age);
        let (at, cpu, traffic) = match is_young {
            true => (look.now.saturating_sub(age), 0.0, Traffic::default()),
            false => (look.now, cpu, look.traffic),
        };
        Record {
            began: process.began,
            at,
            here: look.here.node,
            cpu,
            traffic,
            told: (cpu, traffic),
            used: if is_young {
                0.0
            } else {
                sane(process.cpu) * f64::from(look.here.speed)
            },
            threads: 1.0,
            rate: None,
            wants: None,
            failures: 0,
            not_before: Duration::ZERO,
        }
    }

    fn add(&mut self, look: &Look<'_>) {
        // A host that does not answer: as if there had been no look.
        let Some(cpu) = look.process.cpu_there.map(sane) else {
            self.wants = None;
            return;
        };
        let speed = f64::from(look.here.speed);
        let passed = look.now.saturating_sub(self.at).as_secs_f64();
        let has_moved = self.here != look.here.node || cpu < self.cpu;
        let since = |before: Traffic| {
            look.traffic
                .zip(before, |now, before| (now - before).max(0.0))
        };
        let waited = |before| {
            look.route
                .map_or(0.0, |route| route.waiting(&since(before)))
        };
        if !has_moved && passed > 0.0 {
            let more = cpu - self.cpu;
            self.used += more * speed;
            self.threads = more / passed / each(look.here);
            // A guest that waits for the network would use a core at home.
            let busy = more + waited(self.traffic);
            self.wants = Some(busy / passed >= WANTS_SHARE * each(look.here));
            let computed = cpu - self.told.0;
            if computed + waited(self.told.1) >= TELLING_SECONDS {
                let now = since(self.told.1).per(computed.max(TICK) * speed);
                // A program that turns to computing is not held to its start for long.
                let mix = |old: f64, now: f64| {
                    if now < old {
                        (old + 3.0 * now) / 4.0
                    } else {
                        old.midpoint(now)
                    }
                };
                self.rate = Some(self.rate.map_or(now, |old| old.zip(now, mix)));
                self.told = (cpu, look.traffic);
            }
            if self.wants == Some(true) {
                self.used = self.used.max(TICK);
            }
        } else {
            (self.told, self.wants) = ((cpu, look.traffic), None);
        }
        (self.at, self.here, self.cpu, self.traffic) =
            (look.now, look.here.node, cpu, look.traffic);
    }
}

/// Share of a core that each process gets on a node.
fn each(node: &Load) -> f64 {
    let cores = f64::from(node.cores);
    cores / f64::from(node.runnable).max(cores)
}

/// A time as reported by a job, within sane bounds.
fn sane(seconds: f64) -> f64 {
    if seconds.is_finite() {
        seconds.clamp(0.0, 1e9)
    } else {
        0.0
    }
}

/// Converts a time in seconds as reported by a job; zero if it is nonsense.
pub(crate) fn seconds(told: f64) -> Duration {
    Duration::from_secs_f64(sane(told))
}

/// The title of a compiler or the first word of another command, without characters that could control a terminal.
fn name(process: &Process) -> String {
    const LETTERS_MAX: usize = 64;
    let name = process
        .title
        .as_deref()
        .unwrap_or(job::program_name(&process.command));
    let letters = name.chars().take(LETTERS_MAX);
    job::shown(&String::from_iter(letters))
}

#[cfg(test)]
pub(crate) mod tests {
    use cluster::link::Link;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const FAR: NodeId = NodeId(9);

    /// A node on which `runnable` processes want a core.
    pub(crate) fn load(node: NodeId, runnable: f32) -> Load {
        Load {
            speed: 2.0,
            cores: 2,
            runnable,
            runnable_own: runnable,
            ..Load::idle(node, 1 << 30)
        }
    }

    fn process(cpu: f64) -> Process {
        Process {
            pid: 7,
            began: 1,
            command: "/usr/bin/si\u{1b}m 3".to_owned(),
            cpu,
            cpu_there: Some(cpu),
            memory: Some(4096),
            stay: 3.0,
            ..Process::default()
        }
    }

    fn look(looks: &mut Looks, process: &Process, here: &Load, calls: u64, now: u64) -> Looked {
        let look = Look {
            process,
            kept: Kept::Free,
            is_placed: false,
            better: None,
            allowed: None,
            here,
            traffic: Traffic::of_round_trips(calls as f64),
            route: (here.node == FAR).then(|| Route::new(Link::new(20.0, 100.0))),
            expected: Need {
                cpu: 1.0,
                memory: 1,
                traffic: Traffic::of_round_trips(5.0),
                ..Need::default()
            },
            now: Duration::from_secs(now),
        };
        looks.look(&look, 42, false)
    }

    #[test]
    fn a_process_that_computes_wants_a_core() {
        let mut looks = Looks::default();
        let here = load(NODE, 8.0);
        let first = look(&mut looks, &process(10.0), &here, 0, 100);
        assert_eq!((first.need.cpu, first.used), (0.0, 0.0), "not known yet");
        assert_eq!(first.name, "si?m");
        let then = look(&mut looks, &process(10.25), &here, 100, 101);
        assert_eq!((then.need.cpu, then.used), (1.0, 20.5));
        assert_eq!(
            (then.need.traffic.round_trips, then.need.memory),
            (200.0, 4096)
        );
        assert_eq!(then.came, Some(Duration::from_secs(98)));
        let never_left = Process {
            node: job::HOME_NODE,
            ..process(10.25)
        };
        assert_eq!(look(&mut looks, &never_left, &here, 100, 101).came, None);
        let idle = look(&mut looks, &process(10.26), &here, 100, 102);
        assert_eq!((idle.need.cpu, idle.used), (0.0, 0.0));
        assert_eq!(idle.need.traffic.round_trips, 200.0, "remembered");
    }

    #[test]
    fn a_share_of_the_cores_tells_the_runnable_threads() {
        // Eight want two cores, and it has got one of them.
        let runnable = |threads| {
            let (mut looks, here) = (Looks::default(), load(NODE, 8.0));
            let with = |cpu| Process {
                threads,
                ..process(cpu)
            };
            let _ = look(&mut looks, &with(10.0), &here, 0, 100);
            look(&mut looks, &with(11.0), &here, 0, 101).threads
        };
        assert_eq!([0, 1, 3, 20].map(runnable), [1.0, 1.0, 3.0, 4.0]);
    }

    #[test]
    fn a_guest_that_only_waits_for_a_slow_link_wants_a_core() {
        let (mut looks, far) = (Looks::default(), load(FAR, 0.0));
        let _ = look(&mut looks, &process(0.0), &far, 0, 100);
        let then = look(&mut looks, &process(0.0), &far, 48, 101);
        assert!(then.need.cpu > 0.0 && then.used > 0.0);
        assert_eq!(then.need.traffic.round_trips, 2400.0);
    }

    #[test]
    fn a_guest_that_makes_fewer_calls_than_its_program_did_is_judged_by_those() {
        let (mut looks, far) = (Looks::default(), load(FAR, 1.0));
        let _ = look(&mut looks, &process(0.0), &far, 0, 100);
        let then = look(&mut looks, &process(0.5), &far, 1, 101);
        assert_eq!(then.need.traffic.round_trips, 1.0);
    }

    #[test]
    fn one_sample_of_a_young_process_tells() {
        let young = Process {
            age: 0.5,
            ..process(0.25)
        };
        let first = look(&mut Looks::default(), &young, &load(NODE, 4.0), 10, 100);
        assert_eq!(
            (first.is_sampled, first.used, first.need.traffic.round_trips),
            (true, 0.5, 20.0)
        );
    }

    #[test]
    fn on_another_node_counting_begins_anew() {
        let mut looks = Looks::default();
        let _ = look(&mut looks, &process(10.0), &load(NODE, 1.0), 50, 100);
        let there = load(NodeId(2), 1.0);
        let moved = look(&mut looks, &process(0.5), &there, 3, 101);
        assert_eq!(moved.need.cpu, 0.0);
        let then = look(&mut looks, &process(1.5), &there, 3, 102);
        assert_eq!((then.used, then.need.traffic.round_trips), (22.0, 0.0));
        let another = Process {
            began: 2,
            ..process(0.0)
        };
        let another = look(&mut looks, &another, &there, 0, 103);
        assert_eq!(another.need.traffic.round_trips, 5.0, "as programs like it");
    }

    #[test]
    fn a_process_that_could_not_move_is_tried_less_and_less_often() {
        let mut looks = Looks::default();
        let here = load(NODE, 1.0);
        let is_locked =
            |looks: &mut Looks, now| look(looks, &process(0.0), &here, 0, now).rules.locked;
        assert!(!is_locked(&mut looks, 100));
        for (now, until) in [(100, 102), (102, 106), (106, 114)] {
            looks.tried(7, false, Duration::from_secs(now));
            assert!(is_locked(&mut looks, until - 1));
            assert!(!is_locked(&mut looks, until));
        }
        for _ in 0..100 {
            looks.tried(7, false, Duration::from_secs(200));
        }
        assert!(!is_locked(&mut looks, 200 + 256));
        looks.tried(7, true, Duration::from_secs(500));
        looks.tried(7, false, Duration::from_secs(500));
        assert!(!is_locked(&mut looks, 502));
        looks.retain(|_| false);
        looks.tried(7, false, Duration::from_secs(600));
        assert!(!is_locked(&mut looks, 600));
    }

    #[test]
    fn nonsense_changes_nothing() {
        let mut looks = Looks::default();
        let here = load(NODE, 1.0);
        for cpu in [f64::NAN, f64::INFINITY, -1.0, f64::MAX] {
            let mut odd = process(cpu);
            odd.stay = cpu;
            let looked = look(&mut looks, &odd, &here, u64::MAX, 100);
            assert!(looked.used.is_finite() && looked.need.traffic.round_trips.is_finite());
        }
    }

    #[test]
    fn calls_are_counted_once() {
        let mut forwarded = Forwarded::default();
        assert_eq!(forwarded.more(7, 10), 10);
        assert_eq!(forwarded.more(8, 1), 1);
        // Job 7 has not answered meanwhile.
        forwarded.retain(&[7, 8, 9]);
        assert_eq!(forwarded.more(7, 15), 5);
        assert_eq!(forwarded.more(7, 3), 3, "another has the number");
        forwarded.retain(&[8]);
        assert_eq!(forwarded.more(7, 3), 3);
        assert_eq!(forwarded.more(8, u64::MAX), u64::MAX - 1);
    }
}
