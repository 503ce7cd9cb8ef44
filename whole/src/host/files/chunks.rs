//! The content of home's files, in chunks: in the host's cache, and on their way there.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Condvar};
use std::time::Duration;

use foldhash::HashMap;
use node::cache::Store;
use protocol::messages::supervisor_setup::Storage;
use protocol::window::{Requests, Sent};
use replica::{CHUNK_BYTES, NodeId, Version};
use sys::thread::lock;

use super::packs::{Key, Packs};
use super::prefetch::Hint;
use super::{Files, Parked, own_files};
use crate::host::lock_order;
use crate::shared::clock;
use crate::shared::outbox::Outbox;
use crate::shared::timed::Timed;
use crate::shared::wire::{self, Chunk, Content, Digest, Has, ToHome};

/// The latest chunks stay in memory while jobs run, up to so many bytes: the cache may be full or turned off, or not have them yet.
const RECENT_BYTES: usize = 64 << 20;
/// The predictor is woken for so many first reads at once.
const READS_PER_WAKE: usize = 16;
/// What a chunk counts as in the window, beyond its bytes.
const OVERHEAD_BYTES: u64 = 1024;

/// A file, and the index of one of its chunks.
pub(crate) type ChunkId = (NodeId, u64);

pub(crate) struct Chunks {
    cache: Option<Arc<Packs>>,
    /// Of home.
    identity: [u8; 32],
    pub(crate) fetches: Timed<Fetches>,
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

struct Fetch {
    sent: Sent,
    /// What the chunk counts as in the window.
    bytes: u64,
    is_awaited: bool,
    own: Option<Own>,
    calls: Vec<Parked>,
}

/// The chunk of the host's own file.
pub(super) struct Own(Digest, Arc<[u8]>);

impl Own {
    /// Reads it. Call this under no lock.
    pub(super) fn of(files: &Files, (id, index): ChunkId, version: &Version) -> Option<Own> {
        let path = lock(&files.state).replica.path(id);
        let data = own_files::chunk(&path, version.size, index)?;
        Some(Own(blake3::hash(&data).into(), data.into()))
    }
}

fn weight(data: &Arc<[u8]>) -> usize {
    data.len() + OVERHEAD_BYTES as usize
}

impl Chunks {
    pub(crate) fn new(storage: &Storage, identity: [u8; 32], home: &Arc<Outbox<ToHome>>) -> Chunks {
        let store = (storage.directory.clone())
            .and_then(|directory| Store::open(directory, storage.bytes_max));
        let home = Arc::clone(home);
        let is_full = move || home.send(&ToHome::CacheIsFull);
        Chunks {
            cache: store.and_then(|store| Packs::open(store, is_full).ok()),
            identity,
            fetches: Timed::new(&lock_order::FETCHES, Fetches::default()),
            prefetch_due: Condvar::new(),
        }
    }

    /// Returns the times for which the locks of the fetches and of the cache have been held.
    pub(super) fn held(&self) -> [Duration; 2] {
        let of_cache = self.cache.as_ref().map(|cache| cache.held());
        [self.fetches.held(), of_cache.unwrap_or_default()]
    }

    /// Waits until the cache has all chunks, and frees their memory.
    pub(crate) fn flush(&self) {
        self.cache.iter().for_each(|cache| cache.flush());
        let mut fetches = lock(&self.fetches);
        (fetches.recent, fetches.ages, fetches.recent_bytes) = Default::default();
    }

    /// Whether a chunk that nobody waits for would be kept.
    pub(crate) fn has_cache(&self) -> bool {
        self.cache.is_some()
    }

