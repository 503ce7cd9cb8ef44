//! The log's way home.

use super::{Answer, Replica};
use crate::attr::Kind;
use crate::log::{Batch, Entry, Step};
use crate::messages::{Attempt, Change, Seq};
use crate::name::NodeId;

impl Replica {
    /// Returns the number of the last entry. Entries up to it may still be dropped.
    pub fn head(&self) -> Seq {
        self.log.head
    }

    /// Returns the entry that home has to apply before it may learn of the present state by other means.
    pub fn barrier(&mut self) -> Seq {
        // Those files may have been closed since, or have been finished behind the last entry.
        let is_ahead = |(seq, _): &(Seq, _)| *seq > self.log.head;
        if !self.unfinished.is_empty() || self.log.unconfirmed.back().is_some_and(is_ahead) {
            self.log.head += 1;
        }
        self.log.barrier = self.log.head;
        self.log.head
    }

    /// Logs an fsync, and returns its [barrier](Self::barrier).
    pub fn sync(&mut self, id: NodeId) -> Answer<Seq> {
        if self.attr(id)?.nlink > 0 {
            self.log.push(Entry::Change(Change::Sync(id)));
        }
        Ok(self.barrier())
    }

    /// Returns the last entry that has been taken completely.
    pub fn sent(&self) -> Seq {
        self.log.sent
    }

    /// Returns the number of entries that wait.
    pub fn unsent_entries(&self) -> usize {
        self.log.entries.len()
    }

    /// Returns the bytes of content that wait.
    pub fn unsent_bytes(&self) -> u64 {
        let of_entry = |entry: &Entry| match entry {
            Entry::Data(id) => Some(self.nodes.get(id)?.edits.as_ref()?.content.unsent_bytes()),
            _ => None,
        };
        let begun = self.log.steps.iter().map(Step::bytes);
        self.log
            .entries
            .values()
            .filter_map(of_entry)
            .chain(begun)
            .sum()
    }

    /// Whether files wait for their last writer to close them.
    pub fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Returns the files that [`take`](Self::take) may ask about, by their ids and inode numbers.
    pub fn undecided(&self, until: Seq) -> Vec<(NodeId, u64)> {
        let timed = self
            .log
            .entries
            .range(..=until)
            .filter_map(|(_, entry)| match entry {
                Entry::Times(id) => Some(id),
                _ => None,
            });
        let files = timed
            .chain(&self.unfinished)
            .filter_map(|id| self.stat(*id).ok());
        let files = files.filter(|stat| stat.kind == Kind::File);
        files.map(|stat| (stat.node, stat.ino)).collect()
    }

    /// Takes about `bytes_max` of the entries up to `until`. `is_open` tells by a file's id and inode number whether a process had it
    /// open for writing, at a time after that entry was made.
    pub fn take(
        &mut self,
        until: Seq,
        bytes_max: u64,
        is_open: impl Fn(NodeId, u64) -> bool,
    ) -> Batch {
        let is_open = |replica: &Replica, id| {
            replica
                .stat(id)
                .is_ok_and(|stat| stat.kind == Kind::File && is_open(id, stat.ino))
        };
        let (mut steps, mut bytes) = (Vec::new(), 0);
        // An fsync begins its batch, so that home can wait for its disk before it applies the rest.
        let is_sync =
            |step: &Step| matches!(step, Step::Change(change) if change.synced().is_some());
        while bytes < bytes_max
            && (steps.is_empty() || !self.log.steps.front().is_some_and(is_sync))
        {
            if let Some(step) = self.next_step(bytes_max - bytes) {
                bytes += step.bytes();
                if let Step::Change(change) = &step {
                    let seq = self.log.current.max(self.log.sent + 1);
                    self.log.unconfirmed.push_back((seq, change.clone()));
                }
                steps.push(step);
                continue;
            }
            if let Some(first) = self
                .log
                .entries
                .first_entry()
                .filter(|first| *first.key() <= until)
            {
                let (seq, entry) = first.remove_entry();
                self.log.current = seq;
                match entry {
                    Entry::Change(change) => self.begin_change(change),
                    Entry::Data(id) => self.begin_data(id),
                    Entry::Times(id) => {
                        if let Some(node) = self.nodes.get_mut(&id) {
                            node.edit().times_entry = None;
                        }
                        match is_open(self, id) {
                            true => _ = self.unfinished.insert(id),
                            false => self.begin_times(id),
                        }
                    }
                }
                continue;
            }
            let closed = Vec::from_iter(
                self.unfinished
                    .iter()
                    .copied()
                    .filter(|id| !is_open(self, *id)),
            );
            if closed.is_empty() {
                self.log.sent = self.log.sent.max(until.min(self.log.head));
                return Batch {
                    steps,
                    reached: self.log.sent,
                };
            }
            self.log.current = self.log.current.max(until.min(self.log.head));
            for id in closed {
                self.unfinished.remove(&id);
                self.begin_times(id);
            }
        }
        // The last entry stays open until the files that have been closed are finished, too.
        let done = self.log.current.saturating_sub(1);
        self.log.sent = self.log.sent.max(done);
        Batch {
            steps,
            reached: self.log.sent,
        }
    }

