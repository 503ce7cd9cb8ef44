//! The host's cache of chunks. It has each content once, by its digest, and any number of *keys* for it, each of which
//! stands for a chunk of one version. Both lie in *packs*, because sites limit the number of files.
//!
//! A container reads the records of all packs when it starts, and appends only to packs of its own. Any pack may be
//! evicted at any time.

mod format;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar};

use foldhash::HashMap;
use node::cache::Store;
use sys::thread::lock;

use crate::host::lock_order;
use crate::shared::threads;
use crate::shared::timed::{Guard, Timed};
use crate::shared::wire::Digest;
use format::{RECORDS_MAX, Record, Span};

const EXTENSION: &str = "pack";
/// A pack is full at this size, or at this part of the cache's limit: it is evicted as a whole.
const PACK_BYTES: u64 = 8 << 20;
const PACK_PART: u64 = 16;
/// Content is written when so much has gathered. Beyond the second figure more has to wait.
const SEGMENT_BYTES: usize = 512 << 10;
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;
/// Most packs that are open for reading. One that is evicted keeps its room until it is closed.
const OPEN_MAX: usize = 32;

pub(super) type Key = [u8; 16];

pub(super) struct Packs {
    state: Timed<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_loaded: bool,
    /// `None`: it is gone.
    paths: Vec<Option<PathBuf>>,
    open: HashMap<usize, Arc<File>>,
    digests: HashMap<Key, Digest>,
    contents: HashMap<Digest, Location>,
    /// The oldest first. They stay here while they are being written.
    unwritten: Vec<Unwritten>,
    unwritten_bytes: usize,
    /// Threads that wait until nothing is unwritten.
    flushing: usize,
}

#[derive(Clone)]
enum Location {
    Memory(Arc<[u8]>),
    /// With the index of the pack's path.
    Pack(usize, Span),
}

#[derive(Clone)]
struct Unwritten {
    key: Key,
    digest: Digest,
    /// `None`: the cache has had the content before.
    data: Option<Arc<[u8]>>,
}

/// The pack that is being appended to.
struct Growing {
    number: usize,
    file: File,
    bytes: u32,
}

impl State {
    fn locate(&self, digest: &Digest) -> Option<&Location> {
        self.contents.get(digest).filter(|location| match location {
            Location::Memory(_) => true,
            Location::Pack(number, _) => self.paths[*number].is_some(),
        })
    }

    fn take_in(&mut self, number: usize, records: Vec<Record>) {
        for Record { key, digest, span } in records {
            self.digests.insert(key, digest);
            self.contents
                .extend(span.map(|span| (digest, Location::Pack(number, span))));
        }
    }

    fn is_due(&self) -> bool {
        self.unwritten_bytes >= SEGMENT_BYTES
            || self.unwritten.len() >= RECORDS_MAX
            || self.flushing > 0 && !self.unwritten.is_empty()
    }
}

impl Packs {
    /// Starts the thread that reads and writes the packs of `store`. It calls `is_full` when its disk first has no
    /// room.
    pub(super) fn open(
        store: Store,
        is_full: impl FnOnce() + Send + 'static,
    ) -> io::Result<Arc<Packs>> {
        let packs = Arc::new(Packs {
            state: Timed::new(&lock_order::CACHE, State::default()),
            changed: Condvar::new(),
        });
        let own = Arc::clone(&packs);
        threads::spawn("cache", move || {
            *lock(&own.state) = load(store.directory());
            own.changed.notify_all();
            let (mut growing, mut is_full) = (None, Some(is_full));
            let mut has_room = store.has_room(0);
            loop {
                is_full
                    .take_if(|_| !has_room)
                    .into_iter()
                    .for_each(|tell| tell());
                has_room = !own
                    .write_next(&store, &mut growing)
                    .is_err_and(|error| super::spool::is_full(&error));
            }
        })?;
        Ok(packs)
    }

    /// Returns the time for which its lock has been held.
    pub(super) fn held(&self) -> std::time::Duration {
        self.state.held()
    }

