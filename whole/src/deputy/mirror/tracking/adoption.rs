//! Taking over the replica of a detached job from an earlier deputy. The record is made from the replica's inventory,
//! and then compared with the files: what differs is home's change.

use std::path::PathBuf;

use foldhash::{HashMap, HashSet};
use replica::inventory::{Expected, History, Inventory};
use replica::{Kind, Name, NodeId, Place, Time, Update};
use rustix::fs::{FileType, Mode};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::{Stamp, Status};

/// The ids of the mounts, in the replica and here. Numbers of devices and mounts do not outlast a reboot.
#[derive(Default)]
struct MountIds {
    present: HashMap<u64, u64>,
    taken: HashSet<u64>,
}

impl MountIds {
    /// Whether a file that was on the mount `former` can be one on the mount `present`.
    fn pair(&mut self, former: u64, present: u64) -> bool {
        if !self.present.contains_key(&former) && self.taken.insert(present) {
            self.present.insert(former, present);
        }
        self.present.get(&former) == Some(&present)
    }
}

/// Whether a file has the size and the mtime that are `expected`.
fn is_alike(expected: &Expected, stamp: Stamp) -> bool {
    let is_incomplete = expected.history == History::Salvaged && stamp.mtime == Time::DATED_BACK;
    stamp.size == expected.size && (stamp.mtime == expected.mtime || is_incomplete)
}

/// Whether the file with this `status` is the `expected` one, changed or not. Some file systems give new inode numbers
/// at each mounting, and so does a salvage.
fn is_same(expected: &Expected, status: &Status) -> bool {
    let identity = status.identity;
    let is_reborn = matches!(expected.history, History::Home(_, Some(born)) if ![born, Time::default()].contains(&identity.born));
    identity.kind == expected.kind
        && (!matches!(expected.kind, Kind::File | Kind::Symlink)
            || expected.ino == Some(identity.inode().1) && !is_reborn
            || is_alike(expected, status.stamp))
}

fn is_unchanged(expected: &Expected, status: &Status) -> bool {
    let stamp = status.stamp;
    match expected.history {
        History::Home(ctime, _) => is_alike(expected, stamp) && stamp.ctime == ctime,
        _ if expected.kind == Kind::Socket => true,
        _ => is_alike(expected, stamp) && status.nlink == expected.nlink,
    }
}

impl Mirror {
    /// Takes over an `inventory`, whose salvage has been replayed and has `diverted` the files of these paths. The
    /// record must be new. Returns the former and the present id of each mount, which the replica needs before any
    /// update.
    pub(crate) fn adopt(
        &mut self,
        inventory: Inventory,
        diverted: &[(PathBuf, PathBuf)],
    ) -> Vec<(u64, u64)> {
        let diverted = HashMap::from_iter(diverted.iter().map(|(path, beside)| (path, beside)));
        self.next_node = inventory.last_node.0.saturating_add(1);
        let mut mounts = MountIds::default();
        let (mut adopted, mut differing, mut missing) = (Vec::new(), Vec::new(), Vec::new());
        if let Ok(status) = self.mounts.status_of(&*self.root) {
            mounts.pair(inventory.root.mount, status.identity.mount);
            self.expect(&inventory.root, &status);
            adopted.push(inventory.root);
        }
        for (mut place, expected) in inventory.items {
            if self.listing(place.dir).is_err() {
                missing.extend(expected.map(|expected| expected.node));
                continue;
            }
            // Before the stat: otherwise a change in between would be missed. After a failure the stat fails, too.
            let _ = self.watch(place.dir);
            let is_salvaged = expected.is_some_and(|it| it.history == History::Salvaged);
            let beside = is_salvaged.then(|| diverted.get(&self.path_at(&place))?.file_name());
            if let Some(name) = beside
                .flatten()
                .and_then(|name| Name::new(name.as_encoded_bytes()))
            {
                differing.push(place.clone());
                self.note_difference(expected.map(|expected| expected.node), &[]);
                place.name = name;
                differing.push(place.clone());
            }
            let Some(expected) = expected else {
                self.set_entry(&place, None);
                continue;
            };
            let status = self.find_again(&place, &expected);
            let Some(status) = status.filter(|it| {
                is_same(&expected, it) && mounts.pair(expected.mount, it.identity.mount)
            }) else {
                differing.push(place);
                missing.push(expected.node);
                continue;
            };
            match self.nodes.get(&expected.node) {
                Some(known) if known.identity == status.identity => {
                    self.set_entry(&place, Some(expected.node))
                }
                Some(_) => differing.push(place),
                None => {
                    let updates = self.updates.len();
                    self.add(Some(expected.node), &status);
                    if expected.ino == Some(status.identity.inode().1) {
                        self.updates.truncate(updates);
                    }
                    self.set_entry(&place, Some(expected.node));
                    self.expect(&expected, &status);
                    adopted.push(expected);
                }
            }
        }
        self.tell_differences(&adopted, differing, missing);
        Vec::from_iter(mounts.present)
    }

