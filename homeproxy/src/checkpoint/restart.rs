//! The command becomes the processes of a checkpoint when it has executed the first one's program.

use image::checkpoint::restart::{Resources, restart};
use image::checkpoint::schema::Checkpoint;
use image::process_state::resend_signals::resend;
use image::{ImageError, capture, deputy};
use node::api::job::HOME_NODE;
use sys::process::threads;
use sys::ptrace::{self, options};

use crate::checkpoint::reopen::Restarted;
use crate::tracer::{Result, Tracer, home_options};
use crate::user_message;

impl Tracer {
    /// Turns the command, which is stopped at its execve, into the processes of a checkpoint.
    pub(crate) fn restart(&mut self, pid: i32, restarted: Box<Restarted>) -> Result<()> {
        self.has_placed = true;
        // The process is about to get other descriptors.
        let stderr = user_message::standard_error(pid);
        let mut born = Vec::new();
        match self.remake(pid, *restarted, &mut born) {
            Ok((checkpoint, signals)) => self.resume_restarted(&checkpoint, &signals),
            Err(error) => {
                let text = format!("the checkpoint cannot be restarted: {error}");
                // Fails if nobody reads it.
                let _ = stderr.and_then(|to| user_message::write_to(&to, &text));
                born.into_iter().for_each(end);
                end(pid);
                self.ended(pid, libc::SIGKILL);
            }
        }
        Ok(())
    }

    /// Returns the checkpoint, and the signals for each of its processes. The files of `restarted` are closed
    /// then: a pipe must not have an end in the home proxy.
    fn remake(
        &mut self,
        pid: i32,
        mut restarted: Restarted,
        born: &mut Vec<i32>,
    ) -> Result<(Checkpoint, Vec<Vec<i32>>), ImageError> {
        let image = capture::after_exec(pid, &self.job.digests, false)?;
        // Without a stop at its end: nobody would resume a process that is killed half made.
        let options = home_options(&self.job) & !options::EXIT | options::EXITKILL;
        ptrace::set_options(pid, options)
            .map_err(ImageError::step("set the tracing options", pid))?;
        let deputy = deputy::deputise(pid, &image, None)?;
        let resources = Resources {
            file: &restarted.file,
            open: &restarted.open,
            mapped: &restarted.mapped,
            keeps_ids: self.job.setup.keeps_ids,
        };
        let signals = restart(pid, deputy, &mut restarted.checkpoint, &resources, born)?;
        Ok((restarted.checkpoint, signals))
    }

    fn resume_restarted(&mut self, checkpoint: &Checkpoint, signals: &[Vec<i32>]) {
        for (process, signals) in checkpoint.processes.iter().zip(signals) {
            let pid = process.image.pid;
            for thread in &process.image.threads {
                self.adopt(thread.tid, pid, None);
            }
            if pid != self.command {
                self.journal_birth(pid, process.kin.parent.unwrap_or(self.command), HOME_NODE);
            }
            self.job
                .accounts
                .restarted(&process.image, process.children_spent);
            self.job
                .journal
                .stays(pid, "it was restarted from a checkpoint");
            // ESRCH: killed meanwhile.
            let _ = resend(pid, signals);
        }
        let images = || checkpoint.processes.iter().map(|process| &process.image);
        for thread in images().flat_map(|image| &image.threads) {
            // ESRCH: killed meanwhile.
            let _ = ptrace::set_options(thread.tid, home_options(&self.job));
            let _ = self.resume_at_home(thread.tid, thread.unfinished);
        }
        let node = self.job.setup.node;
        for pid in images()
            .map(|image| image.pid)
            .filter(|_| node != HOME_NODE)
        {
            let host = self.job.hosts.ready(node);
            if let Err(why) = host.and_then(|host| self.migrate_out(pid, &host)) {
                self.job.journal.refused(pid, &why);
            }
        }
    }
}

/// Kills a process that is half made, and reaps it: the tracer does not know its threads yet.
fn end(pid: i32) {
    // ESRCH: it is not traced any more, and another process may have its pid.
    if ptrace::interrupt(pid).is_err() {
        return;
    }
    ptrace::kill_if_alive(pid);
    threads(pid)
        .into_iter()
        .filter(|tid| *tid != pid)
        .for_each(ptrace::reap);
    ptrace::reap(pid);
}
