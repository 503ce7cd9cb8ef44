//! A detached job and saved changes outlive a power cut at home, and their host forgets what home has confirmed. So
//! home confirms only what is on its disk. The host would send an unfinished file again, so that need not be: it only
//! has to be recognised.

use foldhash::HashMap;
use replica::{Kind, NodeId, Update};

use crate::deputy::mirror::Mirror;

/// Most files that are synced one by one. For more it is quicker to sync their file systems.
const SINGLY_MAX: usize = 16;
/// A time that is a multiple of these nanoseconds may be rounded. A later write at home could have it, too.
const ROUNDED_NANOS: u32 = 10_000_000;

impl Mirror {
    /// Sets whether all changes are put on the disk before the replica hears that they are made.
    pub(crate) fn set_durable(&mut self, is_durable: bool) {
        self.is_durable = is_durable;
    }

    /// Records the mtime that a change has given to a file, if that is unfinished.
    pub(super) fn note_mtime(&mut self, id: NodeId) {
        if self.is_durable && self.unfinished.is_writing(id) {
            let mtime = self.known(id).map(|known| known.stamp.mtime).ok();
            let exact = mtime.filter(|mtime| mtime.nanos % ROUNDED_NANOS != 0);
            (self.applying.mtimes).extend(exact.map(|mtime| Update::Written(id, mtime)));
        }
    }

    /// Returns those mtimes. Send them at once: home may lose power before the end of the batch.
    pub(crate) fn take_mtimes(&mut self) -> Vec<Update> {
        std::mem::take(&mut self.applying.mtimes)
    }

    /// Puts the `changed` files on the disk.
    pub(crate) fn persist(&mut self, mut changed: Vec<NodeId>) {
        changed.retain(|id| {
            let kind = self.known(*id).map(|known| known.identity.kind);
            matches!(kind, Ok(Kind::File | Kind::Directory)) && !self.unfinished.is_writing(*id)
        });
        let is_few = changed.len() <= SINGLY_MAX;
        if !is_few {
            let with_mount = |id: NodeId| Some((self.known(id).ok()?.identity.mount, id));
            changed = HashMap::from_iter(changed.into_iter().filter_map(with_mount))
                .into_values()
                .collect();
        }
        for id in changed {
            // A file that cannot be opened is synced with its directory.
            let file = self.open_to_sync(id).ok().flatten();
            let synced = match file {
                Some(file) if is_few => rustix::fs::fsync(file),
                _ => {
                    let dir = self
                        .place(id)
                        .ok()
                        .filter(|_| self.listing(id).is_err())
                        .map_or(id, |place| place.dir);
                    self.open_listing(dir).map_or(Ok(()), rustix::fs::syncfs)
                }
            };
            if let Err(errno) = synced.or_else(|errno| {
                (errno == rustix::io::Errno::INVAL)
                    .then_some(())
                    .ok_or(errno)
            }) {
                let line = format!("cannot sync {}: {errno}", self.path(id).display());
                self.conflicts.report(line);
            }
        }
    }
}
