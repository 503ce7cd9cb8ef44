//! `homenode-bench-real`: software that others wrote, under `mosexec -j`, on hosts that lack its files: those of a
//! cluster, or a server that is reached by ssh.
//!
//! | file | concept |
//! |---|---|
//! | `job.rs` | a job, which is a script in `bench/real/` |
//! | `census.rs` | the further jobs in `bench/census/`, and their table |
//! | `width.rs` | a laptop and a large server, and their table |
//! | `whole.rs` | whole jobs, and their tables |
//! | `edit_loop.rs` | editing in a large tree, beside rsync |
//! | `account.rs` | where the time of each core goes |
//! | `serial.rs` | what more cores do not speed up |
//! | `ideal.rs` | placement at no cost: the yardstick |
//! | `set_up.rs` | the machines, and a job's command on them |
//! | `run.rs` | one run, and what is counted of it |
//! | `reported.rs` | what mosexec says about a run |
//! | `figures.rs` | all runs, as a table and for the simulator |

mod account;
mod census;
mod edit_loop;
mod figures;
mod ideal;
mod job;
mod reported;
mod run;
mod serial;
mod set_up;
mod whole;
mod width;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use bench::product::Product;
use clap::Parser;
use testbed::cable::Shape;

use figures::Figures;
use ideal::Ideal;
use job::Job;
use run::{Run, Way};
use set_up::SetUp;

/// Times real software on emulated nodes / the same with placement at no cost; 1 is ideal. Needs root.
#[derive(Debug, Clone, Parser)]
#[command(version)]
struct Options {
    /// Jobs of bench/real, or paths of scripts like those; --server also has the job pool. `debian` is twelve of Debian's packages,
    /// and `debian-NAME` any one
    #[arg(default_value_if("census", "true", None))]
    #[arg(default_values = ["linux", "leveldb", "ripgrep", "go", "pytest", "search"])]
    #[arg(default_values_if("server", "true", ["linux", "leveldb", "ripgrep", "go", "pytest", "search", "pool"]))]
    #[arg(default_values_if("width", "true", ["linux", "ripgrep", "pytest", "pool"]))]
    #[arg(default_values_if("whole", "true", ["ripgrep", "linux", "pytest", "vitest", "uv", "dune", "javac", "torch", "snakemake", "pip"]))]
    #[arg(default_value_if("edits", "true", "tree"))]
    jobs: Vec<String>,
    /// Sizes of clusters. Two nodes have a core each and a cable, more have a part of a core each and a switch
    #[arg(long, value_delimiter = ',', default_value = "2,8", value_parser = clap::value_parser!(u8).range(2..=64))]
    nodes: Vec<u8>,
    /// That part of a core
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: u8,
    /// Instead of clusters, an ordinary user's laptop and a server with a better processor, by ssh. One process computes at a time, there
    #[arg(long, conflicts_with_all = ["nodes", "percent"])]
    server: bool,
    /// Instead, the everyday jobs of bench/census, on such a laptop with a server that has nothing but sshd: under
    /// --whole, -j and --tasks. Gives a table of elapsed times
    #[arg(long, conflicts_with_all = ["nodes", "percent", "server", "cable", "ways", "figures"])]
    census: bool,
    /// The machines of --census
    #[arg(long, value_delimiter = ',', default_value = "large,lan,wan,tasks")]
    pairs: Vec<census::Pair>,
    /// Instead, such a laptop that claims 8 cores and a server that claims 64, under -j --spare-home. Gives the CPU time of each
    /// thread that serves the whole job, and the bounds that follow. Times are relative to the native CPU time
    #[arg(long, conflicts_with_all = ["nodes", "percent", "server", "census"])]
    width: bool,
    /// Instead, a laptop and such a server of one core each, under --whole. Jobs are those of bench/real and of bench/census
    #[arg(long, conflicts_with_all = ["nodes", "percent", "server", "census", "width", "ways", "turns", "figures"])]
    whole: bool,
    /// Instead, the same two machines edit and build in a large tree, under --whole and by rsync. A slow line is
    /// --cable 30,20,100
    #[arg(long = "loop", conflicts_with_all = ["jobs", "nodes", "percent", "server", "census", "width", "whole", "ways", "turns", "figures"])]
    edits: bool,
    /// With --census or --whole: record both cores with perf, and print where their time has gone
    #[arg(long)]
    account: bool,
    /// The cable between two machines; with --server, --whole, --loop or --width the default is 10,200
    #[arg(long, value_name = "MS,MBIT", default_value = "0.2,1000")]
    #[arg(
        default_value_if("server", "true", "10,200"),
        default_value_if("whole", "true", "10,200"),
        default_value_if("edits", "true", "10,200"),
        default_value_if("width", "true", "10,200")
    )]
    cable: Shape,
    /// Runs of each job, in one new cluster. Without `ideal`, times are relative to `alone`, or else to the stored ideal
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "ideal,first,again,distcc,pump",
        default_value_if("server", "true", "ideal,first,again,like,wide"),
        default_value_if("width", "true", "ideal,first,again")
    )]
    ways: Vec<Way>,
    /// Repeat those runs so often, each time in a new cluster. The tables of --census and --width then have medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    turns: u8,
    /// Options of mosexec in place of -j; with --server, --census or --width, further ones
    #[arg(long, allow_hyphen_values = true)]
    options: Option<String>,
    /// Add the figures of each run to this file, for `simulate --measured`
    #[arg(long, value_name = "FILE")]
    figures: Option<PathBuf>,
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
    fn set_ups(&self) -> Vec<SetUp> {
        if self.whole || self.census {
            return Vec::new();
        }
        if self.server {
            return vec![SetUp::Server(self.cable)];
        }
        if self.width {
            return vec![SetUp::Width(self.cable)];
        }
        let cluster = |nodes: &u8| match *nodes {
            2 => SetUp::Pair(self.cable),
            nodes => SetUp::Rack {
                nodes,
                percent: self.percent,
            },
        };
        self.nodes.iter().map(cluster).collect()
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
    let (unfit, remedy): (&[Way], _) = match options.server {
        true => (
            &[Way::Distcc, Way::Pump],
            "distcc and pump need a cluster: leave out --server",
        ),
        _ if options.width => (
            &[Way::Alone, Way::Like, Way::Wide, Way::Distcc, Way::Pump],
            "of --width are ideal, first and again",
        ),
        _ => (
            &[Way::Like, Way::Wide],
            "like and wide need a server: add --server",
        ),
    };
    ensure!(
        !unfit.iter().any(|way| options.ways.contains(way)),
        "the ways {remedy}"
    );
    ensure!(
        !options.ways.contains(&Way::Rsync),
        "the way rsync is only for --census"
    );
    let names = match options.jobs.is_empty() {
        true => census::names()?,
        false => Vec::from_iter(options.jobs.iter().map(|name| census::script_or_name(name))),
    };
    let jobs = names.iter().map(|name| Job::prepare(name, &options.store));
    let jobs = Vec::from_iter(jobs.collect::<Result<Vec<_>>>()?.into_iter().flatten());
    if options.prepare {
        return Ok(());
    }
    if options.edits {
        return jobs
            .iter()
            .try_for_each(|job| edit_loop::measure(job, options.cable));
    }
    let mut are_right = !options.whole || whole::measure(&jobs, options.cable, options)?;
    are_right &= !options.census || census::measure(&jobs, options)?;
    let mut figures = Figures::open(options.figures.as_deref())?;
    for set_up in options.set_ups() {
        println!("{}", set_up.describe());
        for job in (0..options.turns).flat_map(|_| &jobs) {
            are_right &= compare(job, set_up, options, &mut figures)?;
        }
        if options.server
            && let Some(table) = figures.table(set_up.machines())
        {
            print!("\n{table}");
        }
        if options.width {
            print!("\n{}", width::table(figures.turns()));
        }
    }
    let store = options.store.display();
    ensure!(
        are_right,
        "not all runs gave the right result; their output is in {store}/JOB/runs"
    );
    Ok(())
}

