//! The changes of content in a log. Here a job's bytes reach home's disk.

use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;

use replica::{NodeId, Seen};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::{Errno, Result};

use super::Mirror;
use super::content::errno;
use super::status::Status;

impl Mirror {
    /// Returns a file that is about to be written. `takes_any`: the write fits whatever home has written.
    pub(super) fn writer(&mut self, file: Seen, takes_any: bool) -> Result<&File> {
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
    pub(super) fn finish_file(&mut self, id: NodeId) {
        self.unfinished.end(id);
        self.unfinished.close(id);
    }

    pub(super) fn append(&mut self, file: Seen, offset: u64, data: &[u8]) -> Result<()> {
        let mut writer = self.writer(file, true)?;
        rustix::fs::fcntl_setfl(writer, OFlags::APPEND)?;
        let written = writer
            .write_all(data)
            .and_then(|()| writer.stream_position());
        rustix::fs::fcntl_setfl(writer, OFlags::empty())?;
        if written.map_err(errno)? != offset.saturating_add(data.len() as u64) {
            // Home has appended, too. The replica's copy has the data in another place.
            let known = self.known_mut(file.node)?;
            known.epoch = known.epoch.wrapping_add(1);
            known.written = known.epoch;
            self.unfinished.end(file.node);
            self.refresh(file.node)?;
        }
        Ok(())
    }

    pub(super) fn punch(&mut self, file: Seen, offset: u64, bytes: u64) -> Result<()> {
        let writer = self.writer(file, false)?;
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
