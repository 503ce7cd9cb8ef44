//! Samples the processes at home, so that they keep their timeouts and their limits of CPU time.
//!
//! The kernel wakes a traced thread even for a signal that it ignores. That ends calls such as epoll_wait, and afterwards nothing shows how long
//! they had waited. So such waits are [observed](image::interrupted_calls::observed_waits) beforehand: just before a parent gets SIGCHLD, and
//! periodically for the signals that come unannounced, such as SIGWINCH.

use std::time::{Duration, Instant};

use foldhash::HashMap;
use image::process_state::rlimits;
use nix::time::ClockId;

use super::{Step, Tracer};
use crate::process::kin;

/// Most time by which an unannounced signal prolongs a wait.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// With hundreds of threads the interval grows, so that sampling takes at most this fraction of a core.
const SHARE: u32 = 100;
/// Most threads of a parent that are examined for each child.
const THREADS_MAX: usize = 64;

fn own_time() -> Duration {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.map_or(Duration::ZERO, Duration::from)
}

impl Tracer {
    /// Prepares for reaping a `child`, whereupon the kernel drops its CPU time and signals its parent.
    pub(super) fn before_reaping(&mut self, child: i32) {
        if self.processes.get(child).is_some() {
            self.job.ledger.sample_cpu_time(child);
            self.observe_waits(kin::parent(child), THREADS_MAX);
        }
    }

    /// Observes the processes whose CPU time has changed since the sample `before`, and plans the next one.
    pub(super) fn sample(&mut self, before: &HashMap<i32, Duration>) {
        let began = own_time();
        let at_home = self
            .processes
            .pids()
            .filter(|pid| self.deputy(*pid).is_none());
        let now = HashMap::from_iter(at_home.map(|pid| (pid, sys::process::cpu_time(pid))));
        for (pid, used) in now
            .iter()
            .filter(|(pid, used)| before.get(pid) != Some(used))
        {
            self.observe_waits(*pid, usize::MAX);
            let elsewhere = Duration::from_nanos(self.job.accounts.elsewhere(*pid).total_ns());
            // ESRCH: killed meanwhile.
            if let Ok(Some(info)) = rlimits::enforce_at_home(*pid, *used, elsewhere)
                && let Some(process) = self.processes.get_mut(*pid)
            {
                process.kept_details.insert(libc::SIGXCPU, info);
            }
        }
        let next = Step::of(self.command, move |tracer| {
            tracer.sample(&now);
            Ok(())
        });
        self.agenda.surely_at(
            Instant::now() + SAMPLE_EVERY.max(own_time().saturating_sub(began) * SHARE),
            next,
        );
    }

    fn observe_waits(&mut self, pid: i32, threads_max: usize) {
        if self.deputy(pid).is_none() {
            for tid in self.processes.threads_of(pid).into_iter().take(threads_max) {
                self.shortenings.observe(tid);
            }
        }
    }
}
