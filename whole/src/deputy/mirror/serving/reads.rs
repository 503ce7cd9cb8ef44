//! Reading a chunk for a replica. It takes three steps, so that the mirror is not locked while the disk works.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use nix::time::ClockId;
use node::privacy::Exposure;
use replica::{CHUNK_BYTES, NodeId, Time};
use rustix::io::Result;

use super::content::errno;
use crate::deputy::mirror::record::status::Stamp;
use crate::deputy::mirror::tracking::versions::Trust;
use crate::deputy::mirror::{Known, Mirror};
use crate::shared::wire::Digest;

/// A chunk that has been read.
pub(crate) struct Fetched {
    pub(crate) data: Vec<u8>,
    pub(crate) digest: Digest,
    /// See [`Chunk::may_be_kept`](crate::shared::wire::Chunk::may_be_kept).
    pub(crate) may_be_kept: bool,
}

/// A read that has begun.
pub(crate) struct Reading {
    /// Whether the log must wait for it: on NFS an open file that is removed keeps its directory from being removed.
    pub(crate) needs_lock: bool,
    id: NodeId,
    index: u64,
    is_awaited: bool,
    file: Arc<File>,
    stamp: Stamp,
    has_true_version: bool,
    /// `None`: the file has lost its names.
    trust: Option<Trust>,
    is_private: bool,
    revision: Revision,
}

/// Changes whenever the replica gets another version of a file.
#[derive(PartialEq, Eq)]
struct Revision {
    stamp: Stamp,
    epoch: u32,
    writes: u32,
}

impl Revision {
    fn of(known: &Known) -> Revision {
        Revision {
            stamp: known.stamp,
            epoch: known.epoch,
            writes: known.writes,
        }
    }
}

/// Waits until a further change would give the file another ctime. Otherwise two contents could have one version.
fn await_next_tick(ctime: Time) {
    // Whole seconds are all that some file systems store, and FAT only even ones.
    let tick = if ctime.nanos == 0 { 2_000_000_000 } else { 1 };
    while (-10_000_000..tick)
        .contains(&crate::shared::clock::read(ClockId::CLOCK_REALTIME_COARSE).nanos_after(ctime))
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns chunk `index` of a file of this `size`, as far as the file still has it.
pub(crate) fn read_chunk(file: &File, index: u64, size: u64) -> Result<Vec<u8>> {
    let offset = index.saturating_mul(CHUNK_BYTES);
    let mut data = vec![0; size.saturating_sub(offset).min(CHUNK_BYTES) as usize];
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

impl Reading {
    /// Waits for the disk.
    pub(crate) fn read(&self) -> Result<Fetched> {
        if self.has_true_version {
            await_next_tick(self.stamp.ctime);
        }
        let data = read_chunk(&self.file, self.index, self.stamp.size)?;
        Ok(Fetched {
            digest: blake3::hash(&data).into(),
            data,
            may_be_kept: self.trust == Some(Trust::Vouched) && !self.is_private,
        })
    }
}

impl Mirror {
    /// Begins to read chunk `index` of a file.
    pub(crate) fn begin_read(
        &mut self,
        id: NodeId,
        index: u64,
        is_awaited: bool,
    ) -> Result<Reading> {
        let exposure = self.exposure(id);
        let file = self.reader(id, exposure, is_awaited)?;
        let status = self.mounts.status_of(&*file)?;
        let is_named = !self.known(id)?.names.is_empty() && status.nlink > 0;
        if is_named {
            self.compare(id, &status);
        }
        Ok(Reading {
            needs_lock: !self.mount_of(id).is_ok_and(|mount| mount.is_local),
            id,
            index,
            is_awaited,
            stamp: status.stamp,
            has_true_version: self.has_true_version(id),
            trust: is_named.then(|| self.judge(id, &file)),
            file,
            is_private: exposure == Exposure::Private,
            revision: Revision::of(self.known(id)?),
        })
    }

    /// Ends a read, and repeats it if the file has got another version meanwhile. The replica has to get the updates
    /// first: they name the chunk's version.
    pub(crate) fn end_read(&mut self, reading: &Reading, chunk: Fetched) -> Result<Fetched> {
        if Revision::of(self.known(reading.id)?) == reading.revision {
            return Ok(self.admit(reading, chunk));
        }
        let again = self.begin_read(reading.id, reading.index, reading.is_awaited)?;
        self.complete_read(&again)
    }

    /// Reads a chunk and ends that read, so that nothing comes between.
    pub(crate) fn complete_read(&mut self, reading: &Reading) -> Result<Fetched> {
        Ok(self.admit(reading, reading.read()?))
    }

    fn admit(&mut self, reading: &Reading, mut chunk: Fetched) -> Fetched {
        if let Some(Trust::Doubted { has_writer }) = reading.trust {
            self.note_doubted((reading.id, reading.index), chunk.digest, has_writer);
        }
        // The file may have become private by a change that has just been found.
        chunk.may_be_kept &= !self.is_private(reading.id);
        chunk
    }
}

#[cfg(test)]
mod tests {
    use replica::{Change, Seen};

    use super::*;
    use crate::deputy::mirror::applying::log::apply;
    use crate::shared::dirty_list::DirtyList;

    #[test]
    fn a_read_is_repeated_if_either_side_writes_the_file_meanwhile() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        std::fs::write(&path, "first").unwrap();
        let (mut mirror, _) =
            Mirror::new(home.path(), "host", DirtyList::new().unwrap(), None).unwrap();
        let node = mirror.list_along("/file".as_ref()).unwrap();
        let mut read_around = |act: &dyn Fn(&mut Mirror)| {
            let reading = mirror.begin_read(node, 0, true).unwrap();
            let chunk = reading.read().unwrap();
            act(&mut mirror);
            mirror.end_read(&reading, chunk).unwrap().data
        };
        assert_eq!(read_around(&Mirror::catch_up), b"first");
        let write = Change::Write {
            file: Seen { node, epoch: 0 },
            offset: 0,
            is_append: false,
            data: b"job's".to_vec().into(),
        };
        assert_eq!(
            read_around(&|mirror| _ = apply(mirror, vec![write.clone()], 1, |_| Ok(()))),
            b"job's"
        );
        let save = |mirror: &mut Mirror| {
            std::fs::write(&path, "the user's").unwrap();
            mirror.catch_up();
        };
        assert_eq!(read_around(&save), b"the user's");
    }
}
