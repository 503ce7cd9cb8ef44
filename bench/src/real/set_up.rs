//! The machines on which a job runs, and its command for each way.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;

use anyhow::Result;
use bench::distcc;
use cluster::link::Link;
use simulator::measured::Machines;
use testbed::cable::Shape;
use testbed::cgroup::{Cgroup, QUOTA_MIN};
use testbed::rack::{Cpu, FAR, HOME, Rack};
use testbed::{hardware, server};

use crate::job::Job;
use crate::run::Way;
use crate::width::{DESCRIPTORS, LAPTOP_CORES, SERVER_CORES};
use crate::{Options, ideal};

/// Runs a job under mosexec. The caller sets the variables of the two files.
const UNDER_MOSEXEC: &str =
    r#"run exec mosexec --report --timeline "$TIMELINE" ${STATS:+--stats "$STATS"} $OPTIONS --"#;

const AS_WHOLE: &str = "run exec mosexec --report $OPTIONS --";

/// What rsync leaves out: the job's tools, which count as installed on the server.
const TOOLS: &str = "--exclude={/venv,/rust,/cargo,/node-bin,node_modules}";
/// The laptop's share of a core beside a large server, which has the rest of two cores.
const SMALL_SHARE: f64 = 0.25;

/// Emulated machines.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SetUp {
    /// A cluster of two nodes with a core each.
    Pair(Shape),
    /// A cluster of more nodes, each with a part of a core.
    Rack { nodes: u8, percent: u8 },
    /// A laptop and a server with a core each: see [`server`].
    Server(Shape),
    /// The same with like processors, and a [bare](server::strip) server.
    Census(Shape),
    /// The same, for jobs under `--whole`.
    Whole(Shape),
    /// The same, with a server that has seven times the CPU time of the laptop.
    Large(Shape),
    /// A laptop and a server that share this machine's cores, and claim [more](crate::width).
    Width(Shape),
}

impl SetUp {
    pub(crate) fn is_server(self) -> bool {
        matches!(
            self,
            SetUp::Server(_)
                | SetUp::Census(_)
                | SetUp::Whole(_)
                | SetUp::Large(_)
                | SetUp::Width(_)
        )
    }

    pub(crate) fn describe(self) -> String {
        match self {
            SetUp::Pair(cable) => format!("2 nodes of one core, {cable}"),
            SetUp::Rack { nodes, percent } => format!("{nodes} nodes of {percent} % of a core"),
            SetUp::Server(cable) => format!("a laptop and a server of one core each, {cable}"),
            SetUp::Census(cable) | SetUp::Whole(cable) => {
                format!("a laptop and a bare server of one core each, {cable}")
            }
            SetUp::Large(cable) => format!(
                "a laptop of {SMALL_SHARE} cores and a bare server of {}, {cable}",
                2.0 - SMALL_SHARE
            ),
            SetUp::Width(cable) => format!(
                "a laptop that claims {LAPTOP_CORES} cores and a server that claims {SERVER_CORES}, {cable}"
            ),
        }
    }

    /// Describes the machines to the simulator.
    pub(crate) fn machines(self) -> Machines {
        match self {
            SetUp::Pair(cable) => Machines::Rack {
                nodes: 2,
                share: 1.0,
                link: cable.link(),
            },
            SetUp::Rack { nodes, percent } => Machines::Rack {
                nodes,
                share: f64::from(percent) / 100.0,
                link: Link::LOOPBACK,
            },
            SetUp::Server(cable)
            | SetUp::Census(cable)
            | SetUp::Whole(cable)
            | SetUp::Large(cable) => Machines::Server(cable.link()),
            SetUp::Width(cable) => Machines::Wide(cable.link()),
        }
    }

