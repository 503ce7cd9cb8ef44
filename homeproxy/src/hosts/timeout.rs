//! Timeouts for what a host has to do. They guard against one that answers and does not do it, so no outage may let one expire.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use sys::thread::lock;

/// When some host of this job was last in doubt.
static DOUBTED: Mutex<Option<Instant>> = Mutex::new(None);

/// Lets all timeouts begin again.
pub(crate) fn restart_all() {
    *lock(&DOUBTED) = Some(Instant::now());
}

/// Returns what is left of a `timeout` that has run `since` then. It has to be longer than it takes to notice an outage.
pub(crate) fn left(since: Instant, timeout: Duration) -> Duration {
    timeout.saturating_sub(
        lock(&DOUBTED)
            .map_or(since, |doubted| doubted.max(since))
            .elapsed(),
    )
}

/// Calls `wait` with what is left of a `timeout`, until it returns something.
pub(crate) fn within<T>(
    timeout: Duration,
    mut wait: impl FnMut(Duration) -> Option<T>,
) -> Option<T> {
    let since = Instant::now();
    std::iter::repeat_with(|| left(since, timeout))
        .take_while(|left| !left.is_zero())
        .find_map(&mut wait)
}
