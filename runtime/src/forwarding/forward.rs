//! Forwards a guest's call: the round trip ([`remote_call`](super::remote_call)), the rest of a call that was interrupted
//! by nothing that the guest sees, and further pieces of a large read or write.

use image::interrupted_calls;
use protocol::Kind;
use sys::errno::{ERESTARTNOHAND, ERESTARTNOINTR, RESTARTS};
use sys::thread::lock;
use syscalls::memory::GuestMemory;
use syscalls::row::Row;
use syscalls::wire::CALL_BYTES_MAX;
use syscalls::{Pieces, pieces};

use crate::forwarding::own_calls::SEEK;
use crate::forwarding::receive_all;
use crate::forwarding::remote_call::{REPEAT, Verdict, Worker};
use crate::forwarding::socket_timeout;
use crate::forwarding::terminal_signals;
use crate::guest::{TemporaryMask, Thread};
use crate::signals;

/// A call that is to be repeated.
struct Repeated<'a> {
    kind: Kind,
    row: &'a Row,
    args: &'a [u64; 6],
    temporary: Option<TemporaryMask>,
    began_ns: u64,
}

impl Worker {
    /// Forwards a call as the table describes it.
    pub(crate) fn forward(&mut self, thread: &Thread, row: &Row, args: &[u64; 6]) -> Verdict {
        let forward = |worker: &mut Worker| worker.forward_in_pieces(thread, row, args);
        let verdict = self.keep_whole(thread, (row, args), forward);
        if let Verdict::Answer(result) = verdict {
            self.learn_pipe(thread, row, args, result);
        }
        verdict
    }

    /// Forwards a call in pieces if it is a large read or write.
    fn forward_in_pieces(&mut self, thread: &Thread, row: &Row, args: &[u64; 6]) -> Verdict {
        let memory = thread.memory();
        let read = interrupted_calls::memory_of(thread.outer.raw());
        let waits_for_all = receive_all::waits(thread, row.nr, args);
        let began_ns = match waits_for_all {
            true => interrupted_calls::now_ns(),
            false => 0,
        };
        let first = self.forward_once(thread, Kind::Call, row, args, &memory, None);
        let Verdict::Answer(bytes) = first else {
            return first;
        };
        let full = self.call.was_cut() && bytes.max(0) as usize >= CALL_BYTES_MAX;
        if waits_for_all {
            let is_short = interrupted_calls::of_transfer(row.nr, args, bytes, &read).is_some();
            return match is_short && self.may_continue(thread) {
                true => self.receive_rest(thread, row, args, (bytes as u64, began_ns)),
                false => first,
            };
        }
        if full && pieces(row.nr) != Pieces::None {
            return self.more_pieces(thread, row, args, bytes as u64);
        }
        let short = pieces(row.nr) == Pieces::Write
            && interrupted_calls::of_transfer(row.nr, args, bytes, &read).is_some();
        if short && self.continues_write(thread, args) {
            return self.more_pieces(thread, row, args, bytes as u64);
        }
        first
    }

    /// Forwards a call whose pointers refer to `memory`; `temporary` is the signal mask in force
    /// while it waits.
    pub(crate) fn forward_once(
        &mut self,
        thread: &Thread,
        kind: Kind,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
        temporary: Option<TemporaryMask>,
    ) -> Verdict {
        if let Err(verdict) = self.marshal(thread, row, args, memory) {
            return verdict;
        }
        let began_ns = interrupted_calls::now_ns();
        self.has_waited = false;
        let mut verdict = self.round_trip(thread, kind, memory, temporary, true);
        if let Verdict::Answer(REPEAT) = verdict {
            let call = Repeated {
                kind,
                row,
                args,
                temporary,
                began_ns,
            };
            verdict = self.repeat(thread, memory, &call);
        }
        match verdict {
            // The call has begun, so a handler that runs before it is repeated ends it.
            Verdict::Answer(ERESTARTNOINTR) if self.has_waited => Verdict::Answer(ERESTARTNOHAND),
            verdict => verdict,
        }
    }

