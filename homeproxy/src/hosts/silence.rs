//! Notices that a host is gone to which something was sent.
//!
//! The kernel ends a connection after [`SILENCE_MAX`]; but it counts from the first message that is
//! not acknowledged, so that a message to a host that has just died would delay the news.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use protocol::SILENCE_MAX;
use sys::thread::lock;

/// Longest delay of a look that is due to a busy machine.
const OVERSLEPT: Duration = Duration::from_secs(2);

/// Whether something was sent to a host since its silence was looked at.
#[derive(Default)]
pub(crate) struct Sent {
    is_new: Mutex<bool>,
    changed: Condvar,
    /// The host was silent for too long.
    is_over: AtomicBool,
}

impl Sent {
    /// Something was sent, or the host is lost.
    pub(crate) fn notify(&self) {
        *lock(&self.is_new) = true;
        self.changed.notify_one();
    }

    /// The host was silent for too long.
    pub(crate) fn give_up(&self) {
        self.is_over.store(true, Ordering::SeqCst);
    }

    /// Whether the lanes were closed because the host was silent.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    fn wait(&self) {
        let is_new = lock(&self.is_new);
        let waited = self.changed.wait_while(is_new, |is_new| !*is_new);
        *waited.unwrap_or_else(PoisonError::into_inner) = false;
    }

    /// Waits until the host has not acknowledged for [`SILENCE_MAX`] what was sent, or is lost. Returns
    /// whether it was silent. `unanswered_for` tells for how long something has not been acknowledged.
    pub(crate) fn await_silence(
        &self,
        unanswered_for: impl Fn() -> Option<Duration>,
        is_lost: impl Fn() -> bool,
    ) -> bool {
        loop {
            self.wait();
            while let Some(silence) = unanswered_for() {
                if silence >= SILENCE_MAX + OVERSLEPT {
                    // This process has not run meanwhile, so the host could not connect again. The lane has a limit of its own.
                    break;
                }
                if silence >= SILENCE_MAX {
                    self.give_up();
                    return true;
                }
                std::thread::sleep(SILENCE_MAX - silence);
            }
            if is_lost() {
                return false;
            }
        }
    }
}
