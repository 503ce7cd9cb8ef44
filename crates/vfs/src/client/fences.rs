//! What a request has to follow, and what its reply confirms.
//!
//! A process can know of another's entries in the log only by shared memory: whatever it learns through home has been
//! applied there. So the calls of all other processes need not wait for a neighbour's writes.

use super::fd_table::FdTable;
use super::{Caller, Client, Isolation, TableId};

/// The entries of the log that a request follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All.
    Host,
    /// Those that its process can know of. It is for a call that has [begun](Client::begin).
    Process,
}

/// The state of a table when a request was sent.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fence {
    /// The entry of the log that home has to apply first, and to which the deputy has to catch up.
    pub entry: u64,
    /// Whether the log has to be sent for that.
    pub is_unsent: bool,
    pipe_writes: u64,
}

impl FdTable {
    /// Records whether the process can learn from other guests without home.
    pub(super) fn note_isolation(&mut self, caller: &Caller) {
        self.hears_guests |= matches!(caller.isolation, Isolation::Shared);
    }
}

impl Client {
    /// Logs the changes of a table, before a request.
    pub fn sync(&mut self, table: TableId, scope: Scope) -> Fence {
        let log = &mut self.shared.log;
        let (mut entry, mut pipe_writes) = (log.last(), 0);
        if let Some(table) = self.tables.get_mut(&table) {
            table.log_changes(log);
            table.is_behind = false;
            self.shared.dirty.remove(&table.id);
            pipe_writes = table.pipe_writes;
            entry = match scope == Scope::Process && !table.hears_guests {
                true => log.last_for(table.pid),
                false => log.last(),
            };
        }
        Fence {
            entry,
            is_unsent: !log.has_sent(entry),
            pipe_writes,
        }
    }

    /// Records the reply to a request that has followed `fence`.
    pub fn confirm(&mut self, table: TableId, fence: Fence) {
        if let Some(table) = self.tables.get_mut(&table) {
            table.confirmed_writes = table.confirmed_writes.max(fence.pipe_writes);
        }
    }

    /// Records that a process can learn from other guests without home, from now on.
    pub fn connect_to_guests(&mut self, table: TableId) {
        if let Some(table) = self.tables.get_mut(&table) {
            table.hears_guests = true;
        }
    }

    /// Whether a process has logged a write to a pipe that no reply has followed.
    pub fn has_unconfirmed(&self, table: TableId) -> bool {
        let table = self.tables.get(&table);
        table.is_some_and(|table| table.confirmed_writes < table.pipe_writes)
    }
}
