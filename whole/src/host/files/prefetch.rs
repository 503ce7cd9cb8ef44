//! Fetches content before jobs read it, so that a first run waits for bytes and not for round trips.
//!
//! A miss has cost a round trip, and buys as many bytes as the link carries in that time, once for each earlier miss of its kind:
//! more of the same file, the nearest files of its type, and its namesakes in the directories beside its own.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use replica::{CHUNK_BYTES, Kind, Name, NodeId, Place, Replica, Version};
use sys::thread::lock;

use super::Files;
use super::chunks::{ChunkId, Fetches, Own};
use crate::shared::{SUBDIRECTORIES_MAX, threads};

/// Directories above a file whose trees are searched.
const LEVELS: usize = 5;
/// Most round trips' worth of other files that one miss buys.
const UNITS_MAX: u64 = 4;
/// Most entries that one search examines.
const ENTRIES_MAX: usize = 20_000;
/// Most plans that wait. The oldest is least likely to be of use.
const PLANS_MAX: usize = 64;
/// What a file costs beyond its bytes.
const FILE_BYTES: u64 = 2048;

pub(crate) enum Hint {
    /// A call waits for this chunk.
    Missed(ChunkId),
    /// A program is about to read these ranges of a file.
    Likely(NodeId, Vec<Range<u64>>),
}

/// Chunks in the order of their promise.
type Plan = VecDeque<(ChunkId, Version)>;

struct Prefetch {
    files: Arc<Files>,
    /// The latest last.
    plans: VecDeque<Plan>,
    planned: HashSet<(Version, u64)>,
    /// What programs are about to read. It precedes the plans.
    likely: Plan,
    misses_of_files: HashMap<NodeId, u64>,
    misses_of_types: HashMap<Vec<u8>, u64>,
    /// By the directory two above the file.
    misses_of_names: HashMap<Place, u64>,
}

pub(crate) fn start(files: &Arc<Files>) -> io::Result<()> {
    let prefetch = Prefetch {
        files: Arc::clone(files),
        plans: VecDeque::new(),
        planned: HashSet::default(),
        likely: Plan::new(),
        misses_of_files: HashMap::default(),
        misses_of_types: HashMap::default(),
        misses_of_names: HashMap::default(),
    };
    threads::spawn("prefetch", move || prefetch.run())
}

/// Returns the type of a file, if files of that type tend to be read together. Programs and libraries are not, but plug-ins are.
fn type_of(name: &Name, mode: u16) -> Option<&[u8]> {
    let parts = || name.as_bytes().split(|byte| *byte == b'.').skip(1);
    let is_library =
        name.as_bytes().starts_with(b"lib") && parts().any(|part| part == b"so" || part == b"a");
    let extension = parts().last().unwrap_or_default();
    let is_program = mode & 0o111 != 0 && extension.iter().all(u8::is_ascii_digit);
    (!is_library && !is_program).then_some(extension)
}

/// Returns home's version of a file that jobs have not written, and that home sends unasked.
fn unwritten(replica: &Replica, id: NodeId) -> Option<Version> {
    let is_public = replica.attr(id).is_ok_and(|attr| !attr.is_private);
    replica
        .base(id)
        .filter(|version| version.size > 0 && is_public && !replica.has_spool(id))
}

impl Prefetch {
    fn run(mut self) {
        let files = Arc::clone(&self.files);
        loop {
            let is_due = |fetches: &Fetches| {
                !fetches.hints.is_empty()
                    || (!self.plans.is_empty() || !self.likely.is_empty())
                        && fetches.window.has_room()
            };
            let mut fetches =
                threads::wait(&files.chunks.prefetch_due, &files.chunks.fetches, is_due);
            let (hints, unit) = (std::mem::take(&mut fetches.hints), fetches.window.bytes());
            drop(fetches);
            for hint in hints {
                match hint {
                    Hint::Missed(chunk) => self.plan(chunk, unit),
                    Hint::Likely(id, ranges) => self.expect(id, ranges),
                }
            }
            if let Some((chunk, version)) = self.next()
                && !files
                    .chunks
                    .has(&lock(&files.chunks.fetches), &version, chunk.1)
            {
                let own = Own::of(&files, chunk, &version);
                lock(&files.chunks.fetches).begin(&files, chunk, &version, own, false);
            }
        }
    }

    fn next(&mut self) -> Option<(ChunkId, Version)> {
        if let Some(next) = self.likely.pop_front() {
            return Some(next);
        }
        let next = self.plans.back_mut()?.pop_front();
        self.plans.pop_back_if(|plan| plan.is_empty());
        next
    }

