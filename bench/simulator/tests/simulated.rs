//! Whole clusters, simulated from hundreds of seeds: what must hold whatever happens.

use std::time::Duration;

use cluster::link::Link;
use cluster::link::Traffic;
use cluster::load::Features;
use cluster::nodes::Terms;
use cluster::program::Program;
use cluster::tuning::{BUDGET_SECONDS, BUDGET_SHARE};
use simulator::build::{Build, Starts};
use simulator::policy::Policy;
use simulator::report::Outcome;
use simulator::scenario::{Job, Machine, Need, Plan, Scenario};
use simulator::topology::Topology;
use simulator::world::run;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// A small cluster with much trouble: slow and lossy network, nodes that fail.
fn troubled(seed: u64) -> Scenario {
    Scenario {
        arrivals: Duration::from_secs(40),
        until: Duration::from_secs(50_000),
        delay: Duration::from_millis(5),
        loss: 0.05,
        failures_per_hour: 40.0,
        ..Scenario::new(4 + seed as usize % 9, seed)
    }
}

fn ours(scenario: &Scenario, plan: &Plan) -> Outcome {
    run(scenario, plan, Policy::Ours)
}

#[test]
fn every_process_comes_to_an_end() {
    let (mut lost, mut moved) = (0, 0);
    for seed in 0..300 {
        let scenario = troubled(seed);
        let plan = Plan::new(&scenario);
        for policy in [Policy::Ours, Policy::Mosix, Policy::Omniscient] {
            let o = run(&scenario, &plan, policy);
            let jobs = plan.jobs.len() as u64;
            let all = o.done + o.lost + o.never_started + o.unfinished;
            assert_eq!(all, jobs, "SEED={seed} {policy:?}");
            assert_eq!(o.unfinished, 0, "SEED={seed} {policy:?}");
            lost += o.lost;
            moved += o.moved;
        }
    }
    // The trouble did happen.
    assert!(lost > 100 && moved > 10_000, "{lost} {moved}");
}

#[test]
fn without_failures_none_is_lost() {
    for seed in 0..100 {
        let scenario = Scenario {
            failures_per_hour: 0.0,
            ..troubled(seed)
        };
        let plan = Plan::new(&scenario);
        let o = ours(&scenario, &plan);
        assert_eq!(o.done, plan.jobs.len() as u64, "SEED={seed}");
    }
}

#[test]
fn a_seed_gives_the_same_run() {
    let outcome = |seed| {
        let scenario = troubled(seed);
        let o = ours(&scenario, &Plan::new(&scenario));
        (o.mean, o.moved)
    };
    assert_eq!(outcome(7), outcome(7));
    assert_ne!(outcome(7), outcome(8));
}

/// Equal nodes, and equal programs that all start on node 0 at once.
fn crowd(nodes: usize, cores: u16, programs: usize, cpu: f64, memory: u64) -> Plan {
    let features = Features(1);
    Plan {
        machines: vec![
            Machine {
                speed: 1.0,
                cores,
                memory: 8 * GIB,
                features,
            };
            nodes
        ],
        jobs: (0..programs)
            .map(|i| Job {
                at: Duration::from_secs(3) + Duration::from_millis(i as u64),
                home: 0,
                program: Program::new(b"crowd", &["x"]),
                need: Need {
                    cpu,
                    memory,
                    traffic: Traffic::of_round_trips(50.0),
                    features,
                },
            })
            .collect(),
        ..Plan::default()
    }
}

#[test]
fn loads_settle_and_nothing_moves_to_and_fro() {
    for seed in 0..100 {
        let nodes = 3 + seed as usize % 6;
        // The simulation ends after a minute, long before a program does.
        let scenario = Scenario {
            until: Duration::from_secs(60),
            ..Scenario::new(nodes, seed)
        };
        // From less than a core each to three for each core.
        let programs = nodes * (1 + seed as usize % 6) / 2 + 1;
        let o = ours(&scenario, &crowd(nodes, 1, programs, 1000.0, 50 * MIB));
        assert_eq!(o.unfinished, programs as u64, "SEED={seed}");
        assert!(o.last_move < 30.0, "SEED={seed}: {}", o.last_move);
        assert!(o.moves_most <= 4, "SEED={seed}: {}", o.moves_most);
    }
}

