//! The files that the job has begun to write. Home holds each open until the job has closed it, so watchers hear of one
//! close. They are in the [dirty list](crate::shared::dirty_list) meanwhile, and are dated back if they will never be
//! complete.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use replica::{NodeId, Place};

use crate::deputy::mirror::Mirror;
use crate::shared::dirty_list::{self, DirtyList, Record};

/// Most files that are held open. One that is closed early is opened again by its next write.
const WRITERS_MAX: usize = 512;

pub(crate) struct Unfinished {
    /// The job has written them, and not set their times yet. Each has its last record.
    files: BTreeMap<NodeId, Record>,
    writers: HashMap<NodeId, Writer>,
    /// The files that have been closed after writing, since inotify's events were read.
    pub(crate) closed: HashSet<NodeId>,
    dirty_list: DirtyList,
    is_lost: bool,
}

struct Writer {
    file: Arc<File>,
    /// Whether a process at home has had the file open for writing before.
    is_shared: bool,
}

impl Unfinished {
    pub(crate) fn new(dirty_list: DirtyList) -> Unfinished {
        Unfinished {
            files: BTreeMap::new(),
            writers: HashMap::default(),
            closed: HashSet::default(),
            dirty_list,
            is_lost: false,
        }
    }

    fn record(&mut self, id: NodeId, record: Record) {
        self.dirty_list.append(id, &record);
        self.files.insert(id, record);
    }

    /// Call it before a file is made or written at this `path`.
    pub(super) fn begin(&mut self, id: NodeId, path: PathBuf) {
        self.record(id, Record::Writing(vec![path.into()]));
    }

    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.files.contains_key(&id)
    }

    pub(super) fn is_writing(&self, id: NodeId) -> bool {
        matches!(self.files.get(&id), Some(Record::Writing(_)))
    }

    /// Call it when a file has its times, is home's, or is gone.
    pub(crate) fn end(&mut self, id: NodeId) {
        if self.files.remove(&id).is_some() {
            self.dirty_list.append(id, &Record::Finished);
        }
    }

    pub(super) fn add_writer(&mut self, id: NodeId, file: File, is_shared: bool) {
        if let Some(other) = self
            .writers
            .keys()
            .next()
            .filter(|_| self.writers.len() >= WRITERS_MAX)
        {
            self.close(*other);
        }
        let file = Arc::new(file);
        self.writers.insert(id, Writer { file, is_shared });
    }

    pub(crate) fn writer(&self, id: NodeId) -> Option<&Arc<File>> {
        self.writers.get(&id).map(|writer| &writer.file)
    }

    pub(crate) fn has_writer(&self, id: NodeId) -> bool {
        self.writers.contains_key(&id)
    }

    pub(super) fn is_shared(&self, id: NodeId) -> bool {
        self.writers.get(&id).is_some_and(|writer| writer.is_shared)
    }

    pub(crate) fn close(&mut self, id: NodeId) {
        self.closed.extend(self.writers.remove(&id).map(|_| id));
    }
}

impl Mirror {
    /// Returns the files that are being written and have a name, with their paths.
    fn being_written(&self) -> Vec<(NodeId, PathBuf)> {
        let is_wanted = |id: &NodeId| self.unfinished.is_writing(*id) && self.place(*id).is_ok();
        let ids = self.unfinished.files.keys().copied().filter(is_wanted);
        ids.map(|id| (id, self.path(id))).collect()
    }

    /// Records the paths that unfinished files have after the rename of file `moved`. Call it before that rename.
    pub(super) fn expect_rename(&mut self, moved: NodeId, (from, to): (&Place, &Place)) {
        if !self.unfinished.has(moved) && self.listing(moved).is_err() {
            return;
        }
        let (from, to) = (self.path_at(from), self.path_at(to));
        for (id, path) in self.being_written() {
            if let Ok(below) = path.strip_prefix(&from).map(Path::components) {
                let next = PathBuf::from_iter(to.components().chain(below));
                self.unfinished
                    .record(id, Record::Writing(vec![path.into(), next.into()]));
            }
        }
    }

    /// Brings the dirty list up to date with renames of either side. Call it at the end of a batch.
    pub(super) fn update_journal(&mut self) {
        for (id, path) in self.being_written() {
            let record = Record::Writing(vec![path.into()]);
            if self.unfinished.files.get(&id) != Some(&record) {
                self.unfinished.record(id, record);
            }
        }
        if self.unfinished.is_lost {
            self.abandon();
        }
        self.unfinished.dirty_list.compact(&self.unfinished.files);
    }

    /// Dates a file back if the job has begun to write it, and closes it. The rest will not come.
    pub(super) fn cut(&mut self, id: NodeId) {
        if self.unfinished.is_writing(id) && self.begin_change(id).is_ok() {
            self.locate(id).iter().for_each(dirty_list::date_back);
            self.unfinished
                .record(id, Record::DatedBack(self.path(id).into()));
        }
        self.unfinished.close(id);
    }

    /// The same for all files, now and after each further batch. The host is lost.
    pub(crate) fn abandon(&mut self) {
        self.unfinished.is_lost = true;
        let ids = self
            .unfinished
            .files
            .keys()
            .chain(self.unfinished.writers.keys());
        Vec::from_iter(ids.copied())
            .into_iter()
            .for_each(|id| self.cut(id));
    }

    /// Returns the files that the job has begun to write, and not finished.
    pub(crate) fn unfinished(&self) -> Vec<PathBuf> {
        let named = self
            .unfinished
            .files
            .keys()
            .filter(|id| self.place(**id).is_ok());
        let mut paths = Vec::from_iter(named.map(|id| self.path(*id)));
        paths.sort();
        paths
    }
}
