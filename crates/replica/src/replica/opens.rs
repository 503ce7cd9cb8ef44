//! The files that processes have open or mapped. Home holds those open, too, so that they keep their content when it
//! replaces or removes them. The kernel sends no opens: the host finds inode numbers in `/proc`.

use foldhash::{HashMap, HashSet};

use super::Replica;
use crate::name::NodeId;

#[derive(Debug, Default)]
pub(super) struct Opens {
    /// The files that the kernel has been shown, by the inode numbers that they have had then.
    shown: HashMap<u64, NodeId>,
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
        if let Ok(stat) = self.stat(id)
            && self.opens.shown.get(&stat.ino) == Some(&id)
        {
            self.opens.shown.remove(&stat.ino);
        }
    }

    /// Records that home holds no file open any more.
    pub(super) fn forget_told(&mut self) {
        self.opens.told.clear();
    }

    /// Returns the files that may have these inode numbers.
    pub(super) fn shown_as(&self, inodes: &HashSet<u64>) -> impl Iterator<Item = NodeId> {
        // The kernel shows the id until it has asked for the attributes.
        inodes
            .iter()
            .flat_map(|ino| [self.opens.shown.get(ino).copied(), Some(NodeId(*ino))])
            .flatten()
    }

    /// Whether jobs have looked up a file since [`take_used`](Self::take_used).
    pub fn has_newly_used(&self) -> bool {
        !self.newly_used.is_empty()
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
        if !is_complete {
            open.extend(&self.opens.told);
        }
        let is_news = open != self.opens.told;
        self.opens.told = open;
        is_news.then(|| self.opens.told.iter().copied().collect())
    }
}
