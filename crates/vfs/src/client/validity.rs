//! When a delegation may be used whose file other machines can change without notice.
//!
//! Home must have revalidated it within its term, and since the process was last *informed*: since it could have learned that
//! another machine has closed a file. That keeps close-to-open consistency, and causality.

use std::time::Duration;

use super::fd_table::FdTable;
use super::{Caller, Client, Isolation, Shared};
use crate::call::{Call, Command};
use crate::messages::{DelegationId, Op};
use crate::path::{self, Unresolved};

impl FdTable {
    /// Counts a signal as information, and so a process's first call. With shared memory, so does what has informed any guest.
    pub(super) fn note_signals(&mut self, shared: &Shared, caller: &Caller) {
        if let Isolation::SharedHere(_) = caller.isolation {
            self.informed_at = self.informed_at.max(shared.informed_at);
        }
        let heard = caller.isolation.heard();
        if std::mem::replace(&mut self.heard, heard) != heard || heard.is_none() {
            self.informed_at = self.informed_at.max(caller.now);
        }
    }

    fn accepts(
        &self,
        shared: &Shared,
        caller: &Caller,
        stamp: Option<Duration>,
        term: Duration,
    ) -> bool {
        let is_timely =
            |stamp| stamp >= self.informed_at && caller.now.saturating_sub(stamp) < term;
        caller.isolation.heard().is_some()
            && stamp > shared.dentries.outdated
            && stamp.is_some_and(is_timely)
    }

    pub(super) fn may_use(&self, shared: &Shared, caller: &Caller, id: DelegationId) -> bool {
        let validity = shared.dentries.validity(id);
        validity.is_none_or(|(stamp, term)| self.accepts(shared, caller, stamp, term))
    }

    /// Whether `call` reads a delegated open file that may have changed.
    pub(super) fn is_stale(&mut self, shared: &Shared, caller: &Caller, call: &Call) -> bool {
        let (Call::Read { fd, .. }
        | Call::Descriptor(fd, Command::Attrs(_) | Command::List(_) | Command::Seek { .. })) =
            *call
        else {
            return false;
        };
        let id = self.file(fd).and_then(|file| file.inode);
        id.is_some_and(|id| !self.may_use(shared, caller, id))
    }

    /// Logs a new stamp, unless what home validates under the last one will serve this process for a while.
    pub(super) fn stamp(&self, shared: &mut Shared, caller: &Caller) {
        if let Some(term) = shared.dentries.shortest_term
            && caller.isolation.heard().is_some()
            && !self.accepts(shared, caller, shared.dentries.stamp, term / 2)
        {
            shared.dentries.stamp = shared.dentries.stamp.max(Some(caller.now));
            shared.log.push(Op::Stamp(caller.now));
        }
    }

    /// Whether the delegations know what home has answered to `call`, so that it has not changed lately.
    fn knows(&mut self, shared: &Shared, caller: &Caller, call: &Call) -> Option<()> {
        let Call::Lookup {
            base,
            path,
            follows,
            ..
        } = call
        else {
            return None;
        };
        let start = self.start(shared, *base, path).ok()?;
        let resolved = path::resolve(&start, path, *follows, |at| {
            let (component, _, id) = shared.dentries.component(at)?;
            self.may_use(shared, caller, id).then_some(component)
        });
        match resolved {
            Ok(at) => shared.dentries.at(&at)?.1.attrs.map(drop),
            Err(Unresolved::Errno(_)) => Some(()),
            Err(Unresolved::Unknown(_)) => None,
        }
    }
}

impl Client {
    /// Records that a process has got a result from elsewhere than this client, for `call` if that is about files.
    pub fn inform(&mut self, caller: &Caller, call: Option<&Call>) {
        let (table, shared) = (self.tables.get_mut(&caller.table), &mut self.shared);
        let call = call.filter(|_| shared.dentries.shortest_term.is_some());
        if let Some(table) = table {
            if call.is_some_and(|call| table.knows(shared, caller, call).is_some()) {
                return;
            }
            table.informed_at = table.informed_at.max(caller.now);
        }
        shared.informed_at = shared.informed_at.max(caller.now);
    }
}
