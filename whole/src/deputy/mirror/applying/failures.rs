//! Changes that home cannot make. From a job's first one on home destroys nothing for that job: it may have relied on
//! that change, as `mv` relies on its copy. The host saves all changes that are left out.

use std::collections::BTreeSet;

use foldhash::{HashMap, HashSet};
use replica::{Author, Change, Kind, NodeId, Place, Update};
use rustix::io::Errno;

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::Status;

pub(crate) type Authors = BTreeSet<Author>;

/// The failures and conflicts of jobs that depend on each other. They are withdrawn when the last of those has ended.
#[derive(Default)]
pub(crate) struct Setback {
    authors: Authors,
    /// The number of [later](Failures::later) files when the first change has failed.
    pub(super) failed_at: Option<usize>,
    /// Files that home lacks, or has only a part of.
    pub(super) damaged: HashSet<NodeId>,
    /// Names that do not lead to the file that the job has there.
    blocked: HashSet<Place>,
    /// Files and names that differ from the job's.
    pub(crate) files: HashSet<NodeId>,
    pub(crate) places: HashSet<Place>,
}

#[derive(Default)]
pub(crate) struct Failures {
    /// No two have an author in common.
    setbacks: Vec<Setback>,
    /// The files that home has got since a failure, each with the number of those before it.
    later: HashMap<NodeId, usize>,
    /// A file whose fsync has failed after it has returned.
    broken_promise: Option<NodeId>,
}

/// Why a change is left out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// It is about a damaged file, which must not replace a sound one, or look finished. Or it follows a broken
    /// promise.
    Damage,
    /// It would destroy something, or needs a name that such a change would have freed.
    Caution,
}

impl Setback {
    fn has_damaged(&self, id: Option<NodeId>, places: &[&Place]) -> bool {
        let mut ids = places.iter().map(|place| place.dir).chain(id);
        ids.any(|id| self.damaged.contains(&id))
    }

    fn absorb(&mut self, other: Setback) {
        self.authors.extend(other.authors);
        self.failed_at = self.failed_at.into_iter().chain(other.failed_at).min();
        self.damaged.extend(other.damaged);
        self.blocked.extend(other.blocked);
        self.files.extend(other.files);
        self.places.extend(other.places);
    }
}

impl Failures {
    fn failed(&self) -> impl Iterator<Item = &Setback> {
        self.setbacks.iter().filter(|it| it.failed_at.is_some())
    }

    pub(super) fn is_damaged(&self, id: NodeId) -> bool {
        self.failed().any(|it| it.damaged.contains(&id))
    }

