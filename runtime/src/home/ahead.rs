//! Lanes that are opened before they are needed. To open one takes three round trips.

use std::sync::{Arc, Mutex};

use sys::thread::{lock, spawn};

use crate::background::STACK_BYTES;

/// Lanes that are kept ready: one thread that starts others needs one in each round trip.
const READY_MIN: usize = 4;
/// The number doubles up to this whenever the last one is taken.
const READY_MAX: usize = 16;

pub(super) struct Ahead<T> {
    state: Mutex<State<T>>,
}

struct State<T> {
    ready: Vec<T>,
    /// How many are to be ready, and how many threads are opening one for that.
    wanted: usize,
    coming: usize,
}

impl<T: Send + 'static> Ahead<T> {
    pub(super) fn new() -> Arc<Ahead<T>> {
        let state = State {
            ready: Vec::new(),
            wanted: READY_MIN,
            coming: 0,
        };
        Arc::new(Ahead {
            state: state.into(),
        })
    }

    /// Takes a lane if one is ready, and has threads `open` the next ones.
    pub(super) fn take(
        self: &Arc<Self>,
        open: impl Fn() -> Option<T> + Clone + Send + 'static,
    ) -> Option<T> {
        let mut state = lock(&self.state);
        let taken = state.ready.pop();
        if taken.is_some() && state.ready.is_empty() {
            state.wanted = READY_MAX.min(2 * state.wanted);
        }
        for _ in state.ready.len() + state.coming..state.wanted {
            let (own, open) = (Arc::clone(self), open.clone());
            let started = spawn("lane-ahead", STACK_BYTES, move || {
                let lane = open();
                let mut state = lock(&own.state);
                state.ready.extend(lane);
                state.coming -= 1;
            });
            state.coming += usize::from(started.is_ok());
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn each_lane_that_is_taken_is_replaced() {
        let (ahead, count) = (Ahead::new(), Arc::new(AtomicUsize::new(0)));
        let counted = Arc::clone(&count);
        let open = move || Some(counted.fetch_add(1, SeqCst));
        // Lanes that a job needs before any is ready do not raise their number.
        (0..3).for_each(|_| assert_eq!(ahead.take(|| None), None));
        while lock(&ahead.state).coming > 0 {
            std::thread::yield_now();
        }
        assert_eq!(ahead.take(open.clone()), None);
        for taken in 0..20 {
            while lock(&ahead.state).coming > 0 {
                std::thread::yield_now();
            }
            assert_eq!(count.load(SeqCst), READY_MIN + taken);
            assert!(ahead.take(open.clone()).is_some());
        }
    }
}
