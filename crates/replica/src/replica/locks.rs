//! Locks in the log. Home gives a lock up behind the changes that were made under it, and locks a new file before that gets its name.

use super::{Answer, Replica};
use crate::lock::{Level, Lock};
use crate::log::Entry;
use crate::messages::{Change, Seq};
use crate::name::NodeId;
use crate::node::{Creation, Node};

/// Most bytes that may have to go home first if a lock of a new file waits for home.
const BACKLOG_BYTES_MAX: u64 = 1 << 20;

impl Replica {
    fn creation(&self, id: NodeId) -> Creation {
        let edits = self.nodes.get(&id).and_then(|node| node.edits.as_ref());
        edits.map_or(Creation::ByHome, |edits| edits.creation)
    }

    /// Returns the entry with which home gets a file, or 0.
    pub fn creation_entry(&self, id: NodeId) -> Seq {
        match self.creation(id) {
            Creation::Logged(seq) => seq,
            Creation::ByHome | Creation::Unlogged => 0,
        }
    }

    /// Whether home has heard nothing of a file.
    pub fn is_unsent(&self, id: NodeId) -> bool {
        match self.creation(id) {
            Creation::ByHome => false,
            Creation::Logged(seq) => self.log.entries.contains_key(&seq),
            Creation::Unlogged => true,
        }
    }

    /// Whether a new file looks like one that programs make only to lock it. One at home may be making the same file.
    fn is_lock_file(&self, node: &Node) -> bool {
        let is_in_sight = |dir| !self.is_unsent(dir);
        node.attr.size == 0
            && node.attr.nlink > 0
            && node.directory.is_none()
            && node.place.as_ref().is_some_and(|at| is_in_sight(at.dir))
    }

    /// Begins to raise a lock. Returns the entry that home has to apply before it is asked, or `None` if the job may go ahead: home
    /// does not have the file yet. `is_mutex`: the call is one by which programs take turns.
    pub fn lock(&mut self, id: NodeId, lock: Lock, is_mutex: bool) -> Answer<Option<Seq>> {
        let entry = self.creation_entry(id);
        if !self.is_unsent(id) {
            return Ok(Some(entry));
        }
        let is_contested = is_mutex
            && self.is_lock_file(self.node(id)?)
            && self.unsent_bytes() <= BACKLOG_BYTES_MAX;
        let edits = self.node_mut(id)?.edit();
        if is_contested {
            edits.is_lock_file = true;
            return Ok(Some(entry));
        }
        edits.locks.push(lock);
        // Home needs only the last serial number of each level.
        edits.locks.retain(|other| {
            (other.family, other.level) != (lock.family, lock.level) || other.serial == lock.serial
        });
        Ok(None)
    }

    /// Lowers a lock. Returns the entry that is to be sent at once, if a process at home may be waiting for it.
    pub fn unlock(&mut self, id: NodeId, lock: Lock) -> Option<Seq> {
        if self.creation(id) == Creation::Unlogged {
            let locks = &mut self.nodes.get_mut(&id)?.edit().locks;
            locks.retain(|other| other.family != lock.family);
            locks.extend((lock.level > Level::Free).then_some(lock));
            return None;
        }
        self.log
            .push(Entry::Change(Change::Unlock { node: id, lock }));
        (!self.is_unsent(id)).then(|| self.barrier())
    }
}
