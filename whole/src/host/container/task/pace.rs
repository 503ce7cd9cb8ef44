//! Finds a task that waits, or that computes for too long. Either may be waiting for an answer to what it holds back.

use std::time::{Duration, Instant};

use node::api::task::Dropped;
use sys::proc_text::{self, stat};

use crate::shared::transaction::WRITTEN_BYTES_MAX;

const SAMPLE_EVERY: Duration = Duration::from_millis(25);
/// The time for which a task may wait. It earns that again by computing for so many times as long.
const WAITING_MAX: Duration = Duration::from_millis(250);
const COMPUTING_FOR_WAITING: u32 = 4;
/// Where the kernel has a thread wait for the replica, or for the supervisor.
const OWN_WAITS: [&str; 2] = ["request_wait_answer", "seccomp"];

pub(super) struct Pace {
    sampled: Instant,
    waited: Duration,
    /// The rest of the time for which it may compute with effects.
    patience: Duration,
}

/// Checks that a task which has `written` so many bytes can be committed.
pub(super) fn check_size(written: u64) -> Result<(), Dropped> {
    let why = || Dropped::by_rule(format!("it writes more than {WRITTEN_BYTES_MAX} bytes"));
    (written <= WRITTEN_BYTES_MAX).then_some(()).ok_or_else(why)
}

/// Whether a sleeping thread waits for the replica or the supervisor, or has woken since. `read` returns its files.
fn is_served(mut read: impl FnMut(&str) -> String) -> bool {
    // `wchan` is 0 while the thread is on a run queue. A read of `syscall` waits until it has left that, or runs.
    let look = |_| match read("wchan") {
        place if place != "0" => Some(OWN_WAITS.iter().any(|own| place.contains(own))),
        _ => (read("syscall") == "running\n").then_some(true),
    };
    (0..3).find_map(look).unwrap_or(false)
}

/// Returns the state of a thread, unless it waits for something that the task has asked for.
fn activity(thread: i32) -> Option<char> {
    let state = stat::field(thread, stat::Field::State)?;
    let read = |name: &str| proc_text::read(format!("/proc/{thread}/{name}")).unwrap_or_default();
    (matches!(state, 'R' | 'D') || state == 'S' && is_served(read)).then_some(state)
}

impl Pace {
    pub(super) fn new(patience: Duration) -> Pace {
        Pace {
            sampled: Instant::now(),
            waited: Duration::ZERO,
            patience,
        }
    }

    /// Returns the time until the next sample, in whole milliseconds.
    pub(super) fn until_sample(&self) -> Duration {
        let passed = self.sampled.elapsed().as_millis() as u64;
        SAMPLE_EVERY.saturating_sub(Duration::from_millis(passed))
    }

    /// Looks at all threads of a task, which has `written` so many bytes.
    pub(super) fn sample(&mut self, written: u64, has_effects: bool) -> Result<(), Dropped> {
        self.sampled = Instant::now();
        let is_of_task = |pid: &i32| *pid != 1 && *pid != std::process::id().cast_signed();
        let processes =
            Vec::from_iter(proc_text::numbers_in("/proc".to_owned())?.filter(is_of_task));
        // The youngest are the likeliest to compute.
        let mut threads = processes.into_iter().rev().flat_map(sys::process::threads);
        match threads.find_map(activity) {
            Some('R') => {
                self.waited = (self.waited).saturating_sub(SAMPLE_EVERY / COMPUTING_FOR_WAITING);
                self.patience =
                    (self.patience).saturating_sub(SAMPLE_EVERY * u32::from(has_effects));
            }
            Some(_) => {}
            None => self.waited += SAMPLE_EVERY,
        }
        if self.waited > WAITING_MAX {
            return Err(Dropped::by_rule("it waits, or leaves a process behind"));
        } else if self.patience.is_zero() {
            return Err(Dropped::by_chance("it runs for much longer than its like"));
        }
        check_size(written)
    }
}

#[test]
fn a_thread_on_a_run_queue_is_not_taken_for_one_that_waits() {
    let cases = ["0,running\n", "0,74,seccomp", "0,35,nanosleep", "0,,0,,0,"];
    let served = cases.map(|case| {
        let mut answers = case.split(',');
        is_served(|_| answers.next().unwrap().to_owned())
    });
    assert_eq!(served, [true, true, false, false]);
}
