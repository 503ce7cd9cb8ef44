//! A process that has come home resumes when home's [monotonic clock](crate::process::guest_clock) has caught up with its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::clocks::DRIFT_MAX;
use node::host_timeout::shown;

use crate::shared_files::attachers::Attached;
use crate::signals::REQUESTS_TO_END;
use crate::signals::pending::set::bit;
use crate::tracer::{HeldThread, Question, Step, Tracer};

/// Interval at which a pausing process is checked for signals.
const CHECK_EVERY: Duration = Duration::from_millis(100);

impl Tracer {
    /// Resumes the `threads` of the restored process `pid` after a `pause`. `joined`: the shared objects that it maps.
    pub(super) fn resume_after_pause(
        &mut self,
        pid: i32,
        pause: Duration,
        threads: Vec<HeldThread>,
        joined: Vec<u64>,
    ) {
        if pause > DRIFT_MAX {
            self.job.narrator.warn(&format!(
                "process {pid} pauses for {}: its monotonic clock has run on while this machine slept. `kill -CONT {pid}` resumes it now, \
                 and sets that clock back",
                shown(pause)
            ));
        }
        self.resume_at(pid, Instant::now() + pause, threads, joined);
    }

    fn resume_at(&mut self, pid: i32, when: Instant, threads: Vec<HeldThread>, joined: Vec<u64>) {
        let now = Instant::now();
        if now < when && !is_roused(pid) {
            let check = Step::of(pid, move |tracer| {
                if tracer.processes.get(pid).is_some() {
                    tracer.resume_at(pid, when, threads, joined);
                }
                Ok(())
            });
            return self.agenda.surely_at(when.min(now + CHECK_EVERY), check);
        }
        for thread in threads {
            if joined.is_empty() {
                self.attempt(thread.tid, "resume it", |tracer| {
                    tracer.resume_call(thread.tid, thread.rest)
                });
            } else {
                let _settling = Arc::clone(&self.job.mapped.shared.settling);
                self.ask(Question::Attached(
                    thread,
                    Attached::Objects {
                        numbers: joined.clone(),
                        _settling,
                    },
                ));
            }
        }
    }
}

/// Whether the user has told process `pid` to end, or to continue.
fn is_roused(pid: i32) -> bool {
    let pending = sys::proc_text::set_field(&sys::proc_text::status(pid), "ShdPnd:").unwrap_or(0);
    REQUESTS_TO_END
        .into_iter()
        .chain([libc::SIGCONT])
        .any(|signal| pending & bit(signal) != 0)
}
