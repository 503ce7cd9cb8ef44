//! Follows what forwarded calls do to a table, and accepts the delegations that come with their replies.
//!
//! The threads of a process have calls in flight at the same time, whose order at home is unknown. So what a reply says
//! is accepted only if no call has overlapped with it that could have changed that.

use syscalls::effects::Effect;

use super::fd_table::{FdTable, OpenFile, Remote};
use super::writes::{Credit, Stream};
use super::{Caller, Client, Shared, TableId};
use crate::messages::{self, Ask, Granted};

/// Most descriptors of overlapping calls that are told apart.
const NAMED_MAX: usize = 16;
/// The kernel's results for calls that are to be restarted: they have had no effect.
const RESTARTS: std::ops::RangeInclusive<i64> = -516..=-512;

/// A call that has [begun](Client::begin).
#[derive(Debug, Clone, Copy)]
pub struct Ticket(u64);

pub(super) struct InFlight {
    ticket: u64,
    effect: Effect,
    named: Vec<i32>,
    /// The ends of the pipe that it has made.
    pipe: Option<[i32; 2]>,
    pub(super) overlaps: Overlaps,
}

/// What overlapping calls may have changed.
#[derive(Default)]
pub(super) struct Overlaps {
    view: bool,
    pub(super) descriptors: bool,
    all_files: bool,
    files: Vec<i32>,
}

impl Overlaps {
    fn add(&mut self, effect: Effect, named: &[i32]) {
        self.view |= effect.changes_view();
        self.descriptors |= effect.changes_descriptors();
        self.all_files |= effect.shares_all() || self.files.len() > NAMED_MAX;
        if effect != Effect::Inspects && !self.all_files {
            self.files.extend(named);
        }
    }

    fn has(&self, fd: i32) -> bool {
        self.all_files || self.files.contains(&fd)
    }
}

impl FdTable {
    /// Whether a call in flight may change which descriptors are open.
    pub(super) fn is_changing(&self) -> bool {
        self.in_flight
            .iter()
            .any(|call| call.effect.changes_descriptors())
    }

    /// Applies the effect of a call. Without a `result` its outcome is unknown.
    fn follow(&mut self, call: &InFlight, result: Option<i64>) {
        let fd = result
            .and_then(|result| i32::try_from(result).ok())
            .filter(|fd| *fd >= 0);
        let is_bad = result == Some(-i64::from(libc::EBADF));
        self.bad_descriptors = if is_bad {
            self.bad_descriptors.wrapping_add(1)
        } else {
            0
        };
        let has_opened = call.effect == Effect::Opens && fd.is_some();
        self.unused_opens = self.unused_opens.saturating_add(has_opened.into());
        match (call.effect, result, fd) {
            (_, Some(result), _) if RESTARTS.contains(&result) => {}
            (Effect::Closes, Some(_), _) => {
                for fd in &call.named {
                    self.remote.remove(fd);
                    self.open.as_mut().map(|open| open.remove(fd));
                }
            }
            (Effect::Opens | Effect::Makes, _, Some(fd)) => {
                let is_private = call.effect == Effect::Opens && !call.overlaps.has(fd);
                self.remote.insert(
                    fd,
                    Remote {
                        is_private,
                        ..Remote::default()
                    },
                );
                self.open.take_if(|_| call.overlaps.has(fd));
                self.open.as_mut().map(|open| open.insert(fd));
            }
            (Effect::Opens | Effect::Makes, Some(_), None) => {}
            (Effect::MakesSome, Some(result), _) if result == -i64::from(libc::EAGAIN) => {}
            (Effect::MakesSome, Some(0), _)
                if let Some(ends) = call.pipe
                    && !call.overlaps.descriptors =>
            {
                for fd in ends {
                    self.remote.insert(
                        fd,
                        Remote {
                            is_pipe: true,
                            ..Remote::default()
                        },
                    );
                    self.open.as_mut().map(|open| open.insert(fd));
                }
            }
            (effect, ..) if effect.changes_descriptors() => {
                // What was known of a number may be of a descriptor that is gone.
                self.remote.retain(|_, _| effect != Effect::Replaces);
                self.open = None;
            }
            _ => {}
        }
    }