    pub(crate) fn start(self) -> Result<Rack> {
        match self {
            SetUp::Pair(cable) => Rack::start(two_counted_cores()?, Some(cable)),
            SetUp::Rack { nodes, percent } => {
                let cpus = (0..nodes).map(|_| Cpu::share(f64::from(percent) / 100.0));
                Rack::start(cpus.collect::<Result<_>>()?, None)
            }
            SetUp::Server(cable)
            | SetUp::Census(cable)
            | SetUp::Whole(cable)
            | SetUp::Large(cable)
            | SetUp::Width(cable) => {
                let mut cpus = two_counted_cores()?;
                if let SetUp::Width(_) = self {
                    cpus.iter_mut().for_each(|cpu| cpu.core = None);
                }
                if let SetUp::Large(_) = self {
                    let period = QUOTA_MIN.div_f64(SMALL_SHARE);
                    let limited = |share| Cgroup::limited(share, period.mul_f64(share)).map(Some);
                    cpus[0].group = limited(SMALL_SHARE)?;
                    (cpus[1].core, cpus[1].group) = (None, limited(2.0 - SMALL_SHARE)?);
                }
                let rack = Rack::without_daemons(cpus, Some(cable))?;
                server::set_up(&rack).map(|()| rack)
            }
        }
    }

    /// Prepares `rack` for a run of `job`, and returns its command.
    pub(crate) fn command(
        self,
        rack: &Rack,
        job: &Job,
        way: Way,
        options: &Options,
    ) -> Result<Command> {
        let timeout = ["timeout", "-k5", &options.timeout.to_string()];
        let given = options.options.as_deref();
        match self {
            SetUp::Server(_) => on_laptop(server::command(rack, &timeout), rack, job, way, given),
            SetUp::Census(_) => in_census(server::command(rack, &timeout), rack, job, way, given),
            SetUp::Large(_) if way == Way::Rsync => {
                by_rsync(server::command(rack, &timeout), rack, job)
            }
            SetUp::Whole(_) | SetUp::Large(_) => {
                let mut command = server::command(rack, &timeout);
                add_script(&mut command, rack, job, way, AS_WHOLE)?;
                let given = given.unwrap_or_default();
                let whole = if given.contains("--tasks") {
                    ""
                } else {
                    "--whole"
                };
                command.env(
                    "OPTIONS",
                    format!("{whole} -j --ssh {} {given}", server::NAME),
                );
                Ok(command)
            }
            SetUp::Width(_) => at_width(server::command(rack, &timeout), rack, job, way, given),
            _ => in_cluster(rack.command(HOME, &timeout), rack, job, way, given),
        }
    }
}

fn two_counted_cores() -> Result<Vec<Cpu>> {
    let mut cpus = Cpu::two_cores()?;
    for cpu in &mut cpus {
        cpu.group = Some(Cgroup::new()?);
    }
    Ok(cpus)
}

fn in_cluster(
    mut command: Command,
    rack: &Rack,
    job: &Job,
    way: Way,
    options: Option<&str>,
) -> Result<Command> {
    let code = match way {
        Way::Alone => "run",
        Way::Ideal => {
            ideal::offer(rack, &mut command)?;
            "ideal"
        }
        Way::Distcc => {
            command.env("DISTCC_HOSTS", distcc::serve(rack, "")?);
            "with_distcc"
        }
        Way::Pump => {
            command.env("DISTCC_HOSTS", distcc::serve(rack, ",cpp,lzo")?);
            "with_distcc distcc-pump"
        }
        _ => UNDER_MOSEXEC,
    };
    job.arguments(command.arg("bash"), code)
        .env("OPTIONS", options.unwrap_or("-j"))
        .env("NODES", rack.cpus.len().to_string());
    Ok(command)
}

fn on_laptop(
    mut command: Command,
    rack: &Rack,
    job: &Job,
    way: Way,
    options: Option<&str>,
) -> Result<Command> {
    server::set_processors(rack, way == Way::Like)?;
    if way == Way::Ideal {
        command.args(["ssh", server::NAME]);
    }
    add_script(&mut command, rack, job, way, UNDER_MOSEXEC)?;
    let width = match way {
        Way::Wide => "-j".to_owned(),
        _ => {
            let cores: u16 = job.call("workers")?.trim().parse()?;
            command.env(
                "HOMENODE_SSH",
                format!("ssh -oSetEnv={}={cores}", hardware::CORES),
            );
            format!("-j{cores} --spare-home")
        }
    };
    let options = format!(
        "--ssh {} {width} {}",
        server::NAME,
        options.unwrap_or_default()
    );
    command.env("OPTIONS", options);
    Ok(command)
}

