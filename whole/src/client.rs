//! mosexec under `--whole`. It stands for the command at home: it has its pid and its terminal, and ends as the command has.

mod hosts;
mod inherit;
mod jobserver;
mod report;
mod running;
mod signals;
mod starting;
pub(crate) mod tasks;
mod terminal;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::shared::job::Work;
use crate::shared::requests::Reply;
use crate::shared::setup::Confined;
use crate::shared::untold;
pub use hosts::Wanted;
use inherit::Inheritance;
use running::Job;

/// Attempts to find a container that neither ends nor gets other jobs at that moment.
const ATTEMPTS: u32 = 32;
/// What the user asks for.
#[derive(Debug)]
pub struct Options {
    /// What the job does.
    pub work: Work,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// Its variables.
    pub environment: Vec<(OsString, OsString)>,
    /// The host.
    pub wanted: Wanted,
    /// The directory of Homenode's programs.
    pub programs: PathBuf,
    /// For how long the container waits for the next job.
    pub linger: Duration,
    /// Seconds for which a silent host is waited for, if an option sets that.
    pub timeout_s: Option<u64>,
    /// What the job may use under `--confine`.
    pub confined: Option<Confined>,
    /// The option `-j`, and its number.
    pub jobs: Option<Option<u32>>,
    /// How often `-v` is given.
    pub verbose: u8,
    /// Whether hints are left out.
    pub is_quiet: bool,
    /// Whether long waits are shown.
    pub shows_progress: bool,
    /// Whether a report is printed at the end.
    pub report: bool,
    /// The file for statistics; `-` is standard error.
    pub stats: Option<PathBuf>,
}

/// Whether this process belongs to a whole job.
pub fn is_within() -> bool {
    nix::sys::statfs::statfs("/")
        .is_ok_and(|root| root.filesystem_type() == nix::sys::statfs::FUSE_SUPER_MAGIC)
        && sys::proc_text::read("/proc/1/comm").is_ok_and(|name| name == "homenode-init\n")
}

/// Runs the job. Returns its exit code, or dies of the job's signal. Call it before there are threads.
///
/// # Errors
/// Why the command has not been started, and what to do.
pub fn run(options: &Options) -> anyhow::Result<i32> {
    let began = Instant::now();
    let mut inheritance = Inheritance::take(options, None)?;
    let stats = options
        .stats
        .as_deref()
        .map(report::open_statistics)
        .transpose()?;
    let mut attempts = (1..=ATTEMPTS).map(|attempt| {
        let (deputy, jobs_max) = hosts::connect(options, &inheritance.spec)?;
        let jobs_max = if attempt < ATTEMPTS {
            jobs_max
        } else {
            u32::MAX
        };
        Job::start(
            options,
            &inheritance,
            deputy,
            (Some(options.linger), jobs_max),
        )
    });
    let mut job = (attempts.find_map(Result::transpose))
        .context("the deputy of the container ends again and again: see `mosctl doctor`")??;
    if options.work == Work::Keeper {
        writeln!(std::io::stdout(), "{}", job.container()?)?;
    }
    inheritance.release()?;
    let starting = began.elapsed();
    report::start(options, &job.started);
    let outcome = match job.follow(&mut inheritance) {
        Some(Reply::Ended(outcome)) => outcome,
        Some(Reply::Failed(why)) => bail!("--whole on {}: {why}", job.started.host),
        lost => job.die(lost),
    };
    inheritance.take_offsets(&outcome.exit.offsets);
    untold::say(&outcome.problems);
    if !options.is_quiet {
        untold::say(&outcome.remarks);
    }
    report::end(
        options,
        &job.started,
        &outcome,
        (starting, began.elapsed()),
        stats,
    );
    if outcome.exit.status != 0 || options.verbose > 0 {
        untold::say(&outcome.hints);
    }
    Ok(job.end_as(&outcome))
}
