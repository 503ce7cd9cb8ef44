//! The predictor's own record of directories, so that no search reads a listing again, or holds the replica's lock.

use std::sync::Arc;

use foldhash::HashMap;
use replica::{Kind, Name, NodeId, Request, Time};
use sys::thread::lock;

use super::sweep::{Listing, Tree};
use super::{Hint, fetchable_version};
use crate::host::files::Files;

/// Entries that are read under the lock at a time.
const AT_ONCE: usize = 512;
/// A record is renewed at most once in as many uses as it has times so many entries.
const ENTRIES_PER_USE: usize = 64;
/// A directory with no more above it holds unrelated things, as `/usr/lib` and a home directory do.
const SHALLOW_DEPTH: usize = 2;

pub(super) struct Index {
    files: Arc<Files>,
    directories: HashMap<NodeId, Directory>,
}

#[derive(Default)]
pub(super) struct Directory {
    pub(super) entries: usize,
    /// All subdirectories.
    pub(super) below: Arc<[NodeId]>,
    /// The files that no search has taken, with their sizes, the smallest last.
    pub(super) by_type: HashMap<Box<[u8]>, Vec<(u64, NodeId)>>,
    listing: Arc<Listing>,
    changed: Time,
    uses: usize,
    is_doubted: bool,
}

/// Returns the type of a file, if files of that type tend to be read together. Programs and libraries are not, but
/// plug-ins are.
pub(super) fn type_of(name: &Name, mode: u16) -> Option<&[u8]> {
    let parts = || name.as_bytes().split(|byte| *byte == b'.').skip(1);
    let is_library =
        name.as_bytes().starts_with(b"lib") && parts().any(|part| part == b"so" || part == b"a");
    let extension = parts().last().unwrap_or_default();
    let is_program = mode & 0o111 != 0 && extension.iter().all(u8::is_ascii_digit);
    (!is_library && !is_program).then_some(extension)
}

impl Index {
    pub(super) fn new(files: &Arc<Files>) -> Index {
        Index {
            files: Arc::clone(files),
            directories: HashMap::default(),
        }
    }

    /// Records a miss in a directory: its files may have changed, though its names have not.
    pub(super) fn doubt(&mut self, dir: NodeId) {
        self.directories
            .entry(dir)
            .and_modify(|known| known.is_doubted = true);
    }

    /// `None`: the replica lacks its listing.
    pub(super) fn get(&mut self, dir: NodeId) -> Option<&mut Directory> {
        let changed = lock(&self.files.state).replica.attr(dir).ok()?.ctime;
        let serves = self.directories.get_mut(&dir).is_some_and(|known| {
            known.uses += 1;
            known.changed == changed && !known.is_doubted
                || known.uses * ENTRIES_PER_USE < known.entries
        });
        if !serves {
            let read = self.read(dir)?;
            self.directories.insert(dir, Directory { changed, ..read });
        }
        self.directories.get_mut(&dir)
    }

    fn read(&self, dir: NodeId) -> Option<Directory> {
        let (mut read, mut position) = (Directory::default(), 0);
        let (mut below, mut files, mut directories) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let (replica, before) = (&lock(&self.files.state).replica, read.entries);
            let mount = replica.attr(dir).ok()?.mount;
            for (at, name, id) in replica.list(dir, position).ok()?.take(AT_ONCE) {
                (position, read.entries) = (at, read.entries + 1);
                let attr = replica.attr(id).ok()?;
                // Tools that walk a tree leave `.git` and its like out. Another mount may be slow.
                let is_walked = attr.mount == mount
                    && !attr.is_private
                    && !attr.denied.reading
                    && !name.as_bytes().starts_with(b".");
                if attr.kind == Kind::Directory {
                    below.push(id);
                    directories.extend(is_walked.then(|| (name.clone(), id)));
                } else if fetchable_version(replica, id).is_some() {
                    files.extend(is_walked.then(|| (name.clone(), id, attr.size)));
                    if let Some(file_type) = type_of(name, attr.mode) {
                        read.by_type
                            .entry(file_type.into())
                            .or_default()
                            .push((attr.size, id));
                    }
                }
            }
            if read.entries < before + AT_ONCE {
                break;
            }
        }
        read.by_type
            .values_mut()
            .for_each(|files| files.sort_unstable_by(|one, other| other.cmp(one)));
        (read.below, read.listing) = (below.into(), Arc::new(Listing::new(files, directories)));
        Some(read)
    }
}

impl Tree for Index {
    fn listing(&mut self, dir: NodeId) -> Option<Arc<Listing>> {
        self.get(dir).map(|known| Arc::clone(&known.listing))
    }

    fn ask(&mut self, dir: NodeId) -> bool {
        let mut state = lock(&self.files.state);
        let is_missing =
            matches!(state.replica.list(dir, 0), Err(replica::Refusal::Miss(_))) && !state.is_lost;
        if is_missing {
            let listed = move |files: &Arc<Files>, _| files.chunks.hint(Hint::Listed(dir));
            self.files
                .ask(&mut state, Request::List(dir))
                .push(Box::new(listed));
        }
        is_missing
    }

    fn parent(&self, dir: NodeId) -> Option<NodeId> {
        let replica = &lock(&self.files.state).replica;
        let parent = replica.place(dir)?.dir;
        replica.places_upwards(parent).nth(SHALLOW_DEPTH)?;
        (replica.attr(parent).ok()?.mount == replica.attr(dir).ok()?.mount).then_some(parent)
    }
}
