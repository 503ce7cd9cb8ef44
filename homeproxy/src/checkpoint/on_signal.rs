//! `--checkpoint-on`: a signal from outside saves the job and kills it, and the job never sees that signal.

use std::sync::Arc;

use sys::ptrace;
use sys::thread::{STACK_BYTES, lock};

use super::Saver;
use crate::user_message;

impl Saver {
    /// Begins the checkpoint, unless it is under way, for `signal` to process `pid`. If it fails, the process gets its signal.
    pub(super) fn save_on_signal(self: &Arc<Saver>, pid: i32, signal: i32) {
        let mut trigger = lock(&self.signalled);
        if let Some(pids) = &mut *trigger {
            return pids.extend((!pids.contains(&pid)).then_some(pid));
        }
        *trigger = Some(vec![pid]);
        drop(trigger);
        let own = Arc::clone(self);
        let save = move || save(&own).unwrap_or_else(|why| give_up(&own, signal, &why));
        if let Err(error) = sys::thread::spawn("checkpoint-on", STACK_BYTES, save) {
            give_up(self, signal, &error.to_string());
        }
    }
}

fn save(saver: &Saver) -> Result<(), String> {
    let Some(wanted) = &saver.wanted else {
        return Ok(());
    };
    let (pid, file) = (saver.command, &wanted.file);
    if let Some(held) = saver.save(pid, file.as_ref(), true)? {
        user_message::write(
            pid,
            &format!("the job is saved and killed; continue it with: mosexec --restart {file}"),
        );
        held.kill();
    }
    Ok(())
}

fn give_up(saver: &Saver, signal: i32, why: &str) {
    let text = format!("no checkpoint: {why}; the job gets signal {signal} instead");
    user_message::write(saver.command, &text);
    if let Some(pids) = std::mem::take(&mut *lock(&saver.signalled)) {
        // ESRCH: it has ended.
        let own = pids
            .into_iter()
            .filter(|pid| super::periodic::is_ours(*pid));
        own.for_each(|pid| drop(ptrace::kill(pid, signal)));
    }
}
