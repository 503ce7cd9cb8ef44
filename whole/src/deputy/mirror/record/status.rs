//! What statx(2) says of a file at home, and the attributes that a replica gets for it.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use node::privacy::Exposure;
use replica::{
    Attr, Found, Kind, Name, NodeId, Ownership, Seal, Time, Xattrs, acl, is_shown_xattr,
};
use rustix::fs::{Access, AtFlags, FileType, Statx, StatxAttributes, StatxFlags, StatxTimestamp};
use rustix::io::Result;
use serde_bytes::{ByteBuf, Bytes};

use crate::deputy::mirror::{Lends, Mirror};
use crate::shared::by_proc;
use crate::shared::entries::kind_of;

/// Most bytes of the extended attributes of one file that a replica gets.
const XATTR_BYTES_MAX: usize = 64 << 10;
const WRITE: u8 = 2;
const STICKY: u16 = 0o1000;

/// Tells a file from all others, also from a later one with its inode number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) mount: u64,
    device: u64,
    ino: u64,
    pub(crate) born: Time,
    pub(crate) kind: Kind,
}

impl Identity {
    pub(crate) fn inode(&self) -> (u64, u64) {
        (self.device, self.ino)
    }
}

/// Changes whenever the file does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) size: u64,
    pub(crate) mtime: Time,
    pub(crate) ctime: Time,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Status {
    pub(crate) identity: Identity,
    pub(crate) stamp: Stamp,
    pub(crate) mode: u16,
    uid: u32,
    gid: u32,
    pub(crate) nlink: u32,
    blocks: u64,
    atime: Time,
    born: Option<Time>,
    seal: Seal,
}

impl Status {
    pub(crate) fn of(file: impl AsFd) -> Result<Status> {
        Status::read(file.as_fd(), b"", AtFlags::EMPTY_PATH)
    }

    pub(crate) fn at(dir: BorrowedFd<'_>, name: &Name, flags: AtFlags) -> Result<Status> {
        Status::read(
            dir,
            name.as_bytes(),
            flags | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT,
        )
    }

    fn read(dir: BorrowedFd<'_>, name: &[u8], flags: AtFlags) -> Result<Status> {
        let wanted = StatxFlags::BASIC_STATS | StatxFlags::BTIME | StatxFlags::MNT_ID;
        let found: Statx = rustix::fs::statx(dir, name, flags, wanted)?;
        let time = |time: StatxTimestamp| Time {
            seconds: time.tv_sec,
            nanos: time.tv_nsec,
        };
        let kind = kind_of(FileType::from_raw_mode(found.stx_mode.into()));
        Ok(Status {
            identity: Identity {
                mount: found.stx_mnt_id,
                device: rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
                ino: found.stx_ino,
                born: time(found.stx_btime),
                kind,
            },
            stamp: Stamp {
                size: found.stx_size,
                mtime: time(found.stx_mtime),
                ctime: time(found.stx_ctime),
            },
            mode: found.stx_mode & 0o7777,
            uid: found.stx_uid,
            gid: found.stx_gid,
            nlink: found.stx_nlink,
            blocks: found.stx_blocks,
            atime: time(found.stx_atime),
            born: (found.stx_mask & StatxFlags::BTIME.bits() != 0).then(|| time(found.stx_btime)),
            seal: match found.stx_attributes {
                flags if flags.contains(StatxAttributes::IMMUTABLE) => Seal::Immutable,
                flags if flags.contains(StatxAttributes::APPEND) => Seal::AppendOnly,
                _ => Seal::None,
            },
        })
    }

    /// Returns a status for a file of this directory that is gone before anybody has seen it. No file has its identity.
    pub(crate) fn of_removed_entry(mut self, kind: Kind) -> Status {
        (self.identity.ino, self.identity.kind, self.nlink) = (u64::MAX, kind, 0);
        self
    }

    /// Whether it can be changed by a name in a directory that is not watched.
    pub(crate) fn has_aliases(&self) -> bool {
        self.nlink > 1 && self.identity.kind != Kind::Directory
    }
}

/// The user's ids.
pub(crate) struct Rights {
    uid: u32,
    groups: Vec<u32>,
    has_capabilities: bool,
}

impl Rights {
    pub(crate) fn of_process(is_confined: bool) -> Rights {
        let ids = sys::process::ids();
        let further = nix::unistd::getgroups()
            .unwrap_or_default()
            .into_iter()
            .map(|group| group.as_raw());
        Rights {
            uid: ids.uid,
            groups: further.chain([ids.gid]).collect(),
            has_capabilities: ids.uid == 0 && !is_confined,
        }
    }

    /// Whether the user may write into the blocks that a file system reserves.
    pub(super) fn has_reserve(&self) -> bool {
        self.uid == 0
    }

    /// Root of a user namespace has no rights over the files of users that it lacks.
    fn owns(&self, status: &Status) -> bool {
        status.uid == self.uid
            || self.has_capabilities
                && (status.uid != sys::confinement::NOBODY
                    || sys::confinement::has_user(status.uid))
    }
}

/// Returns the extended attributes of a file that jobs see.
fn xattrs(path: &Path) -> Xattrs {
    let mut names = [0; 4096];
    let bytes = rustix::fs::llistxattr(path, &mut names[..]).unwrap_or(0);
    let names = names[..bytes].split(|byte| *byte == 0);
    let (mut all, mut left) = (Xattrs::new(), XATTR_BYTES_MAX);
    for name in names.filter(|name| is_shown_xattr(name)) {
        let mut value = vec![0; left];
        if let Ok(bytes) = rustix::fs::lgetxattr(path, name, &mut value[..]) {
            left = left.saturating_sub(bytes);
            all.insert(
                ByteBuf::from(name),
                ByteBuf::from(&value[..bytes.min(value.len())]),
            );
        }
    }
    all
}

