//! Content that this host has without home: its own files, and its cache. Whatever is found is checked against its digest.

use std::collections::HashMap;
use std::fs::File;
use std::io::Seek;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use node::cache::Claim;
use sys::thread::lock;
use vfs::client::Source;
use vfs::messages::DATA_MAX;

use super::cache_writer::CacheWriter;

pub(crate) struct Contents {
    pub(crate) files: Arc<LocalFiles>,
    pub(crate) cache: Option<Arc<CacheWriter>>,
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

    /// The same, for which `fetch` makes a copy if there is none. It reports its progress to its argument. Meanwhile the other guests
    /// of this job, and the other jobs of this user, wait for that copy.
    pub(crate) fn find_or_fetch<E>(
        &self,
        wanted: &FileIdentity,
        fetch: impl FnOnce(&dyn Fn()) -> Result<Arc<File>, E>,
    ) -> Result<Arc<File>, E> {
        self.in_turn(wanted, || {
            if let Some(file) = self.search(wanted) {
                return Ok(file);
            }
            let store = self.cache.as_ref().map(|cache| &cache.store);
            let claim = store.and_then(|store| store.claim(&wanted.digest));
            if let Some(file) = self.cached(wanted) {
                return Ok(file);
            }
            let copy = fetch(&|| claim.iter().for_each(Claim::renew))?;
            if let Some(store) = store
                && (&*copy).rewind().is_ok()
            {
                store.put(&wanted.digest, wanted.bytes, &*copy);
            }
            Ok(copy)
        })
    }

    fn in_turn<T>(&self, wanted: &FileIdentity, work: impl FnOnce() -> T) -> T {
        let own = Arc::clone(lock(&self.locks).entry(wanted.digest).or_default());
        let _turn = lock(&own);
        work()
    }

    fn search(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let own = has_own_files().then(|| self.files.find(wanted));
        own.flatten().or_else(|| self.cached(wanted))
    }

    fn cached(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let store = &self.cache.as_ref()?.store;
        let mut stored = store.get(&wanted.digest)?;
        if sys::executable::try_map(stored.as_fd()).is_err() || self.files.has_other_name(wanted) {
            let mut copy = sys::memfd::create(c"homenode-file").ok()?;
            std::io::copy(&mut stored, &mut copy).ok()?;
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
            return read_part(&*self.find(&wanted)?, part);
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
    pub(crate) fn keep(&self, file: Vec<vfs::client::Piece>) {
        if let Some(cache) = &self.cache {
            cache.add(file);
        }
    }
}
