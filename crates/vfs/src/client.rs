//! A host's side: its delegations, the descriptor tables of its guests, and its log.

mod blocks;
mod caller;
mod dentries;
mod descriptors;
mod duplicates;
mod fd_table;
mod fences;
mod forwarded;
mod log;
mod lookups;
mod observations;
mod pending;
mod readahead;
mod reads;
mod writes;

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::time::Duration;

use foldhash::{HashMap, HashSet};

use crate::call::Call;
use crate::messages::{Ask, DATA_MAX, Delegation, DelegationId, Digest, Granted, Op, Update, Want};
pub use blocks::Piece;
pub use caller::{Caller, Isolation, SignalCount};
use dentries::Dentries;
use fd_table::FdTable;
pub use fences::{Fence, Scope};
pub use forwarded::{Forwarded, Ticket};
use log::Log;

/// Number of a descriptor table. Each program of each process has its own.
pub type TableId = u64;

/// What a job lets its hosts answer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Anything at all.
    pub is_on: bool,
    /// Lookups of paths.
    pub resolves_paths: bool,
    /// Writes.
    pub writes_back: bool,
    /// Calls that home cannot undo when the host is lost.
    pub may_expose: bool,
}

/// A client's answer to a call.
#[derive(Debug)]
pub enum Answer {
    /// The result.
    Value(i64),
    /// The result, and what the call writes into its buffer.
    Output(i64, Vec<u8>),
    /// Content or directory entries. If not all fit the buffer, the offset is to be [reset](Client::set_offset).
    Data {
        /// In order.
        pieces: Vec<Piece>,
        /// The descriptor's offset before, if the call has moved it.
        from: Option<u64>,
    },
    /// The call is to be repeated when this content is [supplied](Client::supply) or [fetched](Client::fetch).
    Missing(Missing),
    /// Another call has missed this path. The call is to be repeated when that one [has ended](Client::is_pending), or after this time.
    Pending(Want, Duration),
    /// The data are to be given to [`Client::write`].
    Writable,
}

/// Content that a read needs.
#[derive(Debug)]
pub struct Missing {
    /// The file.
    pub id: DelegationId,
    /// The bytes.
    pub range: Range<u64>,
    /// Where the content may be found on the host.
    pub source: Option<Source>,
}

/// A file's content by name and digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The delegation.
    pub id: DelegationId,
    /// Its path at home; empty if it is delegated as an open file.
    pub path: Vec<u8>,
    /// Length in bytes.
    pub size: u64,
    /// Its digest.
    pub digest: Digest,
    /// Whether it is [private](crate::messages::Inode::is_private).
    pub is_private: bool,
}

/// What a batch of updates asks of the host's own storage.
#[derive(Debug, Default)]
pub struct Chores {
    /// Files to [prefetch](Client::prefetch) unless their content is here.
    pub wanted: Vec<Source>,
    /// The content of files that has arrived whole, and that home may later name by its digest.
    pub arrived: Vec<Vec<Piece>>,
}

/// How soon home has to learn what a host has done, if no request takes that along.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backlog {
    /// There is nothing.
    None,
    /// Only tools that inspect the process, or poll the size of its file, could notice.
    Private,
    /// Another process may be waiting for it.
    Awaited,
}

/// The state of one job on one host.
#[derive(Default)]
pub struct Client {
    tables: HashMap<TableId, FdTable>,
    last_table: TableId,
    shared: Shared,
}

/// What all tables share.
#[derive(Default)]
struct Shared {
    options: Options,
    dentries: Dentries,
    blocks: blocks::Blocks,
    log: Log,
    pending: pending::PendingLookups,
    observations: observations::Numbers,
    /// Tables that have changed since the last tick.
    dirty: HashSet<TableId>,
}

impl Shared {
    /// Drops a delegation. Home is told if it has the file open.
    fn forget(&mut self, id: DelegationId) {
        self.blocks.remove(id);
        let removed = self.dentries.remove(id);
        if removed.is_some_and(|old| old.path.is_none() || old.inode.is_some_and(|i| i.is_open)) {
            self.log.push(Op::Forget(id));
        }
    }

    /// Drops a delegation if it was for one open file, which is over.
    fn release(&mut self, id: DelegationId) {
        if let Some(Delegation { path: None, .. }) = self.dentries.get(id) {
            self.forget(id);
        }
    }
}

impl Client {
    /// A client without delegations.
    pub fn new(options: Options) -> Client {
        let mut client = Client::default();
        client.shared.options = options;
        client
    }

    /// Makes the table of process `pid`, which has arrived or has executed a program. Its use of paths is reported for
    /// `program`.
    pub fn arrive(
        &mut self,
        caller: &Caller,
        pid: i32,
        granted: Granted,
        program: Option<u32>,
    ) -> TableId {
        let may_start_again = self.shared.options.may_expose;
        let table = self.add_table(pid);
        table.observer = may_start_again.then(Default::default);
        (table.program, table.seen, table.view) = (program, granted.seen, granted.view);
        table.set_descriptors(granted.descriptors);
        table.note_isolation(caller);
        table.id
    }

    fn add_table(&mut self, pid: i32) -> &mut FdTable {
        self.shared.log.know_all(pid);
        self.last_table += 1;
        self.tables
            .entry(self.last_table)
            .or_insert(FdTable::new(self.last_table, pid))
    }

    /// Makes the table of process `pid`, which has been forked with the descriptors of `parent`. Its other threads may
    /// have changed those meanwhile, unless it `is_alone`.
    pub fn fork(&mut self, parent: TableId, pid: i32, is_alone: bool) -> TableId {
        let child = self.add_table(pid).id;
        if let [Some(parent), Some(child)] = self.tables.get_disjoint_mut([&parent, &child]) {
            child.hears_guests = parent.hears_guests;
            if is_alone {
                child.inherit(parent);
            }
        }
        child
    }

