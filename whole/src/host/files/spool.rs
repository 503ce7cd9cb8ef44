//! What jobs have written, on the host's disk. All spools share a few sparse files without names, so making one costs no system
//! call, and nothing is left when this process ends.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use anyhow::Context;
use foldhash::HashMap;
use rustix::fs::FallocateFlags;
use sys::file_systems;
use sys::thread::lock;

/// The unit in which a spool gets room. Only its written pages take any.
const SLOT_BYTES: u64 = 4 << 20;
/// Writes to one file exclude each other, so there are several.
const SHARDS: usize = 16;
/// Bytes of the file system that are left to others.
const SPARED_BYTES: u64 = 256 << 20;

struct Shard {
    file: File,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    free: Vec<u64>,
    count: u64,
}

pub(crate) struct Disk {
    shards: Vec<Arc<Shard>>,
    turn: AtomicUsize,
}

/// The written bytes of one file. Dropping it frees its room.
pub(crate) struct Spool {
    shard: Arc<Shard>,
    /// The slot of each part of the file that has one.
    slots: Mutex<HashMap<u64, u64>>,
    /// Whether a part of it has been [released](Self::release).
    is_spent: AtomicBool,
}

/// Whether an error says that a disk or a quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

impl Shard {
    fn punch(&self, offset: u64, bytes: u64) {
        // Where there are no holes, the next spool uses the room.
        let _ = rustix::fs::fallocate(
            &self.file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            bytes,
        );
    }
}

impl Disk {
    /// Uses the directory of the `cache`, or a temporary one if that is on another machine.
    pub(crate) fn open(cache: Option<&Path>) -> anyhow::Result<Disk> {
        let places = cache
            .map(Path::to_owned)
            .into_iter()
            .chain([PathBuf::from("/var/tmp"), std::env::temp_dir()]);
        let is_local = |file: &File| file_systems::kind(file).is_ok_and(file_systems::is_local);
        let usable = places
            .filter_map(|place| Some((!is_local(&tempfile::tempfile_in(&place).ok()?), place)));
        let (_, place) = usable
            .min_by_key(|(is_remote, _)| *is_remote)
            .context("neither /var/tmp nor the temporary directory can be written")?;
        let shard = |_| {
            Ok(Arc::new(Shard {
                file: tempfile::tempfile_in(&place)?,
                slots: Mutex::default(),
            }))
        };
        let shards = (0..SHARDS)
            .map(shard)
            .collect::<io::Result<_>>()
            .with_context(|| format!("make files in {}", place.display()))?;
        Ok(Disk {
            shards,
            turn: 0.into(),
        })
    }

    pub(crate) fn new_spool(&self) -> Arc<Spool> {
        let shard = Arc::clone(&self.shards[self.turn.fetch_add(1, Relaxed) % SHARDS]);
        Arc::new(Spool {
            shard,
            slots: Mutex::default(),
            is_spent: false.into(),
        })
    }

    /// Whether a `file` is on this file system.
    pub(crate) fn holds(&self, file: &File) -> bool {
        let device = |file: &File| file.metadata().ok().map(|meta| meta.dev());
        device(file) == device(&self.shards[0].file)
    }

    /// Whether the file system is nearly full.
    pub(crate) fn is_short(&self) -> bool {
        rustix::fs::fstatvfs(&self.shards[0].file).is_ok_and(|disk| {
            disk.f_bavail * disk.f_frsize < SPARED_BYTES.min(disk.f_blocks * disk.f_frsize / 4)
        })
    }
}

/// Splits so many `bytes` at `offset` by slots. Returns each part's number, its offset in the slot, and its range in the bytes.
fn parts(offset: u64, bytes: usize) -> impl Iterator<Item = (u64, u64, Range<usize>)> {
    let end = offset + bytes as u64;
    (offset / SLOT_BYTES..end.div_ceil(SLOT_BYTES)).map(move |part| {
        let (from, to) = (
            offset.max(part * SLOT_BYTES),
            end.min((part + 1) * SLOT_BYTES),
        );
        (
            part,
            from % SLOT_BYTES,
            (from - offset) as usize..(to - offset) as usize,
        )
    })
}

impl Spool {
    pub(crate) fn write(&self, data: &[u8], offset: u64) -> io::Result<()> {
        parts(offset, data.len()).try_for_each(|(part, within, range)| {
            let slot = *lock(&self.slots).entry(part).or_insert_with(|| {
                let mut slots = lock(&self.shard.slots);
                slots.free.pop().unwrap_or_else(|| {
                    slots.count += 1;
                    slots.count - 1
                })
            });
            self.shard
                .file
                .write_all_at(&data[range], slot * SLOT_BYTES + within)
        })
    }

    /// Frees the room of so many `bytes` at `offset`, which have been saved. Only [`read_rest`](Self::read_rest) works
    /// then.
    pub(crate) fn release(&self, offset: u64, bytes: usize) {
        self.is_spent.store(true, Relaxed);
        for (part, within, range) in parts(offset, bytes) {
            let slot = lock(&self.slots).get(&part).copied();
            slot.inspect(|slot| {
                self.shard
                    .punch(slot * SLOT_BYTES + within, range.len() as u64)
            });
        }
    }

    /// Reads bytes that have been written.
    pub(crate) fn read(&self, room: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_rest(room, offset)?;
        (!self.is_spent.load(Relaxed))
            .then_some(())
            .ok_or(io::ErrorKind::NotFound.into())
    }

    /// The same for bytes that have not been released.
    pub(crate) fn read_rest(&self, room: &mut [u8], offset: u64) -> io::Result<()> {
        parts(offset, room.len()).try_for_each(|(part, within, range)| {
            let slot = lock(&self.slots)
                .get(&part)
                .copied()
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            self.shard
                .file
                .read_exact_at(&mut room[range], slot * SLOT_BYTES + within)
        })
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        for (_, slot) in lock(&self.slots).drain() {
            self.shard.punch(slot * SLOT_BYTES, SLOT_BYTES);
            lock(&self.shard.slots).free.push(slot);
        }
    }
}

#[test]
fn spools_keep_their_bytes_apart() {
    let disk = Disk::open(None).unwrap();
    let data = |seed: usize| Vec::from_iter((0..9000).map(|at| (at * 7 + seed) as u8));
    let offsets = [0, SLOT_BYTES - 4000, 1 << 50];
    let mut spools = Vec::new();
    for seed in 0..3 * SHARDS {
        let spool = disk.new_spool();
        offsets
            .iter()
            .for_each(|offset| spool.write(&data(seed), *offset).unwrap());
        spools.extend((seed % 3 > 0).then_some((seed, spool)));
    }
    for ((seed, spool), offset) in spools
        .iter()
        .flat_map(|spool| offsets.map(|offset| (spool, offset)))
    {
        let mut room = vec![0; 9000];
        spool.read(&mut room, offset).unwrap();
        assert_eq!(room, data(*seed));
    }
}
