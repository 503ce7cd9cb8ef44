//! `homenode-bench-real`: software that others wrote, under `mosexec -j`, on hosts that lack its files.
//!
//! | file | concept |
//! |---|---|
//! | `job.rs` | a job, which is a script in `bench/real/` |
//! | `ideal.rs` | placement at no cost: the yardstick |
//! | `run.rs` | one run, and what is counted of it |

mod ideal;
mod job;
mod run;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use bench::product::Product;
use clap::Parser;
use testbed::cable::Shape;
use testbed::cgroup::Cgroup;
use testbed::rack::{Cpu, Rack};

use ideal::Ideal;
use job::Job;
use run::{Run, Way};

/// Times real software on emulated nodes / the same with placement at no cost; 1 is ideal. Needs root.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Jobs of bench/real, or paths of scripts like those
    #[arg(default_values = ["linux", "leveldb", "ripgrep", "go", "pytest", "search"])]
    jobs: Vec<String>,
    /// Sizes of clusters. Two nodes have a core each and a cable, more have a part of a core each and a switch
    #[arg(long, value_delimiter = ',', default_value = "2,8", value_parser = clap::value_parser!(u8).range(2..=64))]
    nodes: Vec<u8>,
    /// That part of a core
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: u8,
    /// That cable
    #[arg(long, value_name = "MS,MBIT", default_value = "0.2,1000")]
    cable: Shape,
    /// Runs of each job, in one new cluster. Without `ideal` the stored one counts, if there is one
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "ideal,first,again,distcc,pump"
    )]
    ways: Vec<Way>,
    /// Options of mosexec
    #[arg(long, default_value = "-j", allow_hyphen_values = true)]
    options: String,
    /// End a run after this time
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u32,
    /// Directory for what is downloaded, the ideals, and each last run's output and timeline
    #[arg(long, value_name = "DIR", default_value = "/var/tmp/homenode-bench")]
    store: PathBuf,
    /// Only download and prepare
    #[arg(long)]
    prepare: bool,
}

impl Options {
    /// Describes the cluster of so many `nodes`.
    fn describe(&self, nodes: u8) -> String {
        match nodes {
            2 => format!("2 nodes of one core, {}", self.cable),
            _ => format!("{nodes} nodes of {} % of a core", self.percent),
        }
    }

    fn start(&self, nodes: u8) -> Result<Rack> {
        if nodes > 2 {
            let cpus = (0..nodes).map(|_| Cpu::share(f64::from(self.percent) / 100.0));
            return Rack::start(cpus.collect::<Result<_>>()?, None);
        }
        let mut cpus = Cpu::two_cores()?;
        for cpu in &mut cpus {
            cpu.group = Some(Cgroup::new()?);
        }
        Rack::start(cpus, Some(self.cable))
    }
}

fn main() -> ExitCode {
    let done = match ideal::is_called_to_place() {
        true => ideal::place(),
        false => bench(&Options::parse()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("homenode-bench-real: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(options: &Options) -> Result<()> {
    Product::find()?.programs()?;
    ensure!(
        nix::unistd::geteuid().is_root(),
        "emulated nodes need network namespaces and cgroups: run this as root"
    );
    let jobs = options
        .jobs
        .iter()
        .map(|name| Job::prepare(name, &options.store));
    let jobs = jobs.collect::<Result<Vec<_>>>()?;
    if options.prepare {
        return Ok(());
    }
    let mut are_right = true;
    for nodes in &options.nodes {
        println!("{}", options.describe(*nodes));
        for job in &jobs {
            are_right &= compare(job, *nodes, options)?;
        }
    }
    let store = options.store.display();
    ensure!(
        are_right,
        "not all runs gave the right result; their output is in {store}/JOB/runs"
    );
    Ok(())
}

/// Runs a job in each way, and prints the figures. Returns whether all runs under mosexec gave the result of the ideal one.
fn compare(job: &Job, nodes: u8, options: &Options) -> Result<bool> {
    let rack = options.start(nodes)?;
    let stored = job.ideal_file(&options.describe(nodes))?;
    let ideal = match Ideal::load(&stored).filter(|_| !options.ways.contains(&Way::Ideal)) {
        Some(ideal) => ideal,
        None => {
            let run = Run::of(job, &rack, Way::Ideal, options)?;
            let ideal = run.as_ideal()?;
            ideal.save(&stored)?;
            print!("{}", run.lines(&job.name, &ideal));
            ideal
        }
    };
    let has_distcc = job.defines("with_distcc") && bench::distcc::is_installed();
    let (ours, others): (Vec<Way>, _) = options.ways.iter().partition(|way| way.uses_mosexec());
    let show = |way| {
        let run = Run::of(job, &rack, way, options)?;
        print!("{}", run.lines(&job.name, &ideal));
        anyhow::Ok(run.is_right(&ideal))
    };
    // distcc before anything is hidden: its hosts need the compiler.
    for way in others {
        if way == Way::Alone || way != Way::Ideal && has_distcc {
            show(way)?;
        }
    }
    job.hide_files(&rack)?;
    ours.into_iter()
        .try_fold(true, |are_right, way| Ok(show(way)? && are_right))
}
