//! The content of home's files, in chunks: in the host's cache, and on their way there.

use std::collections::VecDeque;
use std::io::Read;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, mpsc};

use foldhash::HashMap;
use node::cache::Store;
use protocol::messages::supervisor_setup::Storage;
use protocol::window::{Requests, Sent};
use replica::{CHUNK_BYTES, NodeId, Version};
use sys::thread::lock;

use super::prefetch::Hint;
use super::{Files, Parked};
use crate::shared::wire::{self, Chunk, ToHome};

/// The latest chunks stay in memory while jobs run, up to so many bytes: the cache may be full or turned off, or not have them yet.
const RECENT_BYTES: usize = 64 << 20;
/// Most bytes of them that wait for an idle core, to be written into the cache.
const UNWRITTEN_BYTES_MAX: usize = RECENT_BYTES * 3 / 4;
/// An entry of the cache begins with so many bytes of its checksum. After a crash it may have other content.
const CHECKSUM_BYTES: usize = 8;
/// What a chunk counts as in the window, beyond its bytes.
const OVERHEAD_BYTES: u64 = 1024;

/// A file, and the index of one of its chunks.
pub(crate) type ChunkId = (NodeId, u64);
type Key = [u8; 32];

pub(crate) struct Chunks {
    store: Option<Arc<Store>>,
    /// To the thread that writes into the cache, and the bytes that wait for it.
    writer: Option<mpsc::Sender<Write>>,
    unwritten_bytes: Arc<AtomicUsize>,
    /// Of home.
    identity: [u8; 32],
    pub(crate) fetches: Mutex<Fetches>,
    /// Wakes the thread that prefetches.
    pub(crate) prefetch_due: Condvar,
}

#[derive(Default)]
pub(crate) struct Fetches {
    under_way: HashMap<ChunkId, Fetch>,
    recent: HashMap<Key, Arc<[u8]>>,
    /// The keys of the recent chunks, the oldest first.
    ages: VecDeque<Key>,
    recent_bytes: usize,
    pub(crate) window: Requests,
    pub(crate) hints: Vec<Hint>,
    is_lost: bool,
}

enum Write {
    Chunk(Key, Arc<[u8]>),
    /// It is dropped when all before it are written.
    Mark(#[expect(dead_code, reason = "only its end counts")] mpsc::Sender<()>),
}

fn put(store: &Store, key: &Key, data: &[u8]) {
    store.put(key, &[&checksum(key, data), data].concat());
}

struct Fetch {
    sent: Sent,
    is_awaited: bool,
    calls: Vec<Parked>,
}

fn weight(data: &Arc<[u8]>) -> usize {
    data.len() + OVERHEAD_BYTES as usize
}

fn checksum(key: &Key, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
    use std::hash::{BuildHasher, Hasher};
    let mut hasher = foldhash::quality::FixedState::with_seed(0).build_hasher();
    hasher.write(key);
    hasher.write(data);
    hasher.finish().to_le_bytes()
}

impl Chunks {
    pub(crate) fn new(storage: &Storage, identity: [u8; 32]) -> Chunks {
        let store = storage
            .directory
            .clone()
            .and_then(|directory| Store::open(directory, storage.bytes_max))
            .map(Arc::new);
        let unwritten_bytes = Arc::<AtomicUsize>::default();
        let start = |store: Arc<Store>| {
            let ((writer, writes), unwritten_bytes) =
                (mpsc::channel(), Arc::clone(&unwritten_bytes));
            let write = move || {
                // At its own priority it would only take a part of a core from the job.
                let _ = sys::priority::lower(19);
                for write in writes {
                    if let Write::Chunk(key, data) = write {
                        put(&store, &key, &data);
                        unwritten_bytes.fetch_sub(weight(&data), Relaxed);
                    }
                }
            };
            crate::shared::threads::spawn("cache", write)
                .ok()
                .map(|()| writer)
        };
        Chunks {
            writer: store.clone().and_then(start),
            store,
            unwritten_bytes,
            identity,
            fetches: Mutex::default(),
            prefetch_due: Condvar::new(),
        }
    }

