//! A replica without home. It decides alone what it would ask, and its log waits. When home is back, nobody knows how
//! much of the log it has applied. So it gets the final states as a [`Salvage`], and then an [`Inventory`].

use std::collections::VecDeque;
use std::path::PathBuf;

use foldhash::{HashMap, HashSet};

use super::{Replica, Unmade};
use crate::inventory::{Expected, History, Inventory};
use crate::messages::{Change, Seq};
use crate::name::{NodeId, Place};
use crate::salvage::Salvage;

/// Is added to the id of a mount that home has no more. No deputy counts so far.
const MOUNT_IS_GONE: u64 = 1 << 48;

/// What home gets when it is back.
#[derive(Debug)]
pub struct Handover {
    /// The changes up to the entry.
    pub salvage: Salvage,
    /// The names and files after them.
    pub inventory: Inventory,
    /// The last entry of the log that both include.
    pub reached: Seq,
}

impl Replica {
    /// Whether home is away.
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Begins to do without home. Only a call that lacks a file waits for it.
    pub fn leave_home(&mut self) {
        (self.is_alone, self.refresh) = (true, 0);
        self.postpone_attempts();
        self.end_checks();
        self.forget_told();
        self.write_off();
    }

    /// Lets the whole log count as sent and unconfirmed. Files stay unfinished, so home gets their times again.
    fn write_off(&mut self) -> Seq {
        let head = self.barrier();
        while self.take(head, u64::MAX, |_, _| true).reached < head {}
        head
    }

    /// Has the next handover make again what jobs have made in memory, and below these `directories`: a reboot of home
    /// empties them.
    pub fn restore_temporary(&mut self, directories: &[PathBuf]) {
        let is_temporary = |id: NodeId| {
            let path = self.path(id);
            self.volume(id).is_ok_and(|volume| volume.is_in_memory)
                || directories.iter().any(|above| path.starts_with(above))
        };
        let made = (self.nodes.iter())
            .filter(|(id, node)| **id >= NodeId::FIRST_OF_HOST && node.attr.nlink > 0)
            .filter(|(id, node)| !node.needs_home() && is_temporary(**id));
        for (node, mode) in Vec::from_iter(made.map(|(id, node)| (*id, node.attr.mode))) {
            // The file is known.
            let _ = self.log_change(node, Change::Mode { node, mode });
        }
    }

    /// Returns all that a new deputy needs. The `incomplete` files are dated back in it. It can be repeated, whatever
    /// has become of the last one.
    pub fn hand_over(&mut self, incomplete: &[NodeId]) -> Option<Handover> {
        let reached = self.write_off();
        let salvage = self.salvage(Unmade::Interim, incomplete);
        let salvaged = self.salvaged();
        for id in &salvaged {
            // The replay gives the file another version.
            let edits = self.nodes.get_mut(id).and_then(|node| node.edits.as_mut());
            edits.into_iter().for_each(|edits| edits.settled = None);
        }
        let expected = |id| self.expected(id, salvaged.contains(&id));
        let (mut items, mut open) = (Vec::new(), VecDeque::from([NodeId::ROOT]));
        let mut entered = HashSet::default();
        while let Some(dir) = open.pop_front() {
            let directory = self.directory(dir).ok().filter(|_| entered.insert(dir));
            for (name, id) in directory.iter().flat_map(|directory| directory.known()) {
                let name = name.clone();
                items.push((Place { dir, name }, id.and_then(expected)));
                open.extend(id.filter(|id| self.directory(*id).is_ok()));
            }
        }
        let of_home = self.nodes.keys().filter(|id| **id < NodeId::FIRST_OF_HOST);
        let inventory = Inventory {
            root: expected(NodeId::ROOT)?,
            items,
            last_node: *of_home.max()?,
        };
        Some(Handover {
            salvage,
            inventory,
            reached,
        })
    }

    fn expected(&self, id: NodeId, is_salvaged: bool) -> Option<Expected> {
        let node = self.nodes.get(&id)?;
        let (attr, edits) = (&node.attr, node.edits.as_deref());
        let is_changed = node.changed > 0 || edits.is_some_and(|edits| edits.settled.is_some());
        let settled = edits.and_then(|edits| edits.settled);
        Some(Expected {
            node: id,
            epoch: node.epoch,
            kind: attr.kind,
            mode: attr.mode,
            mount: attr.mount,
            ino: node.ino_at_home(),
            nlink: attr.nlink,
            size: settled.map_or(attr.size, |version| version.size),
            mtime: settled.map_or(attr.mtime, |version| version.mtime),
            history: match () {
                () if is_salvaged => History::Salvaged,
                () if is_changed => History::Confirmed,
                () => History::Home(attr.ctime, attr.born),
            },
            is_complete: self.directory(id).is_ok_and(|it| it.is_complete()),
            is_used: node.is_used || id >= NodeId::FIRST_OF_HOST,
        })
    }

    /// Records that a deputy has taken over the handover that has `reached` this entry. It has other ids for the
    /// `mounts`: each pair has the former and the present one.
    pub fn rejoin(&mut self, reached: Seq, mounts: &[(u64, u64)]) {
        let mounts = HashMap::from_iter(mounts.iter().copied());
        let present = |former: u64| {
            let gone = former.wrapping_add(MOUNT_IS_GONE);
            mounts.get(&former).copied().unwrap_or(gone)
        };
        let attrs = self.nodes.values_mut().map(|node| &mut node.attr);
        (attrs.chain(self.settled.values_mut())).for_each(|attr| attr.mount = present(attr.mount));
        let volumes = self.volumes.drain();
        self.volumes = volumes.map(|(id, ledger)| (present(id), ledger)).collect();
        self.failed.clear();
        self.failed_changes.clear();
        self.is_alone = false;
        self.acknowledge(reached);
    }
}
