//! `simulate`: a cluster of any size on one machine, from a seed. Prints Markdown tables.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use cluster::load_gossip::WINDOW_MAX;
use simulator::ages;
use simulator::build::Build;
use simulator::measured::{Machines, Measured};
use simulator::members::{Members, Network, Spread};
use simulator::policy::Policy;
use simulator::report::table;
use simulator::scenario::{Machine, Plan, Scenario};
use simulator::topology::Topology;
use simulator::world::run;
use simulator::{check, server, svg};

/// Largest cluster that is simulated: what is needed then still fits 64 GiB.
const NODES_MAX: u64 = 100_000;

/// Simulates a cluster and compares policies, or measures gossip, membership or builds.
#[derive(Debug, Parser)]
#[command(name = "simulate", version)]
struct Args {
    /// Number of nodes.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(2..=NODES_MAX))]
    nodes: u64,
    /// Seed of everything: the same seed gives the same run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// CPU time that arrives, as a share of what all nodes can do, in percent.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=95))]
    load: u32,
    /// So many seconds long programs arrive.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Load vectors in a gossip message.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(2..=WINDOW_MAX as u64))]
    window: u64,
    /// Nodes at a far site, 20 ms and 100 Mbit/s away, in percent.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=50))]
    far: u64,
    /// Mean delay of a message, in microseconds.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    delay: u64,
    /// Messages that are lost, in a thousand.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=500))]
    loss: u32,
    /// Failures of each node in an hour.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=60))]
    failures: u32,
    /// Draws the distribution of slowdowns into this file.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Measures the age of load vectors instead.
    #[arg(long, conflicts_with = "members")]
    ages: bool,
    /// Measures how long it takes until all know of a death and of a join instead.
    #[arg(long)]
    members: bool,
    /// Predicts the speed-up of parallel builds on 8, 32 and 256 nodes instead.
    #[arg(long, conflicts_with_all = ["ages", "members"])]
    builds: bool,
    /// Predicts a laptop with a server instead, from this file of `homenode-bench-real --figures`, and checks
    /// predictions against its runs.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["ages", "members", "builds"])]
    measured: Option<PathBuf>,
    /// Cores of that laptop.
    #[arg(long, default_value_t = 8, requires = "measured", value_parser = clap::value_parser!(u32).range(1..=4096))]
    laptop_cores: u32,
    /// Cores of that server.
    #[arg(long, default_value_t = 64, requires = "measured", value_parser = clap::value_parser!(u32).range(1..=4096))]
    server_cores: u32,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let done = if args.ages {
        compare_ages(&args);
        Ok(())
    } else if args.members {
        compare_members(&args);
        Ok(())
    } else if args.builds {
        compare_builds(args.seed);
        Ok(())
    } else if let Some(file) = &args.measured {
        compare_measured(file, &args)
    } else {
        compare_policies(&args)
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("simulate: {message}");
            ExitCode::FAILURE
        }
    }
}

fn compare_policies(args: &Args) -> Result<(), String> {
    let scenario = Scenario {
        arrivals: Duration::from_secs(args.seconds),
        until: Duration::from_secs(args.seconds * 5),
        load: f64::from(args.load) / 100.0,
        window: args.window as usize,
        topology: Topology::new(args.nodes as usize, (args.nodes * args.far / 100) as usize),
        delay: Duration::from_micros(args.delay),
        loss: f64::from(args.loss) / 1000.0,
        failures_per_hour: f64::from(args.failures),
        ..Scenario::new(args.nodes as usize, args.seed)
    };
    let plan = Plan::new(&scenario);
    let title = format!(
        "{} nodes, {} programs in {} s, load {} %, seed {}",
        args.nodes,
        plan.jobs.len(),
        args.seconds,
        args.load,
        args.seed
    );
    println!("{title}\n");
    let mut outcomes = Vec::new();
    for policy in Policy::ALL {
        let began = Instant::now();
        let outcome = run(&scenario, &plan, policy);
        eprintln!(
            "{}: {:.0} s simulated in {:.1} s",
            policy.name(),
            outcome.seconds,
            began.elapsed().as_secs_f64()
        );
        outcomes.push((policy, outcome));
    }
    print!("{}", table(&outcomes));
    if let Some(path) = &args.svg {
        std::fs::write(path, svg::draw(&title, &outcomes))
            .map_err(|error| format!("cannot write the picture to {}: {error}", path.display()))?;
    }
    Ok(())
}

