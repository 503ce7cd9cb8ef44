//! The time from the loss of a host until its guest runs again.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use testbed::cable::Shape;
use testbed::rack::{HOME, Rack};

/// Cuts the cable under a guest with so much random memory. Returns the seconds until it answers a line.
pub(crate) fn seconds(pair: &Rack, shape: Shape, mib: u32) -> Result<f64> {
    let program = format!(
        "import os; memory = os.urandom({mib} << 20); print(flush=True); os.read(0, 1); print(flush=True)"
    );
    let options = ["mosexec", "--on", "n2", "--lock", "--survive", "--"];
    let mut command = pair.command(
        HOME,
        &[&options[..], &["python3", "-Sc", &program]].concat(),
    );
    let mut job = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("start mosexec")?;
    let mut lines = BufReader::new(job.stdout.take().context("no output")?).lines();
    lines.next();
    pair.reshape(Shape { loss: 1.0, ..shape });
    let cut = Instant::now();
    drop(job.stdin.take());
    let has_answered = lines.next().is_some();
    let seconds = cut.elapsed().as_secs_f64();
    ensure!(
        job.wait()?.success() && has_answered,
        "the guest has not outlived its host"
    );
    Ok(seconds)
}
