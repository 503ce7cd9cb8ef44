mod rounds;
mod tasks;

use super::*;
use crate::choice::Birth;
use crate::link::{Link, Traffic};
use crate::load::Load;
use crate::tuning::{IDLE_AFTER, PAUSE_MIN, PLACING_FOR};

const HOME: NodeId = NodeId(0);
const NOW: Duration = Duration::from_secs(1);
const DRIVER: Pid = 1;

fn program(name: &str) -> Program {
    Program::new(name.as_bytes(), &["x"])
}

fn offers(nodes: u64, link: Link) -> Vec<Offer> {
    Vec::from_iter((0..nodes).map(|node| Offer::new(Load::idle(NodeId(node), 1 << 30), link)))
}

/// A step without its figures.
#[derive(Debug, PartialEq)]
enum Done {
    Start(Pid, Start),
    Prepare(NodeId),
    Move(Vec<(Pid, NodeId)>),
}

#[derive(Debug, PartialEq)]
enum Start {
    Probe,
    Helper,
    NoHost,
    Slot(NodeId),
}

impl From<Step> for Done {
    fn from(step: Step) -> Done {
        match step {
            Step::Start(pid, Decision { node, why, .. }) => Done::Start(
                pid,
                match why {
                    Why::Unknown => Start::Probe,
                    Why::Helper => Start::Helper,
                    Why::NoGuests => Start::NoHost,
                    _ => Start::Slot(node),
                },
            ),
            Step::Prepare(node, _) => Done::Prepare(node),
            Step::Examine(_) => unreachable!("it has been answered"),
            Step::Move(moves) => Done::Move(Vec::from_iter(
                moves.iter().map(|it| (it.pid, it.decision.node)),
            )),
        }
    }
}

/// A job whose driver runs.
struct Job(Slots);

impl Job {
    fn on(nodes: u64) -> Job {
        Job::new(&offers(nodes, Link::LOOPBACK), false)
    }

    fn new(offers: &[Offer], spares_home: bool) -> Job {
        let options = Options {
            places: true,
            spares_home,
            ..Options::default()
        };
        let mut slots = Slots::new(HOME, options, None);
        slots.offer(offers, Terms::default(), 0.0);
        let mut job = Job(slots);
        job.start_driver();
        job
    }

    fn start_driver(&mut self) {
        let birth = Birth {
            drives: true,
            ..Birth::default()
        };
        self.0.executed(DRIVER, program("make"), &birth, NOW);
    }

    /// Takes the steps, with hosts that are prepared at once. Returns the other ones.
    fn steps(&mut self) -> Vec<Done> {
        let all = [Duration::ZERO, NOW, NOW]
            .into_iter()
            .flat_map(|now| self.steps_at(now));
        all.filter(|done| !matches!(done, Done::Prepare(_)))
            .collect()
    }

    /// Takes the steps of one moment.
    fn steps_at(&mut self, now: Duration) -> Vec<Done> {
        self.steps_beside(&[], now)
    }

    /// The same if pools share memory, and these nodes are `isolated`.
    fn steps_beside(&mut self, isolated: &[NodeId], now: Duration) -> Vec<Done> {
        let mut steps = self.0.steps(|_| false, now);
        while let Some(at) = steps.iter().position(|it| matches!(it, Step::Examine(_))) {
            if let Step::Examine(pid) = steps.remove(at) {
                self.0
                    .examined(pid, isolated.iter().copied().collect(), 0.0);
                steps.extend(self.0.steps(|_| false, now));
            }
        }
        for step in &steps {
            if let Step::Prepare(node, executable) = step {
                self.0.prepared(*node, *executable);
            }
        }
        steps.into_iter().map(Done::from).collect()
    }

    /// Returns the moves that a round would decide then.
    fn moves_at(&self, now: Duration) -> Vec<(Pid, NodeId)> {
        let decided = self
            .0
            .processes
            .keys()
            .filter_map(|pid| Some((*pid, self.0.explain(*pid, now)?.node)));
        decided
            .filter(|(pid, node)| self.0.node(*pid) != Some(*node))
            .collect()
    }

