//! The files that processes have open or mapped. Home holds those open, too, so that they keep their content when it
//! replaces or removes them. The kernel sends no opens: the host finds inode numbers in `/proc`.
//!
//! A search of all mappings is too slow to precede each output. So home also holds the large files that jobs have read,
//! as they have each program and library.

use std::collections::{BTreeSet, VecDeque};

use foldhash::HashSet;

use super::Replica;
use crate::name::NodeId;

/// Most files that are held for having been read.
const READ_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Opens {
    /// The files that the kernel has been shown, each behind the inode number that it has had then.
    shown: BTreeSet<(u64, NodeId)>,
    /// The files of more than one chunk that have been read, the latest last, and whether home is to hold them.
    read: VecDeque<NodeId>,
    holds_read: bool,
    /// Whether home has yet to hear of one of those.
    has_unheld: bool,
    /// What home has been told last.
    told: HashSet<NodeId>,
}

impl Replica {
    pub(super) fn note_shown(&mut self, id: NodeId) {
        self.opens
            .shown
            .extend(self.stat(id).map(|stat| (stat.ino, id)));
    }

    pub(super) fn forget_shown(&mut self, id: NodeId) {
        if let Ok(stat) = self.stat(id) {
            self.opens.shown.remove(&(stat.ino, id));
        }
    }

    /// Records that home holds no file open any more.
    pub(super) fn forget_told(&mut self) {
        self.opens.told.clear();
    }

    /// Returns the files that may have these inode numbers.
    pub fn shown_as(&self, inodes: &HashSet<u64>) -> impl Iterator<Item = NodeId> {
        inodes.iter().flat_map(|&ino| {
            let shown = self
                .opens
                .shown
                .range((ino, NodeId(0))..=(ino, NodeId(u64::MAX)));
            // The kernel shows the id until it has asked for the attributes.
            shown.map(|(_, id)| *id).chain([NodeId(ino)])
        })
    }

    /// Records that the kernel reads a file. The kernel may keep those pages, and want others in a later job.
    pub fn note_read(&mut self, id: NodeId) {
        let is_large =
            |node: &crate::node::Node| node.attr.size > crate::CHUNK_BYTES && node.needs_home();
        if self.node(id).is_ok_and(is_large)
            && !self.opens.read.iter().rev().any(|other| *other == id)
        {
            let Opens {
                read, has_unheld, ..
            } = &mut self.opens;
            read.drain(..read.len().saturating_sub(READ_MAX - 1));
            read.push_back(id);
            *has_unheld = true;
        }
    }

    /// Records that a job's output is about to cross. Returns whether home has to hear of the open files before.
    pub fn note_output(&mut self) -> bool {
        let held = std::mem::replace(&mut self.opens.holds_read, true);
        std::mem::take(&mut self.opens.has_unheld) || !held || !self.newly_used.is_empty()
    }

    /// Records that no process is left, so that home closes all files.
    pub fn note_idle(&mut self) {
        self.opens.holds_read = false;
        self.forget_told();
    }

    /// Takes in the inode numbers of open files. Returns the files that home has to hold open, if that is news.
    /// `is_complete`: no other file is open.
    pub fn note_open(&mut self, inodes: &HashSet<u64>, is_complete: bool) -> Option<Vec<NodeId>> {
        let needs_home = |id: &NodeId| {
            self.nodes
                .get(id)
                .is_some_and(|node| node.lookups > 0 && node.needs_home())
        };
        let mut open = HashSet::from_iter(self.shown_as(inodes).filter(needs_home));
        let read = self.opens.read.iter().filter(|_| self.opens.holds_read);
        let is_linked = |id: &NodeId| self.attr(*id).is_ok_and(|attr| attr.nlink > 0);
        open.extend(read.copied().filter(needs_home).filter(is_linked));
        if !is_complete {
            open.extend(&self.opens.told);
        }
        let is_news = open != self.opens.told;
        self.opens.told = open;
        is_news.then(|| self.opens.told.iter().copied().collect())
    }
}
