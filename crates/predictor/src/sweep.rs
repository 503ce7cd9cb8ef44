//! Runs ahead of a job that reads a whole tree, as grep, tar and make do.
//!
//! A *sweep* begins at a miss, if the job has read most files of the last directories that it has been in. It goes on
//! in the job's order, as far as its hits pay for it: so it speeds up like TCP's slow start, and wastes at most a part
//! of what the job has read. It leaves a tree only for one in which the job has been in several places.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};

use crate::tree::{Id, Name};
use crate::{AHEAD_BYTES_MAX, FILE_BYTES};

/// The directories by which a job is judged, and the fewest files that it has to have read there.
const DIRECTORIES: usize = 8;
const FILES_MIN: usize = 16;
/// Most misses that are let pass after sweeps in vain.
const PATIENCE_MAX: u32 = 64;
/// Subdirectories whose listings are asked for ahead of the sweep.
const LISTINGS_AHEAD: usize = 16;
/// Most bytes of one file. The job's reads fetch the rest ahead.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Home's directories, as far as they are known.
pub(crate) trait Directories {
    fn listing(&mut self, dir: Id) -> Option<Arc<Listing>>;
    /// Asks home for a listing, if it is missing. Returns whether [`Sweep::note_listed`] will follow.
    fn ask(&mut self, dir: Id) -> bool;
    /// `None`: the directory above belongs to another tree.
    fn parent(&self, dir: Id) -> Option<Id>;
}

/// The entries of a directory in the two orders in which tools walk them.
#[derive(Default)]
pub(crate) struct Listing {
    by_name: Entries,
    as_listed: Entries,
}

#[derive(Default, Clone)]
struct Entries {
    /// With their sizes.
    files: Vec<(Id, u64)>,
    directories: Vec<Id>,
}

impl Listing {
    pub(crate) fn new(
        mut files: Vec<(Name, Id, u64)>,
        mut directories: Vec<(Name, Id)>,
    ) -> Listing {
        let entries = |files: &[(Name, Id, u64)], directories: &[(Name, Id)]| Entries {
            files: files.iter().map(|(_, id, size)| (*id, *size)).collect(),
            directories: directories.iter().map(|(_, id)| *id).collect(),
        };
        let as_listed = entries(&files, &directories);
        files.sort_unstable();
        directories.sort_unstable();
        Listing {
            by_name: entries(&files, &directories),
            as_listed,
        }
    }

    fn entries(&self, is_as_listed: bool) -> &Entries {
        if is_as_listed {
            &self.as_listed
        } else {
            &self.by_name
        }
    }
}

/// A directory that a sweep is in, and its next file and subdirectory.
struct Frame {
    dir: Id,
    listing: Arc<Listing>,
    file: usize,
    directory: usize,
}

/// What the job has read in and below one directory.
#[derive(Default)]
struct Visit {
    files: usize,
    subdirectories: usize,
}

#[derive(Default)]
pub(crate) struct Sweep {
    read: HashSet<Id>,
    visits: HashMap<Id, Visit>,
    /// The directories that the job has begun to read last, the latest last.
    recent: VecDeque<Id>,
    /// The last file that it has read, and its directory.
    last: (Id, Id),
    /// Above 0 if it takes files in the order of their listing, in which home has numbered them.
    order: i32,
    is_as_listed: bool,
    /// The outermost first.
    frames: Vec<Frame>,
    /// The listings that have been asked for, and whether the answer has come.
    asked: HashMap<Id, bool>,
    is_blocked: bool,
    /// The files that sweeps have passed and the job has not read, with their costs.
    passed: HashMap<Id, u64>,
    /// The bytes that this sweep has begun with, has spent, and has seen read.
    granted: u64,
    spent: u64,
    hits: u64,
    /// The misses that are to be let pass after a sweep in vain, and those that have been.
    patience: u32,
    waited: u32,
}

impl Sweep {
    /// Records that the job reads a `file` in `dir`.
    pub(crate) fn note_read(&mut self, tree: &impl Directories, dir: Id, file: Id) {
        if !self.read.insert(file) {
            return;
        }
        self.hits += self.passed.remove(&file).unwrap_or(0);
        if let (last, former) = std::mem::replace(&mut self.last, (dir, file))
            && last == dir
        {
            // By name, every other id is the higher one.
            self.order = (self.order + if file > former { 1 } else { -3 }).clamp(-32, 32);
        }
        let mut is_new = !self.visits.contains_key(&dir);
        let visit = self.visits.entry(dir).or_default();
        visit.files += 1;
        if visit.files == 1 {
            self.recent.push_back(dir);
            self.recent
                .drain(..self.recent.len().saturating_sub(DIRECTORIES + 1));
        }
        let mut below = dir;
        while is_new && let Some(above) = tree.parent(below) {
            is_new = !self.visits.contains_key(&above);
            self.visits.entry(above).or_default().subdirectories += 1;
            below = above;
        }
    }

