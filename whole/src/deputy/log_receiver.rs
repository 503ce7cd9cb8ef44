//! The thread that receives the host's log, has the mirror apply it, and acknowledges it.

use std::sync::Arc;
use std::time::Duration;

use protocol::{LaneError, Receiver, Sender};
use replica::{ANYBODY, Change};
use sys::thread::lock;

use super::answers::{QUEUED_BYTES_MAX, in_turns};
use super::mirror::turns::Turns;
use super::mirror::{Mirror, applying::log};
use super::network::traffic;
use super::parts::Deputy;
use crate::shared::wire::{self, Batch, ToHost};

/// How long the control lane is read after the log's lane has closed. The ends of jobs and their last output may still
/// be on it.
const LAST_MESSAGES_WITHIN: Duration = Duration::from_secs(60);

/// The deputy's mirror, whose [mtimes](Mirror::take_mtimes) are sent after each turn.
struct Reporting<'a>(&'a Deputy);

impl Turns for Reporting<'_> {
    fn turn<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        let mut mirror = lock(&self.0.mirror);
        let result = act(&mut mirror);
        for update in mirror.take_mtimes() {
            self.0.host.send(&ToHost::Update(update));
        }
        result
    }
}

/// Applies the log until its lane ends.
pub(super) fn apply_log(deputy: &Arc<Deputy>, (_sender, mut receiver): (Sender, Receiver)) {
    loop {
        let batches = match wire::receive::<Batch>(&mut receiver) {
            Ok(batches) => batches,
            Err(error) => {
                if !matches!(error, LaneError::Refused(_)) {
                    drop(deputy.wait_within(LAST_MESSAGES_WITHIN, |_| false));
                }
                return deputy.lose(error.to_string());
            }
        };
        for Batch {
            mut changes,
            reached,
        } in batches
        {
            let state = lock(&deputy.state);
            for change in &mut changes {
                if let Change::By(authors) = change
                    && authors
                        .iter()
                        .any(|job| *job == ANYBODY || *job > state.jobs.last)
                {
                    *authors = state
                        .jobs
                        .unfinished()
                        .into_iter()
                        .chain([ANYBODY])
                        .collect();
                }
            }
            drop(state);
            deputy.host.drain_to(4 * QUEUED_BYTES_MAX);
            let first = changes.iter().find(|it| !matches!(it, Change::By(_)));
            let synced = first.and_then(Change::synced).map(|id| {
                let file = deputy.with_mirror(|mirror| mirror.open_to_sync(id))?;
                file.map_or(Ok(()), rustix::fs::fsync)
            });
            let batch = lock(&deputy.batch);
            if let Some(result) = synced {
                lock(&deputy.mirror).note_synced(result);
            }
            let reached = in_turns(deputy, |_| {
                log::apply(&mut Reporting(deputy), changes, reached, |_| Ok(()))
            });
            let (problems, excess, broken) = deputy.with_mirror(|mirror| {
                (
                    mirror.take_problems(),
                    mirror.excess(),
                    mirror.broken_promise(),
                )
            });
            drop(batch);
            if let Some(why) = broken {
                lock(&deputy.state).jobs.blame(&problems);
                return deputy.lose(why);
            }
            traffic::advance(deputy, reached);
            deputy.shadows.advance(reached);
            deputy.change(|state| {
                state.log.applied = state.log.applied.max(reached);
                state.jobs.blame(&problems);
            });
            // Only now, because the container may end at once.
            deputy.host.send(&ToHost::Acknowledged(reached));
            if let Some(why) = excess {
                return deputy.lose(why);
            }
        }
    }
}
