//! What a host is denied: [private](node::privacy) files that no call waits for, and all that `--confine` forbids.
//! Landlock enforces the latter for content and names, and the mirror for attributes and sockets.

use confine::hints::{Denial, Layout};
use node::api::job_setup::Right;
use replica::{Denied, Kind, NodeId};
use rustix::io::{Errno, Result};

use super::{DEPTH_MAX, Mirror};

impl Mirror {
    /// Records the project of a job that works in `directory` with this `umask`.
    pub(crate) fn add_project(&mut self, directory: &std::path::Path, umask: u32) {
        self.privacy.add_project(directory, umask);
    }

    /// Whether a file is private under each name that the replica knows it by.
    pub(super) fn is_private(&self, id: NodeId) -> bool {
        let mode = |known: &super::Known| {
            u32::from(known.mode)
                | if known.listing.is_some() {
                    libc::S_IFDIR
                } else {
                    libc::S_IFREG
                }
        };
        let Ok(known) = self.known(id) else {
            return true;
        };
        let is_private = |place: &replica::Place| {
            let parent = |dir: &&super::Known| {
                self.nodes
                    .get(&dir.names.last().or(dir.former.as_ref())?.dir)
            };
            let above = std::iter::successors(self.nodes.get(&place.dir), parent);
            self.privacy.is_private(
                &self.path_at(place),
                std::iter::once(known).chain(above).map(mode),
            )
        };
        match &known.names[..] {
            [] => known.former.as_ref().is_some_and(is_private),
            names => names.iter().all(is_private),
        }
    }

    /// Returns what the job may not do with a file, by the name that it has got last.
    pub(super) fn denied(&self, id: NodeId) -> Denied {
        let Some(grants) = &self.grants else {
            return Denied::default();
        };
        let parent = |known: &&super::Known| self.nodes.get(&known.names.last()?.dir);
        let upwards = std::iter::successors(self.nodes.get(&id), parent).take(DEPTH_MAX);
        let inodes = upwards.map(|known| known.identity.inode());
        let lacks = |right| !grants.allows_below(inodes.clone(), right);
        Denied {
            reading: lacks(self.listing(id).map_or(Right::Read, |_| Right::List)),
            writing: lacks(Right::All),
        }
    }

    /// Call it when the file has just been found at its name.
    pub(super) fn check_writable(&mut self, id: NodeId) -> Result<()> {
        if self.denied(id).writing {
            self.note_denial(Denial::Write(self.path(id)));
            return Err(Errno::ACCESS);
        }
        Ok(())
    }

    /// Records a file that a job has looked up, and may not read. The host's kernel refuses the open by itself.
    pub(super) fn note_unreadable(&mut self, id: NodeId) {
        let is_file = self
            .known(id)
            .is_ok_and(|it| it.identity.kind == Kind::File);
        if is_file && self.denied(id).reading {
            self.note_denial(Denial::Read(self.path(id)));
        }
    }

    pub(crate) fn note_denial(&mut self, denial: Denial) {
        if self.grants.is_some() {
            self.denials.note(denial);
        }
    }

    /// Returns lines that tell the user of a job in directory `work` what has been denied, and how to allow it.
    pub(crate) fn hints(&self, work: &std::path::Path) -> Vec<String> {
        let lines = |grants| self.denials.lines(&Layout::of(work.to_owned()), grants);
        self.grants.as_ref().map(lines).unwrap_or_default()
    }
}
