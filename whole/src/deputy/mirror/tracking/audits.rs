//! The files that jobs have used, and those that the replica knows and the user may write. A directory's watch misses
//! writes through mappings and by names elsewhere, so each job has to see a fresh stat of each such file.
//!
//! Its start must not wait for those that it does not use. So the files are divided into *regions*, which are trees of
//! some hundred. Home checks them while the job runs, and first those that a call waits for.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use replica::{NodeId, Update};

use crate::deputy::mirror::{DEPTH_MAX, Mirror};

/// Fewest files of a region. Their stats take about a millisecond.
const REGION_FILES: usize = 256;
/// The files are divided anew when so many have been added.
const ADDED_MAX: usize = 2 * REGION_FILES;

#[derive(Default)]
pub(crate) struct Audits {
    pub(crate) all: HashSet<NodeId>,
    /// By their tops. The files of one directory are side by side.
    regions: HashMap<NodeId, Vec<NodeId>>,
    /// The files that are checked before each start: those of no region, and those that have got a name since.
    rest: Vec<NodeId>,
    added: HashSet<NodeId>,
    has_moved_directory: bool,
    round: u64,
    /// The regions that this round has not checked, the most urgent last.
    unchecked: Vec<NodeId>,
    /// The last round in which a call has waited for each region.
    awaited: HashMap<NodeId, u64>,
}

/// The report of a check: its round, and the top of its region. `None`: it has covered all.
pub(crate) type Checked = (u64, Option<NodeId>);

impl Audits {
    pub(crate) fn add(&mut self, id: NodeId) {
        if self.all.insert(id) {
            self.added.insert(id);
        }
    }

    pub(crate) fn forget(&mut self, id: NodeId) {
        self.all.remove(&id);
        self.added.remove(&id);
    }

    /// Records that a file has got another name, which may be outside its region.
    pub(crate) fn note_named(&mut self, id: NodeId, is_directory: bool) {
        self.has_moved_directory |= is_directory;
        self.added.extend(self.all.get(&id));
    }
}

impl Mirror {
    fn directories_above(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let parent = |id: &NodeId| Some(self.nodes.get(id)?.names.last()?.dir);
        std::iter::successors(parent(&id), parent).take(DEPTH_MAX)
    }

    fn divide(&mut self) {
        let (mut by_directory, mut rest) = (HashMap::<_, Vec<_>>::default(), Vec::new());
        for id in &self.audits.all {
            match self.nodes.get(id).map(|known| &known.names[..]) {
                Some([place]) => by_directory.entry(place.dir).or_default().push(*id),
                _ => rest.push(*id),
            }
        }
        let with_depth = |(dir, files)| ((self.directories_above(dir).count(), dir), files);
        let mut open = BTreeMap::from_iter(by_directory.into_iter().map(with_depth));
        let mut regions = HashMap::default();
        while let Some(((depth, dir), files)) = open.pop_last() {
            match self.directories_above(dir).next().zip(depth.checked_sub(1)) {
                None => rest.extend(files),
                Some(_) if files.len() >= REGION_FILES => _ = regions.insert(dir, files),
                Some((above, depth)) => open.entry((depth, above)).or_default().extend(files),
            }
        }
        let audits = &mut self.audits;
        audits.awaited.retain(|top, _| regions.contains_key(top));
        (audits.regions, audits.rest, audits.has_moved_directory) = (regions, rest, false);
        audits.added.clear();
    }

    fn check_files(&mut self, files: Vec<NodeId>) {
        // An error has been told as a change of the file or of a directory above it, or the job meets it again.
        files.into_iter().for_each(|id| _ = self.restat(id));
    }

    fn check_region(&mut self, top: NodeId) {
        if let Some(at) = self
            .audits
            .unchecked
            .iter()
            .rposition(|other| *other == top)
        {
            self.audits.unchecked.remove(at);
            self.check_files(self.audits.regions[&top].clone());
        }
    }

    /// Begins a round of checks, for a job that works in `directory`.
    pub(super) fn begin_checks(&mut self, directory: Option<NodeId>) {
        let had_regions = !self.audits.regions.is_empty();
        if self.audits.has_moved_directory || self.audits.added.len() > ADDED_MAX {
            self.divide();
        }
        let audits = &mut self.audits;
        audits.round += 1;
        audits.unchecked = audits.regions.keys().copied().collect();
        audits
            .unchecked
            .sort_by_key(|top| (audits.awaited.get(top), std::cmp::Reverse(*top)));
        let mut added = Vec::from_iter(audits.added.iter().copied());
        added.sort_unstable();
        let files = [&audits.rest[..], &added].concat();
        self.check_files(files);
        let around = directory
            .into_iter()
            .flat_map(|dir| self.directories_above(dir).chain([dir]));
        for top in Vec::from_iter(around) {
            self.check_region(top);
        }
        // The replica has had no unchecked tree that this move could have left.
        if self.audits.has_moved_directory {
            self.check_all();
        }
        if had_regions || !self.audits.regions.is_empty() {
            let Audits {
                round, unchecked, ..
            } = &self.audits;
            self.updates
                .push(Update::Unchecked(*round, unchecked.clone()));
        }
    }

    fn check_all(&mut self) {
        while let Some(&top) = self.audits.unchecked.last() {
            self.check_region(top);
        }
    }

    /// Checks the tree of `top`, for which a call waits. If that is no region, it may have files of any.
    pub(crate) fn check(&mut self, top: NodeId) -> Checked {
        let round = self.audits.round;
        if self.audits.has_moved_directory || !self.audits.regions.contains_key(&top) {
            self.check_all();
            return (round, None);
        }
        self.audits.awaited.insert(top, round);
        self.check_region(top);
        (round, Some(top))
    }

    /// Checks the next region, if there is one.
    pub(crate) fn check_next(&mut self) -> Option<Checked> {
        let top = *self.audits.unchecked.last()?;
        if self.audits.has_moved_directory {
            return Some(self.check(top));
        }
        self.check_region(top);
        Some((self.audits.round, Some(top)))
    }
}
