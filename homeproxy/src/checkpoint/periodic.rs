//! Checkpoints of the command that are taken again and again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use sys::proc_text::status_field;

use super::Saver;
use crate::user_message;

impl Saver {
    /// Starts what `--checkpoint-every` asks for. Ends with the home proxy.
    pub(crate) fn start_periodic(self: &Arc<Saver>) {
        let wanted = self.wanted.clone();
        let Some((seconds, file)) = wanted.and_then(|of| Some((of.every_s?, of.file))) else {
            return;
        };
        let own = Arc::clone(self);
        let started = sys::thread::spawn("checkpoints", sys::thread::STACK_BYTES, move || {
            repeat(&own, Duration::from_secs(seconds), &PathBuf::from(file))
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

fn repeat(saver: &Saver, interval: Duration, file: &Path) {
    let mut has_said = false;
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
        match saver.save_if(pid, file, false, goes_on) {
            Ok(_) => has_said = false,
            // A job that ends misses no checkpoint.
            Err(why) if has_said || !goes_on() || !is_ours(pid) => {
                tracing::debug!("no checkpoint of process {pid}: {why}")
            }
            Err(why) => {
                has_said = true;
                let text = format!(
                    "no checkpoint of process {pid} in {}: {why}; the last one is kept, and it is tried \
                     again every {} s",
                    file.display(),
                    interval.as_secs()
                );
                user_message::write(pid, &text);
            }
        }
    }
}
