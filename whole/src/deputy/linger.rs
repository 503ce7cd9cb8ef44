//! The end of a container: it waits for further jobs, and then for its last changes and bytes.

use std::time::{Duration, Instant};

use protocol::contact::REPORTED_AFTER;
use sys::thread::lock;

use super::parts::Deputy;
use super::state::State;
use crate::shared::stream;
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
            let mut state = self.wait(|state| state.is_idle() || state.container.is_ending);
            let (last_job, linger) = (state.jobs.last, state.container.linger);
            state.container.idle_since = Some(Instant::now());
            state.streams.forget_ended();
            drop(state);
            lock(&self.mirror).close_files();
            let is_over = |state: &State| {
                state.jobs.last != last_job
                    || state.container.is_ending
                    || state.container.is_closing
            };
            let mut state = self.wait_within(linger, is_over);
            let since = Instant::now();
            while state
                .streams
                .open
                .values()
                .any(|stream| stream.queued_bytes() > 0)
                && since.elapsed() < LAST_BYTES_AWAITED
                && !is_over(&state)
                && !state.is_lost()
            {
                drop(state);
                state = self.wait_within(LOOK_EVERY, is_over);
            }
            state.container.idle_since = None;
            if state.jobs.last == last_job || state.container.is_ending || state.is_lost() {
                state.container.is_ending |= !state.is_lost();
                return;
            }
        }
    }

    /// Ends the container, and waits until the last changes are made and the last jobs are told.
    pub(super) fn end(&self) {
        let told = Instant::now();
        let state = lock(&self.state);
        // A detached job outlives this deputy.
        let goes_on = state.jobs.record.is_some() && state.jobs.has_processes();
        drop(state);
        if !goes_on {
            self.host.send(&ToHost::Ping);
            self.host.send(&ToHost::End);
        }
        drop(self.wait_within(REPORTED_AFTER, |state| state.link.silence.is_some()));
        let mut applied = None;
        let mut has_progress = |state: &State| {
            !state.is_lost()
                && !state.link.is_silent_since(told)
                && applied.replace(state.log.applied) != Some(state.log.applied)
        };
        while has_progress(&self.wait_within(END_WITHIN, |state| state.link.is_silent_since(told)))
        {
        }
        self.lose("it does not end its container".to_owned());
        drop(
            self.state
                .wait(&self.changed, None, |state| state.container.clients == 0),
        );
        let streams = lock(&self.state).streams.all();
        stream::await_last_bytes(&streams, LAST_BYTES_WITHIN);
        // A batch that is being applied leaves no file that looks finished.
        std::mem::forget((lock(&self.batch), lock(&self.mirror)));
    }
}
