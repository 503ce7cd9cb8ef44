//! The files that the job has begun to write. They are dated back between batches, and in the [journal](crate::journal) all the time.

use std::fs::File;
use std::path::PathBuf;

use foldhash::{HashMap, HashSet};
use replica::{NodeId, Time};

use super::Mirror;
use crate::clock::timestamps;
use crate::journal::{Journal, Record};

/// Most files that one batch holds open.
const WRITERS_MAX: usize = 64;

pub(super) struct Unfinished {
    /// The job has written them, and not set their times yet.
    files: HashSet<NodeId>,
    /// The files that the batch holds open.
    pub(super) writers: HashMap<NodeId, File>,
    journal: Journal,
}

impl Unfinished {
    pub(super) fn new(journal: Journal) -> Unfinished {
        Unfinished {
            files: HashSet::default(),
            writers: HashMap::default(),
            journal,
        }
    }

    /// Call it before a file is made or written at this `path`.
    pub(super) fn begin(&mut self, id: NodeId, path: PathBuf) {
        self.files.insert(id);
        self.journal.append([(id, Record::Writing(path.into()))]);
    }

    /// Whether the batch has begun to write a file.
    pub(super) fn is_writing(&self, id: NodeId) -> bool {
        self.files.contains(&id) && self.writers.contains_key(&id)
    }

    pub(super) fn has(&self, id: NodeId) -> bool {
        self.files.contains(&id)
    }

    /// Call it when a file has its times, is home's, or is gone.
    pub(super) fn end(&mut self, id: NodeId) {
        if self.files.remove(&id) {
            self.journal.append([(id, Record::Finished)]);
        }
    }
}

impl Mirror {
    /// Makes room for one more open file. Call it before that file is [begun](Unfinished::begin).
    pub(super) fn prepare_writer(&mut self) {
        if self.unfinished.writers.len() >= WRITERS_MAX {
            self.close_writers();
        }
    }

    /// Dates back the unfinished files, and records their present paths.
    pub(super) fn close_writers(&mut self) {
        for (id, file) in self.unfinished.writers.drain() {
            if self.unfinished.files.contains(&id) {
                // EPERM: it is another user's.
                let _ = rustix::fs::futimens(&file, &timestamps(None, Some(Time::DATED_BACK)));
            }
        }
        if !self.unfinished.journal.is_empty() {
            let records = self.named_unfinished();
            let records = Vec::from_iter(
                records.map(|(id, path)| (id, Record::DatedBack(path.into_os_string()))),
            );
            self.unfinished.journal.clear();
            self.unfinished.journal.append(records);
        }
    }

    fn named_unfinished(&self) -> impl Iterator<Item = (NodeId, PathBuf)> {
        let is_named = |id: &&NodeId| self.known(**id).is_ok_and(|known| !known.names.is_empty());
        let named = self.unfinished.files.iter().filter(is_named);
        named.map(|id| (*id, self.path(*id)))
    }

    /// Returns the files that the job has begun to write, and not finished.
    pub(crate) fn unfinished(&self) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(self.named_unfinished().map(|(_, path)| path));
        paths.sort();
        paths
    }
}
