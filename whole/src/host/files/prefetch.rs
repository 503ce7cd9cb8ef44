//! Fetches content before jobs read it, so that a first run waits for bytes and not for round trips.
//!
//! A miss has cost a round trip, and buys as many bytes as the link carries in that time, once for each earlier miss of
//! its kind: more of the same file, the nearest files of its type, and its namesakes in the directories beside its own.
//! A job that reads a file or a [tree](sweep) from end to end is run ahead of, and misses no more.

mod index;
mod sweep;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use replica::{CHUNK_BYTES, NodeId, Place, Replica, Version};
use sys::thread::lock;

use super::Files;
use super::chunks::{ChunkId, Fetches, Own};
use crate::shared::{SUBDIRECTORIES_MAX, threads};
use index::{Index, type_of};
use sweep::Sweep;

/// Directories above a file whose trees are searched.
const LEVELS: usize = 5;
/// Most round trips' worth of other files that one miss buys.
const UNITS_MAX: u64 = 4;
/// Most entries that a search for a type passes, and most directories that a search for a name does.
const ENTRIES_MAX: usize = 20_000;
const NAMESAKES_MAX: usize = 2048;
/// Most plans that wait. The oldest is least likely to be of use.
const PLANS_MAX: usize = 64;
/// What a file costs beyond its bytes.
const FILE_BYTES: u64 = 2048;
/// Most bytes by which a job is run ahead of. They have to stay in memory, since the cache may be smaller.
const AHEAD_BYTES_MAX: u64 = 8 << 20;
/// A burst of requests ends when so many hints wait.
const HINTS_MAX: usize = 64;
/// The kernel's reads of one sequence arrive out of order by at most so many chunks.
const DISORDER_CHUNKS: u64 = 4;

pub(crate) enum Hint {
    /// A call waits for this chunk.
    Missed(ChunkId),
    /// A call has read this chunk.
    Read(ChunkId),
    /// A program is about to read these ranges of a file.
    Likely(NodeId, Vec<Range<u64>>),
    /// Home has answered the predictor's request for a listing.
    Listed(NodeId),
}

/// Chunks in the order of their promise.
type Plan = VecDeque<(ChunkId, Version)>;

struct Prefetch {
    files: Arc<Files>,
    index: Index,
    /// The latest last.
    plans: VecDeque<Plan>,
    planned: HashSet<(Version, u64)>,
    /// What programs are about to read. It precedes the plans.
    likely: Plan,
    sweep: Sweep,
    /// For each large file, the last chunks that have been read in a row.
    runs: HashMap<NodeId, Run>,
    misses_of_files: HashMap<NodeId, u64>,
    misses_of_types: HashMap<Vec<u8>, u64>,
    /// By the directory two above the file. With each, how many of its subdirectories have been searched.
    misses_of_names: HashMap<Place, (u64, usize)>,
}

#[derive(Default)]
struct Run {
    read: Range<u64>,
    /// The end of the chunks that have been planned ahead of it.
    planned: u64,
}

pub(crate) fn start(files: &Arc<Files>) -> io::Result<()> {
    let prefetch = Prefetch {
        files: Arc::clone(files),
        index: Index::new(files),
        plans: VecDeque::new(),
        planned: HashSet::default(),
        likely: Plan::new(),
        sweep: Sweep::default(),
        runs: HashMap::default(),
        misses_of_files: HashMap::default(),
        misses_of_types: HashMap::default(),
        misses_of_names: HashMap::default(),
    };
    threads::spawn("prefetch", move || prefetch.run())
}

/// Returns home's version of a file that jobs have not written, and that home sends unasked.
fn fetchable_version(replica: &Replica, id: NodeId) -> Option<Version> {
    let is_public = replica.attr(id).is_ok_and(|attr| !attr.is_private);
    replica
        .base(id)
        .filter(|version| version.size > 0 && is_public && !replica.has_spool(id))
}

