//! The job's changes of content and attributes.

use std::ops::Range;

use serde_bytes::ByteBuf;

use super::{Answer, Refusal, Replica, Stat, check};
use crate::attr::{Kind, Ownership, Time};
use crate::content::SpoolId;
use crate::log::Entry;
use crate::messages::Change;
use crate::name::NodeId;
use crate::node::Node;

/// Most bytes of all extended attributes of one file.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// The attributes that a call changes.
#[derive(Debug, Clone, Copy, Default)]
#[expect(missing_docs, reason = "the fields of stat(2)")]
pub struct SetAttr {
    pub mode: Option<u16>,
    pub size: Option<u64>,
    pub atime: Option<Time>,
    pub mtime: Option<Time>,
    /// The caller has named a time or an owner, which only the file's owner may do.
    pub needs_owner: bool,
}

impl Replica {
    /// Prepares a file for a change that happens `now`.
    pub(super) fn edit(&mut self, id: NodeId, now: Time) -> Answer<&mut Node> {
        self.settled.remove(&id);
        let node = self.node_mut(id)?;
        node.edit().settled = None;
        node.attr.ctime = now;
        Ok(node)
    }

    /// Begins a write, which [`end_write`](Self::end_write) has to end. Returns the spool file for its data, and the file's size.
    pub fn begin_write(&mut self, id: NodeId) -> Answer<(SpoolId, u64)> {
        self.check_writable(id)?;
        self.next_spool += 1;
        let fresh = SpoolId(self.next_spool);
        let node = self.node_mut(id)?;
        let size = node.attr.size;
        let edits = node.edit();
        edits.writes += 1;
        Ok((*edits.content.spool.get_or_insert(fresh), size))
    }

    /// Records that the spool file has got this `range`, which is empty after an error.
    pub fn end_write(
        &mut self,
        id: NodeId,
        range: Range<u64>,
        is_append: bool,
        now: Time,
    ) -> Answer<()> {
        self.node_mut(id)?.edit().writes -= 1;
        if range.is_empty() {
            return Ok(());
        }
        let node = self.edit(id, now)?;
        node.attr.size = node.attr.size.max(range.end);
        node.edit().content.write(range, is_append);
        self.content_changed(id, now)
    }

    /// Makes a `range` of a file a hole.
    pub fn punch(&mut self, id: NodeId, range: Range<u64>, now: Time) -> Answer<()> {
        self.check_writable(id)?;
        let node = self.edit(id, now)?;
        let range = range.start..range.end.min(node.attr.size);
        if !range.is_empty() {
            node.edit().content.punch(range);
        }
        self.content_changed(id, now)
    }

    /// Changes attributes. A new size also sets the mtime.
    pub fn set_attr(&mut self, id: NodeId, set: SetAttr, now: Time) -> Answer<Stat> {
        self.check_writable(id)?;
        let attr = self.attr(id)?;
        check(
            attr.ownership == Ownership::Own || !set.needs_owner && set.mode.is_none(),
            libc::EPERM,
        )?;
        check(set.size.is_none() || attr.kind == Kind::File, libc::EINVAL)?;
        let is_linked = self.edit(id, now)?.attr.nlink > 0;
        if let Some(mode) = set.mode {
            self.node_mut(id)?.attr.mode = mode;
            if is_linked {
                self.log_change(id, Change::Mode { node: id, mode }, &[])?;
            }
        }
        if let Some(size) = set.size {
            let node = self.node_mut(id)?;
            let kept = std::mem::replace(&mut node.attr.size, size).min(size);
            node.edit().content.truncate(kept);
            self.content_changed(id, now)?;
        }
        if set.atime.or(set.mtime).is_some() {
            let node = self.node_mut(id)?;
            node.edit().has_new_atime |= set.atime.is_some();
            node.attr.atime = set.atime.unwrap_or(node.attr.atime);
            node.attr.mtime = set.mtime.unwrap_or(node.attr.mtime);
            self.log_times(id)?;
        }
        self.stat(id)
    }

    /// Sets an extended attribute, or removes it. `flags` are those of setxattr(2).
    pub fn set_xattr(
        &mut self,
        id: NodeId,
        name: &[u8],
        value: Option<&[u8]>,
        flags: i32,
        now: Time,
    ) -> Answer<()> {
        check(name.starts_with(b"user."), libc::EOPNOTSUPP)?;
        self.check_writable(id)?;
        let (name, value) = (ByteBuf::from(name), value.map(ByteBuf::from));
        let mut xattrs = self.attr(id)?.xattrs.clone();
        let former = match &value {
            Some(value) => xattrs.insert(name.clone(), value.clone()),
            None => xattrs.remove(&name),
        };
        match former {
            Some(_) if flags & libc::XATTR_CREATE != 0 => return Err(Refusal::Errno(libc::EEXIST)),
            None if flags & libc::XATTR_REPLACE != 0 || value.is_none() => {
                return Err(Refusal::Errno(libc::ENODATA));
            }
            _ => {}
        }
        let bytes: usize = xattrs
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        check(bytes <= XATTR_BYTES_MAX, libc::ENOSPC)?;
        let attr = &mut self.edit(id, now)?.attr;
        attr.xattrs = xattrs;
        match attr.nlink {
            0 => Ok(()),
            _ => self.log_change(
                id,
                Change::Xattr {
                    node: id,
                    name,
                    value,
                },
                &[],
            ),
        }
    }

    fn content_changed(&mut self, id: NodeId, now: Time) -> Answer<()> {
        let node = self.node_mut(id)?;
        node.attr.mtime = now;
        node.attr.blocks = node
            .edit()
            .content
            .allocated_bytes()
            .min(node.attr.size)
            .div_ceil(4096)
            * 8;
        self.log_data(id)?;
        self.log_times(id)
    }

    pub(super) fn log_data(&mut self, id: NodeId) -> Answer<()> {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.attr.nlink > 0) {
            node.edit()
                .data_entry
                .get_or_insert_with(|| self.log.push(Entry::Data(id)));
        }
        Ok(())
    }

    pub(super) fn log_times(&mut self, id: NodeId) -> Answer<()> {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.attr.nlink > 0) {
            node.changed = self.log.push(Entry::Times(id));
            if let Some(former) = node.edit().times_entry.replace(self.log.head) {
                self.log.entries.remove(&former);
            }
            self.unfinished.remove(&id);
        }
        Ok(())
    }
}
