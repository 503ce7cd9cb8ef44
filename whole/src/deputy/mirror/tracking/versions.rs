//! Contents that can change while size and times stay: a write to a mapped page that is dirty already sets no time, and
//! some file systems have no true ctime. No host keeps such a content, and home compares it with what it has sent.

use std::fs::File;
use std::os::fd::AsFd;

use foldhash::HashMap;
use replica::NodeId;
use rustix::fs::OFlags;
use rustix::io::Result;

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::mounts;
use crate::deputy::mirror::serving::reads::read_chunk;
use crate::shared::wire::Digest;

/// What the replica has of one such file.
#[derive(Default)]
pub(crate) struct Doubt {
    /// Of the chunks that it has been sent, by their indices.
    digests: HashMap<u64, Digest>,
    /// Whether it also has parts that a job has written.
    is_written: bool,
    /// Whether a process at home has had the file open for writing at the last check.
    pub(crate) has_writer: bool,
}

/// What a file's version says of its content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Vouched,
    Doubted { has_writer: bool },
}

impl Mirror {
    /// Whether another process may have a file open for writing. `file` is open for reading only.
    pub(crate) fn has_other_writer(&self, id: NodeId, file: &File) -> bool {
        // A network file system refuses leases for other reasons, too.
        self.mount_of(id).is_ok_and(|mount| mount.is_local)
            && !self.has_own_writer(id)
            && sys::lease::has_writer(file.as_fd())
    }

    fn has_own_writer(&self, id: NodeId) -> bool {
        self.unfinished.has_writer(id) || self.locks.holds(id)
    }

    pub(crate) fn has_true_version(&self, id: NodeId) -> bool {
        self.mount_of(id)
            .is_ok_and(|mount| mount.volume.has_true_versions)
    }

    /// Call this before a `file` is read: a writer that comes later changes its stamp.
    pub(crate) fn judge(&mut self, id: NodeId, file: &File) -> Trust {
        // Beside our own descriptor the kernel tells of no other.
        let has_writer = self.has_own_writer(id) || self.has_other_writer(id, file);
        if !has_writer && self.has_true_version(id) && !self.doubts.contains_key(&id) {
            return Trust::Vouched;
        }
        self.doubts.entry(id).or_default().has_writer |= has_writer;
        Trust::Doubted { has_writer }
    }

    /// Records that a chunk with this `digest` is sent, for which no version vouches.
    pub(crate) fn note_doubted(
        &mut self,
        (id, index): (NodeId, u64),
        digest: Digest,
        has_writer: bool,
    ) {
        let doubt = self.doubts.entry(id).or_default();
        doubt.has_writer |= has_writer;
        doubt.digests.entry(index).or_insert(digest);
    }

    /// Records that a job has written a file.
    pub(crate) fn note_written(&mut self, id: NodeId) {
        if let Ok(known) = self.known_mut(id) {
            known.writes = known.writes.wrapping_add(1);
        }
        match self.has_true_version(id) {
            true => _ = self.doubts.remove(&id),
            false => {
                _ = self.doubts.insert(
                    id,
                    Doubt {
                        is_written: true,
                        ..Doubt::default()
                    },
                )
            }
        }
    }

    /// Gives a file another version, although its stamp may be the same.
    pub(crate) fn renew(&mut self, id: NodeId) -> Result<()> {
        self.doubts.remove(&id);
        let known = self.known_mut(id)?;
        (known.epoch, known.token) = (known.epoch.wrapping_add(1), mounts::random());
        self.refresh(id)
    }

    /// Compares the doubtful files that are `due` with what the replica has.
    pub(crate) fn resolve_doubts(&mut self, is_due: impl Fn(&Doubt) -> bool) {
        let due = self.doubts.iter().filter(|(_, doubt)| is_due(doubt));
        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            // The replica has been told that the file is gone, or the job meets the error itself.
            if self.resolve_doubt(id).is_err() {
                self.doubts.remove(&id);
            }
        }
    }

    fn resolve_doubt(&mut self, id: NodeId) -> Result<()> {
        let file = self.open_file(id, OFlags::RDONLY)?;
        let Some(mut doubt) = self.doubts.remove(&id) else {
            return Ok(());
        };
        // Before the content is read: otherwise a last write could follow that.
        let has_other_writer = self.has_other_writer(id, &file);
        doubt.has_writer = has_other_writer || self.has_own_writer(id);
        let size = self.known(id)?.stamp.size;
        let differs = |(index, digest): (&u64, &Digest)| {
            read_chunk(&file, *index, size).map(|data| blake3::hash(&data).into()) != Ok(*digest)
        };
        let is_unknown = doubt.is_written && (has_other_writer || !self.mount_of(id)?.is_local);
        if is_unknown || doubt.digests.iter().any(differs) {
            return self.renew(id);
        } else if doubt.has_writer || !self.has_true_version(id) {
            self.doubts.insert(id, doubt);
        }
        Ok(())
    }
}
