//! Home's free room. The replica counts what jobs write against the figure that it has. When that is used up it asks
//! home again, and refuses only a write that does not fit then.

use super::{Answer, Replica};
use crate::attr::Attr;
use crate::name::NodeId;
use crate::volume::{Space, Volume};

/// A mount, and the bytes that have been written to it which its figures lack.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    volume: Volume,
    charged: u64,
    /// Its root, if the container has it as a mount, too.
    root: Option<NodeId>,
}

impl Replica {
    /// Returns the mount of a file.
    pub fn volume(&self, id: NodeId) -> Answer<Volume> {
        let ledger = self.volumes.get(&self.attr(id)?.mount);
        Ok(ledger.map(|ledger| ledger.volume).unwrap_or_default())
    }

    /// Returns the size of a file's mount, as it will be when home has the log.
    pub fn space(&self, id: NodeId) -> Answer<Space> {
        let mut space = self.volume(id)?.space.unwrap_or_default();
        let charged = self
            .volumes
            .get(&self.attr(id)?.mount)
            .map_or(0, |ledger| ledger.charged);
        let blocks = charged / u64::from(space.block_bytes.max(1));
        space.blocks_free = space.blocks_free.saturating_sub(blocks);
        space.blocks_available = space.blocks_available.saturating_sub(blocks);
        space.room = space.room.map(|room| room.saturating_sub(charged));
        Ok(space)
    }

    /// Records that the container has a mount with this `root`.
    pub(super) fn note_mount(&mut self, root: NodeId) {
        if let Ok(mount) = self.attr(root).map(|attr| attr.mount) {
            self.volumes.entry(mount).or_default().root = Some(root);
        }
    }

    pub(super) fn mount_root(&self, mount: u64) -> Option<&Attr> {
        self.attr(self.volumes.get(&mount)?.root?).ok()
    }

    /// Takes in the state of a `mount`. What home has taken since the last time is no longer charged.
    pub(super) fn update_volume(&mut self, mount: u64, volume: Volume) {
        let ledger = self.volumes.entry(mount).or_default();
        let room = |volume: Volume| volume.space.and_then(|space| space.room).unwrap_or(0);
        ledger.charged = match self.log.applied == self.log.head {
            true => 0,
            false => ledger
                .charged
                .saturating_sub(room(ledger.volume).saturating_sub(room(volume))),
        };
        ledger.volume = volume;
    }

    /// Counts so many `bytes` against the mount of a file.
    pub(super) fn charge(&mut self, id: NodeId, bytes: u64) {
        if let Some(ledger) = self.ledger(id) {
            ledger.charged = ledger.charged.saturating_add(bytes);
        }
    }

    /// Records that home has measured the mount of a file behind all writes.
    pub(super) fn note_measured(&mut self, id: NodeId) {
        self.ledger(id)
            .into_iter()
            .for_each(|ledger| ledger.charged = 0);
    }

    fn ledger(&mut self, id: NodeId) -> Option<&mut Ledger> {
        self.volumes.get_mut(&self.nodes.get(&id)?.attr.mount)
    }
}
