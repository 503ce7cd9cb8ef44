//! Keeps the jobs' work when things fail: it kills them when home is lost, dates back what they were writing, and saves what home lacks.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use nix::poll::PollFlags;
use replica::salvage::Salvage;
use replica::{NodeId, Seq, SpoolId, Unmade};
use sys::thread::lock;

use super::files::Files;
use super::processes::Processes;
use super::spool::Spool;
use crate::saved::{self, Saved, Shelf};
use crate::wire::ToHome;
use crate::{clock, threads};

/// Time in which the kernel has sent SIGKILL to all processes of a container. They cannot end while a call waits for home.
const KILLED_WITHIN: Duration = Duration::from_millis(200);
/// An idle container saves its changes when home has confirmed none for so long: the host may go down before home is back.
const SAVED_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Keeper {
    files: Arc<Files>,
    pub(super) shelf: Shelf,
    /// A pidfd of the container's init.
    init: OwnedFd,
    pub(super) processes: OnceLock<Arc<Processes>>,
    /// The files that jobs were writing when the container was killed, and the log's head then.
    killed: OnceLock<(Vec<NodeId>, Seq)>,
    dated_back: OnceLock<Vec<NodeId>>,
    /// Failed changes that the replica has given up, and that are not saved yet.
    failed: Mutex<Vec<Snapshot>>,
    /// What has been saved in case home does not come back. It is locked while any changes are saved.
    provisional: Mutex<Option<Saved>>,
}

/// A salvage with the spools that it needs.
struct Snapshot(Salvage, HashMap<SpoolId, Arc<Spool>>);

impl Keeper {
    pub(super) fn new(files: &Arc<Files>, shelf: Shelf, init: OwnedFd) -> Keeper {
        Keeper {
            files: Arc::clone(files),
            shelf,
            init,
            processes: OnceLock::new(),
            killed: OnceLock::new(),
            dated_back: OnceLock::new(),
            failed: Mutex::default(),
            provisional: Mutex::default(),
        }
    }

    /// Returns the unfinished files that the container's processes have open, or those of one process `group`.
    pub(super) fn being_written(&self, group: Option<i32>) -> Vec<NodeId> {
        let open = self.processes.get().map(|all| all.open_for_writing(group));
        let open = open.unwrap_or_default();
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

    /// Sends SIGKILL to all processes.
    pub(super) fn kill(&self) {
        self.killed.get_or_init(|| {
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
        let _ = sys::pidfd::send_signal(self.init.as_fd(), libc::SIGKILL);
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
            let all = Vec::from_iter(HashSet::from_iter(later.iter().chain(open).copied()));
            self.date_back(&all);
            all
        })
    }

    /// Dates back what a job may have been writing when its leader was killed. Returns those files.
    pub(super) fn date_back_after_kill(&self) -> Vec<NodeId> {
        // In this order, because the container's end finishes these files when it dates them back.
        let all = lock(&self.files.state).replica.cut_files(|_, _, _| true);
        if self.killed.get().is_some() {
            return self.await_killed().to_vec();
        }
        self.date_back(&all);
        all
    }

    /// Gives home up. The jobs are killed first: none may act on the errors that its calls get now.
    pub(super) fn lose_home(&self) {
        self.kill();
        let end = [Some((self.init.as_fd(), PollFlags::POLLIN))];
        threads::poll(end, Some(KILLED_WITHIN));
        self.files.lose_home();
    }

    fn snapshot(&self, unmade: Unmade) -> Snapshot {
        let state = lock(&self.files.state);
        let salvage = state.replica.salvage(unmade);
        let ids = salvage.outcomes.iter().filter_map(|(_, spool)| *spool);
        let spools = ids.filter_map(|id| Some((id, Arc::clone(state.spools.get(&id)?))));
        let spools = spools.collect();
        Snapshot(salvage, spools)
    }

    fn write(&self, Snapshot(salvage, spools): &Snapshot) -> io::Result<Option<Saved>> {
        let read = |id, buffer: &mut [u8], offset| {
            let spool = spools.get(&id).ok_or(io::ErrorKind::NotFound)?;
            spool.read(buffer, offset)
        };
        let add = || self.shelf.add(|file| saved::write(file, salvage, read));
        (!salvage.is_empty()).then(add).transpose()
    }

    /// Takes over the failed changes, which the replica is about to give up.
    pub(super) fn take_failed(&self) {
        let snapshot = self.snapshot(Unmade::Failed);
        lock(&self.failed).push(snapshot);
    }

    /// Saves the changes that have been [taken over](Self::take_failed), and tells home.
    pub(super) fn save_failed(&self) {
        let _turn = lock(&self.provisional);
        let failed = std::mem::take(&mut *lock(&self.failed));
        for snapshot in failed {
            self.tell_saved(self.write(&snapshot).err().map(|error| error.to_string()));
        }
    }

    pub(super) fn tell_saved(&self, failure: Option<String>) {
        self.files.home.send(&ToHome::Saved {
            has_any: !self.shelf.take().is_empty(),
            failure,
        });
    }

    /// Saves all that home lacks at the container's end.
    pub(super) fn save_rest(&self) {
        // In this order, so that one of the two has a change that is withdrawn meanwhile.
        let rest = self.snapshot(Unmade::Unconfirmed);
        self.save_failed();
        let mut provisional = lock(&self.provisional);
        match self.write(&rest) {
            Ok(_) => provisional.take().into_iter().for_each(Saved::remove),
            Err(error) => self.tell_saved(Some(error.to_string())),
        }
    }

    /// Returns when home has the changes of an idle container, which end with entry `after`, or is lost.
    pub(super) fn secure(&self, after: Seq) {
        while let Some(has_progressed) = self.files.await_progress(after, SAVED_AFTER) {
            let mut provisional = lock(&self.provisional);
            if !has_progressed && provisional.is_none() && self.killed.get().is_none() {
                // After a failure the container's end tries again.
                *provisional = self
                    .write(&self.snapshot(Unmade::Unconfirmed))
                    .ok()
                    .flatten();
                if provisional.is_none() {
                    return;
                }
            }
        }
        let mut provisional = lock(&self.provisional);
        if !lock(&self.files.state).is_lost {
            provisional.take().into_iter().for_each(Saved::remove);
        }
    }
}