    /// Records that the job waits for a `file` in `dir`. `unit`: the bytes of a round trip.
    pub(crate) fn note_miss(
        &mut self,
        tree: &mut impl Directories,
        (dir, file): (Id, Id),
        unit: u64,
    ) {
        let is_foreseen = self.passed.contains_key(&file);
        self.note_read(tree, dir, file);
        if is_foreseen || !self.is_dense(tree, dir) || !self.is_amid_reads(tree, dir) {
            return;
        }
        let is_in_vain = self.spent > 0 && !self.pays();
        if is_in_vain && self.waited < self.patience {
            self.waited += 1;
            return;
        }
        let Some(listing) = tree.listing(dir) else {
            return;
        };
        self.patience = if is_in_vain {
            (2 * self.patience).clamp(1, PATIENCE_MAX)
        } else {
            0
        };
        let earned = if is_in_vain {
            0
        } else {
            (self.granted + self.hits) / 2
        };
        (self.granted, self.spent, self.hits, self.waited) =
            (unit.max(earned.min(AHEAD_BYTES_MAX)), 0, 0, 0);
        (self.is_as_listed, self.is_blocked) = (self.order > 0, false);
        let files = &listing.entries(self.is_as_listed).files;
        let next = files
            .iter()
            .position(|(id, _)| *id == file)
            .map_or(0, |at| at + 1);
        self.frames.clear();
        self.enter(
            tree,
            Frame {
                dir,
                listing,
                file: next,
                directory: 0,
            },
        );
    }

    /// Records that home has answered a request for a listing, or has refused it.
    pub(crate) fn note_listed(&mut self, dir: Id) {
        self.asked.insert(dir, true);
        self.is_blocked = false;
    }

    /// Whether the job has read most of what this sweep has passed.
    pub(crate) fn pays(&self) -> bool {
        self.hits > 0 && 2 * self.hits >= self.spent
    }

    /// Whether the job has read most files of the last directories before `dir`.
    fn is_dense(&self, tree: &mut impl Directories, dir: Id) -> bool {
        let (mut read, mut all) = (0, 0);
        for dir in self.recent.iter().filter(|recent| **recent != dir) {
            let files = tree
                .listing(*dir)
                .map_or(0, |listing| listing.by_name.files.len());
            (read, all) = (read + self.visits[dir].files.min(files), all + files);
        }
        read >= FILES_MIN && 4 * read >= 3 * all
    }

    /// Whether the job has read other files in the tree of `dir`.
    fn is_amid_reads(&self, tree: &impl Directories, dir: Id) -> bool {
        let mut upwards = std::iter::successors(Some(dir), |dir| tree.parent(*dir));
        upwards.any(|dir| {
            self.visits
                .get(&dir)
                .is_some_and(|visit| visit.files + visit.subdirectories > 1)
        })
    }

    pub(crate) fn has_work(&self) -> bool {
        let allowed = self.granted + self.hits + (self.hits / 2).min(AHEAD_BYTES_MAX);
        !self.frames.is_empty() && !self.is_blocked && self.spent < allowed
    }

    /// Returns the next file to fetch, and how many of its bytes.
    pub(crate) fn next(&mut self, tree: &mut impl Directories) -> Option<(Id, u64)> {
        while self.has_work() {
            let frame = self.frames.last_mut()?;
            let entries = frame.listing.entries(self.is_as_listed);
            if let Some(&(file, size)) = entries.files.get(frame.file) {
                frame.file += 1;
                let bytes = size.min(FILE_BYTES_MAX);
                if !self.read.contains(&file)
                    && self.passed.insert(file, bytes + FILE_BYTES).is_none()
                {
                    self.spent += bytes + FILE_BYTES;
                    return Some((file, bytes));
                }
            } else if let Some(&dir) = entries.directories.get(frame.directory) {
                self.descend(tree, dir);
            } else if let Some(done) = self.frames.pop().filter(|_| self.frames.is_empty()) {
                self.climb(tree, done.dir);
            }
        }
        None
    }

    fn descend(&mut self, tree: &mut impl Directories, dir: Id) {
        let listing = tree.listing(dir);
        self.is_blocked = listing.is_none() && self.awaits(tree, dir);
        if let Some(frame) = self.frames.last_mut().filter(|_| !self.is_blocked) {
            frame.directory += 1;
            let directories = &frame.listing.entries(self.is_as_listed).directories;
            if let Some(&ahead) = directories.get(frame.directory + LISTINGS_AHEAD - 1) {
                self.awaits(tree, ahead);
            }
        }
        if let Some(listing) = listing {
            self.enter(
                tree,
                Frame {
                    dir,
                    listing,
                    file: 0,
                    directory: 0,
                },
            );
        }
    }

    /// Goes on behind `done` in the directory above, if the job has been in another place of that tree, too.
    fn climb(&mut self, tree: &mut impl Directories, done: Id) -> Option<()> {
        let dir = tree.parent(done)?;
        let is_broad = |visit: &Visit| visit.subdirectories + usize::from(visit.files > 0) > 1;
        self.visits.get(&dir).filter(|visit| is_broad(visit))?;
        let listing = tree.listing(dir)?;
        let directories = &listing.entries(self.is_as_listed).directories;
        let directory = directories.iter().position(|id| *id == done)? + 1;
        self.enter(
            tree,
            Frame {
                dir,
                listing,
                file: 0,
                directory,
            },
        );
        Some(())
    }

