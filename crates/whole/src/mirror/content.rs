//! Reading files for a replica.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use foldhash::HashMap;
use nix::time::ClockId;
use replica::{CHUNK_BYTES, Kind, NodeId, Time};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, Result};

use super::Mirror;
use super::status::Status;

/// Most files that are held open without the replica's request.
const OPEN_MAX: usize = 256;
/// Most files that are held open at its request.
const KEPT_MAX: usize = 16 << 10;

/// Open files. A job goes on reading them when their names are gone.
#[derive(Default)]
pub(super) struct Readers {
    /// Those of which the replica has a part.
    partial: HashMap<NodeId, File>,
    kept: HashMap<NodeId, File>,
}

impl Readers {
    pub(super) fn is_kept(&self, id: NodeId) -> bool {
        self.kept.contains_key(&id)
    }

    pub(super) fn close(&mut self, id: NodeId) {
        self.partial.remove(&id);
        self.kept.remove(&id);
    }
}

pub(super) fn errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

/// Waits until a further change would give the file another ctime. Otherwise two contents could have one version.
fn await_next_tick(ctime: Time) {
    // Whole seconds are all that some file systems store, and FAT only even ones.
    let tick = if ctime.nanos == 0 { 2_000_000_000 } else { 1 };
    while (-10_000_000..tick)
        .contains(&crate::clock::read(ClockId::CLOCK_REALTIME_COARSE).nanos_after(ctime))
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl Mirror {
    /// Opens a regular file by one of its names, and tells the replica if it has changed.
    pub(super) fn open_file(&mut self, id: NodeId, access: OFlags) -> Result<File> {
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
        match Status::of(&file)?.identity == identity {
            true => Ok(file.into()),
            false => self.observe(&place).and(Err(Errno::STALE)),
        }
    }

    /// Returns chunk `index` of a file. The replica has to get the updates first: they name its version.
    pub(crate) fn read_chunk(&mut self, id: NodeId, index: u64) -> Result<Vec<u8>> {
        let (file, is_kept) = match (
            self.readers.kept.remove(&id),
            self.readers.partial.remove(&id),
        ) {
            (Some(file), _) => (file, true),
            (None, Some(file)) => (file, false),
            (None, None) => (self.open_file(id, OFlags::RDONLY)?, false),
        };
        let read = self.read_from(id, &file, index.saturating_mul(CHUNK_BYTES));
        let is_large = self
            .known(id)
            .is_ok_and(|known| known.stamp.size > CHUNK_BYTES);
        match is_kept {
            true => self.readers.kept.insert(id, file),
            false if is_large && self.readers.partial.len() < OPEN_MAX => {
                self.readers.partial.insert(id, file)
            }
            false => None,
        };
        read
    }

    fn read_from(&mut self, id: NodeId, file: &File, offset: u64) -> Result<Vec<u8>> {
        let status = Status::of(file)?;
        if !self.known(id)?.names.is_empty() && status.nlink > 0 {
            self.compare(id, &status);
        }
        await_next_tick(status.stamp.ctime);
        let mut data = vec![0; status.stamp.size.saturating_sub(offset).min(CHUNK_BYTES) as usize];
        let mut bytes = 0;
        while bytes < data.len() {
            match file
                .read_at(&mut data[bytes..], offset + bytes as u64)
                .map_err(errno)?
            {
                0 => break,
                more => bytes += more,
            }
        }
        data.truncate(bytes);
        Ok(data)
    }

    /// Holds a file open until it is released.
    pub(super) fn keep(&mut self, id: NodeId) -> Result<()> {
        if self.readers.kept.len() >= KEPT_MAX {
            return Err(Errno::MFILE);
        }
        let file = self.open_file(id, OFlags::RDONLY)?;
        self.readers.kept.insert(id, file);
        Ok(())
    }

    /// Closes all files. No process is left that could read them.
    pub(crate) fn close_files(&mut self) {
        self.readers = Readers::default();
    }
}
