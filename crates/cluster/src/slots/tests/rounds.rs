//! Jobs over time: moves that are refused, processes that return, and what the next job knows.

use super::*;
use crate::random::{Random, below};
use crate::tuning::PAUSE_MAX;

const HOST: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);

/// A job whose processes compute all the time.
struct World {
    job: Job,
    offers: Vec<Offer>,
    now: Duration,
    /// The round trips of each process in a second of CPU time, which show only on a host.
    calls: f64,
}

impl World {
    fn new(offers: Vec<Offer>, spares_home: bool) -> World {
        World {
            job: Job::new(&offers, spares_home),
            offers,
            now: NOW,
            calls: 0.0,
        }
    }

    fn fork(&mut self, pids: std::ops::Range<Pid>) {
        pids.for_each(|pid| self.job.0.forked(pid, DRIVER));
    }

    /// Lets a second pass. Returns the moves that were tried, each with the `outcome` for its process.
    fn tick(&mut self, mut outcome: impl FnMut(Pid) -> Outcome) -> Vec<(Pid, NodeId)> {
        self.now += SECOND;
        let (slots, now) = (&mut self.job.0, self.now);
        for pid in Vec::from_iter(slots.processes.keys().copied().filter(|pid| *pid != DRIVER)) {
            let mut usage = slots.usage(pid).unwrap();
            usage.cpu += 1.0;
            usage.traffic.round_trips += if slots.node(pid) == Some(HOME) {
                0.0
            } else {
                self.calls
            };
            slots.sampled(pid, usage, || true, now);
        }
        slots.offer(&self.offers, Terms::default(), 0.0);
        let mut tried = Vec::new();
        for done in self.job.steps_at(now) {
            let Done::Move(moves) = done else { continue };
            for (pid, node) in moves {
                if node == HOME {
                    let traffic = Traffic::of_round_trips(self.calls);
                    self.job.0.left_host(
                        pid,
                        Usage {
                            traffic,
                            ..computed(1.0)
                        },
                    );
                }
                self.job.0.end_move(pid, outcome(pid), now);
                tried.push((pid, node));
            }
        }
        tried
    }

    /// Returns the seconds, of so many, in which a move is tried.
    fn attempts(&mut self, seconds: u32, outcome: Outcome) -> Vec<u32> {
        (0..seconds)
            .filter(|_| !self.tick(|_| outcome).is_empty())
            .collect()
    }
}

#[test]
fn once_obstacles_end_no_worker_stays_on_a_crowded_node_beside_an_idle_core() {
    for seed in 0..60 {
        let random = &mut Random::new(seed);
        let mut offers = offers(2 + below(random, 4) as u64, Link::new(1.0, 1000.0));
        for offer in &mut offers {
            offer.load.cores = 1 + below(random, 6) as u16;
        }
        let (spares_home, workers) = (random.chance(0.3), 2..3 + below(random, 20) as Pid);
        let mut world = World::new(offers.clone(), spares_home);
        world.fork(workers.clone());
        for _ in 0..below(random, 40) {
            let (pid, node) = (
                2 + below(random, workers.len()) as Pid,
                NodeId(below(random, offers.len()) as u64),
            );
            match below(random, 5) {
                0 => world.job.0.restrain(pid, Some(Why::Stopped), Vec::new()),
                1 => world.job.0.restrain(pid, None, vec![node]),
                2 => world.job.0.settle(pid, node, world.now),
                3 => world.job.0.failed(node, world.now),
                _ => world.offers.truncate(1 + node.0 as usize),
            }
            let outcomes = [
                Outcome::Arrived,
                Outcome::Refused,
                Outcome::Hindered,
                Outcome::Withdrawn,
            ];
            world.tick(|_| outcomes[below(random, outcomes.len())]);
            world.offers.clone_from(&offers);
        }
        workers.for_each(|pid| world.job.0.restrain(pid, None, Vec::new()));
        world.now += PAUSE_MAX;
        world.attempts(20, Outcome::Arrived);
        world.now += PAUSE_MAX;
        assert_eq!(
            world.attempts(5, Outcome::Arrived),
            [],
            "seed {seed} does not settle"
        );

        let held = world.job.0.held();
        let spare = |offer: &Offer| f64::from(offer.load.cores) - held.on(offer.load.node);
        let usable = || offers.iter().skip(spares_home.into());
        assert!(
            !spares_home || held.on(HOME) == 0.0,
            "seed {seed}: {held:?}"
        );
        // Home keeps the cores that serving takes.
        assert!(
            usable().all(|it| spare(it) >= 0.0) || offers[1..].iter().all(|it| spare(it) <= 0.0),
            "seed {seed}: {held:?} on {offers:?}"
        );
    }
}

