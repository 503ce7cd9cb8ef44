//! `--whole`: this process stays what it is, and stands for the command.

use anyhow::ensure;

use crate::args::Args;
use crate::proxy;

/// Runs the job, and returns its exit code.
pub(crate) fn run(args: &Args) -> anyhow::Result<i32> {
    ensure!(
        !proxy::is_within_ordinary_job(),
        "mosexec --whole works only outside of a job of mosexec: start it there"
    );
    whole::run(&whole::Options {
        command: args.command.clone(),
        wanted: args.host_of_whole()?,
        programs: proxy::programs()?,
        linger: args.linger.map_or_else(node::linger::of_user, Ok)?,
        jobs: args.jobs,
        verbose: args.verbose,
        is_quiet: args.is_quiet(),
        shows_progress: args.shows_progress(),
        report: args.report,
        stats: args.stats.clone(),
    })
}

/// Runs the deputy of a container, if this program has been started as that.
pub(crate) fn serve_if_deputy() -> Option<i32> {
    let mut words = std::env::args_os();
    words.next().filter(|name| name == whole::DEPUTY)?;
    let served = whole::serve(&words.next().unwrap_or_default().to_string_lossy());
    Some(
        served
            .inspect_err(|error| eprintln!("{error:#}"))
            .map_or(1, |()| 0),
    )
}