    fn spawn(&mut self, pids: impl IntoIterator<Item = Pid>, name: &str) -> &mut Job {
        for pid in pids {
            self.0.forked(pid, DRIVER);
            self.0.executed(pid, program(name), &Birth::default(), NOW);
        }
        self
    }

    fn compute(&mut self, pid: Pid, cpu: f64) -> &mut Job {
        self.0.sampled(pid, computed(cpu), || true, NOW);
        self
    }

    /// Has one run of a program end at home.
    fn learn(&mut self, name: &str, usage: Usage) -> &mut Job {
        self.spawn([999], name).steps();
        self.0.sampled(999, usage, || true, NOW);
        self.0.ended(999);
        self
    }

    /// Returns the processes with a slot on each of the first nodes.
    fn spread<const NODES: usize>(&mut self) -> [u32; NODES] {
        self.steps();
        let placed = self.0.count(|process| process.state == State::Placed);
        std::array::from_fn(|node| placed.on(NodeId(node as u64)) as u32)
    }
}

fn computed(cpu: f64) -> Usage {
    Usage {
        cpu,
        ..Usage::default()
    }
}

fn compiler() -> Usage {
    computed(0.3)
}

#[test]
fn one_probe_decides_for_all_runs_of_a_new_program() {
    let mut job = Job::on(4);
    for _ in 0..100 {
        job.0.executed(
            2,
            Program::new(b"cc1", &["--version"]),
            &Birth::default(),
            NOW,
        );
        job.steps();
    }
    job.0.ended(2);
    assert_eq!(
        job.spawn(2..6, "cc1").steps(),
        [Done::Start(2, Start::Probe)]
    );
    assert_eq!(job.compute(2, 0.01).steps(), []);
    assert_eq!(job.compute(2, 0.05).spread(), [1; 4]);
}

#[test]
fn a_probe_that_ends_forks_or_sleeps_releases_the_others_at_home() {
    let events: [fn(&mut Slots); 3] = [
        |slots| slots.ended(2),
        |slots| slots.forked(9, 2),
        |slots| slots.sampled(2, Usage::default(), || false, NOW),
    ];
    for event in events {
        let mut job = Job::on(4);
        job.spawn(2..4, "gcc").steps();
        event(&mut job.0);
        assert_eq!(job.steps(), [Done::Start(3, Start::Helper)]);
    }
}

#[test]
fn home_computes_with_what_serving_leaves_and_hosts_get_the_spare_work() {
    assert_eq!(
        Job::on(2)
            .learn("cc1", compiler())
            .spawn([2], "cc1")
            .spread(),
        [1, 0]
    );
    assert_eq!(
        Job::on(2)
            .learn("cc1", compiler())
            .spawn(2..5, "cc1")
            .spread(),
        [1, 2]
    );
    let mut job = Job::on(8);
    job.learn("cc1", compiler()).spawn(2..17, "cc1").steps();
    job.0.ended(2);
    assert_eq!(job.spawn([17], "cc1").spread(), [0, 3, 2, 2, 2, 2, 2, 2]);
}

#[test]
fn a_short_job_prepares_one_host_and_does_not_wait_for_it() {
    let mut job = Job::on(8);
    let steps = job
        .learn("cc1", compiler())
        .spawn(2..4, "cc1")
        .0
        .steps(|_| false, NOW);
    assert_eq!(
        Vec::from_iter(steps.into_iter().map(Done::from)),
        [Done::Start(2, Start::Slot(HOME)), Done::Prepare(NodeId(1))]
    );
    job.compute(2, 0.3).0.ended(2);
    assert_eq!(job.steps_at(NOW), [Done::Start(3, Start::Slot(HOME))]);
}

#[test]
fn forked_workers_leave_together_and_pause_when_they_are_brought_back() {
    let mut job = Job::on(8);
    (2..10).for_each(|pid| job.0.forked(pid, DRIVER));
    assert_eq!(job.compute(2, 0.05).steps(), []);
    job.compute(3, 0.2).steps_at(Duration::ZERO);
    job.compute(3, 0.25).steps_at(NOW);
    assert!(matches!(&job.compute(3, 0.3).steps()[..], [Done::Move(moves)] if moves.len() == 7));
    assert_eq!(job.spread(), [1; 8]);
    (2..10).for_each(|pid| job.0.settle(pid, HOME, NOW));
    assert_eq!(job.compute(4, 9.0).steps(), []);
}