#[test]
fn equal_programs_started_at_home_are_spread_over_the_cluster() {
    for seed in 0..50 {
        let scenario = Scenario {
            ..Scenario::new(4, seed)
        };
        let o = ours(&scenario, &crowd(4, 2, 8, 20.0, 50 * MIB));
        // Each program has a core; the excess over 1 is the cost of starting, moving and
        // forwarding.
        assert!(o.quantile(1.0) < 1.2, "SEED={seed}: {:?}", o.slowdowns);
    }
}

#[test]
fn no_node_stays_over_its_memory_while_the_cluster_has_room() {
    for seed in 0..100 {
        let scenario = Scenario {
            ..Scenario::new(4, seed)
        };
        // 12 GiB at one home of 8 GiB, by programs whose memory nobody knows beforehand.
        let o = ours(&scenario, &crowd(4, 4, 8, 40.0, 1536 * MIB));
        assert_eq!(o.over_memory_at_end, 0, "SEED={seed}");
        assert!(
            o.longest_over_memory < 10.0,
            "SEED={seed}: {}",
            o.longest_over_memory
        );
        assert_eq!(o.done, 8, "SEED={seed}");
    }
}

#[test]
fn memory_that_grows_is_ushered_away_before_it_runs_out() {
    for seed in 0..100 {
        let scenario = Scenario {
            ..Scenario::new(3 + seed as usize % 3, seed)
        };
        // One and a half times what their home has, in 20 to 50 seconds. There are cores for all.
        let cpu = 200.0 + (seed % 4) as f64 * 100.0;
        let programs = 6 + seed as usize % 7;
        let memory = 12 * GIB / programs as u64;
        let mut plan = crowd(scenario.nodes, 16, programs, cpu, memory);
        for job in &mut plan.jobs {
            // Nothing is known of other nodes yet: they begin at home.
            job.at = Duration::ZERO;
        }
        let o = ours(&scenario, &plan);
        assert_eq!(o.seconds_over_memory, 0.0, "SEED={seed}");
        // No more than necessary, and none twice.
        assert!(
            o.moved <= programs as u64 / 2 + 1,
            "SEED={seed}: {}",
            o.moved
        );
        assert_eq!(o.moves_most, 1, "SEED={seed}");
        assert_eq!(o.done, programs as u64, "SEED={seed}");
    }
}

#[test]
fn every_policy_is_where_it_belongs() {
    let scenario = Scenario {
        arrivals: Duration::from_secs(120),
        ..Scenario::new(100, 5)
    };
    let plan = Plan::new(&scenario);
    let mean = |policy| run(&scenario, &plan, policy).mean;
    let ours = mean(Policy::Ours);
    assert!(ours <= 0.87 * mean(Policy::Mosix));
    assert!(ours < mean(Policy::RoundRobin));
    assert!(ours < mean(Policy::Stay));
    let best = mean(Policy::Omniscient);
    assert!(best < ours && ours < 1.2 * best, "{ours} {best}");
    // The omniscient policy also leaves an idle home for a faster core, which by default nothing does.
    let terms = Terms {
        leave_above: 0.0,
        ..scenario.terms
    };
    let ours = run(&Scenario { terms, ..scenario }, &plan, Policy::Ours).mean;
    assert!(ours < 1.15 * best, "{ours} {best}");
}

#[test]
fn a_far_node_is_used_where_it_helps_and_never_makes_a_crowd_slower() {
    let scenario = Scenario {
        topology: Topology::new(2, 1),
        ..Scenario::new(2, 1)
    };
    // CPU time, round trips in a second of it, and the most time against staying at home.
    for (cpu, round_trips, most) in [
        (30.0, 5.0, 0.7),
        (0.2, 800.0, 1.0),
        (30.0, 800.0, 1.0),
        (0.01, 0.0, 1.0),
    ] {
        let mut plan = crowd(2, 1, 4, cpu, 10 * MIB);
        for job in &mut plan.jobs {
            job.need.traffic.round_trips = round_trips;
        }
        let time = |policy| run(&scenario, &plan, policy).quantile(1.0);
        let ratio = time(Policy::Ours) / time(Policy::Stay);
        assert!(
            ratio <= most + 1e-6,
            "{cpu} s, {round_trips} round trips: {ratio}"
        );
    }
}

/// CPU seconds of a compiler and of its helpers: from builds that home limits at once to those that it hardly notices.
const BUILDS: [(f64, f64); 4] = [(0.02, 0.01), (0.1, 0.05), (0.4, 0.06), (3.0, 0.02)];

