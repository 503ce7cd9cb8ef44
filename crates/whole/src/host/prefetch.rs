//! Fetches content before jobs read it, so that a first run waits for bytes and not for round trips.
//!
//! A miss has cost a round trip, and buys as many bytes as the link carries in that time, once for each earlier miss nearby: more of
//! the same file, files of its type beside it, and such files in the trees around it.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use replica::{CHUNK_BYTES, Kind, Name, NodeId, Place, Replica, Version};
use sys::thread::lock;

use super::chunks::{ChunkId, Fetches};
use super::files::Files;
use crate::threads;

/// Directories above a file whose trees are searched.
const LEVELS: usize = 5;
/// Most entries that one search examines.
const ENTRIES_MAX: usize = 20_000;
/// Most plans that wait. The oldest is least likely to be of use.
const PLANS_MAX: usize = 64;
/// What a file costs beyond its bytes.
const FILE_BYTES: u64 = 2048;

pub(super) enum Hint {
    /// A call waits for this chunk.
    Missed(ChunkId),
}

/// Chunks in the order of their promise.
type Plan = VecDeque<(ChunkId, Version)>;

struct Prefetch {
    files: Arc<Files>,
    /// The latest last.
    plans: VecDeque<Plan>,
    planned: HashSet<(Version, u64)>,
    /// For a file its misses. For a directory its entries that have had a miss of a type, in or below them.
    misses: HashMap<(NodeId, Vec<u8>), u64>,
}

pub(super) fn start(files: &Arc<Files>) -> io::Result<()> {
    let prefetch = Prefetch {
        files: Arc::clone(files),
        plans: VecDeque::new(),
        planned: HashSet::default(),
        misses: HashMap::default(),
    };
    threads::spawn("prefetch", move || prefetch.run())
}

/// Returns the type of a file, if files of that type tend to be read together. Programs and libraries are not.
fn type_of<'a>(name: &'a Name, mode: u16) -> Option<&'a [u8]> {
    let mut parts = name.as_bytes().split(|byte| *byte == b'.').skip(1);
    let is_library = parts.clone().any(|part| part == b"so");
    let extension = parts.by_ref().last().unwrap_or_default();
    (!is_library && (mode & 0o111 == 0 || !extension.is_empty())).then_some(extension)
}

/// Returns home's version of a file that jobs have not written.
fn unwritten(replica: &Replica, id: NodeId) -> Option<Version> {
    replica
        .base(id)
        .filter(|version| version.size > 0 && !replica.has_spool(id))
}

impl Prefetch {
    fn run(mut self) {
        let files = Arc::clone(&self.files);
        loop {
            let is_due = |fetches: &Fetches| {
                !fetches.hints.is_empty() || !self.plans.is_empty() && fetches.window.has_room()
            };
            let mut fetches =
                threads::wait(&files.chunks.prefetch_due, &files.chunks.fetches, is_due);
            let (hints, unit) = (std::mem::take(&mut fetches.hints), fetches.window.bytes());
            drop(fetches);
            for Hint::Missed(chunk) in hints {
                self.plan(chunk, unit);
            }
            if let Some((chunk, version)) = self.next()
                && !files.chunks.has(&version, chunk.1)
            {
                lock(&files.chunks.fetches).begin(&files, chunk, &version);
            }
        }
    }

    fn next(&mut self) -> Option<(ChunkId, Version)> {
        let next = self.plans.back_mut()?.pop_front();
        self.plans.pop_back_if(|plan| plan.is_empty());
        next
    }

    fn count(&mut self, id: NodeId, file_type: &[u8]) -> u64 {
        let misses = self.misses.entry((id, file_type.to_vec())).or_default();
        *misses += 1;
        *misses
    }

    fn add(&mut self, plan: Plan) {
        self.plans
            .extend(Some(plan).filter(|plan| !plan.is_empty()));
        for (chunk, version) in self
            .plans
            .drain(..self.plans.len().saturating_sub(PLANS_MAX))
            .flatten()
        {
            self.planned.remove(&(version, chunk.1));
        }
    }

    /// Plans what a miss buys. `unit`: the bytes of a round trip.
    fn plan(&mut self, (id, index): ChunkId, unit: u64) {
        let state = lock(&self.files.state);
        let (Some(version), Ok(mode)) = (
            state.replica.base(id),
            state.replica.attr(id).map(|attr| attr.mode),
        ) else {
            return;
        };
        let places: Vec<Place> = state
            .replica
            .places_upwards(id)
            .take(LEVELS)
            .cloned()
            .collect();
        drop(state);
        self.planned.insert((version, index));
        let misses = self.count(id, b"");
        if let Some(file_type) = places
            .first()
            .and_then(|place| type_of(&place.name, mode))
            .filter(|_| misses == 1)
        {
            let mut budgets = Vec::new();
            for (level, place) in places.iter().enumerate() {
                let misses = self.count(place.dir, file_type);
                // One miss says nothing of other directories.
                budgets.push((place.dir, level > 0, unit * (misses - u64::from(level > 0))));
                if misses > 1 {
                    break;
                }
            }
            let plans = Vec::from_iter(
                budgets
                    .into_iter()
                    .map(|(dir, is_deep, budget)| self.search(dir, is_deep, file_type, budget)),
            );
            plans.into_iter().rev().for_each(|plan| self.add(plan));
        }
        let chunks = version.size.div_ceil(CHUNK_BYTES);
        let around = (index + 1..chunks)
            .chain((0..index).rev())
            .filter(|index| self.planned.insert((version, *index)));
        let plan = around
            .take((unit * misses).div_ceil(CHUNK_BYTES) as usize)
            .map(|index| ((id, index), version))
            .collect();
        self.add(plan);
    }

    /// Returns small files of a type in a directory, or in its tree if the search `is_deep`, for a `budget` of bytes.
    fn search(&mut self, top: NodeId, is_deep: bool, file_type: &[u8], mut budget: u64) -> Plan {
        let (mut plan, mut directories, mut examined) = (Plan::new(), VecDeque::from([top]), 0);
        let bytes_max = budget / 2;
        while budget > 0
            && examined < ENTRIES_MAX
            && let Some(dir) = directories.pop_front()
        {
            let state = lock(&self.files.state);
            for (_, name, id) in state
                .replica
                .list(dir, 0)
                .into_iter()
                .flatten()
                .take(ENTRIES_MAX)
            {
                examined += 1;
                let Ok(attr) = state.replica.attr(id) else {
                    continue;
                };
                if attr.kind == Kind::Directory && is_deep {
                    directories.push_back(id);
                } else if budget > 0
                    && attr.size <= bytes_max
                    && type_of(name, attr.mode) == Some(file_type)
                    && let Some(version) = unwritten(&state.replica, id)
                    && !self.planned.contains(&(version, 0))
                {
                    let chunks = (0..version.size.div_ceil(CHUNK_BYTES))
                        .filter(|index| self.planned.insert((version, *index)));
                    plan.extend(chunks.map(|index| ((id, index), version)));
                    budget = budget.saturating_sub(version.size + FILE_BYTES);
                }
            }
        }
        plan
    }
}
