//! `homenode-bench-cable`: what a second machine is worth. Two nodes have one core each, and a cable between them.

mod costs;
mod jobs;
mod recovery;
mod ssh;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bench::distcc;
use bench::product::Product;
use bench::spread::Spread;
use clap::{Parser, ValueEnum};
use testbed::cable::Shape;
use testbed::programs::{output, outputs};
use testbed::rack::{HOME, Rack};

use jobs::Job;

/// Select what is no job: the throughput of a move, the check of the balancer's costs, the time of a recovery, and
/// what ssh costs.
const MOVE: &str = "move";
const COSTS: &str = "costs";
const POWER_CUT: &str = "power-cut";
const SSH: &str = "ssh";
/// Memory of the process that moves, in MiB.
const MOVED_MIB: u32 = 256;
/// Time after the start of a job at which `--becomes` changes the cable.
const CHANGE_AFTER: Duration = Duration::from_secs(2);
/// Time in which the load of the last run fades, and inputs get old enough to be cached.
const SETTLE: Duration = Duration::from_secs(2);
const AS_NOBODY: [&str; 4] = [
    "setpriv",
    "--reuid=nobody",
    "--regid=nogroup",
    "--clear-groups",
];
const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Times jobs with a second node / on the first node alone; 0.5 is ideal. Needs root.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// make, pool, xz, two-builds, small-files, walks, tiny, configure, pipeline; for the far node: imports, compiles, tree,
    /// small-writes, read, write; move: 256 MiB of random memory / the cable's rate;
    /// costs: measured times / what the balancer and the simulator charge;
    /// power-cut: seconds until a process of 256 MiB runs again;
    /// ssh: the start of a job / plain ssh, and a call through ssh / over a direct lane
    #[arg(default_values = ["make", "pool", "xz", MOVE])]
    jobs: Vec<String>,
    /// Time this shell command instead, in an empty directory
    #[arg(long, conflicts_with = "jobs")]
    command: Option<String>,
    /// Time each NAME.sh of this directory instead, beside a copy of what DIR/files holds
    #[arg(long, value_name = "DIR", conflicts_with_all = ["jobs", "command"])]
    scripts: Option<PathBuf>,
    /// A cable (may be repeated)
    #[arg(long, value_name = "MS,MBIT[,MBIT_BACK[,LOSS_PERCENT]]", default_values = ["0.3,1000", "2,1000", "20,100"])]
    cable: Vec<Shape>,
    /// Change the cable to this one, two seconds after the start of each job
    #[arg(long, value_name = "MS,MBIT")]
    becomes: Option<Shape>,
    /// Time these ways, in this order, in a cluster that is new in each run
    #[arg(long, value_delimiter = ',', default_value = "first,again,distcc")]
    ways: Vec<Way>,
    /// Compare with this way
    #[arg(long, default_value = "native")]
    against: Way,
    /// Hide this directory from the far node, which has to copy its files (may be repeated)
    #[arg(long, value_name = "DIR")]
    hide: Vec<PathBuf>,
    /// Run the jobs as an ordinary user, who must be able to reach this workspace. The way sshfs runs as root
    #[arg(long)]
    unprivileged: bool,
    /// Print the report of each run, which costs some time
    #[arg(long)]
    report: bool,
    /// Print each move with its reason
    #[arg(long)]
    moves: bool,
    /// Repetitions
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
}

/// A way to run a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Way {
    /// Without Homenode
    Native,
    /// Without Homenode, on the cores of both nodes: the ideal
    BothCores,
    /// mosexec --best
    First,
    /// The same once more
    Again,
    /// mosexec -j
    Jobs,
    /// mosexec --on n2 --lock
    Far,
    /// The same once more
    FarAgain,
    /// mosexec --best --survive
    Survive,
    /// mosexec --on n2 --lock --survive
    FarSurvive,
    /// mosexec --on n2 --lock --confine, with the network and shared memory allowed
    FarConfined,
    /// mosexec --best --ssh n2, through ssh alone
    Ssh,
    /// mosexec --best --confine
    Confined,
    /// mosexec --home --confine
    HomeConfined,
    /// mosexec without options
    Plain,
    /// mosexec --home
    Home,
    /// distcc, for builds, if it is installed
    Distcc,
    /// ssh to the far node, which has mounted the working directory with sshfs
    Sshfs,
}

impl Way {
    fn mosexec_options(self) -> Option<&'static str> {
        Some(match self {
            Way::Native | Way::BothCores | Way::Distcc | Way::Sshfs => return None,
            Way::First | Way::Again => "--best",
            Way::Jobs => "-j",
            Way::Far | Way::FarAgain => "--on n2 --lock",
            Way::Survive => "--best --survive",
            Way::FarSurvive => "--on n2 --lock --survive",
            Way::FarConfined => "--on n2 --lock --confine --allow-net --allow /dev/shm",
            Way::Ssh => "--best --ssh n2",
            Way::Confined => "--best --confine",
            Way::HomeConfined => "--home --confine",
            Way::Plain => "",
            Way::Home => "--home",
        })
    }

    fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