#[test]
fn a_host_needs_the_memory_that_siblings_share_only_once() {
    let leaving = |inherited| {
        let mut offers = offers(2, Link::new(0.01, 200.0));
        offers[1].load.cores = 16;
        let mut job = Job::new(&offers, true);
        (2..18).for_each(|pid| job.0.forked(pid, DRIVER));
        for cpu in [7.0, 8.0, 9.0] {
            let usage = Usage {
                memory: 205 << 20,
                inherited,
                ..computed(cpu)
            };
            job.0.sampled(2, usage, || true, NOW);
            job.steps();
        }
        job.spread::<2>()[1]
    };
    assert_eq!(leaving(200 << 20), 16);
    assert!(leaving(0) <= 4);
}

#[test]
fn some_workers_leave_if_the_link_is_too_slow_for_all() {
    let mut offers = offers(2, Link::new(1.0, 80.0));
    offers[1].load.cores = 16;
    let mut job = Job::new(&offers, false);
    (2..10).for_each(|pid| job.0.forked(pid, DRIVER));
    let usage = Usage {
        memory: 40 << 20,
        ..computed(1.0)
    };
    (2..10).for_each(|pid| job.0.sampled(pid, usage, || true, NOW));
    let mut leaving = |compressed_away| {
        job.0.examined(2, BTreeSet::new(), compressed_away);
        job.moves_at(NOW).len()
    };
    assert!((1..7).contains(&leaving(0.0)));
    assert_eq!(leaving(0.9), 7);
}

#[test]
fn workers_that_sleep_keep_their_slots_from_each_other() {
    let mut job = Job::on(4);
    for pid in 2..6 {
        job.spawn([pid], "python").steps();
        job.compute(pid, 0.1).steps();
        job.0
            .sampled(pid, computed(0.1), || false, NOW + IDLE_AFTER);
    }
    assert_eq!(job.spread(), [1; 4]);
}

#[test]
fn calls_keep_a_program_off_a_far_host_but_a_busy_home_does_not() {
    let usage = Usage {
        traffic: Traffic::of_round_trips(200.0),
        ..compiler()
    };
    let (near, far) = (
        offers(2, Link::new(0.3, 1000.0)),
        offers(2, Link::new(20.0, 100.0)),
    );
    assert_eq!(
        Job::new(&far, false)
            .learn("cc1", usage)
            .spawn(2..5, "cc1")
            .spread(),
        [3, 0]
    );
    let mut job = Job::new(&near, false);
    job.0
        .offer(&offers(2, Link::new(6.0, 10.0)), Terms::default(), 0.0);
    assert_eq!(job.learn("cc1", usage).spawn(2..5, "cc1").spread(), [1, 2]);
}

#[test]
fn hosts_that_are_busy_full_or_lost_are_avoided_and_home_can_be_spared() {
    let mut offers = offers(5, Link::LOOPBACK);
    offers[1].load.runnable_own = 9.0;
    offers[2].load.memory_free = 0;
    let mut job = Job::new(&offers, true);
    job.0.failed(NodeId(3), NOW);
    assert_eq!(
        job.learn("cc1", compiler()).spawn(2..5, "cc1").spread(),
        [0, 0, 0, 0, 3]
    );
    job.0.offer(&offers[..1], Terms::default(), 0.0);
    assert_eq!(
        job.spawn([5], "cc1").steps(),
        [Done::Start(5, Start::NoHost)]
    );
}

