//! Predicts runs that have also been measured.

use std::time::Duration;

use crate::build::{Build, SPREAD};
use crate::measured::{Compilers, Machines, Measured};
use crate::policy::Policy;
use crate::scenario::{Machine, Plan, Scenario};
use crate::{server, world};
use cluster::link::Link;

/// Simulations of one build. Its time depends on which compilers come last.
const SEEDS: u32 = 16;

/// Predicts the elapsed seconds of `run`, without using them. That is possible for a repeated build on a rack, and for a
/// wide run on a server whose bounds are among `runs`.
pub fn predicted_seconds(run: &Measured, runs: &[Measured]) -> Option<f64> {
    match run.machines {
        Machines::Server(_) if run.way == "wide" => {
            let bounds = run.beside("again", runs)?;
            Some(bounds.ideal_seconds / server::predict(bounds, 1, 1)?.together)
        }
        Machines::Rack { nodes, share, link } if run.is_repeated() && nodes > 0 && share > 0.0 => {
            let compilers = run.compilers.filter(|compilers| compilers.count > 0)?;
            let machine = Machine {
                speed: share,
                ..Machine::with(1)
            };
            Some(build_seconds(compilers, vec![machine; nodes.into()], link))
        }
        _ => None,
    }
}

fn build_seconds(compilers: Compilers, machines: Vec<Machine>, link: Link) -> f64 {
    let files = compilers.count;
    // The mean of a log-normal distribution is above its median.
    let mean_by_median = (SPREAD * SPREAD / 2.0).exp();
    let plan = Plan {
        machines,
        builds: vec![Build {
            home: 0,
            files,
            seconds: compilers.cpu / files as f64 / mean_by_median,
            helpers: compilers.helpers_cpu / files as f64,
            ..Build::default()
        }],
        ..Plan::default()
    };
    let seconds = |seed: u32| {
        let mut scenario = Scenario::new(plan.machines.len(), seed.into());
        scenario.until = Duration::from_secs(1 << 20);
        (scenario.topology.rack, scenario.topology.site) = (link, link);
        world::run(&scenario, &plan, Policy::Ours).builds[0]
    };
    (0..SEEDS).map(seconds).sum::<f64>() / f64::from(SEEDS)
}
