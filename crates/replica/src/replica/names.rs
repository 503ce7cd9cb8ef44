//! The job's changes of directories. The kernel has checked types and permissions, as far as the shown attributes tell them.

use serde_bytes::{ByteBuf, Bytes};

use super::attempts::{AtHome, Caller};
use super::{Answer, Refusal, Replica, Stat, check};
use crate::acl;
use crate::attr::{Attr, Denied, Kind, Ownership, Seal, Time, Xattrs};
use crate::log::Entry;
use crate::messages::{Attempt, Change};
use crate::name::{NodeId, Place};
use crate::node::{Creation, Edits, Node};
use crate::volume::Rules;

const STICKY: u16 = 0o1000;
const SET_GROUP: u16 = 0o2000;
/// The size that a new directory shows.
const DIRECTORY_BYTES: u64 = 4096;
/// Links of a file that every local file system allows: ext2 has the fewest.
const LINKS_MAX: u32 = 32_000;

/// How a call asks for a new file.
#[derive(Debug, Clone, Copy)]
pub struct NewMode {
    /// Its argument.
    pub mode: u16,
    /// It counts unless the directory has a default list.
    pub umask: u16,
    /// Whether the caller may rely on being the only one who gets the name.
    pub is_exclusive: bool,
}

impl Replica {
    /// Creates a file, and refers to it as a [lookup](Self::lookup) does. `target` is the text of a symbolic link.
    pub fn create(
        &mut self,
        place: &Place,
        (kind, mode): (Kind, NewMode),
        target: &[u8],
        now: Time,
    ) -> Answer<Stat> {
        if let Some(made) = self.take_result(|| Caller::Name(place.clone()))? {
            return self.stat(made);
        }
        self.check_free(place)?;
        let node = self.add_node(place.dir, (kind, mode), target, now)?;
        let is_exclusive = mode.is_exclusive && !self.is_in_cache(place);
        self.node_mut(node)?.edit().is_exclusive = is_exclusive;
        if self.volume(place.dir)?.rules == Rules::Unknown && !self.foresee_mode(node)?
            || self.may_be_lock(place, now)
            || is_exclusive && self.asks_for_directory(place, node)
        {
            let (place, mode, target) =
                (place.clone(), self.attr(node)?.mode, target.to_vec().into());
            return self.attempt(
                Attempt::Create {
                    place,
                    node,
                    kind,
                    mode,
                    target,
                },
                now,
            );
        }
        self.name_new_file(place, node, AtHome::Unmade, now)?;
        self.refer(node)
    }

    /// Creates a file without a name, as `O_TMPFILE` does. Home hears of it when it gets one.
    pub fn create_unnamed(&mut self, dir: NodeId, mode: NewMode, now: Time) -> Answer<Stat> {
        self.check_writable(dir)?;
        let id = self.add_node(dir, (Kind::File, mode), &[], now)?;
        self.refer(id)
    }