    /// Repeats a call that was interrupted by nothing that the guest sees. If it waits for a time,
    /// it waits for the rest of it.
    fn repeat(
        &mut self,
        thread: &Thread,
        memory: &dyn GuestMemory,
        call: &Repeated<'_>,
    ) -> Verdict {
        let (row, args) = (call.row, call.args);
        let wait = interrupted_calls::of_call(thread.outer.raw(), row.nr, args, call.began_ns)
            .or_else(|| socket_timeout::wait(self, thread, row.nr, args, call.began_ns));
        let read = interrupted_calls::memory_of(thread.outer.raw());
        let mut limited = None;
        let mut blocks_terminal = false;
        let verdict = loop {
            if !blocks_terminal && lock(&thread.state).minds_terminal {
                blocks_terminal = true;
                terminal_signals::mask(self, thread, libc::SIG_BLOCK);
            }
            let mut rest = *args;
            if let Some(wait) = &wait {
                let now_limited = socket_timeout::shorten(self, thread, args, wait);
                limited = limited.or(now_limited);
                let stack = interrupted_calls::stack_pointer(thread.outer.raw()).unwrap_or(0);
                let now_ns = interrupted_calls::now_ns();
                let shortened = interrupted_calls::shorten(wait, args, stack, now_ns, &read);
                if let Some(shortened) = shortened.filter(|rest| rest.put(thread.outer.raw())) {
                    rest = shortened.args;
                }
            }
            if self.call.marshal(row, &rest, memory).is_err() {
                // Another thread has unmapped the memory meanwhile.
                break Verdict::error(libc::EFAULT);
            }
            match self.round_trip(thread, call.kind, memory, call.temporary, true) {
                Verdict::Answer(REPEAT) => {}
                Verdict::Answer(result) => {
                    break Verdict::Answer(interrupted_calls::after_wait(row.nr, result));
                }
                verdict => break verdict,
            }
        };
        if let Some(limited) = &limited {
            socket_timeout::restore(self, thread, limited);
        }
        if blocks_terminal {
            terminal_signals::mask(self, thread, libc::SIG_UNBLOCK);
        }
        verdict
    }

    /// Makes the rest of a call of which `done` bytes are complete. A read continues only where the
    /// kernel would not have returned early: on files with a position, and if it waits for all.
    pub(crate) fn more_pieces(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        mut done: u64,
    ) -> Verdict {
        let memory = thread.memory();
        let waits_for_all = receive_all::waits(thread, row.nr, args);
        if waits_for_all {
            if !receive_all::goes_on(self, thread, row.nr, args) {
                return Verdict::Answer(done as i64);
            }
        } else if pieces(row.nr) == Pieces::Read {
            match self.position(thread, args) {
                Verdict::Answer(position) if position >= 0 => {}
                Verdict::Answer(_) => return Verdict::Answer(done as i64),
                other => return other,
            }
        }
        // Files with a position never wait: nothing interrupts the rest.
        let mut waits = waits_for_all
            || pieces(row.nr) == Pieces::Write
                && !matches!(i64::from(row.nr), libc::SYS_pwrite64 | libc::SYS_pwritev);
        loop {
            if self.call.marshal_rest(row, args, &memory, done).is_err() {
                return Verdict::Answer(done as i64);
            }
            let cut = self.call.was_cut();
            signals::check_again(thread);
            let Verdict::Answer(bytes) = self.round_trip(thread, Kind::Call, &memory, None, waits)
            else {
                return Verdict::Gone;
            };
            if bytes == REPEAT {
                continue;
            }
            if waits
                && RESTARTS.contains(&bytes)
                && matches!(self.position(thread, args), Verdict::Answer(0..))
            {
                waits = false;
                continue;
            }
            if bytes <= 0 {
                return Verdict::Answer(done as i64);
            }
            done += bytes as u64;
            let read = interrupted_calls::memory_of(thread.outer.raw());
            let short = interrupted_calls::of_transfer(row.nr, args, done as i64, &read).is_some();
            let full = cut && bytes as usize >= CALL_BYTES_MAX;
            let goes_on = match (short, waits_for_all) {
                _ if full => true,
                (false, _) => false,
                (true, false) => self.continues_write(thread, args),
                (true, true) => {
                    self.may_continue(thread) && receive_all::goes_on(self, thread, row.nr, args)
                }
            };
            if goes_on {
                continue;
            }
            return Verdict::Answer(done as i64);
        }
    }

    /// Whether a write that came back short continues: home may have been stopped for something
    /// that the guest does not see. If there was no room, the rest fails. A write to a file with a
    /// position is never interrupted: it ended at the end of the disk or at a limit, which the next
    /// write must find.
    fn continues_write(&mut self, thread: &Thread, args: &[u64; 6]) -> bool {
        self.may_continue(thread)
            && matches!(self.position(thread, args), Verdict::Answer(errno) if errno < 0)
    }

    /// Position of the descriptor that is a call's first argument, or the errno of a descriptor
    /// without one.
    pub(crate) fn position(&mut self, thread: &Thread, args: &[u64; 6]) -> Verdict {
        let args = [args[0], 0, libc::SEEK_CUR as u64, 0, 0, 0];
        self.internal_call(thread, &SEEK, &args, &thread.memory())
    }

    /// Whether neither a migration nor a signal ends a call that has come back early.
    pub(crate) fn may_continue(&self, thread: &Thread) -> bool {
        !thread.process.is_leaving() && !signals::is_due(thread, None)
    }
}
