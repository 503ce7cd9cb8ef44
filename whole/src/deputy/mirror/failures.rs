//! Changes that home cannot make. From the first of them on home destroys nothing that it had: the job may have relied
//! on that change, as `mv` relies on its copy. The host saves all changes that are left out.

use foldhash::HashSet;
use replica::{Change, Kind, NodeId, Place, Update};
use rustix::io::Errno;

use super::Mirror;
use super::status::Status;

#[derive(Default)]
pub(super) struct Failures {
    /// Whether a change has failed that is not withdrawn yet.
    has_any: bool,
    /// Files that home lacks, or has only a part of.
    damaged: HashSet<NodeId>,
    /// Names that do not lead to the file that the job has there.
    blocked: HashSet<Place>,
    /// The files that home has got since the first failure.
    later: HashSet<NodeId>,
    /// A file whose fsync has failed after it has returned.
    broken_promise: Option<NodeId>,
}

/// Why a change is left out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It is about a damaged file, which must not replace a sound one, or look finished. Or it follows a broken
    /// promise.
    Damage,
    /// It would destroy something, or needs a name that such a change would have freed.
    Caution,
}

impl Failures {
    pub(super) fn is_damaged(&self, id: NodeId) -> bool {
        self.damaged.contains(&id)
    }

    pub(super) fn note_created(&mut self, id: NodeId, kind: Kind) {
        // A directory may get older files.
        self.later
            .extend((self.has_any && kind != Kind::Directory).then_some(id));
    }
}

fn verb(change: &Change) -> &'static str {
    match change {
        Change::Create { .. } => "create",
        Change::Link { .. } => "link",
        Change::Remove { .. } => "remove",
        Change::Rename { .. } => "rename",
        Change::Mode { .. } | Change::Xattr { .. } => "change the attributes of",
        Change::Times { .. } => "set the times of",
        Change::Sync(_) | Change::PromisedSync(_) => "sync",
        _ => "write",
    }
}

impl Mirror {
    /// Whether a change has failed that is not withdrawn yet.
    pub(crate) fn has_unmade(&self) -> bool {
        self.failures.has_any
    }

    /// Says why the container has to end as if it had crashed in an fsync.
    pub(crate) fn broken_promise(&self) -> Option<String> {
        let path = self.path(self.failures.broken_promise?);
        Some(format!(
            "the job has gone on after an fsync of {}, which this machine then could not write",
            path.display()
        ))
    }

    /// Returns what keeps a change from being made, after an earlier one has failed.
    pub(super) fn must_wait(&self, change: &Change) -> Option<Obstacle> {
        let Failures {
            has_any,
            damaged,
            blocked,
            later,
            broken_promise,
        } = &self.failures;
        let (id, places) = (change.subject().filter(|_| *has_any)?, change.places());
        let size = self.known(id).map(|known| known.stamp.size);
        // The job gives up a file of its own that it could not complete.
        let is_given_up =
            matches!(change, Change::Remove { .. }) && id >= NodeId::FIRST_OF_HOST && size.is_ok();
        if broken_promise.is_some()
            || damaged.contains(&id) && !is_given_up
            || places.iter().any(|place| damaged.contains(&place.dir))
        {
            return Some(Obstacle::Damage);
        }
        let destroyed = match change {
            Change::Remove { .. } => Some(id).filter(|id| !damaged.contains(id)),
            Change::Rename {
                replaced,
                is_exchange: false,
                ..
            } => replaced.map(|file| file.node),
            Change::Truncate { size: at, .. }
            | Change::Write {
                offset: at,
                is_append: false,
                ..
            } => size.is_ok_and(|size| *at < size).then_some(id),
            Change::Punch { .. } => Some(id),
            _ => None,
        };
        let is_blocked = places.iter().any(|place| blocked.contains(*place));
        (is_blocked || destroyed.is_some_and(|id| !later.contains(&id)))
            .then_some(Obstacle::Caution)
    }

    /// Leaves a change out if it [must wait](Self::must_wait). Returns whether it has.
    pub(super) fn holds_back(&mut self, change: &Change) -> bool {
        match self.must_wait(change) {
            None => return false,
            Some(Obstacle::Damage) => self.leave_out(change),
            Some(Obstacle::Caution) => self.refuse(
                change,
                "an earlier change has failed, so home keeps what it has",
            ),
        }
        true
    }

    pub(super) fn fail(&mut self, change: &Change, errno: Errno) {
        let why = match errno {
            Errno::STALE => "it or its directory has been removed or replaced at home",
            _ => nix::errno::Errno::from_raw(errno.raw_os_error()).desc(),
        };
        self.refuse(change, why);
    }

    fn refuse(&mut self, change: &Change, why: &str) {
        let Some(id) = change.subject() else { return };
        let path = change
            .places()
            .first()
            .map_or_else(|| self.path(id), |place| self.path_at(place));
        self.conflicts.report(format!(
            "cannot {} {} as the job has done: {why}",
            verb(change),
            path.display()
        ));
        self.leave_out(change);
    }

    fn leave_out(&mut self, change: &Change) {
        let Some(id) = change.subject() else { return };
        if matches!(
            change,
            Change::Create { .. }
                | Change::Truncate { .. }
                | Change::Write { .. }
                | Change::Punch { .. }
        ) {
            self.failures.damaged.insert(id);
            self.cut(id);
        } else if let Change::Remove { file, .. }
        | Change::Rename {
            replaced: Some(file),
            ..
        } = change
        {
            // The replica logs no times for a file without a name.
            let written = self.unfinished.writer(file.node).map(Status::of);
            if let Some(Ok(status)) = written {
                self.updates
                    .push(Update::Spared(file.node, status.stamp.mtime));
            }
            self.finish_file(file.node);
        }
        if let Change::PromisedSync(_) = change {
            self.failures.broken_promise = Some(id);
        }
        self.failures.has_any = true;
        self.conflicts.differing.insert(id);
        self.updates.push(Update::Failed(id));
        for place in change.places() {
            self.failures.blocked.insert(place.clone());
            self.conflicts.differing_places.insert(place.clone());
        }
    }

    /// Has the replica give its failed changes up.
    pub(super) fn end_failures(&mut self) {
        let failures = std::mem::take(&mut self.failures);
        self.updates
            .extend(failures.has_any.then_some(Update::Withdrawn));
        failures
            .damaged
            .into_iter()
            .for_each(|id| self.unfinished.end(id));
    }
}
