//! Follows what forwarded calls do to a table, and accepts the delegations that come with their replies.
//!
//! The threads of a process have calls in flight at the same time, whose order at home is unknown. So what a reply says
//! is accepted only if no call has overlapped with it that could have changed that.

use syscalls::effects::Effect;

use super::fd_table::{FdTable, OpenFile};
use super::writes::Credit;
use super::{Caller, Client, Shared};
use crate::call::{Call, Command};
use crate::messages::{self, Ask, Granted, Locks, Opened};

/// Most descriptors of overlapping calls that are told apart.
const NAMED_MAX: usize = 16;
/// The kernel's results for calls that are to be restarted: they have had no effect.
const RESTARTS: std::ops::RangeInclusive<i64> = -516..=-512;

/// A call that is not answered here.
pub struct Forwarded<'a> {
    /// What it does to descriptors.
    pub effect: Effect,
    /// Those among its arguments.
    pub named: Vec<i32>,
    /// What it is, if it is about files.
    pub call: Option<&'a Call>,
}

/// A call that has [begun](Client::begin).
#[derive(Debug, Clone, Copy)]
pub struct Ticket(u64);

pub(super) struct InFlight {
    ticket: u64,
    effect: Effect,
    named: Vec<i32>,
    /// Those, and their duplicates.
    affected: Vec<i32>,
    /// What it is, if its result says something about descriptors.
    call: Option<Call>,
    pub(super) overlaps: Overlaps,
}

/// What overlapping calls may have changed.
#[derive(Default)]
pub(super) struct Overlaps {
    view: bool,
    descriptors: bool,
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

    /// The host itself has made, replaced or closed `fd`.
    pub(super) fn add_descriptor(&mut self, fd: i32) {
        self.add(Effect::Closes, &[fd]);
    }

    fn has(&self, fd: i32) -> bool {
        self.all_files || self.files.contains(&fd)
    }
}

impl InFlight {
    /// The host itself has closed `fd`.
    pub(super) fn note_closed(&mut self, fd: i32) {
        self.overlaps.descriptors = true;
        if self.affected.contains(&fd) {
            self.overlaps.add_descriptor(fd);
        }
    }