fn compare_builds(seed: u64) {
    /// CPU seconds of a compiler, and of the helpers around it: for C and for C++.
    const KINDS: [(f64, f64); 2] = [(0.4, 0.06), (2.0, 0.06)];
    println!(
        "| nodes | cores | of them at home | compilers of {} s | of {} s |",
        KINDS[0].0, KINDS[1].0
    );
    println!("|---|---|---|---|---|");
    for (nodes, at_home, each) in [
        (8, 1, 1),
        (32, 4, 4),
        (32, 16, 4),
        (256, 4, 4),
        (256, 16, 4),
    ] {
        let mut machines = vec![Machine::with(each); nodes];
        machines[0] = Machine::with(at_home);
        let cores = usize::from(at_home) + (nodes - 1) * usize::from(each);
        let [short, long] = KINDS.map(|(seconds, helpers)| {
            let builds = vec![Build {
                home: 0,
                files: 20 * cores,
                seconds,
                helpers,
                ..Build::default()
            }];
            let time = |machines: &[Machine]| {
                let scenario = Scenario {
                    until: Duration::from_secs(1 << 20),
                    ..Scenario::new(machines.len(), seed)
                };
                let plan = Plan {
                    machines: machines.to_vec(),
                    builds: builds.clone(),
                    ..Plan::default()
                };
                run(&scenario, &plan, Policy::Ours).builds[0]
            };
            time(&[Machine::with(1)]) / time(&machines)
        });
        println!("| {nodes} | {cores} | {at_home} | {short:.1} | {long:.1} |");
    }
}

fn compare_measured(file: &Path, args: &Args) -> Result<(), String> {
    let unusable = |why: &dyn std::fmt::Display| {
        format!(
            "cannot predict from {}: {why}; make it with `homenode-bench-real --server --figures FILE`",
            file.display()
        )
    };
    let text = std::fs::read(file).map_err(|error| unusable(&error))?;
    let runs: Vec<Measured> = serde_json::from_slice(&text).map_err(|error| unusable(&error))?;
    let prediction = |run: &Measured| {
        let rates = server::predict(run, args.laptop_cores, args.server_cores)?;
        Some(format!(
            "| {} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.1} |\n",
            label(run),
            rates.by_server,
            rates.by_link,
            rates.by_home,
            rates.by_thread,
            rates.by_path,
            rates.together,
            rates.speed_up()
        ))
    };
    let check = |run: &Measured| {
        let (predicted, measured) = (check::predicted_seconds(run, &runs)?, run.seconds);
        Some(format!(
            "| {} | {predicted:.0} s | {measured:.0} s | {:.2} |\n",
            label(run),
            predicted / measured
        ))
    };
    let predictions: String = runs.iter().filter_map(prediction).collect();
    let checks: String = runs.iter().filter_map(check).collect();
    if predictions.is_empty() && checks.is_empty() {
        return Err(unusable(
            &"it has no repeated run on a server, and no repeated build",
        ));
    }
    if !predictions.is_empty() {
        println!(
            "| job | measured with | bound by the server | by the link | by home | by a thread | by the critical path | both machines | \
             speed-up over the laptop |"
        );
        println!("|---|---|---|---|---|---|---|---|---|\n{predictions}");
    }
    if !checks.is_empty() {
        println!("| job | measured with | predicted | measured | predicted / measured |");
        print!("|---|---|---|---|---|\n{checks}");
    }
    Ok(())
}

/// Returns two cells of a table: the job of a run, and its machines.
fn label(run: &Measured) -> String {
    match run.machines {
        Machines::Rack { nodes, .. } => format!("{} | {nodes} nodes", run.job),
        Machines::Server(link) | Machines::Wide(link) => {
            let (ms, mbits) = (
                (link.round_trip * 1e6).round() / 1e3,
                link.outbound * 8.0 / 1e6,
            );
            format!("{} | a server at {ms} ms, {mbits} Mbit/s", run.job)
        }
    }
}

fn compare_ages(args: &Args) {
    println!("| nodes | window | steps to fill, formula | measured | mean age in steps | oldest |");
    println!("|---|---|---|---|---|---|");
    let nodes = args.nodes as usize;
    for window in [16, 64] {
        // Until the oldest vectors are as old as they get, some ten times the mean.
        let settle = 60 + 12 * nodes / window;
        let measured = ages::measure(nodes, window, args.seed, settle, 100);
        println!(
            "| {nodes} | {window} | {:.2} | {:.2} | {:.1} | {:.1} |",
            simulator::ages::steps_to_fill(nodes as f64, window as f64),
            measured.to_fill,
            measured.mean,
            measured.oldest
        );
    }
}

fn compare_members(args: &Args) {
    let network = Network {
        delay: Duration::from_micros(args.delay),
        loss: f64::from(args.loss) / 1000.0,
    };
    let nodes = args.nodes as usize;
    let mut members = Members::settled(nodes, network, args.seed);
    members.pass(Duration::from_secs(20));
    let bound = members.bound();
    println!(
        "| {nodes} nodes, seconds until news is known to | first | half | all | SWIM's bound |"
    );
    println!("|---|---|---|---|---|");
    let row = |what: &str, spread: Spread| {
        let all = match spread.missing {
            0 => format!("{:.2}", spread.last.as_secs_f64()),
            missing => format!("{missing} never"),
        };
        println!(
            "| {what} | {:.2} | {:.2} | {all} | {:.1} |",
            spread.first.as_secs_f64(),
            spread.half.as_secs_f64(),
            bound.as_secs_f64()
        );
    };
    row("a death", members.kill(1, bound * 4));
    row("a join", members.join(bound * 4));
}