    fn key(&self, version: &Version, index: u64) -> Key {
        let mut name = Vec::new();
        wire::encode(&(version, index, CHUNK_BYTES), &mut name);
        blake3::keyed_hash(&self.identity, &name)
            .as_bytes()
            .as_chunks()
            .0[0]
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
        match recent {
            Some(data) => Some(take(&data)),
            None => self.cache.as_ref()?.get(&key, take),
        }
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
    pub(crate) fn store(&self, version: &Version, index: u64, data: &Arc<[u8]>) {
        if let Some(cache) = &self.cache {
            cache.put(
                self.key(version, index),
                blake3::hash(data).into(),
                Some(data),
            );
        }
    }

    /// Whether a chunk is here.
    pub(super) fn has(&self, fetches: &Fetches, version: &Version, index: u64) -> bool {
        let key = self.key(version, index);
        fetches.recent.contains_key(&key)
            || self.cache.as_ref().is_some_and(|cache| cache.has(&key))
    }

    pub(crate) fn hint(&self, hint: Hint) {
        if self.has_cache() {
            let is_urgent = !matches!(hint, Hint::Read((_, 0)));
            let hints = &mut lock(&self.fetches).hints;
            hints.push(hint);
            if is_urgent || hints.len() >= READS_PER_WAKE {
                self.prefetch_due.notify_one();
            }
        }
    }

    /// Asks a new deputy for all chunks that are under way.
    pub(super) fn ask_again(&self, files: &Files) {
        let mut fetches = lock(&self.fetches);
        fetches.window = Requests::default();
        for (chunk, fetch) in std::mem::take(&mut fetches.under_way) {
            fetches.repeat(files, chunk, fetch);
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
    pub(super) fn is_under_way(&self, chunk: ChunkId) -> bool {
        self.under_way.contains_key(&chunk)
    }

    /// Asks home for a chunk, unless it is under way. Returns the calls that wait for it. Flush the outbox after
    /// requests that are not awaited.
    pub(super) fn begin(
        &mut self,
        files: &Files,
        (node, index): ChunkId,
        version: &Version,
        own: Option<Own>,
        is_awaited: bool,
    ) -> &mut Vec<Parked> {
        let fetch = self.under_way.entry((node, index)).or_insert_with(|| {
            let bytes = OVERHEAD_BYTES
                + version
                    .size
                    .saturating_sub(index * CHUNK_BYTES)
                    .min(CHUNK_BYTES);
            let has = match &own {
                Some(Own(digest, _)) => Has::Own(*digest),
                None if files.chunks.has_cache() => Has::Cache,
                None => Has::Nothing,
            };
            let fetch = ToHome::Fetch {
                node,
                index,
                is_awaited,
                has,
            };
            match is_awaited {
                true => files.home.send(&fetch),
                false => files.home.gather(&fetch),
            }
            Fetch {
                sent: self.window.begin(bytes, clock::elapsed()),
                bytes,
                is_awaited,
                own,
                calls: Vec::new(),
            }
        });
        &mut fetch.calls
    }

    /// Asks again for the bytes of a chunk.
    fn repeat(&mut self, files: &Files, (node, index): ChunkId, mut fetch: Fetch) {
        let (is_awaited, has) = (fetch.is_awaited, Has::Nothing);
        files.home.send(&ToHome::Fetch {
            node,
            index,
            is_awaited,
            has,
        });
        fetch.sent = self.window.begin(fetch.bytes, clock::elapsed());
        self.under_way.insert((node, index), fetch);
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
        let missing = match files.read(id, range.clone()) {
            Ok(Err(missing)) => missing,
            Ok(Ok(data)) => {
                files
                    .chunks
                    .hint(Hint::Read((id, range.start / CHUNK_BYTES)));
                return done(Ok(data));
            }
            Err(errno) => return done(Err(errno)),
        };
        let with_own = |(version, index)| {
            let is_new = !lock(&files.chunks.fetches).is_under_way((id, index));
            (
                version,
                index,
                is_new
                    .then(|| Own::of(files, (id, index), &version))
                    .flatten(),
            )
        };
        let mut missing = Vec::from_iter(missing.into_iter().map(with_own));
        let mut fetches = lock(&files.chunks.fetches);
        missing.retain(|(version, index, _)| !files.chunks.has(&fetches, version, *index));
        let Some((version, last, own)) = missing.pop() else {
            continue;
        };
        if fetches.is_lost {
            drop(fetches);
            return done(Err(libc::EIO));
        }
        for (version, index, own) in missing {
            fetches.begin(files, (id, index), &version, own, true);
        }
        let is_new = !fetches.is_under_way((id, last));
        let calls = fetches.begin(files, (id, last), &version, own, true);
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
    let key = version.map(|version| files.chunks.key(&version, index));
    let cache = files
        .chunks
        .cache
        .as_ref()
        .zip(key)
        .filter(|_| chunk.as_ref().is_ok_and(|chunk| chunk.may_be_kept));
    let own = lock(&files.chunks.fetches)
        .under_way
        .get_mut(&(id, index))
        .and_then(|fetch| fetch.own.take());
    let (digest, data, crossed) = match chunk.as_ref().map(|chunk| &chunk.content) {
        Ok(Content::Bytes(data)) => {
            let data = Arc::<[u8]>::from(&data[..data.len().min(CHUNK_BYTES as usize)]);
            (
                cache.map(|_| blake3::hash(&data).into()),
                Some(Arc::clone(&data)),
                data.len() as u64,
            )
        }
        Ok(Content::Known(digest)) => (
            Some(*digest),
            own.filter(|own| own.0 == *digest).map(|own| own.1),
            0,
        ),
        Err(_) => (None, None, 0),
    };
    // Before the fetch ends: otherwise a read would find neither.
    let is_cached = cache
        .zip(digest)
        .is_some_and(|((cache, key), digest)| cache.put(key, digest, data.as_ref()));
    let mut fetches = lock(&files.chunks.fetches);
    let Some(fetch) = fetches.under_way.remove(&(id, index)) else {
        return;
    };
    fetches
        .window
        .end_after(fetch.sent, OVERHEAD_BYTES + crossed, clock::elapsed());
    match (key, data) {
        (Some(key), Some(data)) => fetches.remember(key, &data),
        (Some(_), None) if chunk.is_ok() && !is_cached => {
            return fetches.repeat(files, (id, index), fetch);
        }
        _ => {}
    }
    if fetches.window.has_room_for_many() {
        files.chunks.prefetch_due.notify_one();
    }
    drop(fetches);
    // Home may withhold a file until it hears of a call. One that has come meanwhile asks again.
    let answer = chunk.err().filter(|_| fetch.is_awaited).map_or(Ok(()), Err);
    fetch.calls.into_iter().for_each(|call| call(files, answer));
}
