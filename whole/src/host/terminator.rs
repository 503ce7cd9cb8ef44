//! Ends the jobs when home is lost or ends the container, and dates back what they were writing.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use foldhash::HashSet;
use nix::poll::PollFlags;
use replica::{NodeId, Seq};
use sys::thread::lock;

use super::container::init::HANG_UP;
use super::files::Files;
use crate::shared::{clock, threads};

/// Time that jobs have after SIGHUP, as make needs it to remove its incomplete targets.
const HUNG_UP_WITHIN: Duration = Duration::from_secs(2);
/// Time in which the kernel has sent SIGKILL to all processes of a container. They cannot end while a call waits for home.
const KILLED_WITHIN: Duration = Duration::from_millis(200);

pub(super) struct Terminator {
    files: Arc<Files>,
    /// A pidfd of the container's init.
    init: OwnedFd,
    /// The files that jobs were writing when the container was killed, and the log's head then.
    killed: OnceLock<(Vec<NodeId>, Seq)>,
    dated_back: OnceLock<Vec<NodeId>>,
    hangup: Once,
}

impl Terminator {
    pub(super) fn new(files: &Arc<Files>, init: OwnedFd) -> Terminator {
        Terminator {
            files: Arc::clone(files),
            init,
            killed: OnceLock::new(),
            dated_back: OnceLock::new(),
            hangup: Once::new(),
        }
    }

    /// Returns the unfinished files that the container's processes have open, or those of one process `group`.
    pub(super) fn being_written(&self, group: Option<i32>) -> Vec<NodeId> {
        let open = self.files.processes.open_files(group).written;
        lock(&self.files.state)
            .replica
            .cut_files(|id, ino, _| open.contains(&id.0) || open.contains(&ino))
    }

    pub(super) fn date_back(&self, files: &[NodeId]) {
        self.files.with(|state| {
            let replica = &mut state.replica;
            files
                .iter()
                .for_each(|id| replica.date_back(*id, clock::now()));
        });
    }

    /// Whether the end of the container's processes has begun.
    pub(super) fn is_killing(&self) -> bool {
        self.killed.get().is_some()
    }

    fn await_end(&self, limit: Duration) {
        threads::poll([Some((self.init.as_fd(), PollFlags::POLLIN))], Some(limit));
    }

    /// Sends SIGKILL to all processes. Jobs get SIGHUP before, as they would under ssh.
    pub(super) fn kill(&self) {
        let (_, head) = self.killed.get_or_init(|| {
            let (has_jobs, head) = self
                .files
                .with(|state| (state.jobs > 0, state.replica.head()));
            // What a daemon holds open is finished when no job runs.
            match has_jobs {
                true => (self.being_written(None), head),
                false => (Vec::new(), Seq::MAX),
            }
        });
        // Only now, so that a thread that sees a leader's end finds the open files. ESRCH: the init has ended.
        let signal = |signal| _ = sys::pidfd::send_signal(self.init.as_fd(), signal);
        if *head != Seq::MAX {
            self.hangup.call_once(|| {
                self.files.with(|state| state.replica.note_hangup());
                signal(HANG_UP);
                self.await_end(HUNG_UP_WITHIN);
            });
        }
        signal(libc::SIGKILL);
    }

    /// Records that the init has ended. If somebody else has killed it, nobody has seen which files were open.
    pub(super) fn note_end(&self) {
        let has_jobs = lock(&self.files.state).jobs > 0;
        self.killed
            .get_or_init(|| (Vec::new(), if has_jobs { 0 } else { Seq::MAX }));
    }

    /// Waits for the end of the processes that have been [killed](Self::kill), and dates back their files. Returns those.
    pub(super) fn await_killed(&self) -> &[NodeId] {
        let Some((open, head)) = self.killed.get() else {
            return &[];
        };
        self.dated_back.get_or_init(|| {
            sys::pidfd::await_end(&[self.init.as_fd()]);
            let later = lock(&self.files.state)
                .replica
                .cut_files(|_, _, entry| entry > *head);
            let mut all = Vec::from_iter(HashSet::from_iter(later.iter().chain(open).copied()));
            self.files.with(|state| {
                all.retain(|id| state.replica.attr(*id).is_ok_and(|attr| attr.nlink > 0))
            });
            self.date_back(&all);
            all
        })
    }

    /// Dates back what a job may have been writing when its leader was killed. Returns those files.
    pub(super) fn date_back_after_kill(&self) -> Vec<NodeId> {
        // In this order, because the container's end finishes these files when it dates them back.
        let all = lock(&self.files.state).replica.cut_files(|_, _, _| true);
        if self.is_killing() {
            return self.await_killed().to_vec();
        }
        self.date_back(&all);
        all
    }

    /// Gives home up. The jobs are killed first: none may act on the errors that its calls get now.
    pub(super) fn lose_home(&self) {
        self.kill();
        self.await_end(KILLED_WITHIN);
        self.files.lose_home();
    }
}
