//! The known names of one directory.

use std::collections::BTreeMap;

use foldhash::HashMap;

use crate::name::{Name, NodeId};

/// Entries in home's order, then in the order of their creation.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// `None`: the name is known not to exist. Only an incomplete directory has such entries.
    positions: HashMap<Name, Option<u64>>,
    /// A position is never used again, so a reader continues in the right place whatever changes.
    entries: BTreeMap<u64, (Name, NodeId)>,
    last_position: u64,
    is_complete: bool,
}

impl Directory {
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn complete(&mut self) {
        if !std::mem::replace(&mut self.is_complete, true) {
            self.positions.retain(|_, position| position.is_some());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the file with this name, or that there is none. `None`: only home knows.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Option<NodeId>> {
        match self.positions.get(name) {
            Some(position) => Some(position.and_then(|at| Some(self.entries.get(&at)?.1))),
            None => self.is_complete.then_some(None),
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
        }
        if position.is_some() || !self.is_complete {
            self.positions.insert(name.clone(), position);
        }
    }

    /// Returns the entries behind `position`, each with its own.
    pub(crate) fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Name, NodeId)> {
        let entries = self.entries.range(position.saturating_add(1)..);
        entries.map(|(position, (name, node))| (*position, name, *node))
    }
}
