//! The locks that home holds for the container's processes.

use std::fs::File;

use foldhash::HashMap;
use nix::fcntl::{FcntlArg, fcntl};
use replica::{Family, Level, Lock, NodeId};
use rustix::fs::OFlags;
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::shared::record::Record;

/// Most files that are locked at once.
const LOCKS_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Locks(HashMap<(NodeId, Family), Held>);

struct Held {
    file: File,
    level: Level,
    /// The last serial numbers with which each level was granted.
    shared_serial: u64,
    exclusive_serial: u64,
}

/// Gives the lock of an open file this level, without waiting.
fn set(file: &File, family: Family, level: Level) -> Result<()> {
    match family {
        Family::Flock => rustix::fs::flock(file, crate::shared::record::flock_operation(level)),
        Family::Record => fcntl(file, FcntlArg::F_OFD_SETLK(&Record::whole(level).into()))
            .map(drop)
            .map_err(|errno| Errno::from_raw_os_error(errno as i32)),
    }
}

impl Locks {
    /// Whether a file may be open for writing, for the sake of a lock.
    pub(crate) fn holds(&self, id: NodeId) -> bool {
        [Family::Flock, Family::Record]
            .iter()
            .any(|family| self.0.contains_key(&(id, *family)))
    }

    /// Raises a lock. It needs the open `file` unless that has a lock of this family. `ENOTRECOVERABLE`: its shared lock is lost.
    pub(crate) fn raise(&mut self, id: NodeId, lock: Lock, file: Option<File>) -> Result<()> {
        let key = (id, lock.family);
        let mut held = match self.0.remove(&key) {
            Some(held) => held,
            None if self.0.len() >= LOCKS_MAX => return Err(Errno::NOLCK),
            None => Held {
                file: file.ok_or(Errno::NOLCK)?,
                level: Level::Free,
                shared_serial: 0,
                exclusive_serial: 0,
            },
        };
        let raised = set(&held.file, lock.family, lock.level.max(held.level));
        if raised.is_ok() {
            held.level = held.level.max(lock.level);
            let serial = match lock.level {
                Level::Exclusive => &mut held.exclusive_serial,
                _ => &mut held.shared_serial,
            };
            *serial = lock.serial.max(*serial);
        } else if held.level > Level::Free {
            // A conversion that fails has removed the old lock, flock(2).
            set(&held.file, lock.family, held.level).or(Err(Errno::NOTRECOVERABLE))?;
        }
        self.0
            .extend((held.level > Level::Free).then_some((key, held)));
        raised
    }

    /// Lowers a lock, as far as no later step has raised it.
    pub(crate) fn lower(&mut self, id: NodeId, lock: Lock) {
        let key = (id, lock.family);
        let Some(held) = self.0.get_mut(&key) else {
            return;
        };
        let needed = match () {
            () if held.exclusive_serial > lock.serial => Level::Exclusive,
            () if held.shared_serial > lock.serial => Level::Shared,
            () => Level::Free,
        };
        held.level = held.level.min(needed.max(lock.level));
        // After a failure the lock only excludes too much.
        let _ = set(&held.file, lock.family, held.level);
        if held.level == Level::Free {
            self.0.remove(&key);
        }
    }
}

impl Mirror {
    /// Opens a file so that its lock can be raised to any level that the user may take.
    fn open_for_lock(&mut self, id: NodeId, lock: Lock) -> Result<File> {
        if self.listing(id).is_ok() {
            return self.open_listing(id).map(File::from);
        }
        let accesses = match (lock.family, lock.level) {
            // NFS grants an exclusive lock only to a writer, flock(2).
            (Family::Flock, _) if !self.mount_of(id)?.is_local => [OFlags::RDWR, OFlags::RDONLY],
            (Family::Flock, _) => [OFlags::RDONLY, OFlags::WRONLY],
            (Family::Record, Level::Exclusive) => [OFlags::RDWR, OFlags::WRONLY],
            (Family::Record, _) => [OFlags::RDWR, OFlags::RDONLY],
        };
        let open = |mirror: &mut Mirror| {
            mirror
                .open_file(id, accesses[0])
                .or_else(|_| mirror.open_file(id, accesses[1]))
        };
        self.as_owner(id, open)
    }

    /// Raises a lock, and tells the replica what its last holder at home has changed. `EAGAIN`: a process at home has it.
    pub(crate) fn lock(&mut self, id: NodeId, lock: Lock) -> Result<()> {
        self.catch_up();
        let is_held = self.locks.0.contains_key(&(id, lock.family));
        let file = (!is_held).then(|| self.open_for_lock(id, lock));
        self.settle();
        match self.locks.raise(id, lock, file.transpose()?) {
            Err(Errno::NOTRECOVERABLE) => {
                let path = self.path(id);
                self.conflicts.report(format!(
                    "a program at home has taken the lock of {} while the job has had a share in it",
                    path.display()
                ));
                return Err(Errno::NOLCK);
            }
            raised => raised?,
        }
        self.catch_up();
        // ESTALE: the replica has been told that the file is gone.
        let _ = self.restat(id);
        self.resolve_doubts(|doubt| doubt.has_writer);
        Ok(())
    }

    /// Returns a record lock of a process at home that excludes the `wanted` one.
    pub(crate) fn test_lock(&mut self, id: NodeId, wanted: Record) -> Result<Option<Record>> {
        let file = match self.locks.0.get(&(id, Family::Record)) {
            Some(held) => held.file.try_clone().or(Err(Errno::NOLCK))?,
            None => self
                .open_file(id, OFlags::RDONLY)
                .or_else(|_| self.open_file(id, OFlags::WRONLY))?,
        };
        wanted.obstacle(&file).or(Err(Errno::INVAL))
    }

    /// Gives all locks up. The container is lost.
    pub(crate) fn drop_locks(&mut self) {
        self.locks = Locks::default();
    }
}
