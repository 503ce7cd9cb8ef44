//! `homenode-bench-cable`: what a second machine is worth. Two nodes have one core each, and a cable between them.

mod jobs;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bench::cable::Shape;
use bench::pair::{Pair, Setup, output};
use bench::product::Product;
use bench::spread::Spread;
use clap::Parser;

use jobs::{JOBS, Job};

/// Selects the migration of a process, which is no job.
const MOVE: &str = "move";
/// Memory of that process, in MiB.
const MOVED_MIB: u32 = 256;
/// Time after the start of a job at which `--becomes` changes the cable.
const CHANGE_AFTER: Duration = Duration::from_secs(2);
const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Times jobs with a second node / on the first node alone; 0.5 is ideal. Needs root.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// make, pool, xz, two-builds, small-files, walks, pipeline; move: 256 MiB of random memory / the cable's rate
    #[arg(default_values = ["make", "pool", "xz", MOVE])]
    jobs: Vec<String>,
    /// Time this shell command instead, in an empty directory
    #[arg(long, conflicts_with = "jobs")]
    command: Option<String>,
    /// A cable (may be repeated)
    #[arg(long, value_name = "MS,MBIT[,MBIT_BACK[,LOSS_PERCENT]]", default_values = ["0.3,1000", "2,1000", "20,100"])]
    cable: Vec<Shape>,
    /// Change the cable to this one, two seconds after the start of each job
    #[arg(long, value_name = "MS,MBIT")]
    becomes: Option<Shape>,
    /// Time these ways, in this order, in a cluster that is new in each run
    #[arg(long, value_delimiter = ',', default_value = "first,again,distcc")]
    ways: Vec<Way>,
    /// Hide gcc from the far node, which has to copy it
    #[arg(long)]
    lacks_compiler: bool,
    /// Repetitions
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
}

/// A way to run a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Way {
    /// mosexec --best
    First,
    /// The same once more
    Again,
    /// mosexec without options
    Plain,
    /// mosexec --home
    Home,
    /// distcc, for builds, if it is installed
    Distcc,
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
    let programs = product.mosexec().and_then(Path::parent);
    let programs =
        programs.context("there is no mosexec: run `cargo build --release --workspace`")?;
    let command = options.command.as_ref();
    let script =
        command.map(|command| format!("$RUN bash -c '{}'", command.replace('\'', r"'\''")));
    let own = script.as_deref().map(|run| Job {
        name: "command",
        prepare: "",
        run,
        compiles: false,
    });
    let find = |name: &String| {
        let job = JOBS.iter().find(|job| job.name == name).copied();
        job.with_context(|| format!("no job is called {name}: --help lists them"))
    };
    let names = options.jobs.iter().filter(|name| *name != MOVE);
    let jobs: Vec<Job<'_>> = match own {
        Some(job) => vec![job],
        None => names.map(find).collect::<Result<_>>()?,
    };
    let lua = lua_sources()?;
    for shape in &options.cable {
        println!("{shape}");
        let setup = Setup {
            programs,
            shape: *shape,
            is_pinned: true,
            lacks_compiler: options.lacks_compiler,
        };
        for job in &jobs {
            compare(job, setup, &lua, options)?;
        }
        if own.is_none() && options.jobs.iter().any(|name| name == MOVE) {
            let pair = Pair::start(setup)?;
            let shares = (0..options.runs).map(|_| share_of_rate(&pair, shape));
            show(MOVE, "/ rate", &shares.collect::<Result<Vec<_>>>()?, "");
        }
    }
    Ok(())
}