/// Runs a build on each of `homes`.
fn build(nodes: usize, homes: &[u32], (seconds, helpers): (f64, f64), seed: u64) -> Outcome {
    let plan = Plan {
        machines: vec![Machine::with(1 + seed as u16 % 2); nodes],
        builds: homes
            .iter()
            .map(|home| Build {
                home: *home,
                files: 300,
                seconds,
                helpers,
                ..Build::default()
            })
            .collect(),
        ..Plan::default()
    };
    let outcome = ours(&Scenario::new(nodes, seed), &plan);
    assert_eq!(outcome.done, 300 * homes.len() as u64, "SEED={seed}");
    outcome
}

#[test]
fn more_nodes_never_slow_a_build() {
    for (seed, kind) in (0..4).flat_map(|seed| BUILDS.map(|kind| (seed, kind))) {
        let times = [1, 2, 3, 5, 8, 16, 40].map(|nodes| {
            let outcome = build(nodes, &[0], kind, seed);
            assert!(
                outcome.charges.len() <= nodes,
                "SEED={seed} {kind:?} {nodes}: {:?}",
                outcome.charges
            );
            outcome.builds[0]
        });
        let best = times.iter().fold(f64::INFINITY, |best, time| {
            assert!(*time <= 1.05 * best, "SEED={seed} {kind:?}: {times:?}");
            best.min(*time)
        });
        assert!(
            kind.0 < 1.0 || best < times[0] / 15.0,
            "SEED={seed}: {times:?}"
        );
    }
}

#[test]
fn a_laptop_and_a_far_server_are_both_kept_busy() {
    // Commands that wait on the server as long as they compute; a batch whose guests end first; a pool.
    for (starts, files, seconds, round_trips) in [
        (Starts::Make, 400, 0.3, 100.0),
        (Starts::Batch, 12, 20.0, 1.0),
        (Starts::Pool, 12, 20.0, 1.0),
    ] {
        let ratios = [0, 1, 2, 3, 4, 5, 6, 7].map(|seed| {
            let mut scenario = Scenario::new(2, seed);
            scenario.topology.rack = Link::new(10.0, 200.0);
            let build = Build {
                files,
                seconds,
                round_trips,
                starts,
                ..Build::default()
            };
            let need = Need {
                cpu: seconds,
                ..Need::default()
            };
            let earlier = Job {
                at: Duration::ZERO,
                home: 0,
                program: build.program(),
                need,
            };
            let time = |nodes| {
                let plan = Plan {
                    earlier: vec![earlier],
                    machines: vec![Machine::with(1); nodes],
                    builds: vec![build],
                    ..Plan::default()
                };
                ours(&Scenario { nodes, ..scenario }, &plan).builds[0]
            };
            time(2) / (time(1) / 2.0)
        });
        // A single run may have to wait for one long process.
        assert!(
            ratios.iter().sum::<f64>() / 8.0 < 1.15,
            "{starts:?}: {ratios:?}"
        );
    }
}

#[test]
fn two_builds_share_the_nodes_fairly() {
    for (seed, homes) in (0..4).flat_map(|seed| [(seed, [0, 0]), (seed, [0, 1])]) {
        let alone = build(8, &[0], BUILDS[3], seed).builds[0];
        let both = build(8, &homes, BUILDS[3], seed).builds;
        assert!(
            both.iter().all(|time| (1.7..2.2).contains(&(time / alone))),
            "SEED={seed} {homes:?}: {alone} {both:?}"
        );
    }
}

#[test]
fn moves_for_speed_stay_within_the_budget_of_their_home() {
    for seed in 0..20 {
        // Large processes end one after the other, and each end invites a move.
        let mut plan = crowd(12, 1, 48, 0.0, 150 * MIB);
        for (index, job) in plan.jobs.iter_mut().enumerate() {
            job.need.cpu = 5.0 + index as f64;
        }
        let o = ours(&Scenario::new(12, seed), &plan);
        let (_, before_last) = o.charges.split_last().expect("some move");
        let budget = BUDGET_SECONDS + BUDGET_SHARE * o.last_move;
        assert!(
            before_last.iter().sum::<f64>() <= budget,
            "SEED={seed}: {:?}",
            o.charges
        );
    }
}