    fn loaded(&self) -> Guard<'_, State> {
        self.state.wait(&self.changed, |state| state.is_loaded)
    }

    /// Whether [`get`](Self::get) is likely to succeed. After it has failed, this says no.
    pub(super) fn has(&self, key: &Key) -> bool {
        let state = self.loaded();
        state
            .digests
            .get(key)
            .is_some_and(|digest| state.locate(digest).is_some())
    }

    /// Calls `take` with the content of a key.
    pub(super) fn get<T>(&self, key: &Key, take: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let state = self.loaded();
        let location = state.locate(state.digests.get(key)?)?.clone();
        drop(state);
        match location {
            Location::Memory(data) => Some(take(&data)),
            Location::Pack(number, span) => match self.read(number, span) {
                Ok(data) => Some(take(&data)),
                Err(error) => {
                    self.give_up(number, &error);
                    None
                }
            },
        }
    }

    fn read(&self, number: usize, span: Span) -> io::Result<Vec<u8>> {
        let state = lock(&self.state);
        let known = state
            .open
            .get(&number)
            .cloned()
            .ok_or_else(|| state.paths[number].clone());
        drop(state);
        let file = known.or_else(|path| {
            let file = Arc::new(open(&path.ok_or(io::ErrorKind::NotFound)?, 0)?);
            let open = &mut lock(&self.state).open;
            if open.len() >= OPEN_MAX {
                open.clear();
            }
            open.insert(number, Arc::clone(&file));
            io::Result::Ok(file)
        })?;
        let mut data = vec![0; span.bytes as usize];
        file.read_exact_at(&mut data, span.offset.into())?;
        let is_sound = format::checksum(&data) == span.checksum;
        is_sound
            .then_some(data)
            .ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Forgets a pack that cannot be read. A damaged one is removed, so that its contents are stored anew.
    fn give_up(&self, number: usize, error: &io::Error) {
        let mut state = lock(&self.state);
        let (path, _file) = (state.paths[number].take(), state.open.remove(&number));
        drop(state);
        let is_damaged = matches!(
            error.kind(),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
        );
        // ENOENT: it has been evicted meanwhile.
        let _ = path.filter(|_| is_damaged).map(fs::remove_file);
    }

    /// Lets `key` stand for the content with this `digest`. Returns `false` if the cache lacks that, and so does
    /// `data`.
    pub(super) fn put(&self, key: Key, digest: Digest, data: Option<&Arc<[u8]>>) -> bool {
        let has_room =
            |state: &State| state.is_loaded && state.unwritten_bytes < UNWRITTEN_BYTES_MAX;
        let mut state = self.state.wait(&self.changed, has_room);
        let data = match (state.locate(&digest), data) {
            (Some(_), _) => None,
            (None, Some(data)) => Some(Arc::clone(data)),
            (None, None) => return false,
        };
        if state.digests.insert(key, digest) != Some(digest) || data.is_some() {
            state.unwritten_bytes += data.as_ref().map_or(0, |data| data.len());
            state
                .contents
                .extend(data.clone().map(|data| (digest, Location::Memory(data))));
            state.unwritten.push(Unwritten { key, digest, data });
        }
        if state.is_due() {
            self.changed.notify_all();
        }
        true
    }

    /// Waits until all has been written or dropped, and closes the packs that have been read.
    pub(super) fn flush(&self) {
        self.loaded().flushing += 1;
        self.changed.notify_all();
        let mut state = self
            .state
            .wait(&self.changed, |state| state.unwritten.is_empty());
        state.flushing -= 1;
        state.open.clear();
    }

    /// Waits for a segment's worth, and writes it. After a failure the cache does without those contents.
    fn write_next(&self, store: &Store, growing: &mut Option<Growing>) -> io::Result<()> {
        let state = self.state.wait(&self.changed, State::is_due);
        let (mut next, mut bytes) = (Vec::new(), 0);
        for one in state.unwritten.iter().take(RECORDS_MAX) {
            if bytes >= SEGMENT_BYTES {
                break;
            }
            bytes += one.data.as_ref().map_or(0, |data| data.len());
            next.push(one.clone());
        }
        drop(state);
        let segment = format::encode(
            next.iter()
                .map(|one| (&one.key, &one.digest, one.data.as_deref())),
        );
        let written = self.append(store, growing, &segment);
        let mut state = lock(&self.state);
        state.unwritten.drain(..next.len());
        state.unwritten_bytes -= bytes;
        for one in next.iter().filter(|one| one.data.is_some()) {
            state.contents.remove(&one.digest);
        }
        self.changed.notify_all();
        written.map(|(number, records)| state.take_in(number, records))
    }

    /// Returns the number of the pack that has got the `segment`, and the records of that.
    fn append(
        &self,
        store: &Store,
        growing: &mut Option<Growing>,
        segment: &[u8],
    ) -> io::Result<(usize, Vec<Record>)> {
        if !store.has_room(segment.len() as u64) {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        let takes_more = |pack: &Growing| {
            u64::from(pack.bytes) < PACK_BYTES.min(store.bytes_max() / PACK_PART)
                && pack.file.metadata().is_ok_and(|meta| meta.nlink() > 0)
                && lock(&self.state).paths[pack.number].is_some()
        };
        let mut pack = match growing.take().filter(takes_more) {
            Some(pack) => pack,
            None => {
                let suffix = format!(".{EXTENSION}");
                let (file, path) = tempfile::Builder::new()
                    .prefix("")
                    .rand_bytes(16)
                    .suffix(&suffix)
                    .tempfile_in(store.directory())?
                    .keep()?;
                let paths = &mut lock(&self.state).paths;
                paths.push(Some(path));
                Growing {
                    number: paths.len() - 1,
                    file,
                    bytes: 0,
                }
            }
        };
        let start = pack.bytes;
        pack.file.write_all_at(segment, start.into())?;
        store.count(segment.len() as u64);
        let records = format::decode(&mut pack.bytes, |room, at| {
            room.copy_from_slice(segment.get((at - start) as usize..)?.get(..room.len())?);
            Some(())
        });
        Ok((growing.insert(pack).number, records.unwrap_or_default()))
    }
}

fn open(path: &Path, flags: i32) -> io::Result<File> {
    File::options()
        .read(true)
        .custom_flags(flags | libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
}

/// Reads the records of all packs in `directory`.
fn load(directory: &Path) -> State {
    let mut state = State {
        is_loaded: true,
        ..State::default()
    };
    let paths = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    for path in paths.filter(|path| path.extension() == Some(EXTENSION.as_ref())) {
        // The time of access decides which pack is evicted first.
        let Ok(file) = open(&path, libc::O_NOATIME) else {
            continue;
        };
        // Otherwise the kernel would read the contents behind the records, too.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random);
        let mut offset = 0;
        while let Some(records) = format::decode(&mut offset, |room, at| {
            file.read_exact_at(room, at.into()).ok()
        }) {
            state.take_in(state.paths.len(), records);
        }
        state.paths.push(Some(path));
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 100_000;

    fn packs(cache: &Path) -> Arc<Packs> {
        let store = Store::open(cache.join("partition"), 1 << 30).expect("a cache");
        Packs::open(store, || ()).expect("a thread")
    }

    fn files(cache: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(cache.join("partition")).expect("a partition");
        entries.flatten().map(|entry| entry.path()).collect()
    }

    /// Stores the content that consists of `byte` under `key`.
    fn put(packs: &Packs, key: u8, byte: u8) {
        assert!(packs.put([key; 16], [byte; 32], Some(&vec![byte; CHUNK_BYTES].into())));
    }

    fn get(packs: &Packs, key: u8) -> Option<u8> {
        let byte = |data: &[u8]| (data == vec![data[0]; CHUNK_BYTES]).then_some(data[0]);
        packs
            .get(&[key; 16], byte)
            .map(|byte| byte.expect("a whole content"))
    }

    #[test]
    fn the_next_container_finds_each_content_once_in_few_files() {
        let cache = tempfile::tempdir().unwrap();
        let first = packs(cache.path());
        (0..200).for_each(|key| put(&first, key, key % 100));
        assert!((0..200).all(|key| get(&first, key) == Some(key % 100)));
        first.flush();
        let sizes = Vec::from_iter(
            files(cache.path())
                .iter()
                .map(|path| path.metadata().unwrap().len()),
        );
        assert_eq!(
            (sizes.len(), sizes.iter().sum::<u64>() / CHUNK_BYTES as u64),
            (2, 100)
        );
        let next = packs(cache.path());
        assert!((0..200).all(|key| get(&next, key) == Some(key % 100)));
        assert!(next.put([200; 16], [7; 32], None) && !next.put([201; 16], [201; 32], None));
        assert_eq!([get(&next, 200), get(&next, 201)], [Some(7), None]);
    }

    #[test]
    fn a_pack_that_is_damaged_or_gone_gives_no_wrong_content_and_is_replaced() {
        let damages: [fn(&Path) -> io::Result<()>; 5] = [
            |path| fs::remove_file(path),
            |path| File::options().write(true).open(path)?.set_len(150_000),
            |path| {
                File::options()
                    .write(true)
                    .open(path)?
                    .write_all_at(&[9], 150_000)
            },
            |path| {
                File::options()
                    .write(true)
                    .open(path)?
                    .write_all_at(&[9], 100)
            },
            |path| fs::write(path, vec![0; 300_000]),
        ];
        for damage in damages {
            let cache = tempfile::tempdir().unwrap();
            let first = packs(cache.path());
            (1..=2).for_each(|key| put(&first, key, key));
            first.flush();
            damage(&files(cache.path())[0]).unwrap();
            let next = packs(cache.path());
            assert_eq!((get(&next, 2), next.has(&[2; 16])), (None, false));
            put(&next, 2, 2);
            next.flush();
            assert_eq!(get(&packs(cache.path()), 2), Some(2));
        }
    }
}
