//! The simulator against measurement. `measured.json` is output of `homenode-bench-real`; docs/design/simulation.md has the commands.

use cluster::link::{Link, Traffic};
use simulator::check::predicted_seconds;
use simulator::measured::{Machines, Measured, Serial, Width};
use simulator::server::predict;

/// Checks all recorded runs on such machines that can be predicted.
fn check(is_meant: fn(Machines) -> bool) {
    let runs: Vec<Measured> =
        serde_json::from_str(include_str!("measured.json")).expect("a list of runs");
    let ratios = Vec::from_iter(
        runs.iter()
            .filter(|run| is_meant(run.machines))
            .filter_map(|run| Some((&run.job, predicted_seconds(run, &runs)? / run.seconds))),
    );
    let are_near = ratios.iter().all(|(_, ratio)| (0.8..1.2).contains(ratio));
    assert!(are_near && !ratios.is_empty(), "{ratios:?}");
}

#[test]
fn builds_on_eight_nodes_are_predicted_within_a_fifth() {
    check(|machines| matches!(machines, Machines::Rack { nodes: 8, .. }));
}

#[test]
fn wide_runs_on_a_server_are_predicted_within_a_fifth() {
    check(|machines| matches!(machines, Machines::Server(_)));
}

/// Returns the rate of 8 and 64 cores for 100 s of work, which distribution makes no dearer but for this `cost`.
fn rate(cost: fn(&mut Measured)) -> f64 {
    let mut run = Measured {
        job: "job".into(),
        way: "again".into(),
        machines: Machines::Server(Link {
            round_trip: 0.01,
            outbound: 1e7,
            inbound: 1e6,
        }),
        seconds: 100.0,
        ideal_seconds: 100.0,
        home_cpu: 0.0,
        hosts_cpu: 100.0,
        traffic: Traffic::default(),
        server_memory: None,
        width: None,
        compilers: None,
    };
    cost(&mut run);
    predict(&run, 8, 64).expect("a run on a server").together
}

#[test]
fn each_bound_limits_a_large_server() {
    assert_eq!(rate(|_| ()), 8.0 + 64.0);
    // A quarter more processes than cores fill short waits.
    assert_eq!(rate(|run| run.seconds = 125.0), 8.0 + 64.0);
    assert_eq!(rate(|run| run.seconds = 400.0), 8.0 + 20.0);
    assert_eq!(rate(|run| run.traffic.outbound = 1e8), 8.0 + 10.0);
    assert_eq!(rate(|run| run.traffic.inbound = 1e8), 8.0 + 1.0);
    // The laptop only serves.
    assert_eq!(rate(|run| run.home_cpu = 25.0), 32.0);
    // It does better alone.
    assert_eq!(rate(|run| run.home_cpu = 150.0), 8.0);
}

/// Makes `run` a wide one, whose tracer has waited for a second.
fn widen(run: &mut Measured, tracer_cpu: f64, span: f64) {
    run.machines = Machines::Wide(Link::new(10.0, 100.0));
    let tracer = Serial {
        name: "tracer".into(),
        cpu: tracer_cpu,
        waited: 1.0,
    };
    run.width = Some(Width {
        threads: vec![tracer],
        proxy_cpu: 0.0,
        runtime_cpu: 0.0,
        span,
        native_span: span,
    });
}

#[test]
fn a_busy_thread_or_the_critical_path_limits_both_machines() {
    assert_eq!(rate(|run| widen(run, 0.0, 1.0)), 8.0 + 64.0);
    assert_eq!(rate(|run| widen(run, 3.0, 1.0)), 25.0);
    assert_eq!(rate(|run| widen(run, 3.0, 20.0)), 5.0);
}
