//! Predicts the contents that a job is about to read, so that its first run waits for bytes and not for round trips.
//! Ordinary and whole jobs both use it. Pure: no I/O, clock or thread.
//!
//! A miss has cost a round trip, and buys a *unit*, the bytes that the link carries in that time, once for each earlier
//! miss of its kind: more of the same file, and files that are like it. A job that reads a file or a tree from end to
//! end is run ahead of, and misses no more.
//!
//! | file | concept |
//! |---|---|
//! | `tree.rs`, `index.rs` | what is known of home's files |
//! | `neighbours.rs`, `plans.rs` | what a miss buys |
//! | `sweep.rs` | running ahead in a tree |
#![forbid(unsafe_code)]

mod index;
mod neighbours;
mod plans;
mod sweep;
mod tree;

use std::collections::VecDeque;
use std::ops::Range;

use foldhash::HashMap;

use index::{Index, Indexed};
use neighbours::{LEVELS, Neighbours, Search};
use plans::{Plan, Plans};
use sweep::Sweep;
pub use tree::{Entry, File, Id, Name, Place, Tree};

/// Files are predicted in pieces of this size.
pub const CHUNK_BYTES: u64 = 128 << 10;
/// A directory with more subdirectories is a collection of unrelated things, such as packages. No search passes through
/// it.
pub const SUBDIRECTORIES_MAX: usize = 48;
/// What a file costs beyond its bytes.
const FILE_BYTES: u64 = 2048;
/// Most bytes by which a job is run ahead of. They have to stay in memory, since the cache may be smaller.
const AHEAD_BYTES_MAX: u64 = 8 << 20;
/// Most chunks on each side of a miss that are considered.
const REACH_CHUNKS: u64 = 10_000;
/// The kernel's reads of one sequence arrive out of order by at most so many chunks.
const DISORDER_CHUNKS: u64 = 4;
/// It starts afresh after so many misses and reads, which bounds its memory.
const NOTES_MAX: usize = 4 << 20;

/// A file, and the index of one of its chunks.
pub type Chunk = (Id, u64);

/// The predictor for the jobs of one host.
#[derive(Default)]
pub struct Predictor {
    index: Index,
    plans: Plans,
    /// What programs are about to read. It precedes the plans.
    likely: VecDeque<Chunk>,
    sweep: Sweep,
    neighbours: Neighbours,
    /// For each large file, the last chunks that have been read in a row.
    runs: HashMap<Id, Run>,
    misses: HashMap<Id, u64>,
    notes: usize,
}

#[derive(Default)]
struct Run {
    read: Range<u64>,
    /// The end of the chunks that have been planned ahead of it.
    planned: u64,
}

fn count(misses: &mut u64) -> u64 {
    *misses += 1;
    *misses
}

impl Predictor {
    /// Records that a call waits for a chunk. `unit`: the bytes of a round trip.
    pub fn note_miss(&mut self, tree: &mut dyn Tree, (id, index): Chunk, unit: u64) {
        self.count_note();
        let Some(file) = tree.file(id) else {
            return;
        };
        self.plans.exclude(file, index);
        let misses = count(self.misses.entry(id).or_default());
        if misses == 1 {
            self.plan_neighbours(tree, (id, file), unit);
        }
        let end = file.size.div_ceil(CHUNK_BYTES).min(index + REACH_CHUNKS);
        let around = (index + 1..end).chain((index.saturating_sub(REACH_CHUNKS)..index).rev());
        let count = (unit * misses).min(AHEAD_BYTES_MAX).div_ceil(CHUNK_BYTES);
        let mut plan = Plan::new(0);
        self.plans
            .extend(&mut plan, (id, file), around, count as usize);
        self.plans.add(plan);
    }

    /// Records that a call has read a chunk. It is run ahead of as far as it has read in a row, once that is a `unit`.
    pub fn note_read(&mut self, tree: &mut dyn Tree, (id, index): Chunk, unit: u64) {
        self.count_note();
        let Some((file, place)) = tree.file(id).zip(tree.place(id)) else {
            return;
        };
        self.neighbours.note_read(id);
        self.sweep
            .note_read(&Indexed(&mut self.index, tree), place.dir, id);
        if file.size <= unit {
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
            self.expect((id, file), start * CHUNK_BYTES..end * CHUNK_BYTES);
        }
    }

    /// Records that a program is about to read this `range` of a file.
    pub fn expect(&mut self, (id, file): (Id, File), range: Range<u64>) {
        let indices = range.start / CHUNK_BYTES..range.end.min(file.size).div_ceil(CHUNK_BYTES);
        self.likely.extend(indices.map(|index| (id, index)));
    }

