//! Waiting for home to apply the log: before output crosses, a lock is lowered, or an fsync returns.

use std::sync::Arc;
use std::time::Duration;

use replica::{Lock, NodeId, Replica, Seq};
use sys::thread::lock;

use super::shared_memory::Pass;
use super::{Files, Parked, State};
use crate::shared::clock;
use crate::shared::wire::ToHome;

impl Files {
    /// Has the log sent up to entry `seq` without delay.
    pub(super) fn want(&self, state: &mut State, seq: Seq) -> Seq {
        if seq > state.wanted {
            state.wanted = seq;
            self.upload_due.notify_one();
        }
        seq
    }

    /// Returns the entry that home has to apply before it may learn of the present state, and has that sent.
    pub(crate) fn barrier(&self) -> Seq {
        self.reconcile_shared_memory(Pass::Upper);
        self.mappings.write_back();
        self.with(|state| {
            let seq = state.replica.barrier();
            self.want(state, seq)
        })
    }

    /// Returns the entry that home has to apply before anybody may hear from a job.
    pub(crate) fn promised(&self) -> Seq {
        lock(&self.state).replica.promised()
    }

    /// Lets the job's changes of `/dev/shm` enter the log, and tells home of those that cannot.
    pub(crate) fn reconcile_shared_memory(&self, pass: Pass) {
        if let Some(layers) = &mut *lock(&self.shared_memory) {
            layers.reconcile(pass);
            if pass == Pass::Contents && !layers.problems.is_empty() {
                self.home.send(&ToHome::Problems(
                    std::mem::take(&mut layers.problems).into_iter().collect(),
                ));
            }
        }
    }

    /// Has home lower a lock, behind all changes that have been made.
    pub(crate) fn unlock(&self, id: NodeId, lock: Lock) {
        self.with(|state| {
            state
                .replica
                .unlock(id, lock)
                .map(|seq| self.want(state, seq))
        });
    }

    /// Calls `done` when home has a file on its disk, or at once if its file system has none, or that is promised.
    pub(crate) fn sync(self: &Arc<Self>, id: NodeId, done: Parked) {
        let done: Parked = Box::new(move |files, answer| {
            let has_failed = lock(&files.state).replica.has_failed(id);
            done(files, if has_failed { Err(libc::EIO) } else { answer })
        });
        // A broken promise would end the other jobs, too.
        let may_promise = !self.actors.are_several();
        let now = self.with(|state| {
            if state.is_lost {
                return Some((done, Err(libc::EIO)));
            } else if state.replica.is_alone()
                || state
                    .replica
                    .volume(id)
                    .is_ok_and(|volume| volume.is_in_memory)
                || may_promise && state.replica.promise_sync(id)
            {
                return Some((done, Ok(())));
            }
            match state.replica.sync(id) {
                Ok(seq) if !state.is_past(seq) => {
                    self.want(state, seq);
                    state.syncs.push((seq, self.park(done)));
                    None
                }
                _ => Some((done, Ok(()))),
            }
        });
        now.into_iter()
            .for_each(|(done, answer)| done(self, answer));
    }

    /// Home has applied the next batch, and with it the log up to `seq`.
    pub(crate) fn acknowledge(self: &Arc<Self>, seq: Seq) {
        let mut state = lock(&self.state);
        state.acknowledged = seq.clamp(state.acknowledged, state.replica.sent());
        if let Some(sent) = state.batches.pop_front() {
            state.window.end(sent, clock::elapsed());
        }
        let done = Vec::from_iter(state.syncs.extract_if(.., |(wanted, _)| *wanted <= seq));
        drop(state);
        self.acknowledged.notify_all();
        self.upload_due.notify_one();
        done.into_iter().for_each(|(_, call)| call(self, Ok(())));
    }

    /// Waits until home has applied the log up to the entry that `entry` returns, unless home is away.
    pub(crate) fn await_home(&self, entry: impl FnOnce(&mut Replica) -> Seq) {
        let seq = self.want_entry(entry);
        drop(
            self.state
                .wait(&self.acknowledged, |state| state.is_past(seq)),
        );
    }

    fn want_entry(&self, entry: impl FnOnce(&mut Replica) -> Seq) -> Seq {
        self.with(|state| {
            let seq = entry(&mut state.replica);
            self.want(state, seq)
        })
    }

    /// As [`await_home`](Self::await_home), but also for a home that is away: nothing else makes room here.
    pub(super) fn await_relief(&self, entry: impl FnOnce(&mut Replica) -> Seq) {
        let seq = self.want_entry(entry);
        drop(self.state.wait(&self.acknowledged, |state| {
            state.acknowledged >= seq || state.is_lost
        }));
    }

    /// Waits until home has applied entry `seq`, or is lost. After the time `limit` it returns whether home has been
    /// heard instead.
    pub(crate) fn await_progress(&self, seq: Seq, limit: Duration) -> Option<bool> {
        let is_over = |state: &State| state.is_past(seq);
        let before = lock(&self.state).heard;
        let state = self.state.wait_within(&self.acknowledged, limit, is_over);
        (!is_over(&state)).then_some(state.heard > before)
    }
}
