//! The predictor's own record of directories, so that no search reads a listing again.

use std::sync::Arc;

use foldhash::HashMap;

use crate::sweep::{Directories, Listing};
use crate::tree::{Entry, Id, Name, Tree, places_upwards, type_of};

/// A record is renewed at most once in as many uses as it has times so many entries.
const ENTRIES_PER_USE: usize = 64;
/// A directory with no more above it holds unrelated things, as `/usr/lib` and a home directory do.
const SHALLOW_DEPTH: usize = 2;

#[derive(Default)]
pub(crate) struct Index(HashMap<Id, Directory>);

#[derive(Default)]
pub(crate) struct Directory {
    pub(crate) entries: usize,
    /// All subdirectories.
    pub(crate) below: Arc<[Id]>,
    /// The files that no search has taken, with their sizes, the smallest last.
    pub(crate) by_type: HashMap<Name, Vec<(u64, Id)>>,
    listing: Arc<Listing>,
    stamp: u64,
    uses: usize,
    is_doubted: bool,
}

/// A tree whose listings come from an index.
pub(crate) struct Indexed<'a>(pub(crate) &'a mut Index, pub(crate) &'a mut dyn Tree);

impl Index {
    /// Records a miss in a directory: its files may have changed, though its names have not.
    pub(crate) fn doubt(&mut self, dir: Id) {
        self.0
            .entry(dir)
            .and_modify(|known| known.is_doubted = true);
    }

    /// `None`: its listing is missing.
    pub(crate) fn get(&mut self, tree: &dyn Tree, dir: Id) -> Option<&mut Directory> {
        let stamp = tree.stamp(dir)?;
        let serves = self.0.get_mut(&dir).is_some_and(|known| {
            known.uses += 1;
            known.stamp == stamp && !known.is_doubted
                || known.uses * ENTRIES_PER_USE < known.entries
        });
        if !serves {
            self.0
                .insert(dir, Directory::new(tree.entries(dir)?, stamp));
        }
        self.0.get_mut(&dir)
    }
}

impl Directory {
    fn new(entries: Vec<Entry>, stamp: u64) -> Directory {
        let (count, mut by_type) = (entries.len(), HashMap::<Name, Vec<_>>::default());
        let (mut below, mut files, mut directories) = (Vec::new(), Vec::new(), Vec::new());
        for Entry {
            name,
            id,
            file,
            is_shunned,
        } in entries
        {
            // Tools that walk a tree leave `.git` and its like out.
            let is_walked = !is_shunned && !name.starts_with(b".");
            match file {
                None => {
                    below.push(id);
                    directories.extend(is_walked.then_some((name, id)));
                }
                Some(file) if file.may_be_guessed && file.size > 0 => {
                    if let Some(file_type) = type_of(&name, file.is_executable) {
                        by_type
                            .entry(file_type.into())
                            .or_default()
                            .push((file.size, id));
                    }
                    files.extend(is_walked.then_some((name, id, file.size)));
                }
                Some(_) => {}
            }
        }
        for files in by_type.values_mut() {
            files.sort_unstable_by(|one, other| other.cmp(one));
        }
        Directory {
            entries: count,
            below: below.into(),
            by_type,
            listing: Arc::new(Listing::new(files, directories)),
            stamp,
            ..Directory::default()
        }
    }
}

impl Directories for Indexed<'_> {
    fn listing(&mut self, dir: Id) -> Option<Arc<Listing>> {
        self.0
            .get(self.1, dir)
            .map(|known| Arc::clone(&known.listing))
    }

    fn ask(&mut self, dir: Id) -> bool {
        self.1.ask(dir)
    }

    fn parent(&self, dir: Id) -> Option<Id> {
        let mut places = places_upwards(self.1, dir);
        let own = places.next().filter(|place| !place.is_mount_point)?;
        places.nth(SHALLOW_DEPTH).map(|_| own.dir)
    }
}
