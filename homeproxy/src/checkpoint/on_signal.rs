//! `--checkpoint-on`: a signal from outside saves the job and kills it, and the job never sees that signal.

use std::sync::Arc;

use sys::ptrace::SignalFields;
use sys::ptrace::{self, SignalInfo};
use sys::thread::{STACK_BYTES, lock};

use crate::job::Job;
use crate::user_message;

/// Whether `info` is of the `wanted` signal, and has not been sent by a process that `is_own`, or by one of the job's timers.
pub(crate) fn is_trigger(
    wanted: Option<i32>,
    info: &SignalInfo,
    is_own: impl Fn(i32) -> bool,
) -> bool {
    let sender = info.sender();
    Some(info.signal()) == wanted
        && match info.code() {
            libc::SI_USER | libc::SI_QUEUE | libc::SI_TKILL => {
                sender != std::process::id().cast_signed() && !is_own(sender)
            }
            // A terminal's, or that of the limit of CPU time.
            libc::SI_KERNEL => true,
            _ => false,
        }
}

/// Begins the checkpoint, unless it is under way, for `signal` to process `pid`. If it fails, the process gets its signal.
pub(crate) fn begin(job: &Arc<Job>, pid: i32, signal: i32) {
    let mut trigger = lock(&job.trigger);
    if let Some(pids) = &mut *trigger {
        return pids.extend((!pids.contains(&pid)).then_some(pid));
    }
    *trigger = Some(vec![pid]);
    drop(trigger);
    let own = Arc::clone(job);
    let save = move || save(&own).unwrap_or_else(|why| give_up(&own, signal, &why));
    if let Err(error) = sys::thread::spawn("checkpoint-on", STACK_BYTES, save) {
        give_up(job, signal, &error.to_string());
    }
}

fn save(job: &Job) -> Result<(), String> {
    let Some(wanted) = &job.setup.checkpoint else {
        return Ok(());
    };
    let (pid, file) = (job.setup.target, &wanted.file);
    if let Some(held) = super::save(job, pid, file.as_ref(), true)? {
        user_message::write(
            pid,
            &format!("the job is saved and killed; continue it with: mosexec --restart {file}"),
        );
        held.kill();
    }
    Ok(())
}

fn give_up(job: &Job, signal: i32, why: &str) {
    let text = format!("no checkpoint: {why}; the job gets signal {signal} instead");
    user_message::write(job.setup.target, &text);
    if let Some(pids) = std::mem::take(&mut *lock(&job.trigger)) {
        // ESRCH: it has ended.
        let own = pids
            .into_iter()
            .filter(|pid| super::periodic::is_ours(*pid));
        own.for_each(|pid| drop(ptrace::kill(pid, signal)));
    }
}
