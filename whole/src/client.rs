//! mosexec under `--whole`. It stands for the command at home: it has its pid and its terminal, and ends as the command has.

pub(crate) mod detached;
mod hosts;
mod inherit;
mod jobserver;
mod report;
mod room;
mod running;
mod signals;
mod starting;
pub(crate) mod tasks;
mod terminal;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use node::api::job_setup::Confined;
use protocol::messages::supervisor_setup::Borrowed;
use sys::limits;

use crate::shared::detached::DetachedJob;
use crate::shared::job::{Spec, Work};
use crate::shared::requests::Reply;
use crate::shared::untold;
use crate::shared::workers::add_workers;
pub use hosts::Wanted;
use inherit::Inheritance;
use running::Job;

/// Attempts to find a container that neither ends nor gets other jobs at that moment.
const ATTEMPTS: u32 = 32;
/// What the user asks for.
#[derive(Debug, Clone)]
pub struct Options {
    /// What the job does.
    pub work: Work,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// Its variables.
    pub environment: Vec<(OsString, OsString)>,
    /// The host.
    pub wanted: Wanted,
    /// The command behind which the host's side starts, such as `srun`.
    pub via: Option<String>,
    /// The detached job whose container it is for.
    pub detached: Option<DetachedJob>,
    /// What the job has of its host.
    pub borrowed: Borrowed,
    /// The files in those directories that are to come home.
    pub bring: Vec<node::bring::Wanted>,
    /// Whether it runs at home if no host takes it.
    pub or_home: bool,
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
    /// Who is told of long waits.
    pub audience: node::progress::Audience,
    /// Whether a report is printed at the end.
    pub report: bool,
    /// The file for statistics; `-` is standard error.
    pub stats: Option<PathBuf>,
}

impl Options {
    /// Returns options that ask for nothing but this `work`.
    fn of(work: Work, command: Vec<OsString>) -> Options {
        Options {
            work,
            command,
            environment: Vec::new(),
            wanted: Wanted::Usual,
            via: None,
            detached: None,
            borrowed: Default::default(),
            bring: Vec::new(),
            or_home: false,
            programs: PathBuf::new(),
            linger: Duration::ZERO,
            timeout_s: None,
            confined: None,
            jobs: None,
            verbose: 0,
            is_quiet: false,
            audience: Default::default(),
            report: false,
            stats: None,
        }
    }
}

/// Whether this process belongs to a whole job.
pub fn is_within() -> bool {
    nix::sys::statfs::statfs("/")
        .is_ok_and(|root| root.filesystem_type() == nix::sys::statfs::FUSE_SUPER_MAGIC)
        && sys::proc_text::read("/proc/1/comm").is_ok_and(|name| name == "homenode-init\n")
}

/// How a job has gone.
pub enum Ran {
    /// It has ended on a host, with this exit code.
    There(i32),
    /// No host has taken it. This process is as it was, and is to execute the command.
    Not,
}

/// Runs the job. Dies of the job's signal, if that has ended by one. Call it before there are threads.
///
/// # Errors
/// Why the command has not been started, and what to do.
pub fn run(options: &Options) -> anyhow::Result<Ran> {
    let began = Instant::now();
    let descriptors = limits::get(0, limits::RLIMIT_NOFILE)?;
    let stay_for = |error: anyhow::Error, job: Option<&Spec>| {
        ensure!(options.or_home, error);
        if !options.is_quiet {
            sys::say!("mosexec: {error:#}\nmosexec: the command runs here (--or-home)");
        }
        limits::set(0, limits::RLIMIT_NOFILE, descriptors)?;
        stay(job, options.jobs).map(|()| Ran::Not)
    };
    let mut inheritance = match Inheritance::take(options, None) {
        Ok(inheritance) => inheritance,
        Err(error) => return stay_for(error, None),
    };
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
    let started = (attempts.find_map(Result::transpose))
        .context("the deputy of the container ends again and again: see `mosctl doctor`");
    let mut job = match started.flatten() {
        Ok(job) => job,
        Err(error) => return stay_for(error, Some(&inheritance.spec)),
    };
    if options.work == Work::Keeper {
        writeln!(std::io::stdout(), "{}", job.container()?)?;
    }
    if !options.or_home {
        inheritance.release()?;
    }
    let starting = began.elapsed();
    report::start(options, &job.started);
    let outcome = match job.follow(&mut inheritance) {
        Some(Reply::Ended(outcome)) => outcome,
        Some(Reply::Failed(why)) => {
            let error = anyhow!("--whole on {}: {why}", job.started.host);
            ensure!(!job.has_begun, error);
            drop(job);
            return stay_for(error, Some(&inheritance.spec));
        }
        lost => job.die(lost),
    };
    inheritance.take_offsets(&outcome.exit.offsets);
    untold::say(&outcome.exit.problems);
    untold::say(&outcome.problems);
    if !options.is_quiet {
        untold::say(&outcome.exit.remarks);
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
    Ok(Ran::There(job.end_as(&outcome)))
}

/// Prepares this process for executing the command itself, with the option `-j` of `jobs`. It may have tried to start
/// it as a `job`.
fn stay(job: Option<&Spec>, jobs: Option<Option<u32>>) -> anyhow::Result<()> {
    if let Some(job) = job {
        sys::signal_sets::block(job.blocked);
        std::env::set_current_dir(&job.directory).context("return to the working directory")?;
    }
    if let Some(number) = job.map_or(jobs, |job| job.jobs) {
        let mut environment = Vec::from_iter(std::env::vars_os());
        add_workers(
            &mut environment,
            number.unwrap_or_else(node::resources::cpus::workers),
        );
        let named = environment
            .iter()
            .filter_map(|(name, value)| Some((name.to_str()?, value)));
        sys::exec::set_variables(&Vec::from_iter(named));
    }
    Ok(())
}