fn main() -> ExitCode {
    match bench(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("homenode-bench-cable: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(options: &Options) -> Result<()> {
    let product = Product::find()?;
    product.programs()?;
    let jobs = match (&options.command, &options.scripts) {
        (Some(command), _) => vec![Job::of_command(command)],
        (_, Some(directory)) => Job::of_scripts(directory)?,
        _ => options
            .jobs
            .iter()
            .filter(|name| ![MOVE, COSTS, POWER_CUT, SSH].contains(&name.as_str()))
            .map(|name| Job::named(name))
            .collect::<Result<_>>()?,
    };
    let has_own_jobs = options.command.is_some() || options.scripts.is_some();
    let lua = lua_sources()?;
    for shape in &options.cable {
        println!("{shape}");
        for job in &jobs {
            compare(job, *shape, &lua, options)?;
        }
        let is_wanted = |what| !has_own_jobs && options.jobs.iter().any(|name| name == what);
        if is_wanted(MOVE) {
            let pair = Rack::pair(*shape)?;
            let least = f64::from(MOVED_MIB << 20) * 8.0 / (shape.mbits[0] * 1e6);
            let shares =
                (0..options.runs).map(|_| Ok(least / costs::large_move(&pair, MOVED_MIB)?));
            show(MOVE, "/ rate", &shares.collect::<Result<Vec<_>>>()?, "");
        }
        if is_wanted(POWER_CUT) {
            let times = (0..options.runs)
                .map(|_| recovery::seconds(&Rack::pair(*shape)?, *shape, MOVED_MIB));
            show(POWER_CUT, "s", &times.collect::<Result<Vec<_>>>()?, "");
        }
        if is_wanted(SSH) {
            let pair = Rack::pair(*shape)?;
            ssh::prepare(&pair)?;
            let runs = |measure: &dyn Fn() -> Result<f64>| {
                (0..options.runs)
                    .map(|_| measure())
                    .collect::<Result<Vec<_>>>()
            };
            show(SSH, "start", &runs(&|| ssh::start(&pair, false))?, "");
            show(SSH, "start, alone", &runs(&|| ssh::start(&pair, true))?, "");
            show(SSH, "call", &runs(&|| ssh::call(&pair, &product))?, "");
        }
        if is_wanted(COSTS) {
            let pair = Rack::pair(*shape)?;
            for (name, check) in costs::CHECKS {
                let ratios = (0..options.runs).map(|_| check(&pair, costs::distance(shape)));
                show(COSTS, name, &ratios.collect::<Result<Vec<_>>>()?, "");
            }
        }
    }
    Ok(())
}

/// One run of a job.
struct Run {
    seconds: f64,
    said: String,
    /// Bytes from the near node, and back.
    carried: [u64; 2],
    /// The daemon's events that tell of moves.
    moves: Vec<String>,
}

/// Times a job in each way. The speed of a machine drifts, so each round is compared with the runs before and after it.
fn compare(job: &Job, shape: Shape, lua: &Path, options: &Options) -> Result<()> {
    let is_possible = |way: &&Way| **way != Way::Distcc || job.compiles && distcc::is_installed();
    let ways: Vec<Way> = options.ways.iter().filter(is_possible).copied().collect();
    let (mut bases, mut rounds) = (Vec::new(), Vec::new());
    for _ in 0..options.runs {
        let pair = Rack::pair(shape)?;
        for directory in &options.hide {
            pair.hide(directory)?;
        }
        let run = |way| run(&pair, job, lua, way, shape, options);
        if bases.is_empty() {
            bases.push(run(options.against)?);
        }
        rounds.push(ways.iter().copied().map(run).collect::<Result<Vec<_>>>()?);
        bases.push(run(options.against)?);
    }
    let name = &job.name;
    let mut outputs = bases
        .iter()
        .chain(rounds.iter().flatten())
        .map(|run| &run.said);
    if let Some(expected) = outputs.next()
        && let Some(said) = outputs.find(|said| *said != expected)
    {
        bail!("{name} prints {said:?} instead of {expected:?}");
    }
    let seconds: Vec<f64> = bases.iter().map(|run| run.seconds).collect();
    show(
        name,
        &format!("{}, s", options.against.name()),
        &seconds,
        "",
    );
    for (index, way) in ways.iter().enumerate() {
        let runs: Vec<&Run> = rounds.iter().map(|round| &round[index]).collect();
        let base = |round: usize| seconds[round].midpoint(seconds[round + 1]);
        let ratios = Vec::from_iter((0..runs.len()).map(|round| runs[round].seconds / base(round)));
        let mean = |of: &dyn Fn(&Run) -> f64| {
            runs.iter().map(|run| of(run)).sum::<f64>() / runs.len() as f64
        };
        let [out, back] = [0, 1].map(|end| mean(&|run| run.carried[end] as f64 / 1e6));
        let note = format!(
            "  {out:.1} MB out, {back:.1} back, {:.1} moves",
            mean(&|run| run.moves.len() as f64)
        );
        show(name, &way.name(), &ratios, &note);
        if options.moves {
            let moves = runs.iter().flat_map(|run| &run.moves);
            moves.for_each(|event| println!("    {event}"));
        }
    }
    Ok(())
}

/// Runs a job once, in a directory that is prepared anew.
fn run(
    pair: &Rack,
    job: &Job,
    lua: &Path,
    way: Way,
    shape: Shape,
    options: &Options,
) -> Result<Run> {
    let script = |user: &[&str], script| {
        let mut command = pair.command(HOME, &[user, &["bash", "-ec", script]].concat());
        command.env("TOP", TOP).env("LUA", lua).env("CC", "gcc");
        command
    };
    pair.reshape(shape);
    pair.sh(HOME, "chmod -R u+rwx .; find . -mindepth 1 -delete")?;
    output(&mut script(&[], &job.prepare))?;
    let is_unprivileged = options.unprivileged && way != Way::Sshfs;
    if is_unprivileged {
        pair.sh(HOME, r#"chmod a+x .. ../n1; mkdir -p "$HOMENODE_CACHE"; chown -R nobody . "$HOMENODE_CACHE""#)?;
    }
    let mut command = script(if is_unprivileged { &AS_NOBODY } else { &[] }, &job.run);
    match way {
        Way::BothCores => {
            let cores = pair
                .cpus
                .iter()
                .filter_map(|cpu| Some(cpu.core?.to_string()));
            command.env(
                "RUN",
                format!("taskset --cpu-list {}", Vec::from_iter(cores).join(",")),
            )
        }
        Way::Ssh => {
            ssh::prepare(pair)?;
            command.env("HOMENODE_SSH", ssh::ALONE)
        }
        Way::Sshfs => command.env("RUN", ssh::sshfs(pair)?),
        Way::Distcc => {
            let hosts = distcc::serve(pair, "")?;
            command.envs([("CC", "distcc gcc"), ("DISTCC_HOSTS", &hosts)])
        }
        _ => &mut command,
    };
    if let Some(words) = way.mosexec_options() {
        let report = if options.report { "--report" } else { "" };
        command.env("RUN", format!("mosexec {report} {words} --"));
        std::thread::sleep(SETTLE);
    }
    let moves = || -> Vec<String> {
        let events = pair.home().mosctl(&["events"]).ok();
        let moves = events.lines().filter(|event| event.contains("] moved "));
        moves.map(str::to_owned).collect()
    };
    let before = moves().len();
    let carried_before = pair.carried()?;
    let (seconds, [said, errors]) = time(pair, &mut command, options.becomes)?;
    let carried = pair.carried()?;
    if options.report {
        print!("{errors}");
    }
    Ok(Run {
        seconds,
        said,
        carried: [0, 1].map(|end| carried[end] - carried_before[end]),
        moves: moves().into_iter().skip(before).collect(),
    })
}

/// Returns the seconds that a command takes, and its outputs.
fn time(pair: &Rack, command: &mut Command, becomes: Option<Shape>) -> Result<(f64, [String; 2])> {
    let (done, is_done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if let (Err(mpsc::RecvTimeoutError::Timeout), Some(shape)) =
                (is_done.recv_timeout(CHANGE_AFTER), becomes)
            {
                pair.reshape(shape);
            }
        });
        let began = Instant::now();
        let said = outputs(command);
        drop(done);
        Ok((began.elapsed().as_secs_f64(), said?))
    })
}

fn show(job: &str, what: &str, values: &[f64], note: &str) {
    if let Some(spread) = Spread::of(values.iter().copied()) {
        println!("  {job:<12} {what:<12} {spread}{note}");
    }
}

/// Returns the directory of the crate with Lua's sources, on which the tests depend.
fn lua_sources() -> Result<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["metadata", "--format-version", "1"])
        .current_dir(TOP);
    let metadata: serde_json::Value = serde_json::from_str(&output(&mut cargo)?)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let lua = packages.find(|package| package["name"] == "lua-src");
    let manifest = lua.and_then(|lua| lua["manifest_path"].as_str());
    Ok(Path::new(manifest.context("cargo does not know the crate lua-src")?).with_file_name(""))
}
