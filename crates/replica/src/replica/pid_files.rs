//! The replica's [pid files](crate::pid_file). Their content is home's, and jobs read what they have written instead.

use super::Replica;
use super::lock_names::looks_like_lock;
use crate::attr::Kind;
use crate::name::{NodeId, Place};
use crate::pid_file::{BYTES_MAX, PidFile, Purpose, names_pids};

impl Replica {
    /// Returns what a file of this `kind` is for by its name, if it may have pids.
    pub fn purpose(&self, place: &Place, kind: Kind) -> Option<Purpose> {
        let name = place.name.as_bytes();
        let directory = self.place(place.dir).map(|above| &above.name);
        match kind {
            Kind::File if names_pids(name, directory) => Some(Purpose::Pid),
            Kind::File if looks_like_lock(name) => Some(Purpose::Lock),
            Kind::Symlink if looks_like_lock(name) => Some(Purpose::LockLink),
            _ => None,
        }
    }

    /// Returns a file as jobs see it, if home has other ids in it.
    pub fn pid_file(&self, id: NodeId) -> Option<&PidFile> {
        self.nodes.get(&id)?.edits.as_ref()?.pid_file.as_deref()
    }

    /// Returns all such files.
    pub fn pid_files(&self) -> Vec<NodeId> {
        let ids = self.nodes.keys().copied();
        ids.filter(|id| self.pid_file(*id).is_some()).collect()
    }

    /// Has jobs see a `file` in place of the content. The caller makes the content [home's](PidFile::at_home).
    pub fn set_pid_file(&mut self, id: NodeId, file: Option<PidFile>) {
        if let Ok(node) = self.node_mut(id) {
            node.edit().pid_file = file.map(Box::new);
        }
    }

    /// Gives a file this `size` for jobs. Returns its size at home.
    pub(super) fn resize_pid_file(&mut self, id: NodeId, size: u64) -> u64 {
        let Some(mut file) = self.pid_file(id).cloned() else {
            return size;
        };
        if size == 0 || size > BYTES_MAX {
            self.set_pid_file(id, None);
            return size;
        }
        file.bytes.resize(size as usize, 0);
        let size = file.at_home().len() as u64;
        self.set_pid_file(id, Some(file));
        size
    }
}
