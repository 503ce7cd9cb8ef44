//! The changes of attributes in a log, and the rights that a change needs for a moment.

use replica::{Kind, NodeId, Seen, Time};
use rustix::fs::{AtFlags, Mode, Timestamps, XattrFlags};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::Status;
use crate::shared::by_proc;
use crate::shared::clock::timestamps;

impl Mirror {
    /// Opens a file with `O_PATH`, to change its attributes. `ELOOP`: it is a symbolic link, whose target that would
    /// change.
    pub(super) fn open_path(&mut self, id: NodeId) -> Result<std::os::fd::OwnedFd> {
        self.begin_change(id)?;
        match self.known(id)?.identity.kind {
            Kind::Symlink => Err(Errno::LOOP),
            _ => self.locate(id),
        }
    }

    /// Repeats what `act` could not do for lack of the owner's permission. The job has had it when it opened the file.
    pub(crate) fn as_owner<T>(
        &mut self,
        id: NodeId,
        mut act: impl FnMut(&mut Mirror) -> Result<T>,
    ) -> Result<T> {
        match act(self) {
            Err(Errno::ACCESS) => {}
            done => return done,
        }
        let fd = self.open_path(id)?;
        let mode = Mode::from_raw_mode(Status::of(&fd)?.mode.into());
        rustix::fs::chmod(by_proc(&fd), mode | Mode::WUSR).or(Err(Errno::ACCESS))?;
        let done = act(self);
        rustix::fs::chmod(by_proc(&fd), mode).and(done)
    }

    pub(super) fn change_xattr(
        &mut self,
        id: NodeId,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<()> {
        if !replica::is_shown_xattr(name) {
            return Err(Errno::OPNOTSUPP);
        }
        let fd = self.open_path(id)?;
        self.as_owner(id, |_| match value {
            Some(value) => rustix::fs::setxattr(by_proc(&fd), name, value, XattrFlags::empty()),
            None => rustix::fs::removexattr(by_proc(&fd), name)
                .or_else(|errno| (errno == Errno::NODATA).then_some(()).ok_or(errno)),
        })
    }

    pub(super) fn set_times(&mut self, file: Seen, atime: Option<Time>, mtime: Time) -> Result<()> {
        let id = file.node;
        match self.begin_change(id) {
            Err(Errno::STALE) => return Ok(()),
            begun => begun?,
        }
        let (is_outdated, was_unfinished) = (self.is_outdated(file), self.unfinished.has(id));
        if is_outdated && !was_unfinished || id == NodeId::ROOT {
            return Ok(());
        }
        // The job's time could hide that home has changed the file later.
        let times = timestamps(atime, Some(mtime).filter(|_| !is_outdated));
        let place = self.place(id)?;
        let dir = self.open_directory(place.dir)?;
        let set = |times| {
            rustix::fs::utimensat(
                &dir,
                place.name.as_bytes(),
                times,
                AtFlags::SYMLINK_NOFOLLOW,
            )
        };
        match set(&times) {
            // Whoever may write another user's file can only set both of its times to the present.
            Err(Errno::PERM) if was_unfinished || self.listing(id).is_ok() => Ok(()),
            Err(Errno::PERM) => set(&Timestamps {
                last_access: timestamps(None, None).last_modification,
                ..timestamps(None, None)
            }),
            // Home has removed it since the look above.
            Err(Errno::NOENT) => Ok(()),
            set => set,
        }
    }
}
