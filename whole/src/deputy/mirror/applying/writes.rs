//! The changes of content in a log. Here a job's bytes reach home's disk, while the mirror is not locked.

use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use replica::{NodeId, Seen};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::Status;
use crate::deputy::mirror::serving::content::errno;

/// A write that has begun.
pub(crate) struct Writing<'a> {
    id: NodeId,
    file: Arc<File>,
    offset: u64,
    is_append: bool,
    data: &'a [u8],
}

/// What a write has left its file with.
pub(crate) struct Written {
    /// Whether the bytes are at their offset. An append can land behind one of home's.
    is_in_place: bool,
    status: Option<Status>,
}

impl Writing<'_> {
    /// Waits for the disk.
    pub(crate) fn write(&self) -> Result<Written> {
        let mut file = &*self.file;
        let is_in_place = if self.is_append {
            rustix::fs::fcntl_setfl(file, OFlags::APPEND)?;
            let end = file
                .write_all(self.data)
                .and_then(|()| file.stream_position());
            rustix::fs::fcntl_setfl(file, OFlags::empty())?;
            end.map_err(errno)? == self.offset.saturating_add(self.data.len() as u64)
        } else {
            file.write_all_at(self.data, self.offset).map_err(errno)?;
            true
        };
        // Before the wait for the lock: otherwise a write of home in that time would count as the job's.
        let status = Status::of(file).ok();
        Ok(Written {
            is_in_place,
            status,
        })
    }
}

impl Mirror {
    /// Returns a file that is about to be written. `takes_any`: the write fits whatever home has written.
    pub(crate) fn writer(&mut self, file: Seen, takes_any: bool) -> Result<&Arc<File>> {
        let id = file.node;
        match self.begin_change(id) {
            Err(Errno::STALE) => self.divert_content(file)?,
            Ok(()) if !takes_any && self.is_outdated(file) => self.divert_content(file)?,
            begun => begun?,
        }
        if !self.unfinished.has_writer(id) {
            let reader = self.open_file(id, OFlags::RDONLY);
            let is_shared = reader.is_ok_and(|reader| self.has_other_writer(id, &reader));
            let opened = self.as_owner(id, |mirror| mirror.open_file(id, OFlags::WRONLY))?;
            self.unfinished.add_writer(id, opened, is_shared);
        }
        // A file that has home's appends, too, must not hide them behind an old date.
        if !self.unfinished.is_writing(id) && !self.is_outdated(file) {
            self.unfinished.begin(id, self.path(id));
        }
        if self.unfinished.is_shared(id) && !self.applying.shared.contains(&id) {
            self.applying.shared.push(id);
        }
        self.note_written(id);
        self.unfinished.writer(id).ok_or(Errno::BADF)
    }

    /// Closes a file that the job is done with.
    pub(crate) fn finish_file(&mut self, id: NodeId) {
        self.unfinished.end(id);
        self.unfinished.close(id);
    }

    pub(super) fn begin_write<'a>(
        &mut self,
        file: Seen,
        (offset, is_append): (u64, bool),
        data: &'a [u8],
    ) -> Result<Writing<'a>> {
        Ok(Writing {
            id: file.node,
            file: Arc::clone(self.writer(file, is_append)?),
            offset,
            // A file that has just been diverted may be empty.
            is_append: is_append && !self.conflicts.lacks_base(file.node),
            data,
        })
    }

    pub(super) fn end_write(
        &mut self,
        writing: Writing<'_>,
        written: Result<Written>,
    ) -> Result<()> {
        let id = writing.id;
        // Again, because of the reads that have begun meanwhile.
        self.note_written(id);
        let Written {
            is_in_place,
            status,
        } = written?;
        if !is_in_place {
            // Home has appended, too. The replica's copy has the data in another place.
            let known = self.known_mut(id)?;
            known.epoch = known.epoch.wrapping_add(1);
            known.written = known.epoch;
            self.unfinished.end(id);
            self.refresh(id)?;
        } else if let Some(status) = status {
            self.compare(id, &status);
            self.end_change_of(id);
        }
        Ok(())
    }

    pub(super) fn punch(&mut self, file: Seen, offset: u64, bytes: u64) -> Result<()> {
        let writer: &File = self.writer(file, false)?;
        match rustix::fs::fallocate(
            writer,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            bytes,
        ) {
            Err(Errno::OPNOTSUPP) => {
                let end = offset
                    .saturating_add(bytes)
                    .min(Status::of(writer)?.stamp.size);
                let zeros = [0; 16 << 10];
                let mut starts = (offset..end).step_by(zeros.len());
                starts
                    .try_for_each(|at| {
                        writer.write_all_at(&zeros[..zeros.len().min((end - at) as usize)], at)
                    })
                    .map_err(errno)
            }
            punched => punched,
        }
    }

    /// Opens a file for an fsync. `None`: it is gone.
    pub(crate) fn open_to_sync(&mut self, id: NodeId) -> Result<Option<File>> {
        let opened = match self.unfinished.writer(id) {
            Some(writer) => writer.try_clone().map_err(errno),
            None if self.listing(id).is_ok() => self.open_listing(id).map(File::from),
            None => self
                .open_file(id, OFlags::RDONLY)
                .or_else(|_| self.open_file(id, OFlags::WRONLY)),
        };
        match opened {
            Err(Errno::STALE) => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Records the `result` of the fsync that begins the next batch. That has been made without the mirror's lock.
    pub(crate) fn note_synced(&mut self, result: Result<()>) {
        self.applying.synced = Some(result);
    }

    pub(super) fn sync(&mut self, id: NodeId) -> Result<()> {
        match self.applying.synced {
            Some(result) => result,
            None => self.open_to_sync(id)?.map_or(Ok(()), rustix::fs::fsync),
        }
    }
}

#[cfg(test)]
mod tests {
    use replica::Change;

    use super::*;
    use crate::deputy::mirror::applying::log::apply;
    use crate::deputy::mirror::turns::Interleaved;
    use crate::shared::dirty_list::DirtyList;

    /// Home writes the file while the job's first write waits for the lock, and another thread hears of it.
    #[test]
    fn a_write_of_home_right_behind_that_of_a_job_is_a_conflict() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        std::fs::write(&path, "old").unwrap();
        let (mut mirror, _) =
            Mirror::new(home.path(), "host", DirtyList::new().unwrap(), None).unwrap();
        let node = mirror.list_along("/file".as_ref()).unwrap();
        let write = |data: &[u8]| Change::Write {
            file: Seen { node, epoch: 0 },
            offset: 0,
            is_append: false,
            data: data.to_vec().into(),
        };
        let between = |mirror: &mut Mirror| {
            if std::fs::read(&path).unwrap() == b"one" {
                std::fs::write(&path, "the user's").unwrap();
                mirror.catch_up();
            }
        };
        apply(
            &mut Interleaved(&mut mirror, between),
            vec![write(b"one"), write(b"two")],
            2,
            |_| Ok(()),
        );
        assert_eq!(std::fs::read(&path).unwrap(), b"the user's");
        assert!(
            std::fs::read(path.with_extension("conflict-host-1"))
                .unwrap()
                .starts_with(b"two")
        );
    }
}
