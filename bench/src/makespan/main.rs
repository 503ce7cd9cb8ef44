//! `homenode-bench-makespan`: how long a cluster takes for jobs that are all started on its first node, beside what it
//! would take if nothing were lost.
//!
//! The nodes are this machine: a daemon each, pinned to a core, or to a part of one, as is what it starts. A job computes a
//! fixed number of steps. The ideal is reckoned from one job alone on a core, before and after, so that only
//! ratios within one run are shown. Or the job is the making of a program, beside the same natively on one core.

mod nodes;

use std::env;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bench::placement::{Cores, Placement, inherited};
use bench::product::{BIN_DIR, Product};
use clap::Parser;

use nodes::{Daemon, Job, Node, Place};

/// Steps of a job in a second, about.
const STEPS_PER_SECOND: f64 = 300e6;

/// Measures the makespan of jobs on nodes with one core each, or a part of one.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Options {
    /// Jobs
    #[arg(long, value_name = "N", default_value_t = 16)]
    jobs: usize,
    /// About how long one computes on average, alone on a core
    #[arg(long, value_name = "SECONDS", default_value_t = 8.0)]
    seconds: f64,
    /// Runs of each kind
    #[arg(long, value_name = "N", default_value_t = 3)]
    runs: usize,
    /// Only these kinds
    #[arg(long, value_name = "KIND", value_enum)]
    only: Vec<Kind>,
    /// Measure instead how long `make -j4` takes in a copy of this directory
    #[arg(long, value_name = "DIRECTORY")]
    make: Option<PathBuf>,
    /// Be a job of so many steps
    #[arg(long, hide = true)]
    work: Option<u64>,
}

/// How the jobs come to the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    /// Programs begin at home, and move by themselves.
    Moved,
    /// Programs are placed when they begin (`--best`).
    Placed,
    /// As [`Kind::Moved`], but the second node joins when a quarter of the work is done.
    Late,
    /// As [`Kind::Moved`], but the largest is 20 times the smallest, and there are three nodes with half of a core, the
    /// other half, and one core. Needs root.
    Unequal,
}

impl Kind {
    const ALL: [(Kind, &'static str); 4] = [
        (Kind::Moved, "begin at home, move by themselves"),
        (Kind::Placed, "placed when they begin (--best)"),
        (Kind::Late, "second node joins after a quarter"),
        (Kind::Unequal, "1 to 20, on nodes of 1:1:2"),
    ];

    /// Where the nodes are.
    fn places(self, [first, second]: [usize; 2]) -> Vec<Place> {
        let place = |core, share| Place { core, share };
        match self {
            Kind::Unequal => vec![place(first, 0.5), place(first, 0.5), place(second, 1.0)],
            _ => vec![place(first, 1.0), place(second, 1.0)],
        }
    }

    /// How large the jobs are, in the order in which they are started; 1 on average.
    fn sizes(self, jobs: usize) -> Vec<f64> {
        let last = jobs.saturating_sub(1).max(1) as f64;
        let size = |number: usize| match self {
            // From both ends, in turn.
            Kind::Unequal if number.is_multiple_of(2) => 1.0 + 19.0 * (number / 2) as f64 / last,
            Kind::Unequal => 20.0 - 19.0 * (number / 2) as f64 / last,
            _ => 10.5,
        };
        (0..jobs).map(|number| size(number) / 10.5).collect()
    }

    /// The ideal, in times of a job of size 1 alone on a core: of somebody who knows all of them, and loses nothing.
    fn ideal(self, sizes: &[f64]) -> f64 {
        let work: f64 = sizes.iter().sum();
        let largest = sizes.iter().copied().fold(0.0, f64::max);
        match self {
            Kind::Late => work / 4.0 + work * 3.0 / 8.0,
            _ => (work / 2.0).max(largest),
        }
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(steps) = options.work {
        println!("{}", work(steps));
        return Ok(());
    }
    let product = Product::find()?;
    let mosexec = product.mosexec().with_context(|| {
        format!("no mosexec in ${BIN_DIR} nor beside the bench: cargo build --release")
    })?;
    let cores = Cores::available()?;
    let (Some(first), Some(second)) = cores.of_raw_tcp(Placement::Across) else {
        bail!("two cores are needed");
    };
    let bench = Bench {
        mosexec,
        cores: [first, second],
        steps: (options.seconds * STEPS_PER_SECOND) as u64,
        jobs: options.jobs,
    };
    let runs = options.runs;
    if let Some(program) = &options.make {
        println!("time by that of one core natively: median (range) of {runs}");
        let ratios = (0..runs).map(|_| bench.ratio_of_make(program));
        return show("make -j4, on two nodes of one core", ratios.collect());
    }
    println!(
        "{} jobs, times of the ideal: median (range) of {runs}",
        options.jobs
    );
    let is_asked_for = |kind| options.only.is_empty() || options.only.contains(&kind);
    for (kind, name) in Kind::ALL
        .into_iter()
        .filter(|(kind, _)| is_asked_for(*kind))
    {
        show(name, (0..runs).map(|_| bench.ratio(kind)).collect())?;
    }
    Ok(())
}

fn show(name: &str, ratios: Result<Vec<f64>>) -> Result<()> {
    let mut ratios = ratios?;
    ratios.sort_by(f64::total_cmp);
    let (least, most) = (ratios.first().copied(), ratios.last().copied());
    println!(
        "{name:<36} {:.2} ({:.2}-{:.2})",
        ratios.get(ratios.len() / 2).copied().unwrap_or_default(),
        least.unwrap_or_default(),
        most.unwrap_or_default()
    );
    Ok(())
}

/// A chain that cannot be shortened.
fn work(steps: u64) -> u64 {
    (0..steps).fold(1, |x: u64, _| {
        black_box(x.wrapping_mul(6_364_136_223_846_793_005).rotate_left(17) ^ 1)
    })
}

struct Bench<'a> {
    mosexec: &'a Path,
    cores: [usize; 2],
    steps: u64,
    jobs: usize,
}

impl Bench<'_> {
    /// Makespan by the ideal.
    fn ratio(&self, kind: Kind) -> Result<f64> {
        let sizes = kind.sizes(self.jobs);
        let before = self.alone()?;
        let directory = bench::temporary::Temporary::new("homenode-makespan-")?;
        let (home, mut others) = self.cluster(directory.path(), &kind.places(self.cores))?;
        let late = others.pop_if(|_| kind == Kind::Late);
        let mut daemons = start_all(&home, others)?;
        let options: &[&str] = match kind {
            Kind::Placed => &["--best"],
            _ => &[],
        };
        let start = Instant::now();
        let begin = |size: &f64| home.node.run(options, &self.job(*size)?, directory.path());
        let jobs = sizes.iter().map(begin).collect::<Result<Vec<Job>>>()?;
        if let Some(late) = late {
            thread::sleep(before.mul_f64(self.jobs as f64 / 4.0));
            daemons.push(late.start()?);
        }
        for job in jobs {
            job.finish()?;
        }
        let took = start.elapsed();
        drop(daemons);
        drop(home);
        let alone = (before + self.alone()?).div_f64(2.0);
        Ok(took.div_duration_f64(alone) / kind.ideal(&sizes))
    }

