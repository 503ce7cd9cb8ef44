//! Records both cores with perf, for `bench/account.py`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::programs::output;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/account.py");

/// Runs `work` while perf writes to `file`.
pub(crate) fn record<T>(file: &Path, work: impl FnOnce() -> T) -> Result<T> {
    let mut perf = Command::new("perf");
    perf.args(["record", "-q", "-a", "-e", "cpu-clock", "-F", "250", "-o"])
        .arg(file);
    // The command begins when perf records.
    perf.args(["--", "sh", "-c", "echo; exec cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut perf = perf
        .spawn()
        .context("start perf for --account: install linux-perf")?;
    perf.stdout
        .as_mut()
        .map(|said| std::io::Read::read(said, &mut [0]));
    let done = work();
    kill(Pid::from_raw(perf.id().cast_signed()), Signal::SIGINT)?;
    perf.wait()?;
    Ok(done)
}

/// Returns where the time of each core has gone in the run with this `file`, beside the `native` one.
pub(crate) fn show(file: &Path, native: &Path) -> Result<String> {
    output(Command::new(SCRIPT).args([file, native]))
}
