//! Order between the lanes of a host: one lane waits until home has processed so many messages of another.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use sys::thread::lock;

/// Interval at which a waiting lane checks whether its thread still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of messages that home has processed.
#[derive(Default)]
pub(crate) struct MessageCount(Mutex<State>);

#[derive(Default)]
struct State {
    count: u64,
    /// The count for which each thread waits. Each is woken by itself: otherwise every message would wake all lanes of a large host.
    waiting: Vec<(u64, Arc<Condvar>)>,
}

impl MessageCount {
    /// Counts `more` messages.
    pub(crate) fn add(&self, more: u64) {
        let due = {
            let State { count, waiting } = &mut *lock(&self.0);
            *count += more;
            Vec::from_iter(waiting.extract_if(.., |(awaited, _)| awaited <= count))
        };
        due.iter().for_each(|(_, reached)| reached.notify_one());
    }

    /// How many messages have been processed.
    pub(crate) fn count(&self) -> u64 {
        lock(&self.0).count
    }

    /// Waits until `count` messages have been processed. Returns `false` if that takes longer than
    /// [`CHECK_INTERVAL`].
    pub(crate) fn wait(&self, count: u64) -> bool {
        self.wait_for(count, CHECK_INTERVAL)
    }

    /// The same, for at most `longest`.
    pub(crate) fn wait_for(&self, count: u64, longest: Duration) -> bool {
        let mut state = lock(&self.0);
        if state.count < count {
            let reached = Arc::new(Condvar::new());
            state.waiting.push((count, Arc::clone(&reached)));
            let waited = reached.wait_timeout_while(state, longest, |state| state.count < count);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state
                .waiting
                .retain(|(_, other)| !Arc::ptr_eq(other, &reached));
        }
        state.count >= count
    }
}

#[test]
fn a_message_wakes_only_the_threads_that_have_waited_for_it() {
    let messages = &MessageCount::default();
    let waiting = || lock(&messages.0).waiting.len();
    assert!(!messages.wait_for(1, Duration::ZERO));
    std::thread::scope(|scope| {
        let wait = |count| scope.spawn(move || messages.wait_for(count, Duration::MAX));
        let [early, late] = [2, 3].map(wait);
        while waiting() < 2 {
            std::thread::yield_now();
        }
        messages.add(2);
        assert_eq!((early.join().ok(), waiting()), (Some(true), 1));
        messages.add(2);
        assert_eq!((late.join().ok(), waiting()), (Some(true), 0));
    });
}