impl Prefetch {
    fn run(mut self) {
        let files = Arc::clone(&self.files);
        loop {
            let has_work =
                !self.plans.is_empty() || !self.likely.is_empty() || self.sweep.has_work();
            let is_due = |fetches: &Fetches| {
                !fetches.hints.is_empty() || has_work && fetches.window.has_room_for_many()
            };
            let mut fetches = files
                .chunks
                .fetches
                .wait(&files.chunks.prefetch_due, is_due);
            let (hints, unit) = (std::mem::take(&mut fetches.hints), fetches.window.bytes());
            drop(fetches);
            for hint in hints {
                match hint {
                    Hint::Missed(chunk) => self.plan(chunk, unit),
                    Hint::Read(chunk) => self.follow(chunk, unit),
                    Hint::Likely(id, ranges) => self.expect(id, ranges),
                    Hint::Listed(dir) => self.sweep.note_listed(dir),
                }
            }
            let goes_on =
                |fetches: &Fetches| fetches.window.has_room() && fetches.hints.len() < HINTS_MAX;
            while goes_on(&lock(&files.chunks.fetches))
                && let Some((chunk, version)) = self.next()
            {
                self.fetch(chunk, &version);
            }
            files.home.flush();
        }
    }

    fn fetch(&self, chunk: ChunkId, version: &Version) {
        let (files, fetches) = (&self.files, lock(&self.files.chunks.fetches));
        if !fetches.is_under_way(chunk) && !files.chunks.has(&fetches, version, chunk.1) {
            drop(fetches);
            let own = Own::of(files, chunk, version);
            lock(&files.chunks.fetches).begin(files, chunk, version, own, false);
        }
    }

    fn next(&mut self) -> Option<(ChunkId, Version)> {
        if self.likely.is_empty()
            && (self.plans.is_empty() || self.sweep.pays())
            && let Some((id, bytes)) = self.sweep.next(&mut self.index)
        {
            self.expect(id, std::iter::once(0..bytes));
        }
        if let Some(next) = self.likely.pop_front() {
            return Some(next);
        }
        let next = self.plans.back_mut()?.pop_front();
        self.plans.pop_back_if(|plan| plan.is_empty());
        next
    }

    fn version(&self, id: NodeId) -> Option<Version> {
        fetchable_version(&lock(&self.files.state).replica, id)
    }

    fn expect(&mut self, id: NodeId, ranges: impl IntoIterator<Item = Range<u64>>) {
        if let Some(version) = self.version(id) {
            self.expect_of(id, version, ranges);
        }
    }

    fn expect_of(
        &mut self,
        id: NodeId,
        version: Version,
        ranges: impl IntoIterator<Item = Range<u64>>,
    ) {
        let indices = ranges.into_iter().flat_map(|range| {
            range.start / CHUNK_BYTES..range.end.min(version.size).div_ceil(CHUNK_BYTES)
        });
        self.likely
            .extend(indices.map(|index| ((id, index), version)));
    }

    /// Stays as far ahead of a reader as that has read in a row, once that is a `unit`.
    fn follow(&mut self, (id, index): ChunkId, unit: u64) {
        let state = lock(&self.files.state);
        let version = state
            .replica
            .base(id)
            .filter(|_| !state.replica.has_spool(id));
        let Some((version, dir)) = version.zip(state.replica.place(id).map(|place| place.dir))
        else {
            return;
        };
        drop(state);
        self.sweep.note_read(&self.index, dir, id);
        if version.size <= unit {
            return;
        }
        let run = self.runs.entry(id).or_default();
        if index.abs_diff(run.read.end) > DISORDER_CHUNKS {
            (run.read, run.planned) = (index..index, index);
        }
        run.read.end = run.read.end.max(index + 1);
        let bytes = (run.read.end - run.read.start) * CHUNK_BYTES;
        let start = run.planned.max(run.read.end);
        let end = run.read.end + bytes.min(AHEAD_BYTES_MAX.max(2 * unit)) / CHUNK_BYTES;
        if bytes >= unit && start < end {
            run.planned = end;
            self.expect_of(
                id,
                version,
                std::iter::once(start * CHUNK_BYTES..end * CHUNK_BYTES),
            );
        }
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
        let places = Vec::from_iter(state.replica.places_upwards(id).take(LEVELS).cloned());
        drop(state);
        self.planned.insert((version, index));
        let misses = count(self.misses_of_files.entry(id).or_default());
        if let Some(place) = places.first().filter(|_| misses == 1) {
            self.index.doubt(place.dir);
            let is_swept = self.sweep.pays();
            self.sweep.note_miss(&mut self.index, (place.dir, id), unit);
            self.plan_neighbours(&places, type_of(&place.name, mode), unit, is_swept);
        }
        let count = (unit * misses).min(AHEAD_BYTES_MAX).div_ceil(CHUNK_BYTES);
        // No further: a search of all chunks of a large file would take longer than the miss.
        let reach = ENTRIES_MAX as u64 / 2;
        let around = (index + 1..version.size.div_ceil(CHUNK_BYTES).min(index + reach))
            .chain((index.saturating_sub(reach)..index).rev())
            .filter(|index| self.planned.insert((version, *index)));
        let plan = around
            .take(count as usize)
            .map(|index| ((id, index), version))
            .collect();
        self.add(plan);
    }