    /// Records that home has answered [`Tree::ask`], or has refused the listing.
    pub fn note_listed(&mut self, dir: Id) {
        self.sweep.note_listed(dir);
    }

    /// Whether [`take`](Self::take) may return a chunk.
    pub fn has_work(&self) -> bool {
        !self.plans.is_empty() || !self.likely.is_empty() || self.sweep.has_work()
    }

    /// Returns the next chunk to fetch.
    pub fn take(&mut self, tree: &mut dyn Tree) -> Option<Chunk> {
        while self.likely.is_empty()
            && (self.plans.is_empty() || self.sweep.pays())
            && let Some((id, bytes)) = self.sweep.next(&mut Indexed(&mut self.index, tree))
        {
            if let Some(file) = tree.file(id).filter(|file| file.may_be_guessed) {
                self.expect((id, file), 0..bytes);
            }
        }
        self.likely.pop_front().or_else(|| self.plans.take())
    }

    fn count_note(&mut self) {
        self.notes += 1;
        if self.notes > NOTES_MAX {
            *self = Predictor::default();
        }
    }

    fn plan_neighbours(&mut self, tree: &mut dyn Tree, (id, file): (Id, File), unit: u64) {
        let places = Vec::from_iter(tree::places_upwards(tree, id).take(LEVELS + 1));
        let Some(Place { dir, name, .. }) = places.first() else {
            return;
        };
        self.index.doubt(*dir);
        let is_swept = self.sweep.pays();
        self.sweep
            .note_miss(&mut Indexed(&mut self.index, tree), (*dir, id), unit);
        let mut search = Search {
            tree,
            index: &mut self.index,
            plans: &mut self.plans,
            unit,
        };
        if let Some(file_type) = tree::type_of(name, file.is_executable) {
            self.neighbours
                .plan_type(&mut search, &places, file_type, is_swept);
        }
        if let Some(above) = places.get(1) {
            self.neighbours.plan_name(&mut search, above.dir, name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 512 << 10;

    /// Paths, of which those of directories end with a slash. A file's id is its index.
    struct Paths(Vec<String>);

    impl Paths {
        fn new(files: &[&str]) -> Paths {
            let with_directories = |file: &&str| {
                let ends = file.match_indices('/').map(|(at, _)| at + 1);
                Vec::from_iter(ends.chain([file.len()]).map(|end| file[..end].to_owned()))
            };
            let all =
                std::collections::BTreeSet::from_iter(files.iter().flat_map(with_directories));
            Paths(all.into_iter().collect())
        }

        fn id(&self, path: &str) -> Option<Id> {
            self.0
                .iter()
                .position(|own| own == path)
                .map(|at| Id(at as u64))
        }

        /// Returns the files that are fetched after these `misses`.
        fn fetched(&mut self, misses: &[&str]) -> Vec<String> {
            let mut predictor = Predictor::default();
            for path in misses {
                let id = self.id(path).unwrap();
                predictor.note_miss(self, (id, 0), UNIT);
            }
            let chunks = Vec::from_iter(std::iter::from_fn(|| predictor.take(self)));
            let mut paths =
                Vec::from_iter(chunks.iter().map(|(id, _)| self.0[id.0 as usize].clone()));
            paths.retain(|path| !misses.contains(&path.as_str()));
            paths.sort();
            paths
        }
    }

    impl Tree for Paths {
        fn stamp(&self, _: Id) -> Option<u64> {
            Some(0)
        }

        fn entries(&self, dir: Id) -> Option<Vec<Entry>> {
            let entry = |id| {
                let name = self.place(id).filter(|place| place.dir == dir)?.name;
                Some(Entry {
                    name,
                    id,
                    file: self.file(id),
                    is_shunned: false,
                })
            };
            Some((0..self.0.len() as u64).map(Id).filter_map(entry).collect())
        }

        fn ask(&mut self, _: Id) -> bool {
            false
        }

        fn find(&self, dir: Id, name: &[u8]) -> Option<Id> {
            self.id(&format!(
                "{}{}",
                self.0[dir.0 as usize],
                str::from_utf8(name).ok()?
            ))
        }

        fn file(&self, id: Id) -> Option<File> {
            let path = &self.0[id.0 as usize];
            (!path.ends_with('/')).then(|| File {
                size: 1000,
                is_executable: path.contains("/bin/"),
                version: id.0,
                may_be_guessed: !path.contains("secret"),
            })
        }

        fn place(&self, id: Id) -> Option<Place> {
            let (dir, name) = self.0[id.0 as usize]
                .trim_end_matches('/')
                .rsplit_once('/')?;
            Some(Place {
                dir: self.id(&format!("{dir}/"))?,
                name: name.as_bytes().into(),
                is_mount_point: false,
            })
        }
    }

    #[test]
    fn a_miss_buys_its_type_beside_it_and_a_second_one_further_away() {
        let mut tree = Paths::new(&[
            "/p/a/1.h",
            "/p/a/2.h",
            "/p/a/3.c",
            "/p/a/secret.h",
            "/p/b/4.h",
            "/p/c/5.h",
            "/q/6.h",
        ]);
        assert_eq!(tree.fetched(&["/p/a/1.h"]), ["/p/a/2.h"]);
        assert_eq!(
            tree.fetched(&["/p/a/1.h", "/p/b/4.h"]),
            ["/p/a/2.h", "/p/c/5.h"]
        );
    }

    /// Directory `n` has the subdirectories `10 n` to `10 n + 9`, down to those from 100 on, which have twenty sources.
    struct Sources;

    const SOURCE_BYTES: u64 = 100_000;

    impl Tree for Sources {
        fn stamp(&self, _: Id) -> Option<u64> {
            Some(0)
        }

        fn entries(&self, Id(dir): Id) -> Option<Vec<Entry>> {
            let ids = if dir < 100 {
                10 * dir..10 * dir + 10
            } else {
                100 * dir..100 * dir + 20
            };
            let entry = |id| {
                Some(Entry {
                    name: self.place(id)?.name,
                    id,
                    file: self.file(id),
                    is_shunned: false,
                })
            };
            ids.map(Id).map(entry).collect()
        }

        fn ask(&mut self, _: Id) -> bool {
            false
        }

        fn find(&self, _: Id, _: &[u8]) -> Option<Id> {
            None
        }

        fn file(&self, Id(id): Id) -> Option<File> {
            (id >= 10_000).then_some(File {
                size: SOURCE_BYTES,
                is_executable: false,
                version: id,
                may_be_guessed: true,
            })
        }

        fn place(&self, Id(id): Id) -> Option<Place> {
            (id > 0).then(|| Place {
                dir: Id(if id >= 10_000 { id / 100 } else { id / 10 }),
                name: format!("{id}.c").as_bytes().into(),
                is_mount_point: false,
            })
        }
    }

    /// Returns the bytes that are guessed for a job that misses twenty sources, and reads one guess in so many.
    fn guessed_for(one_in: usize) -> u64 {
        let (mut predictor, mut guessed) = (Predictor::default(), 0);
        for id in (0..20).map(|turn| Id(100 * (100 + 5 * turn))) {
            predictor.note_miss(&mut Sources, (id, 0), 2 * UNIT);
            let chunks = Vec::from_iter(std::iter::from_fn(|| predictor.take(&mut Sources)));
            guessed += SOURCE_BYTES * chunks.len() as u64;
            for chunk in chunks.into_iter().skip(one_in - 1).step_by(one_in) {
                predictor.note_read(&mut Sources, chunk, 2 * UNIT);
            }
        }
        guessed
    }

    #[test]
    fn guesses_leave_the_directories_of_misses_only_while_the_job_reads_them() {
        let beside_misses = 20 * 20 * SOURCE_BYTES;
        assert!(guessed_for(1000) < beside_misses + AHEAD_BYTES_MAX);
        assert!(guessed_for(3) > beside_misses + 2 * AHEAD_BYTES_MAX);
    }

    #[test]
    fn namesakes_come_after_two_misses_unless_they_are_private() {
        let mut tree = Paths::new(&[
            "/p/a/META",
            "/p/b/META",
            "/p/c/META",
            "/p/c/OTHER",
            "/p/secret/META",
        ]);
        assert!(tree.fetched(&["/p/a/META"]).is_empty());
        assert_eq!(tree.fetched(&["/p/a/META", "/p/b/META"]), ["/p/c/META"]);
    }

    #[test]
    fn programs_and_libraries_bring_no_others() {
        let mut tree = Paths::new(&[
            "/u/bin/a",
            "/u/bin/b",
            "/u/lib/liba.so.1",
            "/u/lib/libb.so.1",
        ]);
        assert!(tree.fetched(&["/u/bin/a", "/u/lib/liba.so.1"]).is_empty());
    }
}