/// Runs a job in each way, and prints the figures. Returns whether all runs under mosexec gave the result of the reference.
fn compare(job: &Job, set_up: SetUp, options: &Options, figures: &mut Figures) -> Result<bool> {
    let is_asked = |way| options.ways.contains(&way);
    let reference = match is_asked(Way::Alone) && !is_asked(Way::Ideal) {
        true => Way::Alone,
        false => Way::Ideal,
    };
    ensure!(
        reference == Way::Alone || set_up.is_server() || job.defines("ideal"),
        "the job {} has no function `ideal` to compare a cluster with: run it with --ways alone,first, or with --server",
        job.name
    );
    let rack = set_up.start()?;
    let stored = job.ideal_file(&set_up.describe())?;
    let ideal = match Ideal::load(&stored).filter(|_| !is_asked(reference)) {
        Some(ideal) => ideal,
        None => {
            let run = Run::of(job, set_up, &rack, reference, options)?;
            let ideal = run.as_ideal()?;
            if reference == Way::Ideal {
                ideal.save(&stored)?;
            }
            print!("{}", run.lines(&job.name, &ideal));
            ideal
        }
    };
    let has_distcc = job.defines("with_distcc") && bench::distcc::is_installed();
    let (ours, others): (Vec<Way>, _) = options.ways.iter().partition(|way| way.uses_mosexec());
    let mut show = |way: Way| {
        let run = Run::of(job, set_up, &rack, way, options)?;
        print!("{}", run.lines(&job.name, &ideal));
        if way.uses_mosexec()
            && run.is_right(&ideal)
            && (set_up.is_server() || options.figures.is_some())
        {
            figures.add(run.measured(&job.name, set_up, &ideal)?)?;
        }
        anyhow::Ok(run.is_right(&ideal))
    };
    // distcc before anything is hidden: its hosts need the compiler.
    for way in others {
        if way != reference && (way == Way::Alone || has_distcc) {
            show(way)?;
        }
    }
    job.hide_files(&rack)?;
    ours.into_iter()
        .try_fold(true, |are_right, way| Ok(show(way)? && are_right))
}
