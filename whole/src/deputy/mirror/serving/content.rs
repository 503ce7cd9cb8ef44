//! The files that home holds open for a replica.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use node::privacy::Exposure;
use replica::{CHUNK_BYTES, Kind, NodeId};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;

/// Most files that are held open without the replica's request.
const OPEN_MAX: usize = 256;
/// Most files that are held open at its request.
const KEPT_MAX: usize = 16 << 10;
/// For so long a file that home has just made or written is held.
const FRESH_FOR: Duration = Duration::from_secs(3);

/// Open files. A job goes on reading them when their names are gone.
#[derive(Default)]
pub(crate) struct Readers {
    /// Those of which the replica has a part, or that a process has open.
    recent: HashMap<NodeId, Arc<File>>,
    /// Those whose names a job has removed.
    kept: HashMap<NodeId, Arc<File>>,
    /// Those that home has just made or written, with `O_PATH`. It is likely to replace them again, and a job may open
    /// one before it hears of that.
    fresh: VecDeque<(NodeId, Instant, OwnedFd)>,
    /// The files that a call has waited for, of those that are not prefetched.
    demanded: HashSet<NodeId>,
}

impl Readers {
    pub(crate) fn is_kept(&self, id: NodeId) -> bool {
        self.kept.contains_key(&id)
    }

    pub(crate) fn held(&self, id: NodeId) -> Option<&Arc<File>> {
        self.kept.get(&id).or(self.recent.get(&id))
    }

    pub(crate) fn close(&mut self, id: NodeId) {
        self.recent.remove(&id);
        self.kept.remove(&id);
    }

    /// Lets go of the files that are fresh no more.
    pub(crate) fn expire(&mut self) {
        self.fresh
            .retain(|(_, since, _)| since.elapsed() < FRESH_FOR);
    }
}

pub(crate) fn errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

impl Mirror {
    /// Opens a regular file by one of its names, and tells the replica if it has changed.
    pub(crate) fn open_file(&mut self, id: NodeId, access: OFlags) -> Result<File> {
        let identity = self.restat(id)?.identity;
        if identity.kind != Kind::File {
            return Err(Errno::INVAL);
        }
        let place = self.place(id)?;
        let flags = access | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let dir = self.open_directory(place.dir)?;
        let file = match rustix::fs::openat(&dir, place.name.as_bytes(), flags, Mode::empty()) {
            // Another process has a lease, which it gives up now.
            Err(Errno::AGAIN) => rustix::fs::openat(
                &dir,
                place.name.as_bytes(),
                flags - OFlags::NONBLOCK,
                Mode::empty(),
            )?,
            opened => opened?,
        };
        let found = self.mounts.status_of(&file)?.identity;
        // An overlay may have copied it up.
        match found == identity || found == self.restat(id)?.identity {
            true => Ok(file.into()),
            false => self.observe(&place).and(Err(Errno::STALE)),
        }
    }

    /// Holds a file that home has just made or written. On NFS that would leave a name behind when it is removed.
    pub(crate) fn note_fresh(&mut self, id: NodeId) {
        let is_file = self
            .known(id)
            .is_ok_and(|known| known.identity.kind == Kind::File);
        let is_held = self
            .readers
            .fresh
            .back()
            .is_some_and(|(last, ..)| *last == id);
        if is_file
            && !is_held
            && self.mount_of(id).is_ok_and(|mount| mount.is_local)
            && let Ok(file) = self.locate(id)
        {
            let fresh = &mut self.readers.fresh;
            fresh.drain(..fresh.len().saturating_sub(OPEN_MAX - 1));
            fresh.push_back((id, Instant::now(), file));
        }
    }

    /// Opens a regular file for reading, also a fresh one that has lost its names.
    fn open_to_read(&mut self, id: NodeId) -> Result<File> {
        self.open_file(id, OFlags::RDONLY).or_else(|failure| {
            let held = self.readers.fresh.iter().find(|(other, ..)| *other == id);
            let (.., file) = held
                .filter(|_| matches!(failure, Errno::STALE | Errno::NOENT))
                .ok_or(failure)?;
            File::open(crate::shared::by_proc(file)).map_err(errno)
        })
    }

    /// Returns a file that the replica reads. A file that may not be prefetched is refused until a call has waited for
    /// a part of it.
    pub(super) fn reader(
        &mut self,
        id: NodeId,
        exposure: Exposure,
        is_awaited: bool,
    ) -> Result<Arc<File>> {
        if self.conflicts.lacks_base(id) {
            return Err(Errno::STALE);
        }
        if exposure != Exposure::Prefetched && !self.readers.demanded.contains(&id) {
            if !is_awaited && (exposure == Exposure::Private || !self.is_program(id)) {
                return Err(Errno::PERM);
            }
            self.readers.demanded.extend(is_awaited.then_some(id));
        }
        if let Some(file) = self.readers.held(id) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(self.open_to_read(id)?);
        if self.known(id)?.stamp.size > CHUNK_BYTES && self.readers.recent.len() < OPEN_MAX {
            self.readers.recent.insert(id, Arc::clone(&file));
        }
        Ok(file)
    }

    /// Whether a file is an ELF program: code that no name shows. A core dump is not executable.
    fn is_program(&mut self, id: NodeId) -> bool {
        let mut magic = [0; 4];
        self.known(id).is_ok_and(|known| known.mode & 0o111 != 0)
            && (self.open_to_read(id)).is_ok_and(|file| file.read_exact_at(&mut magic, 0).is_ok())
            && magic == object::elf::ELFMAG
    }

    /// Holds the files open that the container's processes have open, and no others.
    pub(crate) fn hold(&mut self, open: &[NodeId]) {
        let mut former = std::mem::take(&mut self.readers.recent);
        for id in open.iter().copied().take(KEPT_MAX) {
            // After a failure the job gets an error if it reads the file when that is gone.
            let file = former
                .remove(&id)
                .or_else(|| self.open_to_read(id).ok().map(Arc::new));
            self.readers.recent.extend(file.map(|file| (id, file)));
        }
    }

    /// Holds a file open until it is released.
    pub(crate) fn keep(&mut self, id: NodeId) -> Result<()> {
        if self.readers.kept.len() >= KEPT_MAX {
            return Err(Errno::MFILE);
        }
        let file = self.open_file(id, OFlags::RDONLY)?;
        self.readers.kept.insert(id, Arc::new(file));
        Ok(())
    }

    /// Closes all files. No process is left that could read them.
    pub(crate) fn close_files(&mut self) {
        self.readers = Readers::default();
    }
}