fn in_census(
    mut command: Command,
    rack: &Rack,
    job: &Job,
    way: Way,
    options: Option<&str>,
) -> Result<Command> {
    add_script(&mut command, rack, job, way, UNDER_MOSEXEC)?;
    // The repeated run finds the login of the first one, and leaves none to the next job.
    let linger = if way == Way::First { "20s" } else { "0" };
    let host = match job.defines("has_threads") {
        true => format!("--ssh {}", server::NAME),
        false => String::new(),
    };
    command
        .env(
            "OPTIONS",
            format!(
                "-j --linger {linger} {host} {}",
                options.unwrap_or_default()
            ),
        )
        .env("HOMENODE_SSH_HOSTS", server::NAME);
    Ok(command)
}

/// The server has the files of the last run, and the login is ready, as both are in a repeated run under `--whole`.
fn by_rsync(mut command: Command, rack: &Rack, job: &Job) -> Result<Command> {
    let work = job.call(r#"packages rsync >&2; rsync -a --delete ./ ../copy; echo -n "$work""#)?;
    rack.sh(FAR, &format!("mount --bind '{work}/../copy' '{work}'"))?;
    let (name, script) = (server::NAME, rack.work().join("job.sh"));
    fs::write(&script, job.as_one_script("MAKEFLAGS=-j$(nproc) run")?)?;
    chown(&script, Some(server::USER), None)?;
    let (ssh, script) = (
        format!("ssh -S {}/login", rack.work().display()),
        script.display(),
    );
    let log_in = format!("{ssh} -fMN {name} &> /dev/null");
    testbed::programs::output(&mut server::command(rack, &["bash", "-c", &log_in]))?;
    let rsync = format!("rsync -az --delete -e '{ssh}' {TOOLS}");
    command.args(["bash", "-ec"]).arg(format!(
        "{rsync} '{work}/' '{name}:{work}'; {ssh} {name} bash -e {script}; {rsync} '{name}:{work}/' '{work}'"
    ));
    Ok(command)
}

fn at_width(
    mut command: Command,
    rack: &Rack,
    job: &Job,
    way: Way,
    options: Option<&str>,
) -> Result<Command> {
    server::set_processors(rack, false)?;
    command.args(["prlimit", &format!("--nofile={DESCRIPTORS}:")]);
    add_script(&mut command, rack, job, way, UNDER_MOSEXEC)?;
    let (laptop, cores) = (LAPTOP_CORES.to_string(), hardware::CORES);
    if way == Way::Ideal {
        let counts = [
            "WORKERS",
            "CARGO_BUILD_JOBS",
            "PYTEST_XDIST_AUTO_NUM_WORKERS",
        ];
        command
            .envs(counts.map(|name| (name, &laptop)))
            .env("MAKEFLAGS", format!("-j{laptop}"));
        return Ok(command);
    }
    let options = options.unwrap_or_default();
    command
        .env(cores, laptop)
        .env("WORKERS", (LAPTOP_CORES + SERVER_CORES).to_string())
        .env(
            "HOMENODE_SSH",
            format!("ssh -oSetEnv={cores}={SERVER_CORES}"),
        )
        .env(
            "OPTIONS",
            format!(
                "--ssh {} -j --linger 0 --spare-home {options}",
                server::NAME
            ),
        );
    Ok(command)
}

/// Has a `command` of the laptop's user run the job, by the code `under_mosexec` if its `way` uses that.
fn add_script(
    command: &mut Command,
    rack: &Rack,
    job: &Job,
    way: Way,
    under_mosexec: &str,
) -> Result<()> {
    let script = rack.work().join("job.sh");
    let code = if way.uses_mosexec() {
        under_mosexec
    } else {
        "run"
    };
    fs::write(&script, job.as_one_script(code)?)?;
    chown(&script, Some(server::USER), None)?;
    command.args(["bash", "-e"]).arg(script);
    Ok(())
}
