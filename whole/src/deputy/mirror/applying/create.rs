//! Making the files that a job has created.

use std::fs::File;
use std::os::fd::OwnedFd;

use replica::{Kind, Lock, NodeId, Place, Update};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::serving::content::errno;
use crate::shared::by_proc;

/// Most locks that a new file comes with: two levels of two families.
const LOCKS_MAX: usize = 4;

/// The fields of [`replica::Change::Create`].
pub(crate) struct New<'a> {
    pub(crate) id: NodeId,
    pub(crate) kind: Kind,
    pub(crate) mode: Mode,
    pub(crate) target: &'a [u8],
    pub(crate) locks: &'a [Lock],
    pub(super) joins: bool,
    pub(crate) is_exclusive: bool,
}

fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::STALE | Errno::NOENT)
}

impl Mirror {
    pub(crate) fn create(&mut self, place: &Place, new: &New<'_>) -> Result<()> {
        let New { id, kind, mode, .. } = *new;
        if id < NodeId::FIRST_OF_HOST || self.nodes.contains_key(&id) || new.locks.len() > LOCKS_MAX
        {
            return Err(Errno::INVAL);
        }
        let can_merge =
            kind == Kind::Directory || kind == Kind::File && new.joins && !new.is_exclusive;
        let place = match self.begin_naming(place)? {
            Some(other) if can_merge && self.known(other)?.identity.kind == kind => {
                if new.is_exclusive {
                    let path = self.path_at(place);
                    self.conflicts.report(format!(
                        "{} has been made both at home and by the job, and each may take it for its own: it has the files of both",
                        path.display()
                    ));
                }
                self.merge(place, id)?;
                return self.lock_directory(new);
            }
            Some(_) if kind == Kind::File && !new.is_exclusive => self.divert_for_now(place, id)?,
            Some(_) => self.divert_name(place, id)?,
            None => place.clone(),
        };
        let (dir, name) = (self.open_directory(place.dir)?, place.name.as_bytes());
        match kind {
            Kind::File => {
                self.unfinished.begin(id, self.path_at(&place));
                let file = self.create_file(&dir, name, new);
                let file = file.inspect_err(|_| self.unfinished.end(id))?;
                self.unfinished.add_writer(id, file, false);
            }
            Kind::Directory => rustix::fs::mkdirat(&dir, name, mode)?,
            Kind::Symlink => rustix::fs::symlinkat(new.target, &dir, name)?,
            Kind::Fifo => rustix::fs::mknodat(&dir, name, FileType::Fifo, mode, 0)?,
            Kind::Socket => rustix::fs::mknodat(&dir, name, FileType::Socket, mode, 0)?,
            Kind::CharDevice | Kind::BlockDevice => return Err(Errno::PERM),
        }
        // The change is made. What happens to the name from now on is home's change, and is found as any other.
        let found = match self.unfinished.writer(id).cloned() {
            Some(file) => self.mounts.status_of(&*file).map(Some),
            None => self.status_at(&place),
        };
        let found = found.or_else(|errno| is_gone(errno).then_some(None).ok_or(errno))?;
        let status = match found.filter(|status| status.identity.kind == kind) {
            Some(status) => status,
            None => self.mounts.status_of(&*dir)?.of_removed_entry(kind),
        };
        self.add(Some(id), &status);
        self.updates.extend(
            (self.applying.is_first && status.nlink > 0)
                .then_some(Update::NewMode(id, status.mode)),
        );
        self.set_entry(&place, Some(id));
        self.applying.changing.push(id);
        self.audit(id);
        self.failures.note_created(id, kind);
        if kind != Kind::Directory {
            return Ok(());
        }
        let watched = self.watch(id).and_then(|()| {
            self.listing_mut(id)?.is_complete = true;
            self.lock_directory(new)
        });
        watched.or_else(|errno| is_gone(errno).then_some(()).ok_or(errno))
    }

    /// Makes a regular file. It has its locks before its name, where the file system allows that.
    fn create_file(&mut self, dir: &OwnedFd, name: &[u8], new: &New<'_>) -> Result<File> {
        let open = |name: &[u8], flags| {
            rustix::fs::openat(dir, name, flags | OFlags::RDWR | OFlags::CLOEXEC, new.mode)
                .map(File::from)
        };
        let unnamed = (!new.locks.is_empty()).then(|| open(b".", OFlags::TMPFILE));
        if let Some(Ok(file)) = unnamed {
            self.lock_new(new, &file)?;
            return rustix::fs::linkat(CWD, by_proc(&file), dir, name, AtFlags::SYMLINK_FOLLOW)
                .map(|()| file);
        }
        let file = open(name, OFlags::CREATE | OFlags::EXCL)?;
        self.lock_new(new, &file).map(|()| file)
    }

    fn lock_directory(&mut self, new: &New<'_>) -> Result<()> {
        if new.kind != Kind::Directory || new.locks.is_empty() {
            return Ok(());
        }
        let directory = self.open_listing(new.id)?.into();
        self.lock_new(new, &directory)
    }

    fn lock_new(&mut self, new: &New<'_>, file: &File) -> Result<()> {
        new.locks.iter().try_for_each(|lock| {
            let file = file.try_clone().map_err(errno)?;
            self.locks.raise(new.id, *lock, Some(file))
        })
    }
}
