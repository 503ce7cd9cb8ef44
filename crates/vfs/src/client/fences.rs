//! What a request has to follow, and what its reply confirms.
//!
//! A process can know of another's entries in the log only by shared memory: whatever it learns through home has been
//! applied there. So the calls of all other processes need not wait for a neighbour's writes.

use super::fd_table::FdTable;
use super::{Caller, Client, Isolation, Shared, TableId};

/// Counts a process's deferred calls that others can notice at once: writes to pipes and terminals, and closes.
#[derive(Default)]
pub(super) struct Deferred {
    count: u64,
    /// The number of the last one that its deputy has to make, and of the last one that a reply has followed.
    last_by_deputy: u64,
    confirmed: u64,
}

impl Deferred {
    pub(super) fn add_to_log(&mut self) {
        self.count += 1;
    }

    pub(super) fn add_to_deputy(&mut self) {
        self.count += 1;
        self.last_by_deputy = self.count;
    }

    /// Whether home may not have made them all, or its recalls for them may not be here.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.confirmed < self.count
    }

    /// Whether a write in the log could overtake one of them.
    pub(super) fn is_deputy_behind(&self) -> bool {
        self.confirmed < self.last_by_deputy
    }
}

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
    deferred: u64,
}

impl FdTable {
    /// Records whether the process can learn from other guests without home.
    pub(super) fn note_isolation(&mut self, caller: &Caller) {
        self.hears_guests |= matches!(
            caller.isolation,
            Isolation::SharedHere(_) | Isolation::SharedAnywhere
        );
    }

    /// Counts the replies to other guests as its own, if the process can learn from them.
    pub(super) fn note_replies(&mut self, shared: &Shared) {
        if self.hears_guests {
            self.replies = shared.replies;
        }
    }
}

impl Client {
    /// Logs the changes of a table, before a request.
    pub fn sync(&mut self, table: TableId, scope: Scope) -> Fence {
        let log = &mut self.shared.log;
        let (mut entry, mut deferred) = (log.last(), 0);
        if let Some(table) = self.tables.get_mut(&table) {
            table.log_changes(log);
            table.is_behind = false;
            self.shared.dirty.remove(&table.id);
            deferred = table.deferred.count;
            entry = match scope == Scope::Process && !table.hears_guests {
                true => log.last_for(table.pid),
                false => log.last(),
            };
        }
        Fence {
            entry,
            is_unsent: !log.has_sent(entry),
            deferred,
        }
    }

    /// Records the reply to a request that has followed `fence`. That ends the rights which last until the next reply.
    /// `made`: [that](crate::messages::Granted::made) of its grant.
    pub fn confirm(&mut self, table: TableId, fence: Fence, made: Option<(u64, u64)>) {
        if let Some(table) = self.tables.get_mut(&table) {
            if let Some((_, ended)) = made {
                for call in &mut table.in_flight {
                    call.meanwhile.add(ended);
                }
            }
            table.deferred.confirmed = table.deferred.confirmed.max(fence.deferred);
        }
        self.end_transient(table);
    }

    /// Ends the rights that last until a process may have learned something.
    pub fn end_transient(&mut self, table: TableId) {
        self.shared.replies += 1;
        if let Some(table) = self.tables.get_mut(&table) {
            table.stream = None;
            table.replies += 1;
        }
    }

    /// Records that a process can learn from other guests without home, from now on.
    pub fn connect_to_guests(&mut self, table: TableId) {
        if let Some(table) = self.tables.get_mut(&table) {
            table.hears_guests = true;
        }
    }

    /// Whether the deputy of a process has to catch up before anybody learns of its end.
    pub fn has_legacy(&self, table: TableId) -> bool {
        self.tables.get(&table).is_some_and(FdTable::has_legacy)
    }

    /// Whether a process has deferred a write to a pipe or a terminal, or a close, that no reply has followed.
    pub fn has_unconfirmed(&self, table: TableId) -> bool {
        let table = self.tables.get(&table);
        table.is_some_and(|table| table.deferred.is_unconfirmed())
    }
}
