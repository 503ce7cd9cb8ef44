//! What the running processes of an executable show about a new one, before any of them has ended.
//!
//! A first build starts many compilers at once, and as many drivers that only wait for them. They are told apart by the
//! oldest of each kind: it computes, or it sleeps. Waiting for that costs nothing, since the others would share its core.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use sys::proc_text::stat::{self, Field};

use super::program_usage::mapped_bytes;
use crate::accounting::profile::cpu_time_us;

/// CPU time from which a process counts as computing, in microseconds.
const COMPUTES_US: u64 = 20_000;
/// Longest wait for that, and the interval at which the process is checked.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// The cores that the job may use at home.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The other processes of a job that run some executable.
pub(super) struct Peers {
    /// The one that began first at home.
    oldest: Option<i32>,
    /// Whether one runs on a host.
    is_any_away: bool,
}

impl Peers {
    /// Of processes that are given by the order of their start, their pid, and whether they run on a host.
    pub(super) fn of(all: impl Iterator<Item = (u64, i32, bool)>) -> Peers {
        let mut all = Vec::from_iter(all);
        all.sort_unstable();
        let at_home = all.iter().find(|(_, _, is_away)| !is_away);
        Peers {
            oldest: at_home.map(|(_, pid, _)| *pid),
            is_any_away: all.iter().any(|(_, _, is_away)| *is_away),
        }
    }

    /// Waits until it is clear whether they compute. If so, returns the size of the files that one has mapped. There is no
    /// wait while their `count` leaves a core free.
    pub(super) fn await_evidence(&self, count: usize) -> Option<u64> {
        if self.is_any_away {
            // The job has accepted the cost of copying them.
            return Some(0);
        }
        let (oldest, since) = (self.oldest?, Instant::now());
        while cpu_time_us(oldest) < COMPUTES_US {
            // `D`: it pages its code in. `t`: it stops for the tracer, as at its own execve.
            let is_active = matches!(stat::field(oldest, Field::State), Some('R' | 'D' | 't'));
            if !is_active || count < *CORES || since.elapsed() > EVIDENCE_TIMEOUT {
                return None;
            }
            std::thread::sleep(CHECK_EVERY);
        }
        Some(mapped_bytes(oldest))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test ends at the first failure")]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the evidence of a script that has used at least `least_us` of CPU time, and has many peers.
    fn evidence(script: &str, least_us: u64) -> Option<u64> {
        let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let pid = child.id().cast_signed();
        while cpu_time_us(pid) < least_us {
            std::thread::sleep(CHECK_EVERY);
        }
        let found = Peers::of([(0, pid, false)].into_iter()).await_evidence(usize::MAX);
        child.kill().and_then(|()| child.wait()).unwrap();
        found
    }

    #[test]
    fn only_a_peer_that_computes_is_evidence() {
        assert!(evidence("while :; do :; done", COMPUTES_US).unwrap() > 0);
        assert_eq!(evidence("exec sleep 100", 0), None);
        assert_eq!(Peers::of([].into_iter()).await_evidence(0), None);
    }
}
