//! The end of a container: it waits for further jobs, and then for its last changes and bytes.

use std::time::{Duration, Instant};

use protocol::contact::REPORTED_AFTER;
use sys::thread::lock;

use super::Deputy;
use super::state::State;
use crate::shared::stream::{self};
use crate::shared::threads;
use crate::shared::wire::ToHost;

/// How long a host may take to end an idle container. It copies what jobs have written into its cache.
const END_WITHIN: Duration = Duration::from_secs(60);

/// How long the peers of connections may take for their last bytes: before an idle container ends, and afterwards.
const LAST_BYTES_AWAITED: Duration = Duration::from_mins(15);

const LAST_BYTES_WITHIN: Duration = Duration::from_secs(10);

const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Deputy {
    /// Returns when the container has been idle for long enough, is told to end, or is lost. No job starts afterwards.
    pub(super) fn linger(&self) {
        loop {
            let mut state = self.wait(|state| state.is_idle() || state.is_ending);
            let (last_job, linger) = (state.last_job, state.linger);
            state.idle_since = Some(Instant::now());
            state.streams.retain(|_, stream| !stream.has_ended());
            drop(state);
            lock(&self.mirror).close_files();
            let is_over =
                |state: &State| state.last_job != last_job || state.is_ending || state.is_closing;
            let mut state = self.wait_within(linger, is_over);
            let since = Instant::now();
            while state
                .streams
                .values()
                .any(|stream| stream.queued_bytes() > 0)
                && since.elapsed() < LAST_BYTES_AWAITED
                && !is_over(&state)
                && state.lost.is_none()
            {
                drop(state);
                state = self.wait_within(LOOK_EVERY, is_over);
            }
            state.idle_since = None;
            if state.last_job == last_job || state.is_ending || state.lost.is_some() {
                // A loss is no end on purpose: tasks start again after it.
                state.is_ending |= state.lost.is_none();
                return;
            }
        }
    }

    /// Ends the container, and waits until the last changes are made and the last jobs are told.
    pub(super) fn end(&self) {
        let told = Instant::now();
        let state = lock(&self.state);
        // A detached job outlives this deputy.
        let goes_on = state.record.is_some() && state.has_processes();
        drop(state);
        if !goes_on {
            self.host.send(&ToHost::Ping);
            self.host.send(&ToHost::End);
        }
        drop(self.wait_within(REPORTED_AFTER, |state| state.silence.is_some()));
        let mut applied = None;
        let mut has_progress = |state: &State| {
            state.lost.is_none()
                && !state.is_silent_since(told)
                && applied.replace(state.applied) != Some(state.applied)
        };
        while has_progress(&self.wait_within(END_WITHIN, |state| state.is_silent_since(told))) {}
        self.lose("it does not end its container".to_owned());
        drop(threads::wait(&self.changed, &self.state, |state| {
            state.clients == 0
        }));
        let streams = Vec::from_iter(lock(&self.state).streams.values().cloned());
        stream::await_last_bytes(&streams, LAST_BYTES_WITHIN);
        // A batch that is being applied leaves no file that looks finished.
        std::mem::forget((lock(&self.batch), lock(&self.mirror)));
    }
}