    /// Plans the files that are like one at the first of these `places`. `is_swept`: a sweep covers other directories.
    fn plan_neighbours(
        &mut self,
        places: &[Place],
        file_type: Option<&[u8]>,
        unit: u64,
        is_swept: bool,
    ) {
        if let Some(file_type) = file_type {
            let units =
                count(self.misses_of_types.entry(file_type.to_vec()).or_default()).min(UNITS_MAX);
            // One miss says nothing of other directories, and neither does a name without an extension.
            let is_far = units > 1 && !file_type.is_empty() && !is_swept;
            let plan = self.search(
                places,
                if is_far { LEVELS } else { 0 },
                file_type,
                units * unit,
            );
            self.add(plan);
        }
        if let [place, above, ..] = places {
            let namesakes = Place {
                dir: above.dir,
                name: place.name.clone(),
            };
            let plan = self.search_name(namesakes, unit);
            self.add(plan);
        }
    }

    /// Returns the nearest small files of a type, for a `budget` of bytes: beside the first of the `places`, then in
    /// the trees of so many `levels` of them.
    fn search(
        &mut self,
        places: &[Place],
        levels: usize,
        file_type: &[u8],
        mut budget: u64,
    ) -> Plan {
        let (mut plan, mut passed, bytes_max) = (Plan::new(), 0, budget / 4);
        let (mut directories, mut tops, mut searched) =
            (VecDeque::new(), places.iter().take(levels.max(1)), None);
        while budget > 0 && passed < ENTRIES_MAX {
            let (dir, skipped) = match directories.pop_front() {
                Some(dir) => (dir, None),
                None => match tops.next() {
                    Some(top) => (top.dir, searched.replace(top.dir)),
                    None => break,
                },
            };
            let Some(directory) = self.index.get(dir) else {
                continue;
            };
            let is_collection =
                directory.below.len() > SUBDIRECTORIES_MAX + usize::from(skipped.is_some());
            if skipped.is_some() && (is_collection || dir == NodeId::ROOT) {
                break;
            } else if levels > 0 && !is_collection {
                directories.extend(directory.below.iter().filter(|id| Some(**id) != skipped));
            }
            passed += directory.entries;
            let Some(files) = directory.by_type.get_mut(file_type) else {
                continue;
            };
            while budget > 0
                && let Some((_, id)) = files.pop_if(|(size, _)| *size <= bytes_max)
            {
                let version = fetchable_version(&lock(&self.files.state).replica, id);
                buy(&mut self.planned, &mut plan, &mut budget, id, version);
            }
        }
        plan
    }

    /// Returns the files with a name in the subdirectories of a directory, such as each package's manifest, for a
    /// `unit` of bytes for each earlier miss of such a file.
    fn search_name(&mut self, namesakes: Place, unit: u64) -> Plan {
        let (misses, searched) = self.misses_of_names.entry(namesakes.clone()).or_default();
        let mut budget = ((count(misses) - 1) * unit).min(AHEAD_BYTES_MAX);
        let (mut plan, bytes_max) = (Plan::new(), budget / 4);
        let directory = (budget > 0)
            .then(|| self.index.get(namesakes.dir))
            .flatten();
        let below = directory.map_or(&[][..], |directory| &directory.below);
        for _ in 0..below.len().min(NAMESAKES_MAX) {
            let replica = &lock(&self.files.state).replica;
            if let Ok(Some(id)) =
                replica.find(below[*searched % below.len()], namesakes.name.as_bytes())
            {
                let version =
                    fetchable_version(replica, id).filter(|version| version.size <= bytes_max);
                buy(&mut self.planned, &mut plan, &mut budget, id, version);
            }
            *searched += 1;
            if budget == 0 {
                break;
            }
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
