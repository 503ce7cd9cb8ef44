//! What a host is denied: files that no call waits for, by [one rule](node::privacy), and all that `--confine` forbids.
//! Landlock enforces the latter for content and names, and the mirror for attributes and sockets.

use confine::hints::{Denial, Layout};
use node::api::job_setup::Right;
use node::privacy::Exposure;
use replica::{Denied, Kind, NodeId, Update};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::{DEPTH_MAX, Mirror};

impl Mirror {
    /// Records the project of a job that works in `directory` with this `umask`. The replica may know files of a
    /// new project already, and hears which of those it may prefetch now.
    pub(crate) fn add_project(&mut self, directory: &std::path::Path, umask: u32) {
        let Some(top) = self.privacy.add_project(directory, umask) else {
            return;
        };
        let listings = self
            .nodes
            .iter()
            .filter_map(|(id, it)| Some((id, it.listing.as_ref()?)));
        let ids = listings
            .filter(|(dir, listing)| {
                !listing.entries.is_empty() && self.path(**dir).starts_with(&top)
            })
            .flat_map(|(_, listing)| listing.entries.values().flatten().copied());
        let ids = Vec::from_iter(ids.filter(|id| self.exposure(*id) == Exposure::Prefetched));
        (self.updates).extend(ids.chunks(4096).map(|ids| Update::Prefetched(ids.to_vec())));
    }

    pub(crate) fn is_private(&self, id: NodeId) -> bool {
        self.exposure(id) == Exposure::Private
    }

    /// Judges a file by the most open of the names that the replica knows it by.
    pub(crate) fn exposure(&self, id: NodeId) -> Exposure {
        let mode = |known: &crate::deputy::mirror::Known| {
            u32::from(known.mode)
                | if known.listing.is_some() {
                    libc::S_IFDIR
                } else {
                    libc::S_IFREG
                }
        };
        let Ok(known) = self.known(id) else {
            return Exposure::Private;
        };
        let exposure = |place: &replica::Place| {
            let parent = |dir: &&crate::deputy::mirror::Known| {
                self.nodes
                    .get(&dir.names.last().or(dir.former.as_ref())?.dir)
            };
            let above = std::iter::successors(self.nodes.get(&place.dir), parent);
            self.privacy.exposure(
                &self.path_at(place),
                std::iter::once(known).chain(above).map(mode),
            )
        };
        (known.names.iter().map(exposure).max())
            .or_else(|| known.former.as_ref().map(exposure))
            .unwrap_or(Exposure::OnDemand)
    }

    /// Returns what the job may not do with a file, by the name that it has got last.
    pub(crate) fn denied(&self, id: NodeId) -> Denied {
        let Some(grants) = &self.grants else {
            return Denied::default();
        };
        let parent =
            |known: &&crate::deputy::mirror::Known| self.nodes.get(&known.names.last()?.dir);
        let upwards = std::iter::successors(self.nodes.get(&id), parent).take(DEPTH_MAX);
        let inodes = upwards.map(|known| known.identity.inode());
        let lacks = |right| !grants.allows_below(inodes.clone(), right);
        Denied {
            reading: lacks(self.listing(id).map_or(Right::Read, |_| Right::List)),
            writing: lacks(Right::All),
        }
    }

    /// Call it when the file has just been found at its name.
    pub(crate) fn check_writable(&mut self, id: NodeId) -> Result<()> {
        if self.denied(id).writing {
            self.note_denial(Denial::Write(self.path(id)));
            return Err(Errno::ACCESS);
        }
        Ok(())
    }

    /// Records a file that a job has looked up, and may not read. The host's kernel refuses the open by itself.
    pub(crate) fn note_unreadable(&mut self, id: NodeId) {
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
