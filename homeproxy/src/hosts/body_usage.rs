//! CPU time and memory of the bodies on a host, which are asked for when a tool or the scheduler wants to know.
//!
//! A stopped host does not answer, and its lane cannot be given up. So a thread of its own asks, at
//! most one for each host, and the caller waits for that thread only for a limited time.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use protocol::messages::cpus::CpuQuestion;
use protocol::messages::procfs::{BodyFile, Doing, Question};
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::body_queries::Inspector;
use crate::usage::Usage;

const OVERDUE_AFTER: Duration = Duration::from_secs(3);

/// Resource usage of the bodies on one host.
#[derive(Default)]
pub(crate) struct Bodies {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Whether a thread is asking, and since when the host owes an answer.
    is_asking: bool,
    owed_since: Option<Instant>,
    /// When it has last ended.
    answered: Option<Instant>,
    /// Figures by pid at home.
    known: HashMap<i32, Usage>,
    /// Those that [`Bodies::take_new`] has not returned.
    new: HashMap<i32, Usage>,
    /// The runnable threads of those that have several.
    runnable: HashMap<i32, u32>,
}

impl Bodies {
    /// Waits for the host's answer, at most until `until`. For bodies without an answer by then the
    /// previous figures are returned.
    pub(crate) fn wait(&self, until: Instant) -> HashMap<i32, Usage> {
        let state = lock(&self.state);
        let left = until.saturating_duration_since(Instant::now());
        let waited = self
            .changed
            .wait_timeout_while(state, left, |state| state.is_asking);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.known.clone()
    }

    /// Whether the host has left a question unanswered for long.
    pub(crate) fn are_overdue(&self) -> bool {
        lock(&self.state)
            .owed_since
            .is_some_and(|since| since.elapsed() > OVERDUE_AFTER)
    }

    /// Whether nobody is asking, and the last answer has this `age` or more.
    pub(crate) fn are_older(&self, age: Duration) -> bool {
        let state = lock(&self.state);
        !state.is_asking && state.answered.is_none_or(|at| at.elapsed() >= age)
    }

    /// Returns the figures of a body, if they have arrived since the last call.
    pub(crate) fn take_new(&self, pid: i32) -> Option<Usage> {
        lock(&self.state).new.remove(&pid)
    }

    /// Starts to ask the host behind `inspector` about these bodies, given in order, unless it is
    /// being asked already.
    pub(crate) fn ask(self: &Arc<Self>, inspector: &Arc<Inspector>, pids: Vec<i32>) {
        {
            let mut state = lock(&self.state);
            if state.is_asking {
                return;
            }
            state.is_asking = true;
            state.owed_since.get_or_insert_with(Instant::now);
            state.known.retain(|pid, _| pids.binary_search(pid).is_ok());
        }
        let (bodies, inspector) = (Arc::clone(self), Arc::clone(inspector));
        let started = sys::thread::spawn("body-usage", SMALL_STACK_BYTES, move || {
            let known = usages(&inspector, &pids);
            lock(&bodies.state)
                .owed_since
                .take_if(|_| !known.is_empty() || pids.is_empty());
            lock(&bodies.state).known = known;
            bodies.count_runnable(&inspector);
            bodies.finish();
        });
        if let Err(error) = started {
            tracing::warn!("no thread to ask a host for its guests' resource usage: {error}");
            self.finish();
        }
    }

    /// Returns how many threads of a body were runnable, if it has several.
    pub(crate) fn runnable(&self, pid: i32) -> Option<u32> {
        lock(&self.state).runnable.get(&pid).copied()
    }

    fn count_runnable(&self, inspector: &Inspector) {
        let threaded = |(pid, usage): (&i32, &Usage)| (usage.threads > 1).then_some(*pid);
        let pids = Vec::from_iter(lock(&self.state).known.iter().filter_map(threaded));
        let ask = || inspector.ask_about_cpus(&CpuQuestion::Runnable(pids.clone()));
        let counts: Vec<u32> = (!pids.is_empty()).then(ask).flatten().unwrap_or_default();
        lock(&self.state).runnable = pids.into_iter().zip(counts).collect();
    }

    fn finish(&self) {
        let mut state = lock(&self.state);
        (state.is_asking, state.new) = (false, state.known.clone());
        state.answered = Some(Instant::now());
        self.changed.notify_all();
    }
}

fn usages(inspector: &Inspector, pids: &[i32]) -> HashMap<i32, Usage> {
    let question = |pid: &i32| Question {
        tid: *pid,
        of_thread: false,
        file: BodyFile::Stat,
        doing: Doing::Text,
        position: 0,
        bytes: 0,
    };
    let answers = inspector.ask_all(&Vec::from_iter(pids.iter().map(question)));
    let all = pids.iter().zip(answers);
    all.filter_map(|(pid, answer)| Some((*pid, Usage::of(&String::from_utf8_lossy(&answer?.1))?)))
        .collect()
}
