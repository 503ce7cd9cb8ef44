//! A barrier in a host's log: a guest is about to read the descriptors or threads of another in `/proc`.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use protocol::fault_injection::pause_point;

use super::replay;
use crate::hosts::Host;
use crate::job::Job;

/// Time after which the log's thread has a deputy catch up itself: the request of its host may be behind the barrier.
const LANE_WITHIN: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_micros(100);

/// Waits until the deputies of `host` have made the calls that it has answered, as far as they can: one that is stopped, or waits in
/// a call, would not have made them natively.
pub(super) fn wait(job: &Job, host: &Arc<Host>) {
    let since = Instant::now();
    while !host.is_lost() {
        let mut is_any_behind = false;
        for leader in job.deputies.leaders_at(host) {
            let deputy = &leader.deputy;
            if !deputy.replay().has_call()
                || leader.is_stopped.load(SeqCst)
                || deputy.recovery().is_frozen()
            {
                continue;
            }
            // In this order: a thread that stops being idle in order to catch up is under way by then.
            let threads = job.deputies.threads_of(deputy);
            let idle = threads.iter().find(|thread| replay::is_idle(thread));
            pause_point("slow-replay", 5);
            is_any_behind |= idle.is_some() || deputy.replay().is_under_way();
            if let Some(idle) = idle.filter(|_| since.elapsed() > LANE_WITHIN) {
                replay::make_calls(job, idle);
            }
        }
        if !is_any_behind {
            return;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}
