//! A write: the replica logs it, and its bytes go into a spool. A job that writes faster than home takes is slowed
//! down.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use replica::{CHUNK_BYTES, Extent, NodeId, Refusal, Replica, Seq, Version, Write};
use sys::thread::lock;

use super::Files;
use super::spool::is_full;
use crate::shared::clock;

/// Most entries of the log in memory. Beyond them changes wait until half are at home.
const UNSENT_ENTRIES_MAX: usize = 200_000;
/// The same while home is away from a detached job.
const ENTRIES_MAX_ALONE: usize = 10 * UNSENT_ENTRIES_MAX;

/// Bytes that are written between two looks at the free room.
const LOOK_EVERY_BYTES: u64 = 8 << 20;

impl Files {
    /// Slows the job down before its changes fill the memory or the disk. Call it before a change that writes so many
    /// `bytes`.
    pub(crate) fn make_room(&self, bytes: u64) {
        let half = |replica: &mut Replica| replica.head().midpoint(replica.sent());
        let entries = lock(&self.state).replica.unsent_entries();
        if entries > ENTRIES_MAX_ALONE {
            self.await_relief(half);
        } else if entries > UNSENT_ENTRIES_MAX {
            self.await_home(half);
        }
        let before = self.written_bytes.fetch_add(bytes, Relaxed);
        if before % LOOK_EVERY_BYTES + bytes >= LOOK_EVERY_BYTES && self.disk.is_short() {
            drop(self.free_disk());
        }
    }

    /// Waits until home has all changes, and frees their spools. Other writes wait until the result is dropped.
    pub(super) fn free_disk(&self) -> impl Sized {
        let alone = self.room.write();
        // A handover settles no spool, so home is asked again behind it.
        loop {
            let before = lock(&self.state).returns;
            self.await_relief(Replica::settle_spools);
            if lock(&self.state).returns == before {
                break;
            }
        }
        self.retire_spools(false);
        alone
    }

    /// Makes a write that has asked home by entry `seq`.
    pub(crate) fn write_after(
        &self,
        mut seq: Seq,
        id: NodeId,
        write: Write,
        data: &[u8],
    ) -> Result<(), Refusal> {
        loop {
            self.await_home(|_| seq);
            match self.write(id, write, data) {
                Err(Refusal::Await(next)) if !lock(&self.state).is_lost => seq = next,
                written => return written,
            }
        }
    }

    /// Makes a `write` of these `data`.
    pub(crate) fn write(&self, id: NodeId, write: Write, data: &[u8]) -> Result<(), Refusal> {
        self.make_room(data.len() as u64);
        let room = self.room.read();
        let written = self.write_to_spool(id, write, data);
        drop(room);
        let written = match written? {
            // Any writer can fill the disk between two looks, and no look shows a quota.
            Err(error) if is_full(&error) => {
                let _alone = self.free_disk();
                self.write_to_spool(id, write, data)?
            }
            written => written,
        };
        written.map_err(|error| Refusal::Errno(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    /// The inner error is this host's.
    pub(super) fn write_to_spool(
        &self,
        id: NodeId,
        write: Write,
        data: &[u8],
    ) -> Result<std::io::Result<()>, Refusal> {
        let (spool, start) = self.with(|state| {
            let (spool, start) = self.call_in(state, |replica| {
                replica.by(write.author, |it| it.begin_write(id, write, clock::now()))
            })?;
            let spool = state
                .spools
                .entry(spool)
                .or_insert_with(|| self.disk.new_spool());
            Ok((Arc::clone(spool), start))
        })?;
        let written = spool.write(data, start);
        let end = start + if written.is_ok() { write.bytes } else { 0 };
        self.with(|state| {
            state
                .replica
                .end_write(id, start..end, write.offset.is_none(), clock::now())
        })?;
        Ok(written)
    }

    /// Frees the spools of all files that home has. `keeps_content`: those that may go into the cache do, for the
    /// next container.
    pub(crate) fn retire_spools(&self, keeps_content: bool) {
        let clean = lock(&self.state).replica.clean_spools();
        for (id, version) in clean {
            let chunks = |version: Version| {
                (0..version.size.div_ceil(CHUNK_BYTES)).map(move |index| (version, index))
            };
            for (version, index) in version
                .filter(|_| keeps_content)
                .into_iter()
                .flat_map(chunks)
            {
                let range = index * CHUNK_BYTES..(index + 1) * CHUNK_BYTES;
                let is_written = lock(&self.state)
                    .replica
                    .read(id, range.clone())
                    .is_ok_and(|parts| parts.iter().any(|part| matches!(part, Extent::Spool(..))));
                if is_written && let Ok(Ok(data)) = self.read(id, range) {
                    self.chunks.store(&version, index, &data.into());
                }
            }
            self.with(|state| state.replica.evict(id));
        }
    }
}