fn granted(path: &Path) -> u8 {
    let may = |access| {
        u8::from(rustix::fs::accessat(rustix::fs::CWD, path, access, AtFlags::EACCESS).is_ok())
    };
    may(Access::READ_OK) << 2 | may(Access::WRITE_OK) << 1 | may(Access::EXEC_OK)
}

/// What a replica gets of a file beyond its status.
#[derive(Default)]
pub(crate) struct Details {
    target: Vec<u8>,
    xattrs: Xattrs,
    /// The user's access as the bits `rwx`, if the mode does not show that.
    granted: Option<u8>,
}

impl Details {
    /// `is_local`: the file system has no server. A server knows the user by another id, and decides on access itself.
    pub(crate) fn read(
        dir: &OwnedFd,
        name: &OsStr,
        status: &Status,
        is_local: bool,
    ) -> Result<Details> {
        if status.identity.kind == Kind::Symlink {
            let target = rustix::fs::readlinkat(dir, name, Vec::new())?.into_bytes();
            return Ok(Details {
                target,
                ..Details::default()
            });
        }
        let path = by_proc(dir).join(name);
        let xattrs = xattrs(&path);
        let has_list = xattrs.contains_key(Bytes::new(acl::ACCESS));
        let is_up_to_server = !is_local && status.uid != sys::process::ids().uid;
        // sshfs grants all that it is asked about, and refuses later what no part of the mode allows.
        let by_mode = (status.mode | status.mode >> 3 | status.mode >> 6) as u8;
        Ok(Details {
            target: Vec::new(),
            granted: match has_list {
                true => Some(granted(&path)),
                false => is_up_to_server.then(|| granted(&path) & by_mode),
            },
            xattrs,
        })
    }
}

impl Mirror {
    /// Returns a file with this `status` as the replica gets it.
    pub(crate) fn describe(&mut self, id: NodeId, status: &Status) -> Result<Found> {
        let place = (id != NodeId::ROOT).then(|| self.place(id)).transpose()?;
        let dir = self.open_directory(place.as_ref().map_or(id, |place| place.dir))?;
        let name = place
            .as_ref()
            .map_or(".".as_ref(), |place| place.name.as_os_str());
        let mount = self.mount_of(id)?;
        let details = match status.identity.kind == Kind::Symlink || mount.is_touched {
            true => Details::read(&dir, name, status, mount.is_local)?,
            false => Details::default(),
        };
        self.describe_with(id, status, details)
    }

    /// The same if its `details` have been read.
    pub(crate) fn describe_with(
        &mut self,
        id: NodeId,
        status: &Status,
        details: Details,
    ) -> Result<Found> {
        let place = (id != NodeId::ROOT).then(|| self.place(id)).transpose()?;
        self.introduce_mount(id)?;
        let (kind, token) = (status.identity.kind, self.mount_of(id)?.token);
        let is_in_group = self.rights.groups.contains(&status.gid);
        let access = match details.granted {
            _ if self.rights.owns(status) => 7,
            Some(granted) => granted,
            None => (status.mode >> if is_in_group { 3 } else { 0 }) as u8 & 7,
        };
        let lends = match &place {
            Some(place) if self.is_ssh_directory(place) => Lends::Everything,
            Some(place) => self.listing(place.dir)?.lends,
            None => Lends::Nothing,
        };
        // A directory is lent only where that is needed: git trusts the repositories that seem to be the user's.
        let is_lent = access & WRITE != 0 && kind != Kind::Symlink
            || lends == Lends::Everything
            || self.of_ssh.contains(&status.identity.inode())
            || lends == Lends::Files && kind != Kind::Directory;
        let ownership = match () {
            () if self.rights.owns(status) => Ownership::Own,
            () if is_lent => Ownership::Lent { access },
            () => Ownership::Foreign {
                access,
                is_in_group,
            },
        };
        if kind == Kind::File && access & WRITE != 0 {
            self.audits.add(id);
        }
        let known = self.known_mut(id)?;
        let (epoch, token) = (known.epoch, token ^ known.token);
        known.is_writable = access & WRITE != 0;
        if let Some(listing) = &mut known.listing {
            let may_rename =
                access & WRITE != 0 && (status.mode & STICKY == 0 || ownership == Ownership::Own);
            listing.lends = match lends {
                Lends::Everything => lends,
                _ if may_rename => Lends::Files,
                _ => Lends::Nothing,
            };
        }
        let Identity {
            mount, device, ino, ..
        } = status.identity;
        let exposure = self.exposure(id);
        let attr = Attr {
            kind,
            mode: status.mode,
            ownership,
            denied: self.denied(id),
            seal: status.seal,
            is_private: exposure == Exposure::Private,
            is_prefetched: exposure == Exposure::Prefetched,
            mount,
            token,
            device,
            ino,
            nlink: status.nlink,
            size: status.stamp.size,
            blocks: status.blocks,
            atime: status.atime,
            mtime: status.stamp.mtime,
            ctime: status.stamp.ctime,
            born: status.born,
            target: details.target.into(),
            xattrs: details.xattrs,
        };
        Ok(Found {
            node: id,
            epoch,
            attr,
        })
    }

    /// ssh refuses an included file that is neither root's nor the user's, ssh_config(5).
    fn is_ssh_directory(&self, place: &replica::Place) -> bool {
        place.name.as_bytes() == b"ssh" && self.path(place.dir) == Path::new("/etc")
    }
}