#[test]
fn a_refused_move_is_tried_less_and_less_often_but_a_stop_is_forgotten() {
    let attempts = |outcome| {
        let mut world = World::new(offers(2, Link::LOOPBACK), true);
        world.fork(2..3);
        world.attempts(45, outcome)
    };
    assert_eq!(attempts(Outcome::Refused), [1, 2, 5, 14, 41]);
    assert_eq!(attempts(Outcome::Hindered), Vec::from_iter(1..45));
    assert_eq!(attempts(Outcome::Arrived), [1]);
}

#[test]
fn what_home_spends_on_moves_drives_no_further_worker_away() {
    let mut world = World::new(offers(2, Link::LOOPBACK), false);
    world.fork(2..14);
    world.attempts(3, Outcome::Arrived);
    world.job.0.offer(&world.offers, Terms::default(), 0.95);
    assert_eq!(world.job.moves_at(world.now + PAUSE_MAX), []);
    assert_eq!(world.job.spread(), [6, 6]);
}

#[test]
fn a_parent_that_forks_its_workers_before_it_has_left_stays() {
    let mut job = Job::new(&offers(2, Link::LOOPBACK), true);
    job.spawn([2], "pylint").steps();
    assert_eq!(
        job.compute(2, 1.0).compute(2, 1.1).steps_at(NOW),
        [Done::Prepare(HOST)]
    );
    assert_eq!(job.compute(2, 1.2).steps(), [Done::Move(vec![(2, HOST)])]);
    assert!(job.0.is_move_wanted(2));
    (3..5).for_each(|pid| job.0.forked(pid, 2));
    assert!(!job.0.is_move_wanted(2));
    assert_eq!(
        job.compute(3, 1.0).steps(),
        [Done::Move(vec![(3, HOST), (4, HOST)])]
    );
}

#[test]
fn one_slow_host_does_not_keep_a_pool_from_the_others() {
    let mut job = Job::on(3);
    (2..5).for_each(|pid| job.0.forked(pid, DRIVER));
    job.compute(2, 0.9).0.steps(|_| false, NOW);
    job.0.examined(2, BTreeSet::new(), 0.0);
    let mut steps_at = |cpu, now| job.compute(2, cpu).0.steps(|_| false, now).len();
    assert_eq!([steps_at(1.0, NOW), steps_at(1.1, NOW + NOW / 2)], [1, 1]);
    job.0.prepared(NodeId(2), program("make").executable());
    assert_eq!(job.compute(2, 1.2).steps_at(NOW + NOW / 2), []);
    assert_eq!(
        job.compute(2, 1.3).steps_at(2 * NOW),
        [Done::Move(vec![(3, NodeId(2))])]
    );
}

/// Lets the `workers` of a pool with shared memory compute for some seconds, on nodes with so many `cores`. Returns where they are then.
fn tied_pool(
    job: &mut Job,
    workers: std::ops::Range<Pid>,
    isolated: &[NodeId],
    from: u32,
) -> [u32; 3] {
    workers.clone().for_each(|pid| job.0.forked(pid, DRIVER));
    for tenth in 1..90 {
        let now = from * SECOND + tenth * SECOND / 10;
        for pid in Vec::from_iter(job.0.workers(workers.start)) {
            let more = if workers.contains(&pid) { 0.05 } else { 0.0 };
            let usage = computed(job.0.usage(pid).unwrap().cpu + more);
            job.0.sampled(pid, usage, || more > 0.0, now);
        }
        // A scheduler that does not come to rest would hold up the tracer.
        let steps = Vec::from_iter((0..3).map(|_| job.steps_beside(isolated, now)));
        assert_eq!(steps[2], []);
        for done in steps.into_iter().flatten() {
            let Done::Move(moves) = done else { continue };
            (moves.iter()).for_each(|(pid, _)| job.0.end_move(*pid, Outcome::Arrived, now));
        }
    }
    let on = |node| {
        workers
            .clone()
            .filter(|pid| job.0.node(*pid) == Some(NodeId(node)))
            .count()
    };
    [0, 1, 2].map(|node| on(node) as u32)
}

