//! `homenode-bench-rack`: how much sooner a build ends on many nodes than on one.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench::node::{Node, output, outputs};
use bench::product::Product;
use bench::rack::Rack;
use bench::spread::Spread;
use clap::Parser;

/// Writes `$FILES` C files of equal size, and their makefile.
const SOURCES: &str = r#"for file in $(seq "$FILES"); do
    printf '#include <%s.h>\n' math pthread stdio stdlib string time unistd > $file.c
    for n in {1..20}; do cat <<END
double fit_${file}_$n(const double *x, int count) {
    char text[64];
    double sum = 0;
    for (int i = 0; i < count; i++)
        for (int k = 0; k < $n; k++) {
            sum += cos(x[i] * k) / (2 + x[k]);
            if (sum > $file) sum = snprintf(text, sizeof text, "%g", sum) + strlen(text);
        }
    return sum;
}
END
    done >> $file.c
done
printf 'CFLAGS = -O2\nall: $(patsubst %%.c,%%.o,$(wildcard *.c))\n' > Makefile"#;
/// Time in which the load of the last build fades, and inputs get old enough to be cached.
const SETTLE: Duration = Duration::from_secs(2);

/// Prints the speed-up of a build on many slow nodes over one of them. Needs root.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Nodes, home included
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(2..=64))]
    nodes: u8,
    /// Percent of a core that each node has
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: u8,
    /// C files
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    files: u32,
    /// Options of mosexec
    #[arg(long, default_value = "-j16", allow_hyphen_values = true)]
    options: String,
    /// Repetitions, each in a new cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
}

fn main() -> ExitCode {
    match bench(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("homenode-bench-rack: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(options: &Options) -> Result<()> {
    let product = Product::find()?;
    let programs = product.programs()?;
    let rounds = (0..options.runs).map(|_| round(programs, options));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    println!(
        "{} nodes with {} % of a core, {} files",
        options.nodes, options.percent, options.files
    );
    for (index, name) in ["one node, s", "first", "again", "distcc"]
        .iter()
        .enumerate()
    {
        let values = rounds.iter().filter_map(|round| round.get(index).copied());
        if let Some(Spread { median, min, max }) = Spread::of(values) {
            println!("  {name:<12} {median:5.2} ({min:.2}–{max:.2})");
        }
    }
    Ok(())
}

/// Returns the seconds of the build on one node, and its speed-ups: the first time, again, and with distcc if that is
/// installed.
fn round(programs: &Path, options: &Options) -> Result<Vec<f64>> {
    let rack = Rack::start(programs, options.nodes, f64::from(options.percent) / 100.0)?;
    let home = &rack.home;
    output(
        home.command(&["bash", "-ec", SOURCES])
            .env("FILES", options.files.to_string()),
    )?;
    let (alone, objects) = build(home, "make -s CC=gcc")?;
    let mut commands = vec![format!("mosexec {} -- make -s CC=gcc", options.options); 2];
    if output(Command::new("distccd").arg("--version")).is_ok() {
        let hosts = rack.hosts.iter().map(|host| host.distccd(home, 2));
        let (hosts, jobs) = (
            hosts.collect::<Result<Vec<_>>>()?.join(" "),
            2 * rack.hosts.len(),
        );
        commands.push(format!(
            "DISTCC_HOSTS='{hosts}' make -sj{jobs} CC='distcc gcc'"
        ));
    }
    let mut figures = vec![alone];
    for command in commands {
        let (seconds, built) = build(home, &command)?;
        ensure!(built == objects, "`{command}` has made other object files");
        figures.push(alone / seconds);
    }
    Ok(figures)
}

/// Returns the seconds that a build takes, and a checksum of its results.
fn build(home: &Node, command: &str) -> Result<(f64, String)> {
    home.sh("rm -f *.o")?;
    std::thread::sleep(SETTLE);
    let began = Instant::now();
    let [_, said] = outputs(&mut home.command(&["bash", "-ec", command]))?;
    let seconds = began.elapsed().as_secs_f64();
    eprint!("{said}");
    Ok((seconds, home.sh("cat *.o | cksum")?))
}