    fn enter(&mut self, tree: &mut impl Directories, frame: Frame) {
        let directories = &frame.listing.entries(self.is_as_listed).directories;
        for dir in directories
            .iter()
            .skip(frame.directory)
            .take(LISTINGS_AHEAD)
        {
            self.awaits(tree, *dir);
        }
        // A listing costs as a small file does: a tree of empty directories must not be free.
        self.spent += FILE_BYTES / 4;
        self.frames.push(frame);
    }

    /// Asks for the listing of `dir`, once. Returns whether the answer is still to come.
    fn awaits(&mut self, tree: &mut impl Directories, dir: Id) -> bool {
        !*self.asked.entry(dir).or_insert_with(|| !tree.ask(dir))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 512 << 10;
    const SIZE: u64 = 8 << 10;

    /// Directory `n` has the subdirectories `10 n` to `10 n + 9`, three levels deep, and twenty files.
    /// Names are in another order than ids.
    #[derive(Default)]
    struct Decimal {
        listed: HashSet<Id>,
        asked: Vec<Id>,
    }

    fn listing(dir: Id) -> Listing {
        let name = |number: u64| Name::from(format!("{:02}", number * 13 % 20).as_bytes());
        let files =
            (0..20).map(|number| (name(number), Id(1_000_000 + 100 * dir.0 + number), SIZE));
        let directories = (0..10).map(|number| (name(number), Id(10 * dir.0 + number)));
        Listing::new(
            files.collect(),
            directories.filter(|(_, id)| id.0 < 10_000).collect(),
        )
    }

    impl Directories for Decimal {
        fn listing(&mut self, dir: Id) -> Option<Arc<Listing>> {
            self.listed.contains(&dir).then(|| Arc::new(listing(dir)))
        }

        fn ask(&mut self, dir: Id) -> bool {
            self.asked
                .extend((!self.listed.contains(&dir)).then_some(dir));
            !self.listed.contains(&dir)
        }

        fn parent(&self, dir: Id) -> Option<Id> {
            (dir.0 >= 10).then_some(Id(dir.0 / 10))
        }
    }

    /// Returns each file of the tree of `dir` with its directory.
    fn walk(dir: Id, is_as_listed: bool) -> Vec<(Id, Id)> {
        let Entries { files, directories } = listing(dir).entries(is_as_listed).clone();
        let below = directories
            .into_iter()
            .flat_map(|dir| walk(dir, is_as_listed));
        files
            .into_iter()
            .map(|(file, _)| (dir, file))
            .chain(below)
            .collect()
    }

    /// Returns the misses of a job with these `reads`, and the files that are fetched in vain.
    fn run(reads: impl IntoIterator<Item = (Id, Id)>) -> (usize, usize) {
        let (mut sweep, mut tree) = (Sweep::default(), Decimal::default());
        let (mut fetched, mut misses) = (HashSet::default(), 0);
        for (dir, file) in reads {
            tree.listed
                .extend(Vec::from_iter(std::iter::successors(Some(dir), |dir| {
                    tree.parent(*dir)
                })));
            if fetched.remove(&file) {
                sweep.note_read(&tree, dir, file);
            } else {
                misses += 1;
                sweep.note_miss(&mut tree, (dir, file), UNIT);
            }
            for dir in std::mem::take(&mut tree.asked) {
                tree.listed.insert(dir);
                sweep.note_listed(dir);
            }
            fetched.extend(std::iter::from_fn(|| sweep.next(&mut tree)).map(|(file, _)| file));
        }
        (misses, fetched.len())
    }

    #[test]
    fn a_job_that_reads_a_whole_tree_in_either_order_soon_stops_missing() {
        for is_as_listed in [false, true] {
            let reads = walk(Id(1), is_as_listed);
            assert_eq!(reads.len(), 22_220);
            let (misses, in_vain) = run(reads);
            assert!(misses < 40 && in_vain == 0, "{misses}, {in_vain}");
        }
    }

    #[test]
    fn a_sweep_stays_in_the_tree_that_the_job_reads() {
        assert_eq!(run(walk(Id(12), false)).1, 0);
    }

    #[test]
    fn a_job_that_reads_little_gets_little() {
        let all = walk(Id(1), false);
        assert_eq!(run(all.iter().copied().step_by(3)).1, 0);
        for read in [100, 1000, 10_000] {
            let (_, in_vain) = run(all.iter().copied().take(read));
            let most = (UNIT + AHEAD_BYTES_MAX) / SIZE;
            assert!(in_vain <= read.min(most as usize), "{in_vain} after {read}");
        }
    }

    #[test]
    fn sweeps_in_vain_become_rare() {
        // Whole directories, far from each other.
        let directories = (0..100).map(|number| Id(1000 + number * 379 % 1000));
        let (misses, in_vain) = run(directories.flat_map(|dir| walk(dir, false)));
        assert!(in_vain < 2000, "{misses}, {in_vain}");
    }
}
