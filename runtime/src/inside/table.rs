//! The copy of the path cache that guests read themselves; [`sys::lookup_stub`] has its layout.
//!
//! An entry is complete before a bucket points to it, and is never changed or reused. So readers need no lock.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::capture::maps::HIDDEN;
use image::process_state::shared_memory;
use protocol::messages::path_cache::{Answering, Known};
use sys::lookup_stub::{self, BUCKETS, BUCKETS_AT, TABLE, UNKNOWN};
use sys::thread::lock;

use crate::files::path_cache::Entry;

/// Length of a volume. When it is full, the runtime answers what is new.
const BYTES: u64 = TABLE.end - TABLE.start;
/// No content of files is added beyond this: the rest is for the many more looks at paths.
const CONTENT_END: u64 = BYTES / 4 * 3;
const ENTRIES_AT: u64 = BUCKETS_AT + BUCKETS as u64 * 4;

/// The table of this host.
pub(crate) struct Table(Mutex<State>);

struct State {
    answering: Answering,
    /// Made when it is first needed.
    volume: Option<Arc<Volume>>,
    /// Offset of its next entry.
    end: u64,
}

/// A file with the table. When one is mostly filled with void entries, programs that start later get the next.
pub(crate) struct Volume {
    file: File,
    pub(super) for_guests: Arc<File>,
    /// Entries whose files guests may open, by offset.
    files: Mutex<HashMap<u32, Arc<Entry>>>,
}

impl Volume {
    fn new() -> io::Result<Volume> {
        let file = sys::memfd::create(HIDDEN)?;
        file.set_len(BYTES)?;
        file.write_all_at(lookup_stub::code(), 0)?;
        sys::executable::try_map(file.as_fd())?;
        let volume = Volume {
            for_guests: shared_memory::read_only(&file)?,
            file,
            files: Mutex::default(),
        };
        // The buckets exist from now on, so that emptying them cannot fail for want of memory.
        volume.empty().map(|()| volume)
    }

    fn empty(&self) -> io::Result<()> {
        self.file
            .write_all_at(&vec![0; BUCKETS as usize * 4], BUCKETS_AT)
    }

    /// Returns the entry at an offset that a guest has noted, also if it is void.
    pub(crate) fn entry(&self, offset: u32) -> Option<Arc<Entry>> {
        lock(&self.files).get(&offset).cloned()
    }
}

impl State {
    fn volume(&mut self) -> io::Result<Arc<Volume>> {
        let volume = self
            .volume
            .take()
            .map_or_else(|| Volume::new().map(Arc::new), Ok)?;
        Ok(Arc::clone(self.volume.insert(volume)))
    }
}

impl Table {
    pub(crate) fn new(answering: Answering) -> Table {
        Table(
            State {
                answering,
                volume: None,
                end: ENTRIES_AT,
            }
            .into(),
        )
    }

    /// Who is to have the table.
    pub(super) fn answering(&self) -> Answering {
        lock(&self.0).answering
    }

    /// Returns the volume for a program that starts.
    pub(super) fn volume(&self) -> io::Result<Arc<Volume>> {
        lock(&self.0).volume()
    }

    /// Forgets all paths.
    pub(crate) fn clear(&self) {
        let mut state = lock(&self.0);
        if let Some(Err(error)) = state.volume.as_deref().map(Volume::empty) {
            tracing::error!("forget cached paths: {error}");
        }
        if state.end > BYTES / 2 {
            (state.volume, state.end) = (None, ENTRIES_AT);
        }
    }

    /// Has all guests make their calls from now on.
    pub(crate) fn turn_off(&self) {
        lock(&self.0).answering = Answering::Host;
        self.clear();
    }

    /// Adds a path. It replaces any other one in its bucket.
    pub(crate) fn insert(&self, entry: &Arc<Entry>) {
        let mut state = lock(&self.0);
        if !matches!(state.answering, Answering::Compilers | Answering::All)
            || entry.facts.link.is_none()
        {
            return;
        }
        let at = state.end;
        let may_open = matches!(entry.facts.open, Some(Ok(_)))
            && matches!(entry.facts.stat, Some(Ok(_)))
            && at < CONTENT_END;
        let encoded = encode(entry, may_open);
        if at + encoded.len() as u64 > BYTES {
            return;
        }
        state.end += encoded.len() as u64;
        let bucket = BUCKETS_AT + u64::from(lookup_stub::bucket(&entry.path)) * 4;
        // A reader that sees half of the new offset finds no entry with its path there.
        let added = state.volume().and_then(|volume| {
            lock(&volume.files).extend(may_open.then(|| (at as u32, Arc::clone(entry))));
            volume.file.write_all_at(&encoded, at)?;
            volume.file.write_all_at(&(at as u32).to_ne_bytes(), bucket)
        });
        if let Err(error) = added {
            tracing::debug!("cache a path within guests: {error}");
        }
    }
}

fn encode(
    Entry {
        path,
        facts,
        content,
    }: &Entry,
    may_open: bool,
) -> Vec<u8> {
    fn code<T>(known: &Known<T>) -> u8 {
        known.as_ref().map_or(UNKNOWN, |result| {
            result.as_ref().err().copied().unwrap_or(0)
        })
    }
    let open = facts.open.filter(|result| may_open || result.is_err());
    let mut results = [UNKNOWN; 12];
    results[..8].copy_from_slice(&facts.access.each_ref().map(code));
    results[8..].copy_from_slice(&[
        code(&facts.stat),
        code(&facts.lstat),
        code(&facts.link),
        code(&open),
    ]);
    let stat =
        [facts.stat, facts.lstat].map(|known| known.and_then(Result::ok).unwrap_or_default());
    let target = facts.link.clone().and_then(Result::ok).unwrap_or_default();
    lookup_stub::entry(
        path,
        results,
        stat,
        &target,
        if may_open { content } else { &[] },
    )
}