    pub(super) fn note_created(&mut self, id: NodeId, kind: Kind) {
        // A directory may get older files.
        if kind != Kind::Directory && self.failed().next().is_some() {
            self.later.insert(id, self.later.len());
        }
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        let records = |it: &Setback| it.files.len() + it.places.len();
        self.setbacks.iter().map(records).sum()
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
    /// Whether a change of a `job` has failed that is not withdrawn yet.
    pub(crate) fn has_unmade(&self, job: Author) -> bool {
        self.failures.failed().any(|it| it.authors.contains(&job))
    }

    /// Whether anything is left to [withdraw](Self::withdraw_failures).
    pub(crate) fn has_setbacks(&self) -> bool {
        !self.failures.setbacks.is_empty()
    }

    /// Records that the present change leaves a file and these `places` otherwise than the job has them. Returns the
    /// setback of its authors, which takes in all others about the same files.
    pub(crate) fn note_difference(
        &mut self,
        id: Option<NodeId>,
        places: &[&Place],
    ) -> &mut Setback {
        let (all, authors) = (&mut self.failures.setbacks, &self.conflicts.authors);
        let is_related = |it: &mut Setback| {
            !it.authors.is_disjoint(authors)
                || it.has_damaged(id, places)
                || id.is_some_and(|id| it.files.contains(&id))
                || places.iter().any(|place| it.places.contains(*place))
        };
        let mut related = all.extract_if(.., is_related);
        let mut own = related.next().unwrap_or_default();
        related.for_each(|other| own.absorb(other));
        own.authors.extend(authors);
        own.files.extend(id);
        own.places.extend(places.iter().copied().cloned());
        all.push_mut(own)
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
        let failures = &self.failures;
        failures.failed().next()?;
        let (id, places) = (change.subject()?, change.places());
        let size = self.known(id).map(|known| known.stamp.size);
        // The job gives up a file of its own that it could not complete.
        let is_given_up =
            matches!(change, Change::Remove { .. }) && id >= NodeId::FIRST_OF_HOST && size.is_ok();
        let needed = (!is_given_up).then_some(id);
        if failures.broken_promise.is_some()
            || failures.failed().any(|it| it.has_damaged(needed, &places))
        {
            return Some(Obstacle::Damage);
        }
        let destroyed = match change {
            Change::Remove { .. } => Some(id).filter(|id| !failures.is_damaged(*id)),
            Change::Rename {
                replaced,
                is_exchange: false,
                ..
            } => replaced.map(|file| file.node),
            // A conflict copy has nothing of home's own.
            _ if self.conflicts.is_resending(id) => None,
            Change::Truncate { size: at, .. }
            | Change::Write {
                offset: at,
                is_append: false,
                ..
            } => size.is_ok_and(|size| *at < size).then_some(id),
            Change::Punch { .. } => Some(id),
            _ => None,
        };
        let forbids = |it: &Setback| {
            let is_older = |id| failures.later.get(&id).copied() < it.failed_at;
            places.iter().any(|place| it.blocked.contains(*place))
                || destroyed.is_some_and(is_older)
                    && !it.authors.is_disjoint(&self.conflicts.authors)
        };
        failures.failed().any(forbids).then_some(Obstacle::Caution)
    }

    /// Leaves a change out if it [must wait](Self::must_wait). Returns whether it has.
    pub(super) fn holds_back(&mut self, change: &Change) -> bool {
        match self.must_wait(change) {
            None => return false,
            // Its authors have been told of the cause.
            Some(Obstacle::Damage)
                if self
                    .conflicts
                    .authors
                    .iter()
                    .all(|job| self.has_unmade(*job)) =>
            {
                self.leave_out(change)
            }
            Some(Obstacle::Damage) => self.refuse(
                change,
                "it depends on another job's change, which has failed",
            ),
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

    pub(super) fn leave_out(&mut self, change: &Change) {
        let Some(id) = change.subject() else { return };
        let (places, later) = (change.places(), self.failures.later.len());
        let own = self.note_difference(Some(id), &places);
        own.failed_at.get_or_insert(later);
        own.blocked.extend(places.into_iter().cloned());
        if matches!(
            change,
            Change::Create { .. }
                | Change::Truncate { .. }
                | Change::Write { .. }
                | Change::Punch { .. }
        ) {
            own.damaged.insert(id);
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
        self.updates.push(Update::Failed(id));
    }

    /// Has the replica give up the failed changes in which no `running` job has a part. Returns all that is over with
    /// them as one setback.
    pub(super) fn end_setbacks(&mut self, running: &Authors) -> Setback {
        let (mut ended, all) = (Setback::default(), &mut self.failures.setbacks);
        (all.extract_if(.., |it| it.authors.is_disjoint(running))).for_each(|it| ended.absorb(it));
        if all.is_empty() {
            self.failures.later.clear();
        }
        if ended.failed_at.is_some() {
            let retained = Vec::from_iter(all.iter().flat_map(|it| &it.files).copied());
            let parts = retained
                .chunks(4096)
                .map(|ids| Update::Retained(ids.to_vec()));
            self.updates.extend(parts.chain([Update::Withdrawn]));
        }
        ended.damaged.iter().for_each(|id| self.unfinished.end(*id));
        ended
    }
}
