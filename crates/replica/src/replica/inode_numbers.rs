//! The inode numbers that jobs see. Each is unique in its file system, and its lower half is home's, which git records.
//!
//! stat(2) of a 32-bit program fails for a larger number, so a number stays as it is unless another file may have it.

use super::Replica;
use crate::attr::Kind;
use crate::name::NodeId;
use crate::node::Node;

/// The numbers of the first files that jobs create. Those of later ones begin with [`DISPLACED`] + 2³².
const OF_HOST: std::ops::Range<u64> = NodeId::FIRST_OF_HOST.0..1 << 32;
/// Marks a number of home that is in [`OF_HOST`]. JavaScript compares inode numbers as doubles, so no higher bit serves.
const DISPLACED: u64 = 1 << 52;
/// The place of the index of a device that shares its file system with others, as a subvolume of btrfs does.
const DEVICE_SHIFT: u32 = 44;

/// Returns the id of the file that a job creates after the file with this `id`.
pub(super) fn after(id: u64) -> u64 {
    match id + 1 {
        next if next == OF_HOST.end => DISPLACED | next,
        next => next,
    }
}

fn of_home(ino: u64, device_index: u64) -> u64 {
    match ino ^ device_index << DEVICE_SHIFT {
        taken if OF_HOST.contains(&taken) => taken | DISPLACED,
        free => free,
    }
}

impl Replica {
    pub(super) fn inode_number(&self, id: NodeId, node: &Node) -> u64 {
        // The kernel finds a listener by the number that its file had when it was bound.
        if node.has_own_ino || node.attr.kind == Kind::Socket && id >= NodeId::FIRST_OF_HOST {
            return id.0;
        }
        let device = node.attr.device;
        // A mounted file is shown in the file system of its directory.
        let above = (node.place.as_ref()).filter(|_| node.directory.is_none());
        let within = above
            .and_then(|place| self.attr(place.dir).ok())
            .unwrap_or(&node.attr);
        let index = match self
            .mount_root(within.mount)
            .filter(|root| root.device == device)
        {
            Some(_) => None,
            None => self.devices.iter().position(|other| *other == device),
        };
        of_home(node.attr.ino, index.map_or(0, |index| index as u64 + 1))
    }
}

#[test]
fn no_number_of_home_is_shown_as_that_of_a_new_file() {
    let last_small = OF_HOST.end - 1;
    let own = [OF_HOST.start, last_small, after(last_small)];
    for ino in [OF_HOST.start, last_small, OF_HOST.end] {
        for index in [0, 1] {
            assert!(!own.contains(&of_home(ino, index)));
            assert_eq!(of_home(ino, index) as u32, ino as u32);
        }
    }
    assert_eq!(
        (of_home(12, 0), after(OF_HOST.start)),
        (12, OF_HOST.start + 1)
    );
}
