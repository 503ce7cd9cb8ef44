//! Threads that are kept for further work: to start and end one costs more than most work takes.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};

use sys::thread::lock;

/// Stack of the runtime's background threads, in bytes.
pub(crate) const STACK_BYTES: usize = 128 * 1024;
/// Most threads of one kind that wait for work.
const IDLE_MAX: usize = 8;

type Work = Box<dyn FnOnce() + Send>;

/// Threads of one kind. Another one is started when all are busy.
#[derive(Clone)]
pub(crate) struct Helpers {
    name: &'static str,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Work>,
    /// Each wakes one idle thread.
    idle: Vec<Sender<()>>,
}

impl Helpers {
    /// `name` is that of the threads.
    pub(crate) fn new(name: &'static str) -> Helpers {
        Helpers {
            name,
            state: Arc::default(),
        }
    }

    /// Runs `work` on another thread, at once. If no thread can be started, it waits for a busy one.
    pub(crate) fn run(&self, work: Work) {
        let mut state = lock(&self.state);
        state.queue.push_back(work);
        let idle = state.idle.pop();
        drop(state);
        if idle.is_some_and(|thread| thread.send(()).is_ok()) {
            return;
        }
        let own = self.clone();
        if let Err(error) = sys::thread::spawn(self.name, STACK_BYTES, move || own.work()) {
            tracing::error!("cannot start another thread ({}): {error}", self.name);
        }
    }

    fn work(&self) {
        let (wake, woken) = mpsc::channel();
        loop {
            let mut state = lock(&self.state);
            if let Some(work) = state.queue.pop_front() {
                drop(state);
                work();
            } else if state.idle.len() < IDLE_MAX {
                state.idle.push(wake.clone());
                drop(state);
                // Cannot fail: this thread has a sender.
                let _ = woken.recv();
            } else {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn tasks_that_wait_for_each_other_all_run_and_few_threads_stay() {
        const TASKS: usize = 3 * IDLE_MAX;
        let helpers = Helpers::new("test");
        for _ in 0..20 {
            let all = Arc::new(Barrier::new(TASKS + 1));
            for _ in 0..TASKS {
                let all = Arc::clone(&all);
                helpers.run(Box::new(move || _ = all.wait()));
            }
            all.wait();
        }
        // Each thread has a reference.
        while Arc::strong_count(&helpers.state) > IDLE_MAX + 1 {
            std::thread::yield_now();
        }
        assert_eq!(lock(&helpers.state).idle.len(), IDLE_MAX);
    }
}