    /// Drops the table of a program that has ended or left.
    pub fn exit(&mut self, table: TableId) {
        if let Entry::Occupied(entry) = self.tables.entry(table) {
            entry.remove().end(&mut self.shared);
        }
        self.shared.pending.end(table);
        self.shared.log.push_used();
    }

    /// Answers a call.
    ///
    /// # Errors
    /// The call is to be [forwarded](Client::begin), and to ask for this.
    pub fn answer(&mut self, caller: &Caller, call: &Call) -> Result<Answer, Ask> {
        let table = self.tables.get_mut(&caller.table);
        let table = table
            .filter(|_| self.shared.options.is_on)
            .ok_or_else(Ask::default)?;
        let caller = &Caller {
            may_write: caller.may_write && self.shared.options.writes_back,
            ..*caller
        };
        let shared = &mut self.shared;
        match *call {
            Call::Lookup { query, .. } if !shared.options.resolves_paths => {
                Err(table.ask_for_result(query))
            }
            Call::Lookup {
                base,
                ref path,
                follows,
                query,
            } => table.look_up(shared, caller, (base, path, follows), query),
            Call::OpenAtHome { flags } => Err(table.ask_for_opened(caller, flags)),
            Call::Cwd { room } => table.cwd(shared, room),
            Call::Id(kind) => Ok(Answer::Value(table.ids()?[kind as usize].into())),
            Call::Read { fd, offset, bytes } => table.read(shared, caller, fd, offset, bytes),
            Call::Write { fd, offset, bytes } => table.offer_write(caller, fd, offset, bytes),
            Call::Descriptor(fd, command) => table.command(shared, fd, command),
        }
    }

    /// Applies batch `number` of updates.
    pub fn apply(&mut self, number: u64, updates: Vec<Update>) -> Chores {
        let (mut chores, mut recalled) = (Chores::default(), HashSet::default());
        for update in updates {
            let Shared {
                dentries, blocks, ..
            } = &mut self.shared;
            match update {
                Update::Grant(delegation) => dentries.insert(*delegation, number),
                Update::Recall(id) => drop(recalled.insert(id)),
                Update::Prefetch(id) => {
                    let is_due = |source: &Source| source.size <= DATA_MAX && !blocks.has(id);
                    chores.wanted.extend(dentries.source(id).filter(is_due));
                }
                Update::Data { id, offset, data } if dentries.get(id).is_some() => {
                    blocks.insert(id, offset, data);
                    let size = dentries.kept_bytes(id);
                    chores
                        .arrived
                        .extend(size.and_then(|size| blocks.whole(id, size)));
                }
                Update::Data { .. } => {}
                Update::RevokeCredit => self.revoke_credit(),
            }
        }
        if !recalled.is_empty() {
            for table in self.tables.values_mut() {
                let is_recalled = |id| recalled.contains(&id);
                table.return_files(&mut self.shared, |file| file.inode.is_some_and(is_recalled));
            }
            recalled.into_iter().for_each(|id| self.shared.forget(id));
        }
        chores
    }

    /// Ends all write credit.
    pub fn revoke_credit(&mut self) {
        for table in self.tables.values_mut() {
            table.return_files(&mut self.shared, |file| file.credit.is_some());
        }
    }

    /// Returns all open files to home, and answers nothing from now on.
    pub fn turn_off(&mut self) {
        self.shared.options.is_on = false;
        for table in self.tables.values_mut() {
            table.return_files(&mut self.shared, |_| true);
        }
    }

    /// Returns the tables whose deputies lag behind by at least such a `backlog`, to be [synchronised](Client::sync) when no request
    /// does that.
    pub fn lagging(&mut self, backlog: Backlog) -> Vec<TableId> {
        let (tables, Shared { dirty, log, .. }) = (&self.tables, &mut self.shared);
        log.is_awaited = false;
        let hurried = std::mem::take(&mut log.hurried);
        dirty.retain(|id| tables.get(id).is_some_and(FdTable::is_lagging));
        // One that hears others may pass on what they have done.
        let is_awaited = |of: &FdTable| of.hears_guests || hurried.contains(&of.pid);
        let is_meant = |id: &TableId| backlog < Backlog::Awaited || is_awaited(&tables[id]);
        dirty.iter().copied().filter(is_meant).collect()
    }

    /// Logs the changes of all tables, and then a barrier: what follows sees them.
    pub fn barrier(&mut self) {
        let Shared { dirty, log, .. } = &mut self.shared;
        for id in dirty.iter() {
            if let Some(table) = self.tables.get_mut(id) {
                table.log_changes(log);
            }
        }
        log.push(Op::Barrier);
    }

    /// What may have to be sent even if no request follows.
    pub fn backlog(&self) -> Backlog {
        match &self.shared {
            Shared { dirty, log, .. } if dirty.is_empty() && log.is_sent() => Backlog::None,
            Shared { log, .. } if log.is_awaited => Backlog::Awaited,
            _ => Backlog::Private,
        }
    }

    /// Whether the log has entries that have not been taken.
    pub fn has_unsent(&self) -> bool {
        !self.shared.log.is_sent()
    }

    /// Whether the log is to be sent now.
    pub fn is_urgent(&self) -> bool {
        self.shared.log.is_urgent()
    }

    /// Number of the last entry of the log.
    pub fn logged(&self) -> u64 {
        self.shared.log.last()
    }

    /// Takes the entries of the log that have not been sent.
    pub fn take_log(&mut self) -> Vec<Op> {
        self.shared.log.take()
    }
}
