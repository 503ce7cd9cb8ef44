//! The job's changes of directories. The kernel has checked types and permissions, as far as the shown attributes tell them.

use serde_bytes::ByteBuf;

use super::{Answer, NO_DEVICE, Refusal, Replica, Stat, check};
use crate::attr::{Attr, Denied, Kind, Ownership, Time, Xattrs};
use crate::log::Entry;
use crate::messages::Change;
use crate::name::{NodeId, Place};
use crate::node::{Creation, Edits, Node};

const STICKY: u16 = 0o1000;
const SET_GROUP: u16 = 0o2000;
/// The size that a new directory shows.
const DIRECTORY_BYTES: u64 = 4096;

/// Returns the directories whose entries a change names.
fn directories(change: &Change) -> Vec<NodeId> {
    match change {
        Change::Create { place, .. }
        | Change::Link { place, .. }
        | Change::Remove { place, .. } => vec![place.dir],
        Change::Rename { from, to, .. } => vec![from.dir, to.dir],
        _ => Vec::new(),
    }
}

impl Replica {
    /// Creates a file, and refers to it as a [lookup](Self::lookup) does. `target` is the text of a symbolic link.
    pub fn create(
        &mut self,
        place: &Place,
        (kind, mode): (Kind, u16),
        target: &[u8],
        now: Time,
    ) -> Answer<Stat> {
        self.check_free(place)?;
        let id = self.add_node(place.dir, (kind, mode), target, now)?;
        self.add_name(place, id, now)?;
        self.refer(id)
    }

    /// Creates a file without a name, as `O_TMPFILE` does. Home hears of it when it gets one.
    pub fn create_unnamed(&mut self, dir: NodeId, mode: u16, now: Time) -> Answer<Stat> {
        self.check_writable(dir)?;
        let id = self.add_node(dir, (Kind::File, mode), &[], now)?;
        self.refer(id)
    }

    /// Gives a file another name.
    pub fn link(&mut self, id: NodeId, place: &Place, now: Time) -> Answer<Stat> {
        self.check_free(place)?;
        let node = self.node(id)?;
        check(node.attr.mount == self.attr(place.dir)?.mount, libc::EXDEV)?;
        // As Landlock does: the file would gain rights by its new name.
        check(!node.attr.denied.writing, libc::EXDEV)?;
        // ESTALE: home has removed it meanwhile.
        check(node.attr.nlink > 0 || node.place.is_none(), libc::ESTALE)?;
        self.add_name(place, id, now)?;
        self.refer(id)
    }

    /// Removes a name of a file, or an empty directory.
    pub fn remove(&mut self, place: &Place, is_directory: bool, now: Time) -> Answer<()> {
        let id = self.removable(place)?;
        self.check_replaceable(id, is_directory)?;
        let file = self.seen(id)?;
        self.change_entry(place, None, now)?;
        self.drop_link(id, now)?;
        if !self.drop_entries(id)? {
            self.log_change(
                id,
                Change::Remove {
                    place: place.clone(),
                    file,
                },
                &[place],
            )?;
        }
        self.log_times(place.dir)
    }

    /// Renames a file, with the `flags` of renameat2(2).
    pub fn rename(&mut self, from: &Place, to: &Place, flags: u32, now: Time) -> Answer<()> {
        check(
            flags & !(libc::RENAME_NOREPLACE | libc::RENAME_EXCHANGE) == 0,
            libc::EINVAL,
        )?;
        let is_exchange = flags & libc::RENAME_EXCHANGE != 0;
        check(
            self.attr(from.dir)?.mount == self.attr(to.dir)?.mount,
            libc::EXDEV,
        )?;
        let id = self.removable(from)?;
        let other = self.find(to.dir, to.name.as_bytes())?;
        match other {
            None if is_exchange => return Err(Refusal::Errno(libc::ENOENT)),
            None => self.check_free(to)?,
            Some(other) => {
                check(flags & libc::RENAME_NOREPLACE == 0, libc::EEXIST)?;
                self.removable(to)?;
                if other == id {
                    return Ok(());
                } else if !is_exchange {
                    self.check_replaceable(other, self.attr(id)?.kind == Kind::Directory)?;
                }
            }
        }
        let replaced = other.map(|other| self.seen(other)).transpose()?;
        self.change_entry(to, Some(id), now)?;
        self.change_entry(from, other.filter(|_| is_exchange), now)?;
        self.edit(id, now)?;
        let (from_place, to_place) = (from.clone(), to.clone());
        let change = Change::Rename {
            from: from_place,
            to: to_place,
            node: id,
            replaced,
            is_exchange,
        };
        self.log_change(id, change, &[from, to])?;
        if let Some(other) = other {
            if !is_exchange {
                self.drop_link(other, now)?;
            }
            for id in [id, other] {
                let head = self.log.head;
                let node = self.edit(id, now)?;
                node.changed = head;
                (node.edit().droppable, node.edit().has_replaced) = (None, true);
            }
        }
        self.log_times(from.dir)?;
        self.log_times(to.dir)
    }

