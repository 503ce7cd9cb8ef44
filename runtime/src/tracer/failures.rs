//! Errors of the tracer. Only the end of a thread excuses one: after any other, its body would stay stopped or continue half changed.

use image::process_state::fatal_signals;
use reasons::Reason;

use super::{Result, Tracer};
use crate::guest::phase::Phase;
use crate::host_tid::HostTid;

impl Tracer {
    /// Gives up the body of thread `outer` after an error. Home tells its user `what` the tracer has tried.
    pub(super) fn check(&mut self, outer: HostTid, what: &str, result: Result<()>) {
        let Err(error) = result else {
            return;
        };
        // ESRCH: killed meanwhile; its end is reported next. Its files in `/proc` then fail in other ways.
        if error.raw_os_error() == Some(libc::ESRCH) || fatal_signals::is_dying(outer.raw()) {
            return tracing::debug!("thread {outer}: {what}: {error}");
        }
        let Some(thread) = self.thread(outer) else {
            return tracing::error!("thread {outer}, which is no guest's: {what}: {error}");
        };
        let process = &thread.process;
        if let Some(body) = self.bodies.get_mut(&process.pid) {
            body.enter(Phase::Retired);
        }
        let reason = Reason::Failed(format!("homenode-runtime could not {what}: {error}"));
        self.supervisor.home.tell_cannot(process.body, reason);
    }
}
