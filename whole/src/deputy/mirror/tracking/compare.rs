//! Compares a name or a file with what the replica has been told, and tells it the difference.

use replica::event::Action;
use replica::{Found, Kind, Name, NodeId, Place, Update};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::mounts;
use crate::deputy::mirror::record::status::{Identity, Status};

impl Mirror {
    /// Returns the file that has a name now, and tells the replica if that is news.
    pub(crate) fn observe(&mut self, place: &Place) -> Result<Option<NodeId>> {
        // An invalidation would detach the container's own mount.
        if let Some(id) = self
            .entry(place)
            .flatten()
            .filter(|_| self.is_of_container(place))
        {
            return Ok(Some(id));
        }
        let status = self.status_at(place)?;
        let former = self.entry(place);
        let id = self.take_in(place, status.as_ref());
        if former != Some(id) {
            let found = id
                .zip(status)
                .map(|(id, status)| self.describe(id, &status))
                .transpose()?;
            self.tell(place.dir, vec![(place.name.clone(), found)], false);
        }
        Ok(id)
    }

    /// As [`observe`](Self::observe), and tells the replica in any case.
    pub(crate) fn announce(&mut self, place: &Place) -> Result<()> {
        let entry = self.examine(place)?;
        self.tell(place.dir, vec![(place.name.clone(), entry)], false);
        Ok(())
    }

    /// Returns a name's file for a listing.
    pub(crate) fn examine(&mut self, place: &Place) -> Result<Option<Found>> {
        let status = self.status_at(place)?;
        let id = self.take_in(place, status.as_ref());
        id.zip(status)
            .map(|(id, status)| self.describe(id, &status))
            .transpose()
    }

    pub(crate) fn tell(
        &mut self,
        dir: NodeId,
        entries: Vec<(Name, Option<Found>)>,
        is_complete: bool,
    ) {
        self.updates.push(Update::Entries {
            dir,
            entries,
            is_complete,
        });
    }

    /// Records what a name has been found to be.
    pub(crate) fn take_in(&mut self, place: &Place, status: Option<&Status>) -> Option<NodeId> {
        let former = self.entry(place).flatten();
        let id = status.map(|status| {
            let same = former.filter(|id| {
                self.known(*id)
                    .is_ok_and(|known| known.identity == status.identity)
            });
            let known = same.or_else(|| self.by_identity.get(&status.identity).copied());
            known.unwrap_or_else(|| self.add(None, status))
        });
        let is_news = self.entry(place).is_some_and(|former| former != id);
        if is_news {
            self.find_name(place, [former, id]);
        }
        // Of several names this one is known to lead to the file.
        let is_other_name = |id| self.place(id).is_ok_and(|last| last != *place);
        if self.entry(place) != Some(id) || id.is_some_and(is_other_name) {
            self.set_entry(place, id);
        }
        if let Some((id, status)) = id.zip(status) {
            self.compare(id, status);
            if is_news {
                self.note_fresh(id);
            }
        }
        id
    }

    /// Tells the replica if home has changed a file.
    pub(crate) fn compare(&mut self, id: NodeId, status: &Status) {
        let Some(known) = self
            .nodes
            .get_mut(&id)
            .filter(|known| (known.stamp, known.mode) != (status.stamp, status.mode))
        else {
            return;
        };
        let former = std::mem::replace(&mut known.stamp, status.stamp);
        let has_new_mode = std::mem::replace(&mut known.mode, status.mode) != status.mode;
        if status.has_aliases() {
            self.audits.add(id);
        }
        if self.applying.is_changing(id) {
            return;
        }
        known.epoch = known.epoch.wrapping_add(1);
        if !self.doubts.is_empty() && self.doubts.remove(&id).is_some() {
            // Only the mode may have changed, which no version has.
            known.token = mounts::random();
        }
        let is_written = (former.size, former.mtime) != (status.stamp.size, status.stamp.mtime);
        if is_written {
            known.written = known.epoch;
            self.unfinished.end(id);
        }
        match self.describe(id, status) {
            Ok(found) => {
                self.updates.push(Update::Changed(found));
                match status.identity.kind {
                    Kind::Directory if !has_new_mode => {}
                    Kind::File if is_written => {
                        self.find_stamp(id, Action::Written);
                        self.note_fresh(id);
                    }
                    _ => self.find_stamp(id, Action::Touched),
                }
            }
            // It is not at its last name any more. Wherever it is found next, the change is news.
            Err(_) => _ = self.known_mut(id).map(|known| known.stamp = former),
        }
    }

    /// Tells the replica a file's attributes in any case.
    pub(crate) fn refresh(&mut self, id: NodeId) -> Result<()> {
        let status = self.restat(id)?;
        let found = self.describe(id, &status)?;
        self.updates.push(Update::Changed(found));
        Ok(())
    }

    /// Returns the present status of a file, and tells the replica if that is news. `ESTALE`: the file has lost its
    /// names.
    pub(crate) fn restat(&mut self, id: NodeId) -> Result<Status> {
        if id == NodeId::ROOT {
            let status = self.mounts.status_of(&*self.root)?;
            self.compare(id, &status);
            return Ok(status);
        }
        loop {
            let place = self.place(id)?;
            let identity = self.known(id)?.identity;
            let status = self.status_at(&place)?;
            let is_copy = |other: Identity| {
                (other.mount, other.kind) == (identity.mount, identity.kind)
                    && self.applying.is_changing(id)
                    && self.is_on_overlay(id)
            };
            if let Some(status) =
                status.filter(|status| status.identity == identity || is_copy(status.identity))
            {
                if status.identity != identity {
                    self.reidentify(id, status.identity)?;
                }
                self.compare(id, &status);
                return Ok(status);
            } else if self.observe(&place)? == Some(id) {
                return Err(Errno::STALE);
            }
        }
    }
}
