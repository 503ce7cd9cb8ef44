//! The changes of names in a log: links, removals and renames.

use replica::{NodeId, Place, Seen};
use rustix::fs::{AtFlags, RenameFlags};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;

impl Mirror {
    pub(super) fn link(&mut self, place: &Place, id: NodeId, is_exclusive: bool) -> Result<()> {
        self.begin_change(id)?;
        let place = match self.begin_naming(place)? {
            Some(_) if is_exclusive => self.divert_name(place, id)?,
            Some(other) if other == id => return Ok(()),
            Some(other) if self.have_same_content([id, other]) => {
                self.note_difference(None, &[place]);
                return Ok(());
            }
            Some(_) => self.divert_name(place, id)?,
            None => place.clone(),
        };
        let from = self.place(id)?;
        let (from_dir, dir) = (
            self.open_directory(from.dir)?,
            self.open_directory(place.dir)?,
        );
        rustix::fs::linkat(
            from_dir,
            from.name.as_bytes(),
            dir,
            place.name.as_bytes(),
            AtFlags::empty(),
        )?;
        self.set_entry(&place, Some(id));
        Ok(())
    }

    pub(crate) fn remove(&mut self, place: &Place, file: Seen) -> Result<()> {
        let place = &self.conflicts.follow(place, file.node);
        match self.remove_unchanged(place, file) {
            // Home has removed it, too, before any of the steps.
            Err(Errno::STALE | Errno::NOENT) => Ok(()),
            removed => removed,
        }
    }

    fn remove_unchanged(&mut self, place: &Place, file: Seen) -> Result<()> {
        if self.begin_change_at(place)?.ok_or(Errno::NOENT)? != file.node {
            return self.keep_homes(place);
        }
        let is_directory = self.listing(file.node).is_ok();
        if !is_directory && self.is_outdated(file) {
            return self.keep_homes(place);
        }
        self.begin_change(file.node)?;
        let flags = if is_directory {
            AtFlags::REMOVEDIR
        } else {
            AtFlags::empty()
        };
        let nlink = self.restat(file.node)?.nlink;
        match rustix::fs::unlinkat(
            self.open_directory(place.dir)?,
            place.name.as_bytes(),
            flags,
        ) {
            Err(Errno::NOTEMPTY) => return self.keep_homes(place),
            removed => removed?,
        }
        self.set_entry(place, None);
        self.forget_removed(file.node, is_directory || nlink == 1);
        Ok(())
    }

    /// Drops the record of a file whose last link the job has removed. The replica knows that it is gone.
    pub(super) fn forget_removed(&mut self, id: NodeId, was_last: bool) {
        if !was_last {
            return;
        }
        self.finish_file(id);
        self.applying.changed.remove(&id);
        self.applying.changing.retain(|other| *other != id);
        self.orphans.remove(&id);
        self.open_directories.remove(&id);
        match self.readers.is_kept(id) {
            true => self
                .nodes
                .get(&id)
                .map(|known| self.by_identity.remove(&known.identity))
                .map_or((), drop),
            false => self.release(id),
        }
    }

    pub(super) fn rename(
        &mut self,
        (from, to): (&Place, &Place),
        id: NodeId,
        replaced: Option<Seen>,
        (is_exchange, is_exclusive): (bool, bool),
    ) -> Result<()> {
        let from = &self.conflicts.follow(from, id);
        if self.begin_change_at(from)? != Some(id) {
            return Err(Errno::NOENT);
        }
        self.begin_change(id)?;
        let mut to = replaced.map_or(to.clone(), |replaced| {
            self.conflicts.follow(to, replaced.node)
        });
        let mut other = match replaced {
            Some(_) => self.begin_change_at(&to)?,
            None => self.begin_naming(&to)?,
        };
        let is_expected = |other| {
            replaced.is_some_and(|seen| {
                seen.node == other
                    && (is_exchange || self.listing(other).is_ok() || !self.is_outdated(seen))
            })
        };
        let unexpected = other.filter(|other| !is_expected(*other));
        if unexpected.is_some_and(|other| {
            is_exchange || is_exclusive || !self.have_same_content([id, other])
        }) {
            (to, other) = (self.divert_name(&to, id)?, None);
        }
        let was_last = match other {
            Some(other) => {
                self.begin_change(other)
                    .and_then(|()| self.restat(other))?
                    .nlink
                    == 1
                    || self.listing(other).is_ok()
            }
            None => false,
        };
        let (from_dir, to_dir) = (self.open_directory(from.dir)?, self.open_directory(to.dir)?);
        let flags = match other {
            None if is_exchange => return Err(Errno::NOENT),
            None => RenameFlags::NOREPLACE,
            Some(_) if is_exchange => RenameFlags::EXCHANGE,
            Some(_) => RenameFlags::empty(),
        };
        let rename = |flags| {
            rustix::fs::renameat_with(
                &from_dir,
                from.name.as_bytes(),
                &to_dir,
                to.name.as_bytes(),
                flags,
            )
        };
        self.expect_rename(id, (from, &to));
        if let Some(other) = other.filter(|_| is_exchange) {
            self.expect_rename(other, (&to, from));
        }
        match rename(flags) {
            // NFS takes no flags.
            Err(Errno::INVAL) if flags == RenameFlags::NOREPLACE => rename(RenameFlags::empty())?,
            renamed => renamed?,
        }
        self.set_entry(&to, Some(id));
        self.set_entry(from, other.filter(|_| is_exchange));
        other
            .filter(|_| !is_exchange)
            .inspect(|other| self.forget_removed(*other, was_last));
        if self.unfinished.has(id) || self.listing(id).is_ok() || is_exchange {
            self.update_journal();
        }
        Ok(())
    }
}
