//! `mosctl dump`: the flight recorders of a job.

use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use node::api::job::{Client, DUMP_TIMEOUT};
use recorder::Recording;

use super::args::Cli;

/// Prints the `last` events of the job of process `pid`, or of the recordings in `directory`.
pub(crate) fn run(
    cli: &Cli,
    pid: Option<i32>,
    directory: Option<&Path>,
    last: usize,
) -> anyhow::Result<()> {
    let lines = match directory {
        Some(directory) => recorder::merge(&kept_in(directory)?, last),
        None => {
            let job = Client::of_any(pid.context("name a process of the job")?)?;
            job.within(2 * DUMP_TIMEOUT).dump(last)?
        }
    };
    let text = match cli.json {
        true => serde_json::to_string_pretty(&lines)?,
        false => lines.join("\n"),
    };
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("write the dump"),
    }
}

fn kept_in(directory: &Path) -> anyhow::Result<Vec<Recording>> {
    let shown = directory.display();
    let all = Recording::all_in(directory).with_context(|| format!("read {shown}"))?;
    ensure!(
        !all.is_empty(),
        "there is no recording in {shown}: start the job with {}={shown}",
        recorder::DIRECTORY
    );
    Ok(all)
}