#[test]
fn only_a_free_slot_is_worth_a_move_and_only_when_no_program_is_about_to_take_it() {
    let mut job = Job::on(3);
    assert_eq!(
        job.learn("cc1", compiler()).spawn(2..7, "cc1").spread(),
        [1, 2, 2]
    );
    let on = |job: &Job, node| {
        Vec::from_iter((2..7).filter(|pid| job.0.node(*pid) == Some(NodeId(node))))
    };
    (2..7).for_each(|pid| _ = job.compute(pid, 2.0));
    for pid in on(&job, 1) {
        assert!(job.moves_at(NOW + PAUSE_MIN).is_empty());
        job.0.ended(pid);
    }
    assert!(job.moves_at(NOW).is_empty());
    assert_eq!(job.moves_at(NOW + PAUSE_MIN), [(on(&job, 2)[0], NodeId(1))]);
}

#[test]
fn nothing_leaves_below_the_configured_load() {
    let mut job = Job::on(2);
    job.0.offer(
        &offers(2, Link::LOOPBACK),
        Terms {
            leave_above: 3.0,
            ..Terms::default()
        },
        0.0,
    );
    assert_eq!(
        job.learn("cc1", compiler()).spawn(2..6, "cc1").spread(),
        [3, 1]
    );
}

#[test]
fn a_process_holds_a_slot_for_each_thread_that_computes() {
    let beside = |samples: &[u32]| {
        let mut offers = offers(3, Link::LOOPBACK);
        offers.iter_mut().for_each(|offer| offer.load.cores = 4);
        let mut job = Job::new(&offers, true);
        job.learn("cc1", compiler()).spawn([2], "xz").steps();
        job.0.settle(2, NodeId(1), NOW);
        for runnable in samples {
            job.compute(2, 2.0).0.count_threads(2, *runnable);
        }
        let idle = job.0.occupancy().idle_cores;
        let [_, with_it, _] = job.spawn(3..10, "cc1").spread();
        (idle, with_it == 4)
    };
    assert_eq!(beside(&[4, 4]), (4.0, false));
    assert_eq!(beside(&[1, 4]), (7.0, true));
    assert_eq!(beside(&[4, 4, 0]), (7.0, true));
}

#[test]
fn threads_are_worth_a_move_to_more_cores() {
    let mut offers = offers(2, Link::LOOPBACK);
    offers[1].load.cores = 4;
    let mut job = Job::new(&offers, false);
    job.spawn([2], "xz").steps();
    assert_eq!(job.compute(2, 2.0).spread(), [1, 0]);
    assert!(job.moves_at(NOW + PLACING_FOR).is_empty());
    (0..2).for_each(|_| job.0.count_threads(2, 4));
    assert_eq!(job.moves_at(NOW + PLACING_FOR), [(2, NodeId(1))]);
}

/// A run that needs a core mostly for its system calls.
fn linker() -> Usage {
    Usage {
        traffic: Traffic::of_round_trips(20_000.0),
        ..computed(1.0)
    }
}

/// Returns the programs that start if all may wait but those of the `floor`.
fn starting(job: &mut Job, floor: &[Pid], now: Duration) -> Vec<Pid> {
    let steps = job.0.steps(|pid| !floor.contains(&pid), now);
    let started = |step| match step {
        Step::Start(pid, _) => Some(pid),
        _ => None,
    };
    steps.into_iter().filter_map(started).collect()
}

#[test]
fn programs_that_cannot_leave_wait_for_room_at_home_except_the_floor() {
    let mut job = Job::on(8);
    job.learn("ld", linker()).spawn(2..10, "ld");
    assert_eq!(starting(&mut job, &[9], NOW), [2, 3, 9]);
    job.0.ended(2);
    assert_eq!(starting(&mut job, &[9], NOW), []);
    assert_eq!(starting(&mut job, &[8], NOW), [8]);
    [3, 8].into_iter().for_each(|pid| job.0.ended(pid));
    assert_eq!(starting(&mut job, &[], NOW), [4]);
}

#[test]
fn the_first_probe_shows_that_they_cannot_leave() {
    let mut job = Job::on(8);
    assert_eq!(starting(job.spawn(2..10, "ld"), &[], NOW), [2]);
    job.0.sampled(2, linker(), || true, NOW);
    assert_eq!(starting(&mut job, &[], NOW), [3]);
}