    /// Waits until the cache has all chunks, and frees their memory.
    pub(crate) fn flush(&self) {
        let (mark, written) = mpsc::channel();
        // The channel ends when the mark is dropped.
        let _ = self
            .writer
            .as_ref()
            .map(|writer| writer.send(Write::Mark(mark)).map(|()| written.recv()));
        let mut fetches = lock(&self.fetches);
        (fetches.recent, fetches.ages, fetches.recent_bytes) = Default::default();
    }

    fn store_later(&self, key: Key, data: &Arc<[u8]>) {
        match self
            .writer
            .as_ref()
            .filter(|_| self.unwritten_bytes.load(Relaxed) < UNWRITTEN_BYTES_MAX)
        {
            Some(writer) => {
                self.unwritten_bytes.fetch_add(weight(data), Relaxed);
                // The thread lasts as long as this sender.
                let _ = writer.send(Write::Chunk(key, Arc::clone(data)));
            }
            None => self.store.iter().for_each(|store| put(store, &key, data)),
        }
    }

    /// Whether a chunk that nobody waits for would be kept.
    pub(crate) fn has_cache(&self) -> bool {
        self.store.is_some()
    }

    fn key(&self, version: &Version, index: u64) -> Key {
        let mut name = Vec::new();
        wire::encode(&(version, index, CHUNK_BYTES), &mut name);
        blake3::keyed_hash(&self.identity, &name).into()
    }

    /// Calls `take` with a chunk, if it is here.
    pub(crate) fn get<T>(
        &self,
        version: &Version,
        index: u64,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let key = self.key(version, index);
        let recent = lock(&self.fetches).recent.get(&key).cloned();
        if let Some(data) = recent {
            return Some(take(&data));
        }
        let store = self.store.as_ref()?;
        let bytes_max = CHECKSUM_BYTES as u64 + version.size.min(CHUNK_BYTES);
        let mut entry = Vec::with_capacity(bytes_max as usize);
        store
            .get(&key)?
            .take(bytes_max)
            .read_to_end(&mut entry)
            .ok()?;
        let sound = entry
            .split_first_chunk()
            .filter(|(sum, data)| **sum == checksum(&key, data));
        if sound.is_none() {
            store.remove(&key);
        }
        sound.map(|(_, data)| take(data))
    }

    /// Fills `room` with the bytes at `offset`. Returns the indices of the chunks that are missing for that.
    pub(crate) fn read(&self, version: &Version, offset: u64, room: &mut [u8]) -> Vec<u64> {
        let end = offset + room.len() as u64;
        let mut copy = |index: u64, data: &[u8]| {
            // A file that home has just cut is shorter than its version says. Its next version follows.
            let first = index * CHUNK_BYTES;
            let Range { start, end } = offset.max(first)..end.min(first + data.len() as u64);
            if start < end {
                room[(start - offset) as usize..(end - offset) as usize]
                    .copy_from_slice(&data[(start - first) as usize..(end - first) as usize]);
            }
        };
        let indices = offset / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES);
        indices
            .filter(|index| {
                self.get(version, *index, |data| copy(*index, data))
                    .is_none()
            })
            .collect()
    }

    /// Adds a chunk to the cache.
    pub(crate) fn store(&self, version: &Version, index: u64, data: &[u8]) {
        self.store
            .iter()
            .for_each(|store| put(store, &self.key(version, index), data));
    }

    /// Whether a chunk is in the cache.
    pub(crate) fn has(&self, version: &Version, index: u64) -> bool {
        let key = self.key(version, index);
        let is_recent = lock(&self.fetches).recent.contains_key(&key);
        is_recent
            || self
                .store
                .as_ref()
                .is_some_and(|store| store.get(&key).is_some())
    }

    pub(crate) fn hint(&self, hint: Hint) {
        if self.has_cache() {
            lock(&self.fetches).hints.push(hint);
            self.prefetch_due.notify_one();
        }
    }

    /// Returns the calls that wait. Later ones fail at once.
    pub(crate) fn lose_home(&self) -> Vec<Parked> {
        let mut fetches = lock(&self.fetches);
        fetches.is_lost = true;
        fetches
            .under_way
            .drain()
            .flat_map(|(_, fetch)| fetch.calls)
            .collect()
    }
}

