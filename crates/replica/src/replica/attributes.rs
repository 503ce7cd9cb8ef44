//! The job's changes of attributes.

use serde_bytes::{ByteBuf, Bytes};

use super::attempts::Caller;
use super::{Answer, Replica, Stat, check};
use crate::acl;
use crate::attr::{Kind, Ownership, Time, is_shown_xattr};
use crate::messages::{Attempt, Change};
use crate::name::NodeId;
use crate::volume::Rules;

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
    /// Changes attributes. A new size also sets the mtime.
    pub fn set_attr(&mut self, id: NodeId, set: SetAttr, now: Time) -> Answer<Stat> {
        let has_asked = self.has_asked(|| Caller::File(id))?;
        self.check_unsealed(id)?;
        let attr = self.attr(id)?;
        let is_own = match attr.ownership {
            Ownership::Own => true,
            // The server of a share may know the user by the id that the file has.
            Ownership::Lent { .. } => self.volume(id)?.rules == Rules::Unknown,
            Ownership::Foreign { .. } => false,
        };
        let is_linked = attr.nlink > 0;
        check(
            is_own || !set.needs_owner && set.mode.is_none(),
            libc::EPERM,
        )?;
        check(set.size.is_none() || attr.kind == Kind::File, libc::EINVAL)?;
        if set.size.is_some() {
            self.open_program(id, now)?;
        }
        if let Some(mode) = set.mode {
            if is_linked && !has_asked && self.volume(id)?.rules == Rules::Unknown {
                return self.attempt(Attempt::Mode { node: id, mode }, now);
            }
            self.set_mode(id, mode, now)?;
        }
        if let Some(size) = set.size {
            let size = self.resize_pid_file(id, size);
            self.resize(id, size, now)?;
        }
        let node = self.edit(id, now)?;
        if set.atime.or(set.mtime).is_some() {
            node.edit().has_new_atime |= set.atime.is_some();
            node.attr.atime = set.atime.unwrap_or(node.attr.atime);
            node.attr.mtime = set.mtime.unwrap_or(node.attr.mtime);
            self.log_times(id)?;
        }
        self.stat(id)
    }

    /// Removes the bits that a change of a file's content removes, chmod(2). Home's kernel does that for other users.
    pub fn drop_privileges(&mut self, id: NodeId, now: Time) -> Answer<()> {
        let attr = self.attr(id)?;
        let kept = attr.mode
            & !if attr.mode & 0o010 == 0 {
                0o4000
            } else {
                0o6000
            };
        match kept != attr.mode && attr.ownership == Ownership::Own {
            true => self
                .check_unsealed(id)
                .and_then(|()| self.set_mode(id, kept, now)),
            false => Ok(()),
        }
    }

    fn set_mode(&mut self, id: NodeId, mode: u16, now: Time) -> Answer<()> {
        let attr = &mut self.edit(id, now)?.attr;
        attr.mode = mode;
        if let Some(list) = attr.xattrs.get_mut(Bytes::new(acl::ACCESS)) {
            acl::set_mode(list, mode);
        }
        match attr.nlink {
            0 => Ok(()),
            _ => self.log_change(id, Change::Mode { node: id, mode }),
        }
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
        let has_asked = self.has_asked(|| Caller::File(id))?;
        check(is_shown_xattr(name), libc::EOPNOTSUPP)?;
        self.check_unsealed(id)?;
        let attr = self.attr(id)?;
        let former = attr.xattrs.get(Bytes::new(name));
        let mut mode = None;
        if acl::is_list(name) {
            check(attr.ownership == Ownership::Own, libc::EPERM)?;
            mode = value
                .filter(|_| name == acl::ACCESS)
                .map(|list| attr.mode & !0o777 | acl::mode_of(list));
        } else if former.is_some() {
            check(flags & libc::XATTR_CREATE == 0, libc::EEXIST)?;
        } else {
            check(
                flags & libc::XATTR_REPLACE == 0 && value.is_some(),
                libc::ENODATA,
            )?;
        }
        let value = value.filter(|list| mode.is_none() || !acl::is_trivial(list));
        if former.map(|former| &former[..]) != value {
            self.store_xattr(
                id,
                (name.to_vec().into(), value.map(ByteBuf::from)),
                has_asked,
                now,
            )?;
        }
        if let Some(mode) = mode {
            self.set_mode(id, mode, now)?;
        }
        Ok(())
    }

    fn store_xattr(
        &mut self,
        id: NodeId,
        (name, value): (ByteBuf, Option<ByteBuf>),
        has_asked: bool,
        now: Time,
    ) -> Answer<()> {
        let mut xattrs = self.attr(id)?.xattrs.clone();
        match &value {
            Some(value) => xattrs.insert(name.clone(), value.clone()),
            None => xattrs.remove(&name),
        };
        let bytes: usize = xattrs
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        check(bytes <= XATTR_BYTES_MAX, libc::ENOSPC)?;
        let (node, is_linked) = (id, self.attr(id)?.nlink > 0);
        // File systems differ in which attributes they have, and in the room for them.
        if is_linked && !has_asked {
            return self.attempt(Attempt::Xattr { node, name, value }, now);
        }
        self.edit(id, now)?.attr.xattrs = xattrs;
        match is_linked {
            true => self.log_change(id, Change::Xattr { node, name, value }),
            false => Ok(()),
        }
    }
}