    /// Gives a file another name.
    pub fn link(&mut self, id: NodeId, place: &Place, now: Time) -> Answer<Stat> {
        if self.has_asked(|| Caller::Name(place.clone()))? {
            return self.refer(id);
        }
        self.check_free(place)?;
        let node = self.node(id)?;
        check(node.attr.mount == self.attr(place.dir)?.mount, libc::EXDEV)?;
        // As Landlock does: the file would gain rights by its new name.
        check(!node.attr.denied.writing, libc::EXDEV)?;
        check(node.attr.seal == Seal::None, libc::EPERM)?;
        // ESTALE: home has removed it meanwhile.
        check(node.attr.nlink > 0 || node.place.is_none(), libc::ESTALE)?;
        if let Some(from) = &node.place
            && (self.may_cross(from.dir, place.dir)?
                || node.attr.nlink >= LINKS_MAX
                // fs.protected_hardlinks may be set.
                || node.attr.ownership != Ownership::Own
                || self.volume(id)?.rules == Rules::Unknown
                || self.may_be_lock(place, now))
        {
            return self.attempt(
                Attempt::Link {
                    place: place.clone(),
                    node: id,
                },
                now,
            );
        }
        self.add_name(place, id, AtHome::Unmade, now)?;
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
            )?;
        }
        self.log_times(place.dir)?;
        self.note_unlocked(id);
        Ok(())
    }

    /// Renames a file, with the `flags` of renameat2(2).
    pub fn rename(&mut self, from: &Place, to: &Place, flags: u32, now: Time) -> Answer<()> {
        if self.has_asked(|| Caller::Name(to.clone()))? {
            return Ok(());
        }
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
        let moved = [id].into_iter().chain(other.filter(|_| is_exchange));
        let is_unforeseeable = match self.volume(id)?.rules {
            Rules::Local => false,
            // Only a directory that a job has made is known to have no part in a lower layer.
            Rules::Overlay => moved
                .clone()
                .any(|id| id < NodeId::FIRST_OF_HOST && self.directory(id).is_ok()),
            Rules::Network | Rules::Unknown => is_exchange,
        };
        let is_lock = other.is_none() && self.may_be_lock(to, now);
        if is_unforeseeable || is_lock || self.may_cross(from.dir, to.dir)? {
            let (from, to) = (from.clone(), to.clone());
            let replaced = other.map(|other| self.seen(other)).transpose()?;
            return self.attempt(
                Attempt::Rename {
                    from,
                    to,
                    node: id,
                    replaced,
                    is_exchange,
                },
                now,
            );
        }
        let is_exclusive = flags & libc::RENAME_NOREPLACE != 0 && !self.is_in_cache(to);
        self.move_name((from, to), (is_exchange, is_exclusive), AtHome::Unmade, now)
    }

    /// Whether two directories of one mount have different devices, as subvolumes of btrfs have.
    fn may_cross(&self, from: NodeId, to: NodeId) -> Answer<bool> {
        // The file's last directory may be gone.
        Ok(self.attr(from).map(|from| from.device) != Ok(self.attr(to)?.device))
    }

    pub(super) fn move_name(
        &mut self,
        (from, to): (&Place, &Place),
        (is_exchange, is_exclusive): (bool, bool),
        at_home: AtHome,
        now: Time,
    ) -> Answer<()> {
        let id = self
            .find(from.dir, from.name.as_bytes())?
            .ok_or(Refusal::Errno(libc::ENOENT))?;
        let other = self.find(to.dir, to.name.as_bytes())?;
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
            is_exclusive,
        };
        if at_home == AtHome::Unmade {
            self.log_change(id, change)?;
        }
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
        self.log_times(to.dir)?;
        self.note_unlocked(id);
        Ok(())
    }

    pub(super) fn check_writable(&self, id: NodeId) -> Answer<()> {
        check(!self.volume(id)?.is_read_only, libc::EROFS)?;
        check(self.attr(id)?.seal != Seal::Immutable, libc::EPERM)?;
        match self.attr(id)?.denied.writing {
            true => Err(Refusal::Denied(id)),
            false => Ok(()),
        }
    }

    /// The same for a change that takes something away.
    pub(super) fn check_unsealed(&self, id: NodeId) -> Answer<()> {
        self.check_writable(id)?;
        check(self.attr(id)?.seal == Seal::None, libc::EPERM)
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
        self.check_unsealed(place.dir)?;
        let (dir, file) = (self.attr(place.dir)?, self.attr(id)?);
        check(file.seal == Seal::None, libc::EPERM)?;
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
        (kind, NewMode { mode, umask, .. }): (Kind, NewMode),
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
        let inherited = parent
            .xattrs
            .get(Bytes::new(acl::DEFAULT))
            .filter(|_| kind != Kind::Symlink);
        let mode = mode & inherited.map_or(!umask, |list| !0o777 | acl::mode_of(list));
        let mut xattrs = Xattrs::new();
        if let Some(mut list) = inherited.cloned() {
            xattrs.extend(is_directory.then(|| (acl::DEFAULT.to_vec().into(), list.clone())));
            acl::set_mode(&mut list, mode);
            xattrs.extend((!acl::is_trivial(&list)).then(|| (acl::ACCESS.to_vec().into(), list)));
        }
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
            seal: Seal::None,
            is_private: false,
            is_prefetched: true,
            mount: parent.mount,
            token: 0,
            device: parent.device,
            ino: id.0,
            nlink: 0,
            size,
            blocks: size / 512,
            atime: now,
            mtime: now,
            ctime: now,
            born: parent.born.and(Some(now)),
            target: ByteBuf::from(target),
            xattrs,
        };
        let mut node = Node::new(attr, 0);
        node.has_own_ino = true;
        node.directory
            .iter_mut()
            .for_each(|directory| directory.complete());
        node.edits = Some(Box::new(Edits {
            creation: Creation::Unlogged,
            ..Edits::default()
        }));
        self.next_node = super::inode_numbers::after(id.0);
        self.nodes.insert(id, node);
        Ok(id)
    }

    /// Gives a new file its first name. Home's kernel lets it inherit the same lists as the replica has.
    pub(super) fn name_new_file(
        &mut self,
        place: &Place,
        id: NodeId,
        at_home: AtHome,
        now: Time,
    ) -> Answer<()> {
        let node = self.edit(id, now)?;
        node.attr.nlink = if node.directory.is_some() { 2 } else { 1 };
        let (kind, mode, target) = (node.attr.kind, node.attr.mode, node.attr.target.clone());
        node.edit().is_being_written = kind == Kind::File;
        let is_exclusive = node.edit().is_exclusive;
        node.edit().droppable = (at_home == AtHome::Unmade).then(Vec::new);
        self.change_entry(place, Some(id), now)?;
        self.node_mut(id)?.edit().creation = match at_home {
            AtHome::Made => Creation::ByHome,
            AtHome::Unmade => {
                let (place, locks) = (place.clone(), Vec::new());
                self.log_change(
                    id,
                    Change::Create {
                        place,
                        node: id,
                        kind,
                        mode,
                        target,
                        locks,
                        joins: false,
                        is_exclusive,
                    },
                )?;
                Creation::Logged(self.log.head)
            }
        };
        self.log_times(id)?;
        self.log_times(place.dir)
    }

    pub(super) fn add_name(
        &mut self,
        place: &Place,
        id: NodeId,
        at_home: AtHome,
        now: Time,
    ) -> Answer<()> {
        let is_exclusive = !self.is_in_cache(place);
        let node = self.edit(id, now)?;
        if node.attr.nlink == 0 && at_home == AtHome::Unmade {
            node.edit().is_exclusive = is_exclusive;
            return self.name_unnamed(place, id, now);
        }
        node.attr.nlink += 1;
        self.change_entry(place, Some(id), now)?;
        if at_home == AtHome::Unmade {
            self.log_change(
                id,
                Change::Link {
                    place: place.clone(),
                    node: id,
                    is_exclusive,
                },
            )?;
        }
        self.log_times(place.dir)
    }

    /// Logs all that has happened to a file while it had no name.
    fn name_unnamed(&mut self, place: &Place, id: NodeId, now: Time) -> Answer<()> {
        self.name_new_file(place, id, AtHome::Unmade, now)?;
        let attr = self.attr(id)?;
        let size = attr.size;
        for (name, value) in attr.xattrs.clone() {
            self.log_change(
                id,
                Change::Xattr {
                    node: id,
                    name,
                    value: Some(value),
                },
            )?;
        }
        if size > 0 {
            self.log_data(id)?;
        }
        self.log_times(id)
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

    /// Logs a change of file `id`.
    pub(super) fn log_change(&mut self, id: NodeId, change: Change) -> Answer<()> {
        let seq = self.log.head + 1;
        for place in change.places() {
            self.node_mut(place.dir)?.edit().references += 1;
            self.pending_names.insert(place.clone(), seq);
        }
        self.log.push(Entry::Change(change));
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
                for place in change.places() {
                    if let Some(dir) = self.nodes.get_mut(&place.dir) {
                        dir.edit().references -= 1;
                    }
                }
            }
        }
        Ok(true)
    }
}
