//! Errors of the tracer. Only the end of a thread excuses one: after any other, its process would stay stopped or continue half changed.

use image::process_state::fatal_signals;
use sys::ptrace;

use super::resume::Resume;
use super::{Result, Tracer};
use crate::user_message;

impl Tracer {
    /// Runs a `task` about thread `tid`, and [checks](Self::check) its result.
    pub(super) fn attempt(
        &mut self,
        tid: i32,
        what: &str,
        task: impl FnOnce(&mut Tracer) -> Result<()>,
    ) {
        let result = task(self);
        self.check(tid, what, result);
    }

    /// Kills the process of thread `tid` after an error, and tells its user `what` the tracer has tried.
    pub(super) fn check(&mut self, tid: i32, what: &str, result: Result<()>) {
        let Err(error) = result else {
            return;
        };
        // ESRCH: killed meanwhile; its end is reported next. Its files in `/proc` then fail in other ways.
        if error.raw_os_error() == Some(libc::ESRCH) || fatal_signals::is_dying(tid) {
            return tracing::debug!("thread {tid}: {what}: {error}");
        }
        if !self.tracees.contains_key(&tid) && !self.early.contains_key(&tid) {
            return tracing::warn!("thread {tid}, which is not of the job: {what}: {error}");
        }
        let pid = self.process_of(tid);
        let text = format!("process {pid} has ended: homenode-homeproxy could not {what}: {error}");
        user_message::write(pid, &text);
        ptrace::kill_if_alive(pid);
        // SIGKILL does not end the stop of a process that is exiting already. ESRCH: it has.
        let _ = self.resume(tid, Resume::Run);
    }
}