    /// Returns the descriptor that it duplicates, and `FD_CLOEXEC` of the new one.
    fn duplicates(&self) -> Option<(i32, bool)> {
        let Some(Call::Descriptor(from, Command::Dup { cloexec, .. })) = self.call else {
            return None;
        };
        Some((from, cloexec))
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
    fn follow(&mut self, shared: &mut Shared, call: &InFlight, result: Option<i64>) {
        let fd = result
            .and_then(|result| i32::try_from(result).ok())
            .filter(|fd| *fd >= 0);
        let is_bad = result == Some(-i64::from(libc::EBADF));
        self.bad_descriptors = if is_bad {
            self.bad_descriptors.wrapping_add(1)
        } else {
            0
        };
        match (call.effect, result, fd) {
            (_, Some(result), _) if RESTARTS.contains(&result) => {}
            (Effect::Closes, Some(result), _) => {
                for &fd in &call.named {
                    self.meet(fd).is_flushed = result == 0 && !call.overlaps.has(fd);
                    self.detach(shared, fd);
                    self.open.as_mut().map(|open| open.remove(&fd));
                }
            }
            (Effect::Makes, _, Some(fd)) if call.named == [fd, fd] => {}
            (Effect::Makes, _, Some(fd))
                if let Some((from, cloexec)) = call.duplicates()
                    && !call.overlaps.has(from)
                    && !call.overlaps.has(fd) =>
            {
                self.link(shared, from, fd, cloexec);
            }
            (Effect::Opens | Effect::Makes, _, Some(fd)) => {
                self.lose_track(shared, &call.affected);
                self.add(shared, fd).is_private =
                    call.effect == Effect::Opens && !call.overlaps.has(fd);
                self.open.take_if(|_| call.overlaps.has(fd));
            }
            (Effect::Opens | Effect::Makes, Some(_), None) => {}
            (Effect::MakesSome, Some(result), _) if result == -i64::from(libc::EAGAIN) => {}
            (effect, ..) if effect.changes_descriptors() => {
                // What was known of a number may be of a descriptor that is gone.
                match effect {
                    Effect::Replaces => {
                        self.lose_track(shared, &Vec::from_iter(self.descriptors.keys().copied()))
                    }
                    Effect::Makes | Effect::Closes => self.lose_track(shared, &call.affected),
                    _ => {}
                }
                self.open = None;
            }
            (_, Some(result), _) => self.learn(call, result),
            _ => {}
        }
    }

    /// Forgets all about these descriptors.
    fn lose_track(&mut self, shared: &mut Shared, fds: &[i32]) {
        for &fd in fds {
            self.key(fd)
                .into_iter()
                .for_each(|key| self.return_file(shared, key));
            let of = self.meet(fd);
            (of.is_private, of.is_only_writer) = (false, false);
            self.detach(shared, fd);
        }
    }

    /// Records what a `result` shows of a description for all its life.
    fn learn(&mut self, call: &InFlight, result: i64) {
        if let Some(Call::Descriptor(fd, Command::IsTerminal)) = call.call
            && result == -i64::from(libc::ENOTTY)
            && !call.overlaps.has(fd)
        {
            self.meet(fd).is_no_terminal = true;
        }
    }

    /// Returns to home the rights over `fd`, which a forwarded call uses. That `keeps_private` its description, or may share it.
    fn hand_over(&mut self, shared: &mut Shared, fd: i32, keeps_private: bool) {
        if let Some(key) = self.key(fd) {
            self.return_file(shared, key);
            self.descriptors
                .entry(fd)
                .and_modify(|of| of.cloexec = None);
            let of = self.meet(fd);
            (of.is_private, of.is_flushed) = (of.is_private && keeps_private, false);
            of.is_only_writer &= keeps_private;
        }
    }

    /// Accepts the delegation of an open file. Its file may have been recalled meanwhile.
    fn accept(
        &mut self,
        shared: &Shared,
        (fd, cloexec): (i32, Option<bool>),
        granted: messages::OpenFile,
    ) -> Option<()> {
        (granted.credit == 0 || self.ids().is_ok()).then_some(())?;
        let inode = granted
            .inode
            .filter(|id| shared.dentries.get(*id).is_some());
        let credit = (granted.credit > 0).then(|| Credit::new(fd, &granted));
        self.file(fd).is_none().then_some(())?;
        let description = self.meet(fd);
        match granted.kind {
            Opened::Null => {
                description.is_null = true;
                return Some(());
            }
            // Its reader has ended, or it has been duplicated meanwhile.
            Opened::Pipe if inode.is_none() || description.fds != [fd] => return None,
            Opened::Pipe => description.is_only_writer = true,
            Opened::File => description.credit = granted.credit,
        }
        // Without its offset a file that is read and written goes on missing.
        let is_served = granted.offset.is_some() || granted.flags & libc::O_ACCMODE != libc::O_RDWR;
        if is_served && (inode.is_some() || credit.is_some()) {
            description.misses = 0;
        }
        let file = OpenFile {
            flags: granted.flags,
            kind: granted.kind,
            inode,
            offset: granted.offset,
            offset_at_home: Some(granted.offset.unwrap_or(0)),
            credit,
            ..OpenFile::default()
        };
        self.install(fd, file, cloexec);
        Some(())
    }
}

impl Client {
    /// Prepares a table for a call that is not answered here, and that is going to `ask` for this.
    pub fn begin(
        &mut self,
        caller: &Caller,
        Forwarded {
            effect,
            named,
            call,
        }: Forwarded<'_>,
        ask: &Ask,
    ) -> Ticket {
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
        table.note_isolation(caller);
        if ask.updates || caller.isolation.if_private().is_none() {
            shared.log.know_all(table.pid);
        }
        if matches!(call, Some(Call::OpenAtHome { .. } | Call::Write { .. }))
            || call.is_none() && matches!(effect, Effect::Opens | Effect::Transfers)
        {
            table.report_observations(shared);
        }
        if effect.shares_all() {
            table.return_files(shared, |_| true);
            for of in table.descriptions.values_mut() {
                (of.is_private, of.is_only_writer) = (false, false);
            }
        } else if effect.changes_view() {
            table.return_files(shared, |file| file.credit.is_some());
        }
        let keeps_private = matches!(effect, Effect::Transfers | Effect::Closes)
            || matches!(call, Some(Call::Descriptor(_, Command::Dup { .. })));
        for &fd in named.iter().filter(|_| effect != Effect::Inspects) {
            table.hand_over(shared, fd, keeps_private);
        }
        let duplicates = named.iter().flat_map(|fd| {
            table
                .description(*fd)
                .map_or(std::slice::from_ref(fd), |of| &of.fds)
        });
        let affected = Vec::from_iter(duplicates.copied());
        if effect == Effect::Locks {
            table.locks = Locks::Any;
        }
        table.view.take_if(|_| effect.changes_view());
        let mut overlaps = Overlaps::default();
        for other in &mut table.in_flight {
            overlaps.add(other.effect, &other.affected);
            other.overlaps.add(effect, &affected);
        }
        table.last_ticket += 1;
        let ticket = table.last_ticket;
        table.in_flight.push(InFlight {
            ticket,
            effect,
            named,
            affected,
            call: call
                .filter(|call| matches!(call, Call::Descriptor(..)))
                .cloned(),
            overlaps,
        });
        Ticket(ticket)
    }

    /// Ends such a call. `reply`: what it has asked for and been granted, and whether that is from its last request.
    /// Returns whether a [pending](Client::is_pending) lookup has ended.
    pub fn end(
        &mut self,
        caller: &Caller,
        ticket: Ticket,
        result: Option<i64>,
        reply: Option<(Ask, Granted, bool)>,
    ) -> bool {
        let shared = &mut self.shared;
        let mut unused = reply
            .as_ref()
            .and_then(|(_, granted, _)| granted.file.as_ref()?.inode);
        if let Some(table) = self.tables.get_mut(&caller.table)
            && let Some(at) = table.in_flight.iter().position(|of| of.ticket == ticket.0)
        {
            let call = table.in_flight.swap_remove(at);
            table.follow(shared, &call, result);
            // A read or a write that is not answered here has been at home.
            let is_caught_up = call.effect == Effect::Transfers && result >= Some(0);
            table
                .duplicated_after
                .take_if(|after| is_caught_up && *after < call.ticket);
            if let Some((ask, granted, true)) = reply.filter(|_| shared.options.is_on) {
                table.seen = table.seen.max(granted.seen);
                if granted.view.is_some() && !call.overlaps.view {
                    table.view = granted.view;
                }
                table.set_descriptors(granted.descriptors.filter(|_| !call.overlaps.descriptors));
                if let (Some(asked), Some(file)) = (ask.file, granted.file)
                    && let Some(fd) = asked.fd.or_else(|| i32::try_from(result?).ok())
                    && !call.overlaps.has(fd)
                    // The descriptor may have been shared between the question and the call.
                    && table.description(fd).is_some_and(|of| of.is_as_asked(&asked))
                    && table.accept(shared, (fd, asked.cloexec), file).is_some()
                {
                    unused = None;
                }
            }
        }
        unused.into_iter().for_each(|id| shared.release(id));
        shared.pending.end(caller.table)
    }
}
