//! What the features of recovery use of their job.

use std::sync::Arc;

use node::api::job::Kept;

use crate::accounting::narrator::Narrator;
use crate::files::mapped_files::Mapped;
use crate::hosts::Host;
use crate::inbox::Inbox;
use crate::job::Job;
use crate::numbers::Numbers;
use crate::process::deputies::Deputies;

pub(super) struct Services {
    /// Whether the job has `--survive`.
    pub(super) survives: bool,
    /// Whether it has `--lock`.
    pub(super) is_locked: bool,
    /// Whether a lost guest waits for room at home, as under `--jobs`.
    pub(super) waits_for_room: bool,
    /// Whether a node daemon counts the recoveries.
    pub(super) has_daemon: bool,
    pub(super) deputies: Arc<Deputies>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) mapped: Arc<Mapped>,
    pub(super) narrator: Arc<Narrator>,
    /// Numbers for rounds of snapshots. A departure is a round, too, so the two have one sequence.
    pub(super) rounds: Arc<Numbers>,
}

impl Services {
    pub(super) fn of(job: &Job) -> Services {
        Services {
            survives: job.setup.survive,
            is_locked: job.setup.kept == Kept::Locked,
            waits_for_room: job.setup.jobs.is_some(),
            has_daemon: job.setup.cluster.is_some(),
            deputies: Arc::clone(&job.deputies),
            inbox: Arc::clone(&job.inbox),
            mapped: Arc::clone(&job.mapped),
            narrator: Arc::clone(&job.narrator),
            rounds: Arc::clone(&job.placements),
        }
    }

    pub(super) fn takes_snapshots_on(&self, host: &Host) -> bool {
        host.has_snapshots(self.survives)
    }
}
