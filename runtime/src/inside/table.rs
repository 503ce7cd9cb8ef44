//! The copy of the path cache that guests read themselves; [`sys::lookup_stub`] has its layout.
//!
//! An entry is complete before a bucket points to it, and is never changed or reused. So readers need no lock.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::Image;
use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use image::process_state::shared_memory;
use image::schema::{Backing, Lock, Mapping};
use protocol::messages::path_cache::{Answering, Facts, Known, Stat};
use sys::lookup_stub::{self, BUCKETS, BUCKETS_AT, UNKNOWN};
use sys::thread::lock;

/// Where guests have it: below what the kernel hands out, within what sanitizers leave to the program.
pub(super) const ADDRESS: u64 = 0x7e9d_3c00_0000;
/// Its length. When it is full, the runtime answers what is new.
const BYTES: u64 = 32 << 20;
const ENTRIES_AT: u64 = BUCKETS_AT + BUCKETS as u64 * 4;
/// Names of programs that look at many paths, and not at the code of their C library. A version may follow, and a
/// target may precede, each with a hyphen.
const COMPILERS: [&str; 13] = [
    "cc", "c++", "gcc", "g++", "cc1", "cc1plus", "f951", "gfortran", "collect2", "clang",
    "clang++", "rustc", "ld",
];

/// The table of this host.
pub(crate) struct Table(Mutex<State>);

struct State {
    answering: Answering,
    /// Made when it is first needed.
    file: Option<File>,
    /// Offset of the next entry.
    end: u64,
}

fn identity() -> FileIdentity {
    FileIdentity {
        digest: [0; 32],
        bytes: BYTES,
        path: image::capture::maps::HIDDEN.to_owned(),
        device: (0, 0),
        inode: 0,
    }
}

impl State {
    fn file(&mut self) -> io::Result<&File> {
        if let Some(file) = self.file.take() {
            return Ok(self.file.insert(file));
        }
        let file = sys::memfd::create(c"homenode-paths")?;
        file.set_len(BYTES)?;
        file.write_all_at(lookup_stub::code(), 0)?;
        // The buckets exist from now on, so that emptying them cannot fail for want of memory.
        empty(&file)?;
        sys::executable::try_map(file.as_fd())?;
        Ok(self.file.insert(file))
    }
}

fn empty(file: &File) -> io::Result<()> {
    file.write_all_at(&vec![0; BUCKETS as usize * 4], BUCKETS_AT)
}

impl Table {
    pub(crate) fn new(answering: Answering) -> Table {
        Table(
            State {
                answering,
                file: None,
                end: ENTRIES_AT,
            }
            .into(),
        )
    }

    /// Forgets all paths.
    pub(crate) fn clear(&self) {
        if let Some(Err(error)) = lock(&self.0).file.as_ref().map(empty) {
            tracing::error!("forget cached paths: {error}");
        }
    }

    /// Has all guests make their calls from now on.
    pub(crate) fn turn_off(&self) {
        lock(&self.0).answering = Answering::Host;
        self.clear();
    }

    /// Adds a path. It replaces any other one in its bucket.
    pub(crate) fn insert(&self, path: &[u8], facts: &Facts<FileIdentity>) {
        let (mut state, entry) = (lock(&self.0), entry(path, facts));
        let (at, is_on) = (
            state.end,
            matches!(state.answering, Answering::Compilers | Answering::All),
        );
        if !is_on || facts.link.is_none() || at + entry.len() as u64 > BYTES {
            return;
        }
        state.end += entry.len() as u64;
        let bucket = BUCKETS_AT + u64::from(lookup_stub::bucket(path)) * 4;
        // A reader that sees half of the new offset finds no entry with its path there.
        let added = state.file().and_then(|file| {
            file.write_all_at(&entry, at)?;
            file.write_all_at(&(at as u32).to_ne_bytes(), bucket)
        });
        if let Err(error) = added {
            tracing::debug!("cache a path within guests: {error}");
        }
    }

    /// Adds the table to the image of a program that has just been executed, and to its `files`, if it is to answer
    /// calls itself.
    pub(crate) fn put_in(
        &self,
        image: &mut Image,
        files: &mut Vec<Arc<File>>,
        known: &LocalFiles,
    ) -> io::Result<()> {
        let mut state = lock(&self.0);
        let is_compiler = |file: &FileIdentity| {
            let name = file.path.rsplit('/').next().unwrap_or_default();
            let mut words = name
                .split('-')
                .filter(|word| !word.starts_with(|first: char| first.is_ascii_digit()));
            words
                .next_back()
                .is_some_and(|word| COMPILERS.contains(&word))
        };
        let is_meant = state.answering == Answering::All
            || state.answering == Answering::Compilers && image.files.iter().any(is_compiler);
        let index = image
            .mappings
            .partition_point(|mapping| mapping.end <= ADDRESS);
        let is_free = image
            .mappings
            .get(index)
            .is_none_or(|next| next.start >= ADDRESS + BYTES);
        // A filter of the program has to see all its calls.
        if !is_meant || !is_free || image.departure != 0 || !image.filters.is_empty() {
            return Ok(());
        }
        let file = shared_memory::read_only(state.file()?)?;
        known.stands_for(&file, identity())?;
        let mapping = Mapping {
            start: ADDRESS,
            end: ADDRESS + BYTES,
            prot: libc::PROT_READ | libc::PROT_EXEC,
            grows_down: false,
            shared: false,
            advice: Vec::new(),
            policy: None,
            lock: Lock::None,
            key: 0,
            counts_whole: false,
            backing: Backing::File {
                file: image.files.len() as u32,
                offset: 0,
            },
        };
        image.mappings.insert(index, mapping);
        image.files.push(identity());
        files.push(file);
        Ok(())
    }
}

/// Whether the process of `image` has the table mapped.
pub(crate) fn is_in(image: &Image) -> bool {
    image.files.contains(&identity())
}

/// Removes the table from the image of a process that leaves.
pub(crate) fn take_out(image: &mut Image) {
    let Some(index) = image.files.iter().position(|file| *file == identity()) else {
        return;
    };
    image.files.remove(index);
    image.mappings.retain_mut(|mapping| {
        let Backing::File { file, .. } = &mut mapping.backing else {
            return true;
        };
        let is_other = *file as usize != index;
        *file -= u32::from(*file as usize > index);
        is_other
    });
}

fn entry(path: &[u8], facts: &Facts<FileIdentity>) -> Vec<u8> {
    fn code<T>(known: &Known<T>) -> u8 {
        known.as_ref().map_or(UNKNOWN, |result| {
            result.as_ref().err().copied().unwrap_or(0)
        })
    }
    let data = |known: Known<Stat>| {
        known
            .and_then(Result::ok)
            .unwrap_or_default()
            .map(u64::to_ne_bytes)
    };
    let target = facts.link.clone().and_then(Result::ok).unwrap_or_default();
    let open = Some(code(&facts.open))
        .filter(|errno| *errno != 0)
        .unwrap_or(UNKNOWN);
    [
        &facts.access.each_ref().map(code)[..],
        &[
            code(&facts.stat),
            code(&facts.lstat),
            code(&facts.link),
            open,
        ],
        &(target.len() as u32).to_ne_bytes(),
        data(facts.stat).as_flattened(),
        data(facts.lstat).as_flattened(),
        path,
        &[0],
        &target,
    ]
    .concat()
}