fn with_cores(cores: [u16; 3]) -> Job {
    let mut offers = offers(3, Link::LOOPBACK);
    (offers.iter_mut().zip(cores)).for_each(|(offer, cores)| offer.load.cores = cores);
    offers.retain(|offer| offer.load.cores > 0);
    Job::new(&offers, false)
}

#[test]
fn a_pool_that_shares_memory_avoids_an_isolated_node_or_has_it_alone() {
    for (cores, workers, isolated, expected) in [
        ([1, 1, 1], 4, NodeId(2), [2, 2, 0]),
        ([1, 1, 8], 4, NodeId(2), [0, 0, 4]),
        ([1, 4, 0], 2, HOME, [0, 2, 0]),
        ([1, 1, 1], 4, HOME, [0, 2, 2]),
        ([4, 1, 1], 6, HOME, [6, 0, 0]),
        ([1, 1, 0], 4, HOME, [4, 0, 0]),
    ] {
        let spread = tied_pool(&mut with_cores(cores), 2..2 + workers, &[isolated], 1);
        assert_eq!(spread, expected, "{cores:?}");
    }
}

#[test]
fn a_worker_that_sleeps_does_not_keep_its_pool_on_an_isolated_home() {
    let mut job = with_cores([1, 4, 0]);
    assert_eq!(tied_pool(&mut job, 2..3, &[HOME], 1), [1, 0, 0]);
    assert_eq!(tied_pool(&mut job, 3..7, &[HOME], 20), [0, 4, 0]);
}

#[test]
fn a_process_that_had_to_come_home_returns_to_the_jobs_node_and_its_children_follow() {
    let options = Options {
        node: Some(HOST),
        returns: true,
        is_locked: true,
        ..Options::default()
    };
    let mut job = Job(Slots::new(HOME, options, None));
    let start = job.0.executed(2, program("sh"), &Birth::default(), NOW);
    assert_eq!(start.map(|it| it.node), Some(HOST));
    job.0.settle(2, HOME, NOW);
    assert_eq!(
        job.compute(2, 1.0).steps_at(9 * NOW),
        [],
        "the user has moved it"
    );
    job.0.displace(2, Some(10 * NOW));
    (3..5).for_each(|pid| job.0.forked(pid, 2));
    assert_eq!(job.compute(2, 1.0).compute(3, 0.1).steps_at(9 * NOW), []);
    let moves = job
        .compute(2, 1.0)
        .compute(3, 0.1)
        .compute(4, 0.001)
        .steps_at(10 * NOW);
    assert_eq!(
        moves,
        [Done::Move(vec![(2, HOST)]), Done::Move(vec![(3, HOST)])]
    );
}

/// Returns where the next job starts three runs of a program that has made so many `calls` in a second, on a far host.
fn next_job_starts(calls: f64) -> Vec<Done> {
    let far = || World {
        calls,
        ..World::new(offers(2, Link::new(10.0, 200.0)), false)
    };
    let mut world = far();
    world.job.spawn(2..4, "ocaml").steps();
    world.attempts(6, Outcome::Arrived);
    [2, 3].into_iter().for_each(|pid| world.job.0.ended(pid));
    let mut next = far();
    next.job.0.remember(&world.job.0.take_lessons());
    let mut steps = next.job.spawn(2..4, "ocaml").steps();
    steps.extend(
        next.attempts(3, Outcome::Arrived)
            .into_iter()
            .map(|_| Done::Move(Vec::new())),
    );
    steps
}

#[test]
fn a_program_that_has_paid_leaves_at_its_birth_in_the_next_job() {
    assert_eq!(
        next_job_starts(1.0),
        [
            Done::Start(2, Start::Slot(HOME)),
            Done::Start(3, Start::Slot(HOST))
        ]
    );
}

#[test]
fn a_program_that_has_not_paid_stays_at_home_in_the_next_job() {
    assert_eq!(
        next_job_starts(3000.0),
        [2, 3].map(|pid| Done::Start(pid, Start::Slot(HOME)))
    );
}

