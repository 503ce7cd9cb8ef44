//! Room at home for the writes that hosts answer themselves.
//!
//! The room is allocated to one unnamed file on each file system, and freed with its credit, or when anybody is about to lack it. So it shows in no
//! guest's file, and `kill -9` leaves nothing allocated.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::fcntl::{FallocateFlags, fallocate};
use sys::file_systems::{OVERLAYFS, TMPFS};
use sys::thread::lock;

use crate::file_facts::file_systems::free_bytes;
use crate::file_facts::watchers;

/// Credit is granted only while the file system has this much room, and four times what is reserved.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// Most credit for one file, and what even a short one in memory may get.
const CREDIT_MAX: u64 = 256 << 20;
const MEMORY_CREDIT_MIN: u64 = 4 << 20;
/// Time for which a search for watchers is used.
const SEARCH_TERM: Duration = Duration::from_secs(1);
/// Most open files of a job that have credit.
const CREDITS_MAX: usize = 1024;

/// The write credit of one descriptor.
pub(crate) struct Credit {
    pub(crate) host: u64,
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
    pub(crate) meta: Metadata,
    /// Whether its mount is busy anyway, so that the empty unnamed file may stay open for the next credit.
    pub(crate) is_lasting: bool,
}

pub(crate) struct Reservations {
    /// Where unnamed files are made if that is the same file system: watchers of a directory hear of them.
    quiet: Vec<PathBuf>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By pid and descriptor.
    credits: HashMap<(i32, i32), Credit>,
    /// By device: the file, and its length.
    reserved: HashMap<u64, (File, u64)>,
    /// The time of the last search for watched inodes, and its result.
    watched: Option<(Instant, Vec<u64>)>,
}

impl State {
    fn needed(&self, device: u64) -> u64 {
        self.credits
            .values()
            .filter(|credit| credit.meta.dev() == device)
            .map(|credit| credit.bytes)
            .sum()
    }
}

/// Returns the most credit for `file`, which is so many `bytes` long. Reserved room is memory on tmpfs, which overlayfs may hide.
pub(crate) fn credit_max(file: &File, bytes: u64) -> u64 {
    match sys::file_systems::kind(file) {
        Ok(OVERLAYFS) if sys::files::has_extents(file.as_fd()) => CREDIT_MAX,
        Ok(TMPFS | OVERLAYFS) => (bytes / 8).clamp(MEMORY_CREDIT_MIN, CREDIT_MAX),
        _ => CREDIT_MAX,
    }
}

impl Reservations {
    pub(super) fn new(own: Option<&Path>) -> Reservations {
        let quiet = own.into_iter().chain(["/var/tmp", "/tmp"].map(Path::new));
        Reservations {
            quiet: quiet.map(Path::to_owned).collect(),
            state: Mutex::default(),
        }
    }

    /// Reserves room for the `credit` of descriptor `key`, which is open as `file`.
    pub(crate) fn reserve(&self, key: (i32, i32), file: &File, credit: Credit) -> Option<()> {
        let (mut state, device) = (lock(&self.state), credit.meta.dev());
        state.credits.remove(&key);
        let needed = state.needed(device) + credit.bytes;
        let free = free_bytes(file)?;
        (free >= FREE_BYTES_MIN + 4 * needed && state.credits.len() < CREDITS_MAX).then_some(())?;
        let (room, bytes) = match state.reserved.remove(&device) {
            Some(known) => known,
            None => {
                let is_there =
                    |path: &&Path| fs::metadata(path).is_ok_and(|meta| meta.dev() == device);
                let above = Vec::from_iter(credit.path.ancestors().skip(1).filter(is_there));
                let unwatched = above.into_iter().rev().filter(|path| {
                    state.watched.take_if(|(at, _)| at.elapsed() > SEARCH_TERM);
                    let (_, inodes) = state
                        .watched
                        .get_or_insert_with(|| (Instant::now(), watchers::watched_inodes()));
                    fs::metadata(path).is_ok_and(|meta| !inodes.contains(&meta.ino()))
                });
                let places = self.quiet.iter().map(PathBuf::as_path).chain(unwatched);
                let make = |path| {
                    File::options()
                        .write(true)
                        .mode(0o600)
                        .custom_flags(libc::O_TMPFILE)
                        .open(path)
                        .ok()
                };
                (places.filter(is_there).find_map(make)?, 0)
            }
        };
        let is_enough =
            needed <= bytes || fallocate(&room, FallocateFlags::empty(), 0, needed as i64).is_ok();
        if !is_enough {
            // A quota. What was allocated in part is freed.
            room.set_len(bytes).ok()?;
        }
        let bytes = if is_enough { needed.max(bytes) } else { bytes };
        state.reserved.insert(device, (room, bytes));
        is_enough.then(|| drop(state.credits.insert(key, credit)))
    }

    /// Whether a descriptor has credit.
    pub(crate) fn has(&self, key: (i32, i32)) -> bool {
        lock(&self.state).credits.contains_key(&key)
    }

    /// Ends the credit of the descriptors that `is_meant`, and frees its room.
    pub(crate) fn end(&self, is_meant: impl Fn(&(i32, i32)) -> bool) {
        let mut state = lock(&self.state);
        for (_, ended) in Vec::from_iter(state.credits.extract_if(|key, _| is_meant(key))) {
            let (device, needed) = (ended.meta.dev(), state.needed(ended.meta.dev()));
            let is_kept = state
                .reserved
                .get_mut(&device)
                .is_some_and(|(room, bytes)| {
                    *bytes = needed.min(*bytes);
                    (ended.is_lasting || needed > 0) && room.set_len(*bytes).is_ok()
                });
            if !is_kept {
                state.reserved.remove(&device);
            }
        }
    }

    /// Whether others have nearly filled a file system on which room is reserved.
    pub(super) fn is_room_short(&self) -> bool {
        let is_short = |room| free_bytes(room).is_some_and(|free| free < FREE_BYTES_MIN);
        let state = lock(&self.state);
        let mut reserved = state.reserved.values();
        reserved.any(|(room, bytes)| *bytes > 0 && is_short(room))
    }

    /// Closes the unnamed files that no credit needs.
    pub(crate) fn release_unused(&self) {
        let State {
            credits, reserved, ..
        } = &mut *lock(&self.state);
        reserved.retain(|device, _| credits.values().any(|credit| credit.meta.dev() == *device));
    }

    /// Frees all room. Returns whether there was any.
    pub(super) fn release_all(&self) -> bool {
        lock(&self.state).reserved.drain().count() > 0
    }

    pub(super) fn files(&self) -> Vec<Metadata> {
        lock(&self.state)
            .credits
            .values()
            .map(|credit| credit.meta.clone())
            .collect()
    }

    /// Returns the files for which `host` has credit.
    pub(super) fn names_of(&self, host: u64) -> Vec<String> {
        self.names(|_, credit| credit.host == host)
    }

    /// The same for process `pid`.
    pub(crate) fn names_of_process(&self, pid: i32) -> Vec<String> {
        self.names(|owner, _| owner == pid)
    }

    fn names(&self, is_meant: impl Fn(i32, &Credit) -> bool) -> Vec<String> {
        let state = lock(&self.state);
        let own = state
            .credits
            .iter()
            .filter(|((pid, _), credit)| is_meant(*pid, credit));
        let mut names = Vec::from_iter(own.map(|(_, credit)| credit.path.display().to_string()));
        names.sort();
        names.dedup();
        names
    }
}
