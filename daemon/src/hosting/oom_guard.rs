//! Where running out of memory kills a whole cgroup (`memory.oom.group`, as under Kubernetes), the daemon kills the largest
//! guest a moment earlier. That is what the kernel does elsewhere, and the other guests go on.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::resources::cgroup::{Bound, Cgroups};
use node::supervisor_process;

use crate::Daemon;

/// Room that must be left: the daemon needs some milliseconds to notice.
const MARGIN_BYTES: u64 = 64 << 20;
/// Fastest growth of memory that is expected, in bytes a second.
const GROWTH: f64 = 8e9;
/// Least and most time between two checks. The latter is also the time in which a killed guest frees its memory.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Returns at once if the kernel kills single processes here.
pub(crate) fn run(daemon: &Daemon) {
    let cgroups = Cgroups::own();
    while cgroups.are_killed_whole() {
        let pause = pause(&cgroups.bounds()).unwrap_or_else(|| {
            kill_largest(daemon);
            PAUSE_MAX
        });
        std::thread::sleep(pause);
    }
}

/// Returns for how long the memory cannot run out; `None`: it is about to.
fn pause(bounds: &[Bound]) -> Option<Duration> {
    let spare =
        |bound: &Bound| (bound.limit - MARGIN_BYTES.min(bound.limit / 16)).checked_sub(bound.used);
    let least = bounds
        .iter()
        .try_fold(u64::MAX, |least, bound| Some(least.min(spare(bound)?)))?;
    Some(Duration::from_secs_f64(least as f64 / GROWTH).clamp(PAUSE_MIN, PAUSE_MAX))
}

fn kill_largest(daemon: &Daemon) {
    let resident_pages = |pid: &u32| Some(sys::proc_text::pages(pid.cast_signed())?.resident);
    let runtimes = supervisor_process::of_node(&daemon.me.to_string());
    let guests = runtimes
        .iter()
        .flat_map(|runtime| supervisor_process::guests(runtime.pid));
    if let Some(pid) = guests.max_by_key(resident_pages) {
        daemon.event(&format!(
            "guest {pid} is killed: this node's cgroup is out of memory"
        ));
        // ESRCH: it has ended.
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_come_more_often_as_the_tightest_limit_nears() {
        let at = |used_mib: u64| {
            let bound = |limit_mib: u64| Bound {
                limit: limit_mib << 20,
                used: used_mib << 20,
            };
            pause(&[bound(8192), bound(4096)]).map(|pause| pause.as_millis())
        };
        assert_eq!(
            [0, 3500, 4030, 4033].map(at),
            [Some(250), Some(69), Some(4), None]
        );
        assert_eq!(pause(&[]), Some(PAUSE_MAX));
    }
}