#[test]
fn workers_that_have_computed_leave_at_their_fork_in_the_next_job() {
    let mut world = World::new(offers(2, Link::LOOPBACK), false);
    world.fork(2..4);
    world.attempts(6, Outcome::Arrived);
    [2, 3].into_iter().for_each(|pid| world.job.0.ended(pid));
    let mut next = Job::on(2);
    next.0.remember(&world.job.0.take_lessons());
    let mut locked = Job(next.0.clone());
    locked.0.nodes.options.is_locked = true;
    locked.start_driver();
    assert_eq!(locked.steps_at(NOW), []);
    next.start_driver();
    assert_eq!(next.steps_at(NOW), [Done::Prepare(HOST)], "before any fork");
    (2..4).for_each(|pid| next.0.forked(pid, DRIVER));
    assert_eq!(
        next.compute(2, 0.001).steps_at(NOW),
        [Done::Move(vec![(2, HOST)])]
    );
    assert!(next.0.is_newborn(2));
}

#[test]
fn a_pool_of_unknown_length_sends_its_files_early_but_risks_only_a_share_of_its_age() {
    // The move takes a second.
    let mut job = Job::new(&offers(2, Link::new(1.0, 80.0)), false);
    (2..4).for_each(|pid| job.0.forked(pid, DRIVER));
    let mut steps_after = |cpu| {
        let usage = Usage {
            memory: 8 << 20,
            ..computed(cpu)
        };
        (2..4).for_each(|pid| job.0.sampled(pid, usage, || true, NOW));
        job.steps_at(NOW)
    };
    assert_eq!(steps_after(1.0), [Done::Prepare(HOST)]);
    assert_eq!(steps_after(4.0), []);
    assert_eq!(steps_after(6.0), [Done::Move(vec![(2, HOST)])]);
}

#[test]
fn the_end_of_a_guest_fills_its_core_at_once_unless_new_programs_do() {
    for has_successor in [false, true] {
        let mut job = Job::on(2);
        assert_eq!(
            job.learn("z3", computed(9.0)).spawn(2..6, "z3").spread(),
            [2, 2]
        );
        (2..6).for_each(|pid| _ = job.compute(pid, 1.0));
        let guests = Vec::from_iter((2..6).filter(|pid| job.0.node(*pid) == Some(HOST)));
        job.0.ended(guests[0]);
        job.steps_at(9 * NOW);
        job.spawn(has_successor.then_some(6), "z3")
            .steps_at(9 * NOW);
        job.steps_at(10 * NOW);
        [guests[1], 6].into_iter().for_each(|pid| job.0.ended(pid));
        assert_eq!(job.steps_at(10 * NOW).is_empty(), has_successor);
        assert_eq!(
            job.steps_at(10 * NOW + PLACING_FOR).is_empty(),
            !has_successor
        );
    }
}

#[test]
fn a_guest_that_shows_no_progress_yet_is_not_taken_for_a_stranger() {
    let mut world = World::new(offers(2, Link::LOOPBACK), false);
    world.fork(2..3);
    world.job.0.settle(2, HOST, NOW);
    (world.offers[1].load.guests, world.offers[1].load.runnable) = (1, 1.0);
    (0..2).for_each(|_| world.job.0.offer(&world.offers, Terms::default(), 0.0));
    assert_eq!(world.job.0.nodes.others(HOST), 0.0);
}

#[test]
fn a_measured_link_replaces_what_was_assumed_of_it() {
    let mut job = Job::new(&offers(2, Link::new(10.0, 500.0)), false);
    job.0
        .offer(&offers(2, Link::new(20.0, 20.0)), Terms::default(), 0.0);
    assert_eq!(
        job.0.nodes.distance(HOST),
        Some(crate::distance::Distance::new(Link::new(10.0, 20.0)))
    );
}

#[test]
fn an_interpreter_is_not_copied_for_a_script_that_has_shown_nothing() {
    let mut job = Job::on(2);
    job.learn("node", computed(5.0)).spawn([2], "node").steps();
    job.0.forked(3, DRIVER);
    let other = Program::new(b"node", &["--other"]);
    job.0.executed(3, other, &Birth::default(), NOW);
    assert_eq!(job.steps_at(NOW), [Done::Start(3, Start::Probe)]);
}
