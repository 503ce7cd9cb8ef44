//! Content that this host has without home: its own files, and its cache.
//! Whatever is found is checked against its digest.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use nix::fcntl::{FallocateFlags, fallocate};
use protocol::LaneError;
use sys::thread::lock;
use vfs::client::{Piece, Source};
use vfs::messages::DATA_MAX;

use super::cache_writer::CacheWriter;
use super::download::{self, Download};
use super::eviction::Evictor;
use crate::lanes::client::CallLane;

pub(crate) struct Contents {
    pub(crate) files: Arc<LocalFiles>,
    pub(crate) cache: Option<Arc<CacheWriter>>,
    pub(crate) evictor: Arc<Evictor>,
    /// A lock for each digest, held while that content is searched or fetched.
    pub(crate) locks: Mutex<HashMap<[u8; 32], Arc<Mutex<()>>>>,
}

/// Returns what a mapping of `source` shows.
pub(crate) fn identity(
    Source {
        path, size, digest, ..
    }: &Source,
) -> FileIdentity {
    FileIdentity {
        digest: digest.hash,
        bytes: *size,
        path: String::from_utf8_lossy(path).into_owned(),
        device: digest.device,
        inode: digest.inode,
    }
}

/// Fault injected here: no file of this node has the content.
fn has_own_files() -> bool {
    protocol::fault_injection::point("local-file").is_ok()
}

fn in_memory() -> io::Result<File> {
    sys::memfd::create(c"homenode-file")
}

fn read_part(file: &File, part: Range<u64>) -> Option<Vec<u8>> {
    let mut content = vec![0; (part.end - part.start) as usize];
    file.read_exact_at(&mut content, part.start)
        .ok()
        .map(|()| content)
}

impl Contents {
    /// Returns a file with the content of `wanted`, to be mapped.
    pub(crate) fn find(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        self.in_turn(wanted, || self.search(wanted))
    }

    /// The same, which is fetched if there is none. Meanwhile the other guests of this job, and the other jobs of this user, wait for that copy.
    /// A file that `is_private` gets no entry in the cache, nor a claim, whose name would show its digest.
    pub(crate) fn find_or_fetch(
        &self,
        wanted: &FileIdentity,
        is_private: bool,
        home: &mut CallLane,
    ) -> Result<Arc<File>, LaneError> {
        self.in_turn(wanted, || {
            if let Some(file) = self.search(wanted) {
                return Ok(file);
            }
            let cache = self.cache.as_ref().filter(|_| !is_private);
            let store = cache.map(|cache| &cache.store);
            let claim = store.and_then(|store| store.claim(&wanted.digest));
            if let Some(file) = self.cached(wanted) {
                return Ok(file);
            }
            // Straight into the cache, if its disk cannot run full on the way and guests can map it there.
            let entry = store.and_then(|store| store.resume(&wanted.digest, wanted.bytes));
            let is_usable = |entry: &&File| {
                // Its length shows how much has arrived.
                let flags = FallocateFlags::FALLOC_FL_KEEP_SIZE;
                fallocate(entry, flags, 0, wanted.bytes as i64).is_ok()
                    && sys::executable::try_map(entry.as_fd()).is_ok()
            };
            let direct = entry
                .as_ref()
                .filter(|_| store.is_some_and(|store| store.is_local()))
                .map(|draft| &draft.file)
                .filter(is_usable);
            let is_direct = direct.is_some();
            let mut copy = direct
                .map_or_else(in_memory, File::try_clone)
                .map_err(download::failed)?;
            let file = Download {
                wanted,
                copy: &copy,
                claim: claim.as_ref(),
            }
            .run(home, &self.files)?;
            if let Some((store, mut entry)) = store.zip(entry)
                && (is_direct || io::copy(&mut copy, &mut entry.file).is_ok())
            {
                store.finish(&wanted.digest, entry);
            }
            Ok(file)
        })
    }

    /// Returns a file with this content, to be mapped as `wanted`.
    pub(crate) fn adopt(&self, wanted: &FileIdentity, content: &[Piece]) -> Option<Arc<File>> {
        let mut copy = in_memory().ok()?;
        content
            .iter()
            .try_for_each(|piece| copy.write_all(piece))
            .ok()?;
        self.files
            .adopt(wanted, copy)
            .inspect(|_| self.evict_if_due())
            .ok()
    }

    fn in_turn<T>(&self, wanted: &FileIdentity, work: impl FnOnce() -> T) -> T {
        let own = Arc::clone(lock(&self.locks).entry(wanted.digest).or_default());
        let _turn = lock(&own);
        let result = work();
        self.evict_if_due();
        result
    }

    fn evict_if_due(&self) {
        if self.evictor.evict_if_due() {
            lock(&self.locks).retain(|_, turn| Arc::strong_count(turn) > 1);
        }
    }

    fn search(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let own = has_own_files().then(|| self.files.find(wanted));
        own.flatten().or_else(|| self.cached(wanted))
    }

    fn cached(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let store = &self.cache.as_ref()?.store;
        let mut stored = store.get(&wanted.digest)?;
        if !store.is_local()
            || sys::executable::try_map(stored.as_fd()).is_err()
            || self.files.has_other_name(wanted)
        {
            let mut copy = in_memory().ok()?;
            io::copy(&mut stored, &mut copy).ok()?;
            stored = copy;
        }
        self.files
            .adopt(wanted, stored)
            .inspect_err(|_| store.remove(&wanted.digest))
            .ok()
    }

    /// Returns a `part` of `source`, which is all of it if that is small.
    pub(crate) fn read(&self, source: &Source, part: Range<u64>) -> Option<Vec<u8>> {
        let wanted = identity(source);
        if source.size > DATA_MAX {
            // A new file of this node may be home's very file, which must not stay open here.
            let search = || match self.files.has_new_own(&wanted) {
                true => self.cached(&wanted),
                false => self.search(&wanted),
            };
            return read_part(
                &*self.in_turn(&wanted, || self.files.find_copy(&wanted).or_else(search))?,
                part,
            );
        }
        let checked = |file: File| {
            read_part(&file, part.clone()).filter(|all| blake3::hash(all) == wanted.digest)
        };
        let own = has_own_files()
            .then(|| self.files.open_own(&wanted))
            .flatten();
        own.and_then(checked).or_else(|| {
            let store = &self.cache.as_ref()?.store;
            let content = checked(store.get(&wanted.digest)?);
            if content.is_none() {
                store.remove(&wanted.digest);
            }
            content
        })
    }

    /// Keeps content for later jobs.
    pub(crate) fn keep(&self, file: Vec<Piece>) {
        if let Some(cache) = &self.cache {
            cache.add(file);
        }
    }
}
