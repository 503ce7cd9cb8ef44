//! Opens the files that the replica knows, by their names, and checks that they are still those files.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use replica::{NodeId, Place};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};

use super::status::Status;
use crate::deputy::mirror::serving::content;
use crate::deputy::mirror::{DEPTH_MAX, Mirror, OPEN_MAX};

impl Mirror {
    /// Opens a directory with `O_PATH`. `ESTALE`: it is not where it was, and the replica is told what is there.
    pub(crate) fn open_directory(&mut self, id: NodeId) -> Result<Arc<OwnedFd>> {
        if id == NodeId::ROOT {
            return Ok(Arc::clone(&self.root));
        } else if let Some(open) = self.open_directories.get(&id) {
            return Ok(Arc::clone(open));
        }
        // From the nearest directory that is open, one at a time: so no path is too long, and each one is checked.
        let mut below = vec![(id, self.place(id)?)];
        let mut fd = loop {
            let above = below[below.len() - 1].1.dir;
            match self.open_directories.get(&above) {
                _ if above == NodeId::ROOT => break Arc::clone(&self.root),
                Some(open) => break Arc::clone(open),
                None if below.len() >= DEPTH_MAX => return Err(Errno::LOOP),
                None => below.push((above, self.place(above)?)),
            }
        };
        if self.open_directories.len() >= OPEN_MAX {
            self.open_directories.clear();
        }
        for (id, place) in below.into_iter().rev() {
            let opened = self.open_at(&fd, &place, OFlags::DIRECTORY);
            let identity = self.known(id)?.identity;
            let is_shown = !self.is_of_container(&place) || self.devices == Some(id);
            match opened {
                Ok(opened) if is_shown && self.mounts.status_of(&opened)?.identity == identity => {
                    fd = Arc::new(opened)
                }
                Ok(_) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                    return self.observe(&place).and(Err(Errno::STALE));
                }
                Err(errno) => return Err(errno),
            }
            self.open_directories.insert(id, Arc::clone(&fd));
        }
        Ok(fd)
    }

    /// Opens a name in a directory with `O_PATH` and these `flags`, without following a link.
    pub(super) fn open_at(&self, dir: &OwnedFd, place: &Place, flags: OFlags) -> Result<OwnedFd> {
        let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match self.shared_memory_at(place) {
            Some(directory) => directory.try_clone().map_err(content::errno),
            None => rustix::fs::openat2(
                dir,
                place.name.as_bytes(),
                flags,
                Mode::empty(),
                ResolveFlags::NO_SYMLINKS,
            ),
        }
    }

    /// Opens a file with `O_PATH`.
    pub(crate) fn locate(&mut self, id: NodeId) -> Result<OwnedFd> {
        if id == NodeId::ROOT {
            return self.root.try_clone().map_err(content::errno);
        }
        let place = self.place(id)?;
        let dir = self.open_directory(place.dir)?;
        let fd = self.open_at(&dir, &place, OFlags::empty())?;
        (self.mounts.status_of(&fd)?.identity == self.known(id)?.identity)
            .then_some(fd)
            .ok_or(Errno::STALE)
    }

    /// Opens a directory for reading.
    pub(crate) fn open_listing(&mut self, dir: NodeId) -> Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        rustix::fs::openat(self.open_directory(dir)?, c".", flags, Mode::empty())
    }

    pub(crate) fn status_at(&mut self, place: &Place) -> Result<Option<Status>> {
        if self.devices == Some(place.dir) {
            let directory = self.shared_memory_at(place).map(OwnedFd::try_clone);
            return directory
                .map(|fd| self.mounts.status_of(fd.map_err(content::errno)?))
                .transpose();
        }
        let (dir, mount) = (
            self.open_directory(place.dir)?,
            self.known(place.dir)?.identity.mount,
        );
        match self.mounts.status_at((dir.as_fd(), mount), &place.name) {
            Err(Errno::NOENT) => Ok(None),
            found => found.map(Some),
        }
    }
}
