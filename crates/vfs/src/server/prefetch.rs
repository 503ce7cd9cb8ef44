//! Grants that no guest has asked for yet.
//!
//! A program that misses one file of a directory mostly needs its neighbours next. So a miss also brings their
//! attributes, as far as that costs about two round trips. It descends only
//! into directories that are named like others in which guests have opened files, such as `__pycache__`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashSet;

use super::{FileSystem, HostId, SMALL_LISTING_MAX, Server};
use crate::listing::Listing;
use crate::messages::{DelegationId, Inode, Kind, Need, Update, Want};
use crate::path;

/// Half the time in which home examines one file.
const COST: Duration = Duration::from_micros(12);
/// CPU time of a miss at both ends, which even the shortest link takes.
const MISS: Duration = Duration::from_micros(250);
/// Files that each miss of a job adds to what the next may bring: a short program gets next to nothing.
const FILES_PER_MISS: usize = 8;
/// Names that are passed over in the time of examining one.
const VISITS_PER_FILE: usize = 16;
/// Most endings and names that are learned.
const LEARNED_MAX: usize = 256;
/// [Loads](FileSystem::load) at which prefetching ends, at which a history is cut short, and at which a miss recalls
/// everything. The rest is for files that guests have open.
const FULL_FOR_GUESSES: f64 = 0.7;
const FULL_FOR_HISTORY: f64 = 0.9;
const FULL: f64 = 0.95;

#[derive(Default)]
pub(super) struct Prefetcher {
    misses: usize,
    /// Grants by guess since all was recalled for lack of room.
    pub(super) guesses: usize,
    /// Endings of the directories that guests have opened.
    listed: HashSet<Vec<u8>>,
    /// Names of the directories in which guests have opened files.
    directories: HashSet<Vec<u8>>,
}

fn name(path: &[u8]) -> &[u8] {
    path::split(path).map_or(path, |(_, name)| name)
}

fn ending(path: &[u8]) -> &[u8] {
    let name = name(path);
    name.iter()
        .rposition(|byte| *byte == b'.')
        .map_or(&[], |dot| &name[dot..])
}

impl<F: FileSystem> Server<F> {
    /// Serves a miss of `host`, which is `rtt` away.
    pub fn miss(&mut self, host: HostId, want: &Want, rtt: Duration) {
        let load = self.files.load();
        // Home cannot tell which guesses were wrong. Those that are still needed come again.
        if load > FULL
            || load > FULL_FOR_GUESSES && self.prefetcher.guesses > self.granted.len() / 2
        {
            self.recall_all();
            self.prefetcher.guesses = 0;
        }
        let id = self.grant(host, &want.path, want.need);
        let found = id.and_then(|id| self.granted.get(&id)?.delegation.path.clone());
        let kind = id.and_then(|id| self.inode(id)).map(|inode| &inode.kind);
        let is_opened = want.need == Need::Open && kind.is_some();
        let is_directory = matches!(kind, Some(Kind::Directory(_)));
        let (at, prefetcher) = (found.as_ref().unwrap_or(&want.path), &mut self.prefetcher);
        let parent = path::split(at).map_or(&[][..], |(parent, _)| parent);
        let learn = |learned: &mut HashSet<Vec<u8>>, new: &[u8]| {
            learned.extend((is_opened && learned.len() < LEARNED_MAX).then(|| new.to_vec()));
        };
        if is_directory {
            learn(&mut prefetcher.listed, ending(at));
        } else {
            learn(&mut prefetcher.directories, name(parent));
        }
        // The hosts that hold a directory mostly need the same files of it, which are examined only once.
        let directory = self.by_path.get(parent).and_then(|id| self.granted.get(id));
        let hosts = directory.map_or(1, |directory| directory.holders.len().max(1));
        let files = (hosts * (rtt + MISS).div_duration_f64(COST) as usize)
            .min(prefetcher.misses * FILES_PER_MISS);
        prefetcher.misses += 1;
        let inside = (is_opened && is_directory).then(|| at.clone());
        // A plain directory is mostly on the way to a file; one with an ending is one of a kind.
        let beside = (!is_directory || !ending(at).is_empty()).then(|| parent.to_vec());
        let queue = inside.into_iter().chain(beside).collect();
        self.spread(host, queue, files);
    }