    pub(super) fn check_writable(&self, id: NodeId) -> Answer<()> {
        check(!self.volume(id)?.is_read_only, libc::EROFS)?;
        match self.attr(id)?.denied.writing {
            true => Err(Refusal::Denied(id)),
            false => Ok(()),
        }
    }

    fn check_free(&self, place: &Place) -> Answer<()> {
        check(
            self.find(place.dir, place.name.as_bytes())?.is_none(),
            libc::EEXIST,
        )?;
        check(self.attr(place.dir)?.nlink > 0, libc::ENOENT)?;
        self.check_writable(place.dir)
    }

    /// Returns the file at `place`, if home would let that name go.
    fn removable(&self, place: &Place) -> Answer<NodeId> {
        let id = self
            .find(place.dir, place.name.as_bytes())?
            .ok_or(Refusal::Errno(libc::ENOENT))?;
        self.check_writable(place.dir)?;
        let (dir, file) = (self.attr(place.dir)?, self.attr(id)?);
        let is_own = |attr: &Attr| attr.ownership == Ownership::Own;
        check(
            dir.mode & STICKY == 0 || is_own(dir) || is_own(file),
            libc::EPERM,
        )?;
        check(dir.mount == file.mount, libc::EBUSY)?;
        Ok(id)
    }

    fn check_replaceable(&self, id: NodeId, by_directory: bool) -> Answer<()> {
        match by_directory {
            false => check(self.attr(id)?.kind != Kind::Directory, libc::EISDIR),
            true => check(
                self.directory(id)?.is_empty() && self.list(id, 0)?.next().is_none(),
                libc::ENOTEMPTY,
            ),
        }
    }

    fn add_node(
        &mut self,
        dir: NodeId,
        (kind, mode): (Kind, u16),
        target: &[u8],
        now: Time,
    ) -> Answer<NodeId> {
        let parent = self.attr(dir)?;
        let (id, is_directory) = (NodeId(self.next_node), kind == Kind::Directory);
        let size = if is_directory {
            DIRECTORY_BYTES
        } else {
            target.len() as u64
        };
        let attr = Attr {
            kind,
            mode: mode
                | if is_directory {
                    parent.mode & SET_GROUP
                } else {
                    0
                },
            ownership: Ownership::Own,
            denied: Denied::default(),
            mount: parent.mount,
            device: NO_DEVICE,
            ino: id.0,
            nlink: 0,
            size,
            blocks: size / 512,
            atime: now,
            mtime: now,
            ctime: now,
            target: ByteBuf::from(target),
            xattrs: Xattrs::new(),
        };
        let mut node = Node::new(attr, 0);
        node.directory
            .iter_mut()
            .for_each(|directory| directory.complete());
        node.edits = Some(Box::new(Edits {
            creation: Creation::Unlogged,
            ..Edits::default()
        }));
        self.next_node += 1;
        self.nodes.insert(id, node);
        Ok(id)
    }