    fn expect(&mut self, id: NodeId, ranges: Vec<Range<u64>>) {
        let Some(version) = unwritten(&lock(&self.files.state).replica, id) else {
            return;
        };
        let indices = ranges.into_iter().flat_map(|range| {
            range.start / CHUNK_BYTES..range.end.min(version.size).div_ceil(CHUNK_BYTES)
        });
        self.likely
            .extend(indices.map(|index| ((id, index), version)));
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
        let misses = count(self.misses_of_files.entry(id).or_default());
        if let Some(file_type) = places
            .first()
            .and_then(|place| type_of(&place.name, mode))
            .filter(|_| misses == 1)
        {
            let units =
                count(self.misses_of_types.entry(file_type.to_vec()).or_default()).min(UNITS_MAX);
            // One miss says nothing of other directories, and neither does a name without an extension.
            let levels = if units > 1 && !file_type.is_empty() {
                LEVELS
            } else {
                0
            };
            let plan = self.search(&places, levels, file_type, units * unit);
            self.add(plan);
        }
        if let ([place, above, ..], 1) = (&places[..], misses) {
            let namesakes = Place {
                dir: above.dir,
                name: place.name.clone(),
            };
            let units = count(self.misses_of_names.entry(namesakes.clone()).or_default()) - 1;
            let plan = self.search_name(&namesakes, units * unit);
            self.add(plan);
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

    /// Returns the nearest small files of a type, for a `budget` of bytes: beside the first of the `places`, then in the trees of so
    /// many `levels` of them.
    fn search(
        &mut self,
        places: &[Place],
        levels: usize,
        file_type: &[u8],
        mut budget: u64,
    ) -> Plan {
        let (mut plan, mut examined, bytes_max) = (Plan::new(), 0, budget / 4);
        let (mut directories, mut tops, mut searched) =
            (VecDeque::new(), places.iter().take(levels.max(1)), None);
        while budget > 0 && examined < ENTRIES_MAX {
            let state = lock(&self.files.state);
            let entries = |dir| {
                state
                    .replica
                    .list(dir, 0)
                    .into_iter()
                    .flatten()
                    .take(ENTRIES_MAX)
                    .filter_map(|(_, name, id)| Some((name, id, state.replica.attr(id).ok()?)))
            };
            let (dir, skipped) = match directories.pop_front() {
                Some(dir) => (dir, None),
                None => match tops.next() {
                    Some(top) => (top.dir, searched.replace(top.dir)),
                    None => break,
                },
            };
            let below = Vec::from_iter(
                entries(dir)
                    .filter(|(_, id, attr)| attr.kind == Kind::Directory && Some(*id) != skipped)
                    .map(|(_, id, _)| id),
            );
            if skipped.is_some() && (below.len() > SUBDIRECTORIES_MAX || dir == NodeId::ROOT) {
                break;
            } else if levels > 0 && below.len() <= SUBDIRECTORIES_MAX {
                directories.extend(below);
            }
            for (name, id, attr) in entries(dir) {
                examined += 1;
                if attr.size <= bytes_max && type_of(name, attr.mode) == Some(file_type) {
                    buy(
                        &mut self.planned,
                        &mut plan,
                        &mut budget,
                        id,
                        unwritten(&state.replica, id),
                    );
                }
            }
        }
        plan
    }

    /// Returns the files with a name in all subdirectories of a directory, such as each package's manifest, for a `budget` of bytes.
    fn search_name(&mut self, Place { dir, name }: &Place, mut budget: u64) -> Plan {
        let (mut plan, bytes_max, state) = (Plan::new(), budget / 4, lock(&self.files.state));
        let subdirectories = state
            .replica
            .list(*dir, 0)
            .into_iter()
            .flatten()
            .take(if budget > 0 { ENTRIES_MAX } else { 0 });
        for id in subdirectories
            .filter_map(|(.., below)| state.replica.find(below, name.as_bytes()).ok()?)
        {
            buy(
                &mut self.planned,
                &mut plan,
                &mut budget,
                id,
                unwritten(&state.replica, id).filter(|version| version.size <= bytes_max),
            );
        }
        plan
    }
}

/// Adds a file to a `plan`, unless it is `planned` already or the `budget` is spent.
fn buy(
    planned: &mut HashSet<(Version, u64)>,
    plan: &mut Plan,
    budget: &mut u64,
    id: NodeId,
    version: Option<Version>,
) {
    if let Some(version) =
        version.filter(|version| *budget > 0 && !planned.contains(&(*version, 0)))
    {
        let chunks = (0..version.size.div_ceil(CHUNK_BYTES))
            .filter(|index| planned.insert((version, *index)));
        plan.extend(chunks.map(|index| ((id, index), version)));
        *budget = budget.saturating_sub(version.size + FILE_BYTES);
    }
}

fn count(misses: &mut u64) -> u64 {
    *misses += 1;
    *misses
}
