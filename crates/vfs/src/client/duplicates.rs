//! dup(2) and close(2). The host makes them where they cannot fail.

use super::Shared;
use super::fd_table::FdTable;
use crate::call::Target;
use crate::messages::{DeputyCall, Locks};

impl DeputyCall {
    fn names(&self, named: i32) -> bool {
        use DeputyCall::*;
        match *self {
            Dup { from, fd, .. } | Replace { from, fd, .. } => [from, fd].contains(&named),
            Open { fd, .. } | Close(fd) | Seek { fd, .. } | SetCloexec { fd, .. } => fd == named,
        }
    }
}

impl FdTable {
    /// Whether `fd` reads a file, and its close has no effect on a lock or on another process.
    fn is_private_input(&self, fd: i32) -> bool {
        self.locks != Locks::Any
            && self
                .description(fd)
                .is_some_and(|of| of.is_private && of.is_input)
    }

    /// Whether a duplicate keeps the description of `fd` open, and neither a lock nor write credit ends with `fd`.
    fn is_redundant(&mut self, shared: &Shared, fd: i32) -> bool {
        let credit = self.file(fd).and_then(|file| file.credit.as_ref());
        credit.is_none_or(|credit| credit.fd != fd)
            && shared.options.may_expose
            && self.locks == Locks::None
            && !self.is_changing()
            && self.description(fd).is_some_and(|of| of.fds.len() > 1)
    }

    /// Duplicates descriptor `from`, and returns the new one.
    pub(super) fn duplicate(
        &mut self,
        shared: &mut Shared,
        from: i32,
        target: Target,
        cloexec: bool,
    ) -> Option<i32> {
        let fd = match target {
            Target::From(lowest) => self.first_free(lowest)?,
            Target::Exactly(fd) => Some(fd).filter(|fd| *fd != from && *fd < self.limit)?,
        };
        let is_replaced = self
            .stable()
            .filter(|open| open.contains(&from))?
            .contains(&fd);
        let is_undoable = !is_replaced && self.is_private_input(from);
        let is_harmless =
            !is_replaced || self.is_private_input(fd) || self.is_redundant(shared, fd);
        (is_harmless && self.may_defer() && (is_undoable || shared.options.may_expose))
            .then_some(())?;
        self.end_pipe_credit(shared, from);
        if !is_undoable {
            self.duplicated_after = Some(self.last_ticket);
        }
        let is_taken_at_home = is_replaced && self.remove(shared, fd);
        if is_taken_at_home {
            // In one step: another thread's call must not find the number closed.
            self.open_at_home();
            self.pending.push(DeputyCall::Replace { from, fd, cloexec });
        } else if self.is_at_home(from) {
            self.pending.push(DeputyCall::Dup { from, fd, cloexec });
        }
        self.link(shared, from, fd, cloexec);
        self.in_flight
            .iter_mut()
            .for_each(|call| call.overlaps.add_descriptor(fd));
        Some(fd)
    }

    /// Records that `fd` has become a duplicate of `from`.
    pub(super) fn link(&mut self, shared: &mut Shared, from: i32, fd: i32, cloexec: bool) {
        self.detach(shared, fd);
        self.meet(from);
        self.key(from)
            .into_iter()
            .for_each(|key| self.attach(fd, key, Some(cloexec)));
        self.open.as_mut().map(|open| open.insert(fd));
    }

    /// Closes a descriptor, unless that may fail, or others can notice it.
    pub(super) fn close(&mut self, shared: &mut Shared, fd: i32) -> Option<()> {
        let cannot_fail = self.description(fd)?.is_flushed || self.file(fd).is_some();
        (self.is_private_input(fd) || cannot_fail && self.is_redundant(shared, fd)).then_some(())?;
        let is_unused = self.is_at_home(fd) && self.file(fd).is_some_and(|file| !file.is_used);
        self.unused_opens = self.unused_opens.saturating_add(is_unused.into());
        if self.remove(shared, fd) {
            self.pending.push(DeputyCall::Close(fd));
        }
        Some(())
    }

    /// Takes `fd` out of the table, with the pending call that would make it. Returns whether the deputy has that number.
    fn remove(&mut self, shared: &mut Shared, fd: i32) -> bool {
        let mut is_at_home = self.is_at_home(fd);
        if is_at_home
            && let Some(last) = self.pending.iter().rposition(|call| call.names(fd))
            && let DeputyCall::Dup { fd: made, .. } | DeputyCall::Replace { fd: made, .. } =
                self.pending[last]
            && made == fd
        {
            is_at_home = matches!(self.pending.remove(last), DeputyCall::Replace { .. });
        }
        self.detach(shared, fd);
        self.open.as_mut().map(|open| open.remove(&fd));
        self.in_flight
            .iter_mut()
            .for_each(|call| call.note_closed(fd));
        is_at_home
    }
}