#[test]
fn each_kind_waits_by_its_own_memory() {
    let mut offers = offers(2, Link::LOOPBACK);
    offers[0].load.cores = 8;
    let of = |memory| Usage { memory, ..linker() };
    let mut job = Job::new(&offers, false);
    job.learn("ld", of(600 << 20)).learn("tar", of(1 << 20));
    job.spawn(2..5, "ld").spawn(5..7, "tar");
    assert_eq!(starting(&mut job, &[], NOW), [2, 5, 6]);
}

#[test]
fn nothing_waits_for_room_that_its_own_command_holds_or_that_never_comes() {
    let mut job = Job::on(1);
    job.learn("rank", linker()).spawn([2, 3], "mpirun").steps();
    for (pid, parent) in [(10, 2), (11, 3), (12, 2)] {
        job.0.forked(pid, parent);
        job.0.executed(pid, program("rank"), &Birth::default(), NOW);
    }
    assert_eq!(starting(&mut job, &[], NOW), [10, 12]);
    assert_eq!(starting(&mut job, &[], 100 * NOW), [11]);
}

#[test]
fn guests_share_the_rate_of_their_link_and_of_home() {
    // Each run fills the link for half of its CPU time.
    let usage = Usage {
        traffic: Traffic {
            inbound: 12.5e6,
            ..Traffic::default()
        },
        ..computed(1.0)
    };
    let leaving = |hosts: u64, cores| {
        let mut offers = offers(1 + hosts, Link::new(10.0, 200.0));
        offers[0].load.cores = 8;
        offers[1..].iter_mut().for_each(|it| it.load.cores = cores);
        let mut job = Job::new(&offers, false);
        job.learn("cc1", usage).spawn(2..26, "cc1");
        24 - job.spread::<1>()[0]
    };
    // Six take three seconds for their data, and the other 18 about as long on the cores that home has left.
    assert_eq!([leaving(1, 64), leaving(4, 16)], [6, 6]);
}

#[test]
fn hosts_are_needed_when_computing_fills_the_cores_or_the_memory_of_home() {
    let mut offers = offers(1, Link::LOOPBACK);
    offers[0].load.cores = 2;
    let mut job = Job::new(&offers, false);
    job.spawn(2..9, "cc1").steps();
    assert!(!job.compute(7, 0.1).compute(8, 0.1).0.needs_hosts());
    [7, 8].into_iter().for_each(|pid| job.0.ended(pid));
    assert!(!job.compute(2, 1.0).0.needs_hosts());
    job.0.sampled(3, linker(), || true, NOW);
    assert!(!job.0.needs_hosts());
    assert!(job.compute(4, 1.0).0.needs_hosts());
    job.0.ended(4);
    let large = Usage {
        memory: 1 << 30,
        ..computed(2.0)
    };
    job.0.sampled(2, large, || true, NOW);
    assert!(job.0.needs_hosts());
}

#[test]
fn the_child_of_a_parent_that_has_computed_gets_its_core() {
    let mut job = Job::on(2);
    job.learn("m4", compiler()).spawn([2], "perl").steps();
    job.compute(2, 0.3).steps();
    job.0.forked(3, 2);
    job.compute(2, 0.4)
        .0
        .executed(3, program("m4"), &Birth::default(), NOW);
    assert_eq!(job.steps(), [Done::Start(3, Start::Slot(HOME))]);
    job.compute(2, 0.5).spawn([4], "m4");
    assert_eq!(job.spread(), [2, 1]);
}

#[test]
fn the_load_of_a_script_does_not_drive_its_next_program_away() {
    let mut offers = offers(2, Link::LOOPBACK);
    offers[0].load.runnable = 1.1;
    let mut job = Job::new(&offers, false);
    job.learn("cc1", compiler());
    for pid in 2..5 {
        job.spawn([pid], "sed").0.ended(pid);
        job.0.offer(&offers, Terms::default(), 0.0);
    }
    assert_eq!(job.spawn([5], "cc1").spread(), [1, 0]);
}