    /// Returns the entries of a directory in which guests may look up names, and delegates them, if they are settled.
    fn entries(&mut self, host: HostId, id: DelegationId) -> Option<Arc<Listing>> {
        self.list(id, SMALL_LISTING_MAX);
        self.send(host, id);
        match &self.inode(id).filter(|inode| inode.is_executable)?.kind {
            Kind::Directory(listing) => listing.clone(),
            _ => None,
        }
    }

    /// Grants up to so many `files` in the directories of `queue`, and below them.
    fn spread(&mut self, host: HostId, mut queue: VecDeque<Vec<u8>>, files: usize) {
        let mut visits = files * VISITS_PER_FILE;
        while visits > 0
            && let Some(directory) = queue.pop_front()
        {
            // Not all of `/etc`, for a program that has opened `/etc/passwd`.
            let is_deep = directory.iter().filter(|byte| **byte == b'/').count() >= 2;
            let id = self.by_path.get(&directory).copied().filter(|_| is_deep);
            let Some(listing) = id.and_then(|id| self.entries(host, id)) else {
                continue;
            };
            for name in listing.names().filter(|name| !name.starts_with(b".")) {
                if visits == 0 || self.files.load() > FULL_FOR_GUESSES {
                    visits = 0;
                    break;
                }
                let at = path::join(&directory, name);
                let mut examined = usize::from(self.offer(host, &at, &mut queue));
                for inner in self.first_entries(host, &at) {
                    examined += usize::from(self.offer(host, &inner, &mut queue));
                }
                self.prefetcher.guesses += examined;
                visits = visits.saturating_sub(1.max(examined * VISITS_PER_FILE));
            }
        }
    }

    /// Lists directory `at` if guests have listed others with its ending, and returns the paths of its first entries.
    fn first_entries(&mut self, host: HostId, at: &[u8]) -> Vec<Vec<u8>> {
        let is_likely = |id: &DelegationId| {
            let is_unlisted =
                |inode: &Inode| inode.is_executable && inode.kind == Kind::Directory(None);
            !ending(at).is_empty()
                && self.prefetcher.listed.contains(ending(at))
                && self.inode(*id).is_some_and(is_unlisted)
        };
        let id = self.by_path.get(at).copied().filter(is_likely);
        let Some(listing) = id.and_then(|id| self.entries(host, id)) else {
            return Vec::new();
        };
        let names = listing
            .names()
            .filter(|name| !name.starts_with(b"."))
            .take(FILES_PER_MISS);
        names.map(|name| path::join(at, name)).collect()
    }

    /// Grants the attributes of one entry. Returns whether that took an examination.
    fn offer(&mut self, host: HostId, at: &[u8], queue: &mut VecDeque<Vec<u8>>) -> bool {
        let found = self.find(at, Need::Open, true);
        let Some(id) = found.filter(|_| at.len() < path::PATH_MAX) else {
            return true;
        };
        if self.inode(id).is_some_and(Inode::is_directory)
            && self.prefetcher.directories.contains(name(at))
        {
            queue.push_back(at.to_vec());
        }
        self.complete(id, Need::Attrs);
        self.send(host, id)
    }

    /// Grants what a program has used the last time. Returns `false` if nothing more can be granted.
    pub fn replay(&mut self, host: HostId, want: &Want) -> bool {
        if let Some(id) = self.grant_ahead(host, want) {
            self.push(host, Update::Prefetch(id));
        }
        self.files.load() < FULL_FOR_HISTORY
    }
}