    /// Returns what has a name now. A socket of the job is made again: no salvage has it.
    fn find_again(&mut self, place: &Place, expected: &Expected) -> Option<Status> {
        if expected.kind == Kind::Socket
            && expected.node >= NodeId::FIRST_OF_HOST
            && (expected.history == History::Salvaged)
        {
            let (dir, mode) = (
                self.open_directory(place.dir).ok()?,
                Mode::from_raw_mode(expected.mode.into()),
            );
            // EEXIST: home has it.
            let _ = rustix::fs::mknodat(dir, place.name.as_bytes(), FileType::Socket, mode, 0);
        }
        self.status_at(place).ok()?
    }

    /// Records what the replica has of a file with this `status`.
    fn expect(&mut self, expected: &Expected, status: &Status) {
        let id = expected.node;
        let Ok(known) = self.known_mut(id) else {
            return;
        };
        (known.epoch, known.mode) = (expected.epoch, expected.mode);
        if !is_unchanged(expected, status) {
            known.stamp.ctime = Time::default();
        }
        if !is_alike(expected, status.stamp) && expected.kind != Kind::Socket {
            (known.stamp.size, known.stamp.mtime) = (expected.size, expected.mtime);
        }
        (known.listing.iter_mut()).for_each(|listing| listing.is_complete = expected.is_complete);
        if expected.is_used || expected.kind == Kind::Directory {
            // It records the user's rights. After a failure the comparison finds that the file is gone.
            let _ = self.describe(id, status);
        }
        if expected.is_complete {
            let _ = self.watch(id);
        }
        if expected.is_used {
            self.audit(id);
        }
    }

    /// Compares the `adopted` files. The `differing` names lead to others, and `missing` files have lost a name.
    fn tell_differences(
        &mut self,
        adopted: &[Expected],
        differing: Vec<Place>,
        mut missing: Vec<NodeId>,
    ) {
        for place in differing {
            if self.announce(&place).is_err() {
                self.tell(place.dir, vec![(place.name, None)], false);
            }
        }
        missing.retain(|id| !self.nodes.contains_key(id));
        missing.sort_unstable();
        missing.dedup();
        (self.updates).extend(missing.chunks(4096).map(|ids| Update::Gone(ids.to_vec())));
        let directories = adopted.iter().filter(|it| it.kind == Kind::Directory);
        self.relist(directories.map(|it| it.node).collect());
        for file in adopted
            .iter()
            .filter(|it| it.kind == Kind::File && it.is_used)
        {
            match file.history {
                _ if self.has_true_version(file.node) => {}
                // Its times prove nothing, and the digests of what was sent are lost.
                History::Home(..) => _ = self.renew(file.node),
                _ => self.note_written(file.node),
            }
        }
        let salvaged = adopted.iter().filter(|it| it.history == History::Salvaged);
        self.persist(salvaged.map(|it| it.node).collect());
        self.announce_mounts();
    }
}