#[test]
fn serving_drives_programs_away_only_while_the_job_is_parallel() {
    let (mut job, offers) = (Job::on(2), offers(2, Link::LOOPBACK));
    job.learn("perl", compiler());
    assert_eq!(job.spawn([2, 3], "perl").spread(), [1, 1]);
    [2, 3].into_iter().for_each(|pid| job.0.ended(pid));
    job.0.offer(&offers, Terms::default(), 0.6);
    assert_eq!(job.spawn([4], "perl").spread(), [0, 1]);
    job.0.offer(&offers, Terms::default(), 1.2);
    job.0.ended(4);
    assert_eq!(job.spawn([5], "perl").spread(), [1, 0]);
}

/// Where a program starts beside a process at home that has used these `shares` of a core, a second each.
fn start_beside(shares: &[f64], is_runnable: bool) -> Vec<Done> {
    let mut job = Job::on(2);
    job.learn("perl", compiler()).spawn([2], "server").steps();
    let (mut cpu, mut now) = (0.0, NOW);
    for share in shares {
        (cpu, now) = (cpu + share, now + Duration::from_secs(1));
        job.0.sampled(2, computed(cpu), || is_runnable, now);
    }
    job.steps();
    job.spawn([3], "perl").steps()
}

#[test]
fn a_process_that_mostly_sleeps_leaves_its_core_to_others() {
    let on = |node| [Done::Start(3, Start::Slot(NodeId(node)))];
    assert_eq!(start_beside(&[0.1; 6], false), on(0));
    // It gets no more, pauses only briefly, or has begun to compute.
    assert_eq!(start_beside(&[0.1; 6], true), on(1));
    assert_eq!(start_beside(&[0.9, 0.9, 0.1, 0.1], false), on(1));
    assert_eq!(start_beside(&[0.1, 0.1, 0.1, 0.1, 0.1, 0.9], false), on(1));
}

#[test]
fn a_worker_that_mostly_waits_for_home_takes_the_core_of_one_that_sleeps_there() {
    let mut job = Job::new(&offers(2, Link::new(10.0, 200.0)), false);
    assert_eq!(
        job.learn("python", computed(9.0))
            .spawn([2, 3], "python")
            .spread(),
        [1, 1]
    );
    let waiting = Usage {
        traffic: Traffic::of_round_trips(200.0),
        ..computed(1.0)
    };
    job.compute(2, 1.0).0.sampled(3, waiting, || true, NOW);
    assert!(job.moves_at(NOW).is_empty());
    job.0.sampled(2, computed(1.0), || false, NOW + IDLE_AFTER);
    assert_eq!(job.moves_at(NOW + IDLE_AFTER), [(3, HOME)]);
}

const FAR: Link = Link::new(10.0, 200.0);

fn calling(cpu: f64, round_trips: f64) -> Usage {
    Usage {
        traffic: Traffic::of_round_trips(round_trips),
        ..computed(cpu)
    }
}

/// Returns whether the next run of a program leaves a busy home, after its runs of a second have come home from these `stays`.
fn leaves_after(stays: &[Usage]) -> bool {
    let mut job = Job::new(&offers(2, FAR), false);
    for stay in stays {
        job.spawn([999], "ocr").steps();
        job.0.left_host(999, *stay);
        job.0.settle(999, HOME, NOW);
        job.compute(999, 1.0).0.ended(999);
    }
    job.spawn([2], "other").steps();
    job.compute(2, 0.5).steps();
    job.spawn([3], "ocr").steps();
    job.0.node(3) != Some(HOME)
}

#[test]
fn a_program_takes_a_free_core_although_it_waits_there_as_long_as_it_computes() {
    assert!(leaves_after(&[calling(0.5, 45.0)]));
    assert!(!leaves_after(&[calling(0.5, 150.0)]));
}

#[test]
fn a_program_that_has_only_filled_the_caches_gets_a_second_trial_but_no_third() {
    let start = calling(0.05, 80.0);
    assert!(leaves_after(&[start]));
    assert!(!leaves_after(&[start, start]));
    assert!(leaves_after(&[calling(0.5, 500.0), calling(0.5, 5.0)]));
}
