//! A detached job outlives a power cut at home, and its host forgets what home has confirmed. So home confirms only
//! what is on its disk. The host would send an unfinished file again, so that need not be.

use foldhash::HashMap;
use replica::{Kind, NodeId};

use super::Mirror;

/// Most files that are synced one by one. For more it is quicker to sync their file systems.
const SINGLY_MAX: usize = 16;

impl Mirror {
    /// Has all changes put on the disk before the replica hears that they are made.
    pub(crate) fn make_durable(&mut self) {
        self.is_durable = true;
    }

    /// Puts the `changed` files on the disk.
    pub(super) fn persist(&mut self, mut changed: Vec<NodeId>) {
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
