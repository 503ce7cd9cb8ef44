//! Checkpoints of the command that are taken again and again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use sys::proc_text::status_field;

use super::Saver;
use crate::accounting::narrator::Narrator;
use crate::user_message;

impl Saver {
    /// Starts what `--checkpoint-every` asks for. Ends with the home proxy.
    pub(crate) fn start_periodic(self: &Arc<Saver>, narrator: &Arc<Narrator>) {
        let wanted = self.wanted.clone();
        let Some((seconds, file)) = wanted.and_then(|of| Some((of.every_s?, of.file))) else {
            return;
        };
        let (own, narrator) = (Arc::clone(self), Arc::clone(narrator));
        let started = sys::thread::spawn("checkpoints", sys::thread::STACK_BYTES, move || {
            repeat(
                &own,
                &narrator,
                Duration::from_secs(seconds),
                &PathBuf::from(file),
            )
        });
        if let Err(error) = started {
            let text = format!("no checkpoints are taken: {error}");
            user_message::write(self.command, &text);
        }
    }
}

/// Whether we trace process `pid`.
pub(super) fn is_ours(pid: i32) -> bool {
    let status = sys::proc_text::status(pid);
    let tracer = status_field(&status, "TracerPid:").and_then(|tracer| tracer.parse().ok());
    tracer == Some(std::process::id())
}

/// The first failure in a row is reported, and then the fourth, the sixteenth and so on.
fn repeat(saver: &Saver, narrator: &Narrator, interval: Duration, file: &Path) {
    let (mut failures, mut saved) = (0_u64, None);
    loop {
        thread::sleep(interval);
        // Only once: a job that outlives frequent requests must still be saved.
        let now = Instant::now();
        let due = now + saver.ending.grace_left(now);
        thread::sleep(due - now);
        let pid = saver.command;
        // Another process may have its pid once it has ended.
        if !is_ours(pid) {
            return;
        }
        let goes_on = || !saver.ending.was_asked_since(due);
        let Err(why) = saver.save_if(pid, file, false, goes_on) else {
            (failures, saved) = (0, Some(Instant::now()));
            continue;
        };
        tracing::debug!("no checkpoint of process {pid}: {why}");
        failures += 1;
        // A job that ends misses no checkpoint.
        let ends = failures == 1 && !goes_on() || !is_ours(pid) || why == "it has ended";
        if !ends && 4_u64.pow(failures.ilog(4)) == failures {
            let times = if failures > 1 {
                format!(", {failures} times in a row")
            } else {
                String::new()
            };
            let last = match saved {
                Some(at) => format!(
                    "the last one is kept, from {} s ago",
                    at.elapsed().as_secs()
                ),
                None => "this run has none yet".to_owned(),
            };
            narrator.warn(&format!(
                "no checkpoint of process {pid} in {}{times}: {why}; {last}, and it is tried again every {} s",
                file.display(),
                interval.as_secs()
            ));
        }
    }
}