    /// Accepts the delegation of an open file. Its file may have been recalled meanwhile.
    fn accept(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        (fd, is_private, cloexec): (i32, bool, Option<bool>),
        granted: &messages::OpenFile,
    ) -> Option<()> {
        (granted.credit == 0 || self.ids().is_ok()).then_some(())?;
        if granted.is_stream {
            self.stream = Some(Stream::new(fd, granted.credit, caller));
            return Some(());
        }
        let inode = granted
            .inode
            .filter(|id| shared.dentries.get(*id).is_some());
        let credit = (granted.credit > 0).then(|| Credit::new(granted.credit, granted.offset));
        (!self.slots.contains_key(&fd)).then_some(())?;
        let file = OpenFile {
            flags: granted.flags,
            inode,
            offset: granted.offset,
            offset_at_home: granted.offset.unwrap_or(0),
            is_private,
            written: (inode.is_some() && credit.is_some()).then(Vec::new),
            credit,
            ..OpenFile::default()
        };
        if file.inode.is_some() || file.credit.is_some() {
            self.remote.entry(fd).or_default().misses = 0;
        }
        self.install(fd, file, cloexec, true);
        Some(())
    }
}

impl Client {
    /// Prepares a table for a call with this `effect`, which has the `named` descriptors among its arguments and is not
    /// answered here.
    pub fn begin(&mut self, caller: &Caller, effect: Effect, named: Vec<i32>) -> Ticket {
        match effect {
            Effect::HidesView => self.turn_off(),
            Effect::SetsLimit => {
                self.revoke_credit();
                self.tables.values_mut().for_each(|table| table.open = None);
            }
            _ => {}
        }
        let (Some(table), shared) = (self.tables.get_mut(&caller.table), &mut self.shared) else {
            return Ticket(0);
        };
        if effect.shares_all() {
            table.return_files(shared, |_| true);
            table
                .remote
                .values_mut()
                .for_each(|remote| remote.is_private = false);
        } else if effect.changes_view() {
            table.return_files(shared, |file| file.credit.is_some());
        }
        for &fd in named.iter().filter(|_| effect != Effect::Inspects) {
            table.return_descriptor(shared, fd);
            if let Some(remote) = table.remote.get_mut(&fd) {
                remote.is_private &= effect == Effect::Transfers;
            }
        }
        table.has_locks |= effect == Effect::Locks;
        table.view.take_if(|_| effect.changes_view());
        let mut overlaps = Overlaps::default();
        for other in &mut table.in_flight {
            overlaps.add(other.effect, &other.named);
            other.overlaps.add(effect, &named);
        }
        table.last_ticket += 1;
        let ticket = table.last_ticket;
        table.in_flight.push(InFlight {
            ticket,
            effect,
            named,
            pipe: None,
            overlaps,
        });
        Ticket(ticket)
    }

    /// Records the descriptors that such a call has written, which was pipe(2).
    pub fn made_pipe(&mut self, table: TableId, ticket: Ticket, ends: [i32; 2]) {
        let mut all = self
            .tables
            .get_mut(&table)
            .into_iter()
            .flat_map(|table| &mut table.in_flight);
        if let Some(call) = all.find(|call| call.ticket == ticket.0) {
            call.pipe = Some(ends);
        }
    }

    /// Ends such a call. `reply`: what it has asked for and been granted, and whether that is from its last request.
    pub fn end(
        &mut self,
        caller: &Caller,
        ticket: Ticket,
        result: Option<i64>,
        reply: Option<(Ask, Granted, bool)>,
    ) {
        let shared = &mut self.shared;
        let mut unused = reply
            .as_ref()
            .and_then(|(_, granted, _)| granted.file.as_ref()?.inode);
        if let Some(table) = self.tables.get_mut(&caller.table)
            && let Some(at) = table
                .in_flight
                .iter()
                .position(|call| call.ticket == ticket.0)
        {
            let call = table.in_flight.swap_remove(at);
            table.follow(&call, result);
            if let Some((ask, granted, true)) = reply.filter(|_| self.options.is_on) {
                table.seen = table.seen.max(granted.seen);
                if granted.view.is_some() && !call.overlaps.view {
                    table.view = granted.view;
                }
                table.set_sample(caller, granted.sample);
                table.set_descriptors(granted.descriptors.filter(|_| !call.overlaps.descriptors));
                if let (Some(asked), Some(file)) = (ask.file, &granted.file)
                    && let Some(fd) = asked.fd.or_else(|| i32::try_from(result?).ok())
                    && !call.overlaps.has(fd)
                {
                    let is_private = table
                        .remote
                        .get(&fd)
                        .is_some_and(|remote| remote.is_private);
                    // The descriptor may have been shared between the question and the call.
                    if (is_private || !asked.is_private)
                        && table
                            .accept(shared, caller, (fd, is_private, asked.cloexec), file)
                            .is_some()
                    {
                        unused = None;
                    }
                }
            }
        }
        unused.into_iter().for_each(|id| shared.release(id));
    }
}