    /// Takes the next step of the current entry, with at most so many bytes of data.
    fn next_step(&mut self, bytes_max: u64) -> Option<Step> {
        let mut step = self.log.steps.pop_front()?;
        let mut rest = step.clone();
        if let (Step::Write { range, .. }, Step::Write { range: left, .. })
        | (Step::Restore { range, .. }, Step::Restore { range: left, .. }) =
            (&mut step, &mut rest)
            && range.end - range.start > bytes_max
        {
            range.end = range.start + bytes_max;
            left.start = range.end;
            self.log.steps.push_front(rest);
        }
        Some(step)
    }

    fn begin_change(&mut self, mut change: Change) {
        if let Change::Create {
            node, locks, joins, ..
        } = &mut change
            && let Some(node) = self.nodes.get_mut(node)
        {
            let has_content = node.attr.kind == Kind::File && node.attr.size > 0;
            let edits = node.edit();
            *locks = std::mem::take(&mut edits.locks);
            *joins = (has_content || edits.is_lock_file)
                && edits.content.has_only_appends()
                && locks.is_empty();
        }
        // The replica has not made an attempt's change, so the file still has that link.
        let links_left = u32::from(matches!(change, Change::Attempt(..)));
        if let Change::Remove { file, .. }
        | Change::Rename {
            replaced: Some(file),
            is_exchange: false,
            ..
        }
        | Change::Attempt(
            _,
            Attempt::Rename {
                replaced: Some(file),
                is_exchange: false,
                ..
            },
        ) = &change
            && let Some(node) = self.nodes.get_mut(&file.node)
            && node.attr.nlink == links_left
            && node.lookups > 0
            && node.needs_home()
        {
            node.edit().is_kept = true;
            self.log
                .steps
                .push_back(Step::Change(Change::Keep(file.node)));
        }
        self.log.steps.push_back(Step::Change(change));
    }

    fn begin_data(&mut self, id: NodeId) {
        if let (Ok(file), Some(node)) = (self.seen(id), self.nodes.get_mut(&id)) {
            let size = node.attr.size;
            let edits = node.edit();
            edits.data_entry = None;
            self.log.steps.extend(edits.content.take_steps(file, size));
        }
    }

    fn begin_times(&mut self, id: NodeId) {
        if let (Ok(file), Some(node)) = (self.seen(id), self.nodes.get_mut(&id)) {
            let atime = std::mem::take(&mut node.edit().has_new_atime).then_some(node.attr.atime);
            let mtime = node.attr.mtime;
            node.edit().is_being_written = false;
            self.log
                .steps
                .push_back(Step::Change(Change::Times { file, atime, mtime }));
        }
    }
}
