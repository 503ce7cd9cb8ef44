//! Placement at no cost: the job runs without Homenode, and each compiler or worker takes the processor of a free node.
//! Such a run has the job's serial parts and the nodes' quotas, but no network.

use std::env;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use serde::{Deserialize, Serialize};
use testbed::rack::Rack;

/// The name under which this program places a command.
const PLACE: &str = "on-free-node";
/// The variable with the [`Seat`]s.
const SEATS: &str = "HOMENODE_BENCH_SEATS";

/// What is stored of an ideal run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ideal {
    /// Elapsed time; with a `span`, CPU time.
    pub(crate) seconds: f64,
    /// See [`Width::native_span`](simulator::measured::Width::native_span).
    pub(crate) span: Option<f64>,
    pub(crate) result: String,
}

impl Ideal {
    pub(crate) fn load(file: &Path) -> Option<Ideal> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    pub(crate) fn save(&self, file: &Path) -> Result<()> {
        fs::write(file, serde_json::to_vec(self)?)
            .with_context(|| format!("write {}", file.display()))
    }
}

/// The processor of one host.
#[derive(Serialize, Deserialize)]
struct Seat {
    /// The directory that is locked while the seat is taken.
    lock: PathBuf,
    member_lists: Vec<PathBuf>,
    core: Option<usize>,
}

/// Gives `command` the variable `PLACE`: a program that runs its arguments on a free host of `rack`, or else where it is.
pub(crate) fn offer(rack: &Rack, command: &mut Command) -> Result<()> {
    let seat = |host: usize| {
        let cpu = &rack.cpus[host - 1];
        Seat {
            lock: rack.cluster.node(host).directory().to_owned(),
            member_lists: cpu
                .group
                .iter()
                .flat_map(|group| group.member_lists())
                .collect(),
            core: cpu.core,
        }
    };
    let seats = serde_json::to_string(&Vec::from_iter(rack.hosts().map(seat)))?;
    let program = rack.work().join(PLACE);
    std::os::unix::fs::symlink(env::current_exe()?, &program)?;
    command.env(SEATS, seats).env("PLACE", program);
    Ok(())
}

pub(crate) fn is_called_to_place() -> bool {
    env::args_os()
        .next()
        .is_some_and(|name| Path::new(&name).ends_with(PLACE))
}

/// Takes a free seat, and becomes the command in this program's arguments.
pub(crate) fn place() -> Result<()> {
    let seats: Vec<Seat> = serde_json::from_str(&env::var(SEATS).context(SEATS)?)?;
    let taken = seats.iter().find_map(|seat| {
        let lock = File::open(&seat.lock).ok()?;
        lock.try_lock().ok().map(|()| (seat, lock))
    });
    if let Some((seat, lock)) = &taken {
        // The command holds the lock until it ends.
        fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
        seat.member_lists
            .iter()
            .try_for_each(|list| fs::write(list, "0"))?;
    }
    let mut words = env::args_os().skip(1);
    let mut command = Command::new(words.next().context("no command to place")?);
    command.args(words).env_remove("PLACE");
    let core = taken.as_ref().and_then(|(seat, _)| seat.core);
    Err(bench::placement::inherited(core, || command.exec())?.into())
}