impl Fetches {
    /// Asks home for a chunk, unless it is under way. Returns the calls that wait for it, and whether it was asked for now.
    pub(crate) fn begin(
        &mut self,
        files: &Files,
        (node, index): ChunkId,
        version: &Version,
        is_awaited: bool,
    ) -> (&mut Vec<Parked>, bool) {
        let mut is_new = false;
        let fetch = self.under_way.entry((node, index)).or_insert_with(|| {
            let bytes = OVERHEAD_BYTES
                + version
                    .size
                    .saturating_sub(index * CHUNK_BYTES)
                    .min(CHUNK_BYTES);
            is_new = true;
            files.home.send(&ToHome::Fetch {
                node,
                index,
                is_awaited,
            });
            Fetch {
                sent: self.window.begin(bytes, crate::shared::clock::elapsed()),
                is_awaited,
                calls: Vec::new(),
            }
        });
        (&mut fetch.calls, is_new)
    }

    fn remember(&mut self, key: Key, data: &Arc<[u8]>) {
        if self.recent.contains_key(&key) {
            return;
        }
        self.recent.insert(key, Arc::clone(data));
        self.ages.push_back(key);
        self.recent_bytes += weight(data);
        while self.recent_bytes > RECENT_BYTES
            && let Some(oldest) = self.ages.pop_front()
        {
            self.recent_bytes -= self.recent.remove(&oldest).as_ref().map_or(0, weight);
        }
    }
}

/// Reads a `range` of a file, from home if need be, and gives its bytes or an errno to `done`.
pub(crate) fn read(
    files: &Arc<Files>,
    id: NodeId,
    range: Range<u64>,
    done: impl FnOnce(Result<Vec<u8>, i32>) + Send + 'static,
) {
    loop {
        let mut missing = match files.read(id, range.clone()) {
            Ok(Err(missing)) => missing,
            Ok(Ok(data)) => return done(Ok(data)),
            Err(errno) => return done(Err(errno)),
        };
        let mut fetches = lock(&files.chunks.fetches);
        missing.retain(|(version, index)| {
            !fetches
                .recent
                .contains_key(&files.chunks.key(version, *index))
        });
        let Some((version, last)) = missing.pop() else {
            continue;
        };
        if fetches.is_lost {
            drop(fetches);
            return done(Err(libc::EIO));
        }
        missing
            .iter()
            .for_each(|(version, index)| _ = fetches.begin(files, (id, *index), version, true));
        let (calls, is_new) = fetches.begin(files, (id, last), &version, true);
        calls.push(files.park(move |files, answer| match answer {
            Ok(()) => read(files, id, range, done),
            Err(errno) => done(Err(errno)),
        }));
        drop(fetches);
        if is_new {
            files.chunks.hint(Hint::Missed((id, last)));
        }
        return;
    }
}

/// Takes in a chunk from home.
pub(crate) fn arrive(files: &Arc<Files>, (id, index): ChunkId, chunk: Result<Chunk, i32>) {
    let version = lock(&files.state).replica.base(id);
    let may_be_kept = chunk.as_ref().is_ok_and(|chunk| chunk.may_be_kept);
    let chunk = chunk
        .map(|Chunk { data, .. }| Arc::<[u8]>::from(&data[..data.len().min(CHUNK_BYTES as usize)]));
    let mut fetches = lock(&files.chunks.fetches);
    let Some(fetch) = fetches.under_way.remove(&(id, index)) else {
        return;
    };
    fetches
        .window
        .end(fetch.sent, crate::shared::clock::elapsed());
    let known = version.zip(chunk.as_ref().ok());
    known.inspect(|(version, data)| fetches.remember(files.chunks.key(version, index), data));
    drop(fetches);
    files.chunks.prefetch_due.notify_one();
    // Home withholds a private file until it hears of a call. One that has come meanwhile asks again.
    let answer = chunk
        .as_ref()
        .err()
        .filter(|_| fetch.is_awaited)
        .map_or(Ok(()), |errno| Err(*errno));
    fetch.calls.into_iter().for_each(|call| call(files, answer));
    known.filter(|_| may_be_kept).inspect(|(version, data)| {
        files
            .chunks
            .store_later(files.chunks.key(version, index), data)
    });
}
