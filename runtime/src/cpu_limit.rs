//! Samples the CPU time of guests, and of the runtime itself. SIGXCPU would be no reliable warning: a program can block it.

use std::collections::HashMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use protocol::messages::control::ToHome;
use reasons::Reason;

use crate::background::STACK_BYTES;
use crate::host_limits::RESERVE;
use crate::inbox::Order;
use crate::supervisor::Supervisor;

const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// Samples' worth of CPU time that a guest may still use until it has stopped.
const SAMPLES_TO_STOP: u32 = 30;

/// Starts the thread that does so, if this node limits CPU time.
pub(crate) fn watch(supervisor: &Arc<Supervisor>) -> std::io::Result<()> {
    let Some(seconds) = supervisor.settings.limits.cpu_s() else {
        return Ok(());
    };
    let supervisor = Arc::clone(supervisor);
    sys::thread::spawn("cpu-limit", STACK_BYTES, move || {
        sample(&supervisor, Duration::from_secs(seconds))
    })
    .map(drop)
}

fn used_by(pid: i32) -> Duration {
    let time = clock_getcpuclockid(Pid::from_raw(pid)).and_then(clock_gettime);
    time.map_or(Duration::ZERO, Duration::from)
}

/// Whether a process has to leave that has `used` this much, and that much at the sample `before`.
fn is_near(limit: Duration, before: Duration, used: Duration) -> bool {
    let margin =
        (used.saturating_sub(before) * SAMPLES_TO_STOP).clamp(limit / RESERVE as u32, limit / 2);
    used >= limit - margin
}

fn sample(supervisor: &Supervisor, limit: Duration) {
    let reason = Reason::HostLimit(format!("{} s of CPU time (ulimit -t)", limit.as_secs()));
    // The last sample of each body, and the answer that it waits for.
    let (mut last, mut is_closing) = (
        HashMap::<_, (Duration, Option<mpsc::Receiver<_>>)>::new(),
        false,
    );
    loop {
        std::thread::sleep(SAMPLE_EVERY);
        // The runtime needs time of its own to send all guests home.
        if !is_closing && used_by(0) >= limit / 4 * 3 {
            is_closing = true;
            supervisor.home.tell(&ToHome::Closing);
        }
        let mut earlier = std::mem::take(&mut last);
        for process in supervisor.threads.processes() {
            let ((before, mut asked), used) = (
                earlier.remove(&process.outer).unwrap_or_default(),
                used_by(process.outer.raw()),
            );
            asked.take_if(|answer| !matches!(answer.try_recv(), Err(mpsc::TryRecvError::Empty)));
            if asked.is_none() && !process.is_leaving() && is_near(limit, before, used) {
                let (decided, answer) = mpsc::channel();
                supervisor.inbox.send(Order::GoHome {
                    body: process.body,
                    reason: reason.clone(),
                    decided,
                });
                asked = Some(answer);
            }
            last.insert(process.outer, (used, asked));
        }
    }
}

#[test]
fn a_process_with_many_threads_leaves_earlier() {
    let near = |cores: u32, seconds| {
        let used = Duration::from_secs(seconds);
        is_near(Duration::from_secs(600), used - SAMPLE_EVERY * cores, used)
    };
    assert_eq!(
        [near(1, 539), near(1, 540), near(64, 400), near(64, 410)],
        [false, true, false, true]
    );
}
