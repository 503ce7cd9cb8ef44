//! The known names of one directory.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};

use crate::name::{Name, NodeId};

/// The directories in which ZFS and network file systems show snapshots, and which they do not list.
const SNAPSHOTS: [&[u8]; 2] = [b".zfs", b".snapshot"];

/// The names that may exist at home although a complete listing lacks them.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) enum Unlisted {
    #[default]
    None,
    Snapshots,
    Any,
}

impl Unlisted {
    fn may_have(self, name: &[u8]) -> bool {
        match self {
            Unlisted::None => false,
            Unlisted::Snapshots => SNAPSHOTS.contains(&name),
            Unlisted::Any => true,
        }
    }
}

/// Entries in home's order, then in the order of their creation.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// `None`: the name is known not to exist. It is there only if the listing does not prove that.
    positions: HashMap<Name, Option<u64>>,
    /// A position is never used again, so a reader continues in the right place whatever changes.
    entries: BTreeMap<u64, (Name, NodeId)>,
    last_position: u64,
    is_complete: bool,
    pub(crate) unlisted: Unlisted,
    /// The positions of the entries that home does not list.
    hidden: HashSet<u64>,
}

impl Directory {
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn complete(&mut self) {
        if !std::mem::replace(&mut self.is_complete, true) {
            self.positions.retain(|name, position| {
                position.is_some() || self.unlisted.may_have(name.as_bytes())
            });
        }
    }

    fn proves_absence(&self, name: &[u8]) -> bool {
        self.is_complete && !self.unlisted.may_have(name)
    }

    /// Leaves a name out of the listing.
    pub(crate) fn hide(&mut self, name: &Name) {
        self.hidden
            .extend(self.positions.get(name).copied().flatten());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.len() == self.hidden.len()
    }

    /// Returns the file with this name, or that there is none. `None`: only home knows.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Option<NodeId>> {
        match self.positions.get(name) {
            Some(position) => Some(position.and_then(|at| Some(self.entries.get(&at)?.1))),
            None => self.proves_absence(name).then_some(None),
        }
    }

    /// Gives `name` to a file, or to none.
    pub(crate) fn set(&mut self, name: &Name, node: Option<NodeId>) {
        let former = self.positions.remove(name).flatten();
        let position = node.map(|node| {
            self.last_position += u64::from(former.is_none());
            let position = former.unwrap_or(self.last_position);
            self.entries.insert(position, (name.clone(), node));
            position
        });
        if let (None, Some(former)) = (node, former) {
            self.entries.remove(&former);
            self.hidden.remove(&former);
        }
        if position.is_some() || !self.proves_absence(name.as_bytes()) {
            self.positions.insert(name.clone(), position);
        }
    }

    /// Returns all names of which it is known whether they exist, also hidden ones.
    pub(crate) fn known(&self) -> impl Iterator<Item = (&Name, Option<NodeId>)> {
        let missing = self.positions.iter().filter(|(_, at)| at.is_none());
        let entries = self.entries.values().map(|(name, id)| (name, Some(*id)));
        entries.chain(missing.map(|(name, _)| (name, None)))
    }

    /// Returns the entries behind `position`, each with its own.
    pub(crate) fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Name, NodeId)> {
        let entries = self.entries.range(position.saturating_add(1)..);
        let entries = entries.filter(|(position, _)| !self.hidden.contains(position));
        entries.map(|(position, (name, node))| (*position, name, *node))
    }
}