    fn add_name(&mut self, place: &Place, id: NodeId, now: Time) -> Answer<()> {
        let node = self.edit(id, now)?;
        let (is_first, kind, mode) = (node.attr.nlink == 0, node.attr.kind, node.attr.mode);
        node.attr.nlink += if kind == Kind::Directory { 2 } else { 1 };
        let (target, xattrs, size) = (
            node.attr.target.clone(),
            node.attr.xattrs.clone(),
            node.attr.size,
        );
        if is_first {
            node.edit().droppable = Some(Vec::new());
        }
        self.change_entry(place, Some(id), now)?;
        let change = match is_first {
            true => Change::Create {
                place: place.clone(),
                node: id,
                kind,
                mode,
                target,
                locks: Vec::new(),
                joins: false,
            },
            false => Change::Link {
                place: place.clone(),
                node: id,
            },
        };
        self.log_change(id, change, &[place])?;
        if is_first {
            self.node_mut(id)?.edit().creation = Creation::Logged(self.log.head);
            for (name, value) in xattrs {
                self.log_change(
                    id,
                    Change::Xattr {
                        node: id,
                        name,
                        value: Some(value),
                    },
                    &[],
                )?;
            }
            if kind == Kind::File && size > 0 {
                self.log_data(id)?;
            }
            self.log_times(id)?;
        }
        self.log_times(place.dir)
    }

    /// Changes an entry, and the attributes of its directory.
    fn change_entry(&mut self, place: &Place, id: Option<NodeId>, now: Time) -> Answer<()> {
        let is_directory = |id: Option<NodeId>| id.is_some_and(|id| self.directory(id).is_ok());
        let (gained, lost) = (
            is_directory(id),
            is_directory(self.find(place.dir, place.name.as_bytes())?),
        );
        self.set_entry(place, id);
        let dir = &mut self.edit(place.dir, now)?.attr;
        dir.mtime = now;
        // Btrfs shows 1 for every directory.
        if dir.nlink >= 2 {
            dir.nlink = (dir.nlink.saturating_add(gained.into()) - u32::from(lost)).max(2);
        }
        Ok(())
    }

    fn drop_link(&mut self, id: NodeId, now: Time) -> Answer<()> {
        let Node { attr, names, .. } = self.edit(id, now)?;
        // Home may have told of a file's new name, and not yet that the old one is gone.
        attr.nlink = match attr.kind {
            Kind::Directory if *names == 0 => 0,
            Kind::Directory => attr.nlink,
            _ => attr.nlink.saturating_sub(1).max(*names),
        };
        if attr.nlink == 0 {
            self.unfinished.remove(&id);
        }
        Ok(())
    }

    /// Logs a change of file `id`, and of these `places`.
    pub(super) fn log_change(
        &mut self,
        id: NodeId,
        change: Change,
        places: &[&Place],
    ) -> Answer<()> {
        for dir in directories(&change) {
            self.node_mut(dir)?.edit().references += 1;
        }
        let seq = self.log.push(Entry::Change(change));
        self.pending_names
            .extend(places.iter().map(|place| ((*place).clone(), seq)));
        let node = self.node_mut(id)?;
        node.changed = seq;
        node.edit()
            .droppable
            .iter_mut()
            .for_each(|entries| entries.push(seq));
        Ok(())
    }

    /// Drops what home does not need of a file whose last name is removed. Returns whether home will never hear of the file.
    fn drop_entries(&mut self, id: NodeId) -> Answer<bool> {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.attr.nlink == 0) else {
            return Ok(false);
        };
        let (log, edits) = (&mut self.log, node.edit());
        let is_unseen =
            |entries: &Vec<_>| entries.first().is_some_and(|first| log.can_drop(*first));
        let all = edits
            .droppable
            .take()
            .filter(is_unseen)
            .filter(|_| edits.references == 0);
        // A name that has been replaced must never show an incomplete file.
        if !edits.has_replaced && edits.data_entry.is_some_and(|seq| log.can_drop(seq)) {
            edits.data_entry.take().map(|seq| log.entries.remove(&seq));
        }
        let Some(all) = all else {
            return Ok(false);
        };
        edits.times_entry.take().map(|seq| log.entries.remove(&seq));
        edits.creation = Creation::Unlogged;
        node.changed = 0;
        for seq in all {
            if let Some(Entry::Change(change)) = self.log.entries.remove(&seq) {
                for dir in directories(&change) {
                    if let Some(dir) = self.nodes.get_mut(&dir) {
                        dir.edit().references -= 1;
                    }
                }
            }
        }
        Ok(true)
    }
}
