//! The files that are like one that a job has missed: the nearest of its type, and its namesakes in the directories
//! beside its own.

use std::collections::VecDeque;

use foldhash::HashMap;

use crate::index::Index;
use crate::plans::{Plan, Plans};
use crate::tree::{Id, Name, Place, Tree};
use crate::{AHEAD_BYTES_MAX, FILE_BYTES, SUBDIRECTORIES_MAX, count};

/// Directories above a file whose trees are searched.
pub(crate) const LEVELS: usize = 5;
/// Most round trips' worth of files of its type that one miss buys.
const UNITS_MAX: u64 = 4;
/// Most entries that a search for a type passes, and most directories that a search for a name does.
const ENTRIES_MAX: usize = 20_000;
const NAMESAKES_MAX: usize = 2048;

/// Guesses of a type pay while the job has read one byte in so many.
const BYTES_PER_HIT: u64 = 4;

/// The record of one type of files.
#[derive(Default)]
pub(crate) struct Account {
    misses: u64,
    /// The bytes that its misses have bought, and those of them that the job has read.
    bought: u64,
    read: u64,
}

impl Account {
    /// The job is allowed some bytes that it has had no time to read yet.
    fn pays(&self) -> bool {
        self.bought <= AHEAD_BYTES_MAX + BYTES_PER_HIT * self.read
    }
}

/// The misses so far.
#[derive(Default)]
pub(crate) struct Neighbours {
    pub(crate) of_types: HashMap<Name, Account>,
    /// The files that have been bought for their type and not read, with that type and their bytes.
    unread: HashMap<Id, (Name, u64)>,
    /// By the directory two above the file, and its name. With each, how many subdirectories have been searched.
    of_names: HashMap<(Id, Name), (u64, usize)>,
}

/// What a search reads, and where its results go.
pub(crate) struct Search<'a> {
    pub(crate) tree: &'a dyn Tree,
    pub(crate) index: &'a mut Index,
    pub(crate) plans: &'a mut Plans,
    /// The bytes of a round trip.
    pub(crate) unit: u64,
}

impl Neighbours {
    /// Plans the files of a type around one at the first of these `places`, in other directories only while such
    /// guesses pay. `is_swept`: a sweep covers those.
    pub(crate) fn plan_type(
        &mut self,
        search: &mut Search<'_>,
        places: &[Place],
        file_type: &[u8],
        is_swept: bool,
    ) {
        let account = self.of_types.entry(file_type.into()).or_default();
        let units = count(&mut account.misses).min(UNITS_MAX);
        // One miss says nothing of other directories, and neither does a name without an extension.
        let is_far = units > 1 && !file_type.is_empty() && !is_swept && account.pays();
        let plan = search.nearest(places, is_far, file_type, units * search.unit);
        for id in plan.files() {
            let bytes = search.tree.file(id).map_or(0, |file| file.size) + FILE_BYTES;
            account.bought += bytes;
            self.unread.insert(id, (file_type.into(), bytes));
        }
        search.plans.add(plan);
    }

    /// Records that the job reads a file.
    pub(crate) fn note_read(&mut self, id: Id) {
        if let Some((file_type, bytes)) = self.unread.remove(&id) {
            self.of_types.entry(file_type).or_default().read += bytes;
        }
    }

    /// Plans the files with this `name` in the subdirectories of `dir`, such as each package's manifest, for a unit of
    /// bytes for each earlier miss of such a file.
    pub(crate) fn plan_name(&mut self, search: &mut Search<'_>, dir: Id, name: &Name) {
        let (misses, searched) = self.of_names.entry((dir, name.clone())).or_default();
        let mut plan = Plan::new(((count(misses) - 1) * search.unit).min(AHEAD_BYTES_MAX));
        let directory = plan
            .has_room()
            .then(|| search.index.get(search.tree, dir))
            .flatten();
        let below = directory.map_or(&[][..], |directory| &directory.below);
        for _ in 0..below.len().min(NAMESAKES_MAX) {
            if let Some(id) = search.tree.find(below[*searched % below.len()], name) {
                search.plans.buy(&mut plan, search.tree, id);
            }
            *searched += 1;
            if !plan.has_room() {
                break;
            }
        }
        search.plans.add(plan);
    }
}

impl Search<'_> {
    /// Returns the nearest small files of a type, for a `budget` of bytes: beside the first of the `places`, and if the
    /// search `is_far` in the trees of the others.
    fn nearest(&mut self, places: &[Place], is_far: bool, file_type: &[u8], budget: u64) -> Plan {
        // The last place is that in the root, or only shows that the one before is not.
        let levels = if is_far { places.len() - 1 } else { 0 };
        let (mut plan, mut passed) = (Plan::new(budget), 0);
        let (mut directories, mut tops, mut searched) =
            (VecDeque::new(), places.iter().take(levels.max(1)), None);
        while plan.has_room() && passed < ENTRIES_MAX {
            let (dir, skipped) = match directories.pop_front() {
                Some(dir) => (dir, None),
                None => match tops.next() {
                    Some(top) => (top.dir, searched.replace(top.dir)),
                    None => break,
                },
            };
            let Some(directory) = self.index.get(self.tree, dir) else {
                continue;
            };
            let is_collection =
                directory.below.len() > SUBDIRECTORIES_MAX + usize::from(skipped.is_some());
            if skipped.is_some() && is_collection {
                break;
            } else if is_far && !is_collection {
                directories.extend(directory.below.iter().filter(|id| Some(**id) != skipped));
            }
            passed += directory.entries;
            let Some(files) = directory.by_type.get_mut(file_type) else {
                continue;
            };
            while let Some((_, id)) = files.pop_if(|(size, _)| plan.takes(*size)) {
                self.plans.buy(&mut plan, self.tree, id);
            }
        }
        plan
    }
}