/// Times a job natively and in each way, in turns.
fn compare(job: &Job<'_>, setup: Setup<'_>, lua: &Path, options: &Options) -> Result<()> {
    let has_distcc = output(Command::new("distccd").arg("--version")).is_ok();
    let is_possible = |way: &&Way| **way != Way::Distcc || job.compiles && has_distcc;
    let ways: Vec<Way> = options.ways.iter().filter(is_possible).copied().collect();
    let (mut natives, mut ratios) = (Vec::new(), vec![Vec::new(); ways.len()]);
    let mut carried = vec![[0; 2]; ways.len()];
    for _ in 0..options.runs {
        let pair = Pair::start(setup)?;
        let script = |script| {
            let mut command = pair.near.command(&["bash", "-ec", script]);
            command.env("TOP", TOP).env("LUA", lua).env("CC", "gcc");
            command
        };
        output(&mut script(job.prepare))?;
        let (native, expected) = time(&pair, &mut script(job.run), None)?;
        natives.push(native);
        for (index, way) in ways.iter().enumerate() {
            let mut command = script(job.run);
            match way {
                Way::First | Way::Again => command.env("RUN", "mosexec --best --"),
                Way::Plain => command.env("RUN", "mosexec --"),
                Way::Home => command.env("RUN", "mosexec --home --"),
                Way::Distcc => {
                    command.envs([("CC", "distcc gcc"), ("DISTCC_HOSTS", &distccd(&pair)?)])
                }
            };
            pair.cable.reshape(setup.shape);
            // The load of the last run fades.
            std::thread::sleep(Duration::from_secs(2));
            pair.cable.take_carried();
            let (seconds, said) = time(&pair, &mut command, options.becomes)?;
            ensure!(
                said == expected,
                "{} prints {said:?} instead of {expected:?}",
                job.name
            );
            ratios[index].push(seconds / native);
            carried[index] = pair.cable.take_carried();
        }
    }
    show(job.name, "natively, s", &natives, "");
    for ((way, ratios), bytes) in ways.iter().zip(&ratios).zip(carried) {
        let [out, back] = bytes.map(|bytes| bytes as f64 / 1e6);
        let note = format!("  {out:.1} MB out, {back:.1} back");
        show(job.name, &format!("{way:?}").to_lowercase(), ratios, &note);
    }
    Ok(())
}

/// Returns the seconds that a command takes, and its output.
fn time(pair: &Pair, command: &mut Command, becomes: Option<Shape>) -> Result<(f64, String)> {
    let (done, is_done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if let (Err(mpsc::RecvTimeoutError::Timeout), Some(shape)) =
                (is_done.recv_timeout(CHANGE_AFTER), becomes)
            {
                pair.cable.reshape(shape);
            }
        });
        let began = Instant::now();
        let said = output(command);
        drop(done);
        Ok((began.elapsed().as_secs_f64(), said?))
    })
}

/// Starts distcc's daemon on the far node. Returns the list of hosts for its client.
fn distccd(pair: &Pair) -> Result<String> {
    let (near, far) = (pair.near.address, pair.far.address);
    pair.far.sh(&format!(
        "distccd --daemon --allow {near} --listen {far} --jobs 3 --enable-tcp-insecure"
    ))?;
    Ok(format!("{far}/3 localhost/1"))
}

/// Moves a process with random memory. Returns its throughput, from `migrate` until home has dropped that memory, as a
/// share of the cable's bandwidth.
fn share_of_rate(pair: &Pair, shape: &Shape) -> Result<f64> {
    let times = pair.near.sh(&format!(
        r#"coproc mosexec --lock -- python3 -Sc 'import os; memory = os.urandom({MOVED_MIB} << 20); print(os.getpid(), flush=True); input()'
        read -r pid <&"${{COPROC[0]}}"
        echo $EPOCHREALTIME
        migrate $pid far
        while read -r _ pages _ < /proc/$pid/statm && ((pages > {MOVED_MIB} * 128)); do sleep 0.02; done
        echo $EPOCHREALTIME
        echo >&"${{COPROC[1]}}"; wait"#
    ))?;
    let times: Vec<f64> = times.lines().filter_map(|line| line.parse().ok()).collect();
    let [began, ended] = times[..] else {
        anyhow::bail!("the move has printed {times:?}");
    };
    Ok(f64::from(MOVED_MIB << 20) * 8.0 / (ended - began) / (shape.mbits[0] * 1e6))
}

fn show(job: &str, what: &str, values: &[f64], note: &str) {
    if let Some(Spread { median, min, max }) = Spread::of(values.iter().copied()) {
        println!("  {job:<12} {what:<12} {median:5.2} ({min:.2}–{max:.2}){note}");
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