    /// How long `make -j4` takes on two nodes of one core when it is run for the second time, by how long it takes
    /// natively on one.
    fn ratio_of_make(&self, program: &Path) -> Result<f64> {
        let directory = bench::temporary::Temporary::new("homenode-makespan-")?;
        let copies = ["native", "first", "second"];
        let [native, first, second] = copies.map(|name| directory.path().join(name));
        for copy in [&native, &first, &second] {
            let status = Command::new("cp").arg("-r").arg(program).arg(copy).status();
            ensure!(status?.success(), "{} cannot be copied", program.display());
        }
        let words = ["make", "-j4"].map(str::to_owned);
        let mut command = Command::new(&words[0]);
        command
            .arg(&words[1])
            .current_dir(&native)
            .stdout(Stdio::null());
        let start = Instant::now();
        let status = inherited(Some(self.cores[0]), || command.status())??;
        let alone = start.elapsed();
        ensure!(status.success(), "make has failed: {status}");
        let (home, others) = self.cluster(directory.path(), &Kind::Placed.places(self.cores))?;
        let daemons = start_all(&home, others)?;
        // Wait until the programs' needs are learned.
        home.node.run(&["--best"], &words, &first)?.finish()?;
        let start = Instant::now();
        home.node.run(&["--best"], &words, &second)?.finish()?;
        let took = start.elapsed();
        drop(daemons);
        Ok(took.div_duration_f64(alone))
    }

    /// The first node's daemon, and the others, which belong to its cluster and do not run yet.
    fn cluster(&self, directory: &Path, places: &[Place]) -> Result<(Daemon, Vec<Node>)> {
        let mut nodes = Vec::new();
        for (number, place) in (1..).zip(places) {
            nodes.push(Node::prepare(self.mosexec, directory, number, *place)?);
        }
        let others = nodes.split_off(1);
        let home = nodes.pop().context("no nodes")?;
        home.mosctl(&["init", "--no-start"])?;
        let home = home.start()?;
        for other in &others {
            let invitation = home.node.mosctl(&["invite"])?;
            let join = invitation
                .lines()
                .find_map(|line| line.trim().strip_prefix("mosctl join "))
                .context("no invitation")?;
            let words: Vec<&str> = join.split_whitespace().collect();
            other.mosctl(&[&["join"], &words[..], &["--no-start"]].concat())?;
        }
        Ok((home, others))
    }

    fn job(&self, size: f64) -> Result<Vec<String>> {
        let own = env::current_exe()?.to_string_lossy().into_owned();
        let steps = (self.steps as f64 * size) as u64;
        Ok(vec![own, "--work".to_owned(), steps.to_string()])
    }

    /// One job of size 1, without mosexec.
    fn alone(&self) -> Result<Duration> {
        let job = self.job(1.0)?;
        let mut command = Command::new(&job[0]);
        command.args(&job[1..]).stdout(Stdio::null());
        let start = Instant::now();
        let status = inherited(Some(self.cores[0]), || command.status())??;
        ensure!(status.success(), "a job has failed: {status}");
        Ok(start.elapsed())
    }
}

/// Starts the other nodes' daemons, and waits until home knows them.
fn start_all(home: &Daemon, others: Vec<Node>) -> Result<Vec<Daemon>> {
    let count = 1 + others.len();
    let daemons = others.into_iter().map(Node::start);
    let daemons = daemons.collect::<Result<Vec<Daemon>>>()?;
    home.node.await_up(count)?;
    Ok(daemons)
}
