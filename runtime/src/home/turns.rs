//! Limits the handshakes with home that are under way.

use std::sync::{Condvar, Mutex, PoisonError};

use sys::thread::lock;

/// Home refuses more than 64 of one address.
const OPENING_MAX: usize = 48;

#[derive(Default)]
pub(super) struct Turns {
    opening: Mutex<usize>,
    opened: Condvar,
}

impl Turns {
    /// Calls `open` as soon as there are few enough handshakes.
    pub(super) fn take<R>(&self, open: impl FnOnce() -> R) -> R {
        let opening = self
            .opened
            .wait_while(lock(&self.opening), |count| *count >= OPENING_MAX);
        *opening.unwrap_or_else(PoisonError::into_inner) += 1;
        let opened = open();
        *lock(&self.opening) -= 1;
        self.opened.notify_one();
        opened
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn handshakes_wait_for_their_turn() {
        let (turns, now, most) = (Turns::default(), AtomicUsize::new(0), AtomicUsize::new(0));
        let open = || {
            most.fetch_max(now.fetch_add(1, SeqCst) + 1, SeqCst);
            while most.load(SeqCst) < OPENING_MAX {
                std::thread::yield_now();
            }
            now.fetch_sub(1, SeqCst);
        };
        std::thread::scope(|scope| {
            for _ in 0..2 * OPENING_MAX {
                scope.spawn(|| turns.take(open));
            }
        });
        assert_eq!(most.load(SeqCst), OPENING_MAX);
    }
}
