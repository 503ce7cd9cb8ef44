//! The rest of a receive that waits for all of its bytes, on a socket at home: as in
//! [`image::interrupted_calls::receive_all`], but by calls of the deputy.

use image::interrupted_calls;
use image::interrupted_calls::receive_all::{Source, receives, wanted};

use crate::forwarding::own_calls::POLL;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::forwarding::socket_timeout::{self, option};
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};

/// Whether a call waits for all of its bytes.
pub(crate) fn waits(thread: &Thread, nr: u32, args: &[u64; 6]) -> bool {
    receives(nr) && wanted(nr, args, &interrupted_calls::memory_of(thread.outer.raw())).is_some()
}

/// Whether the rest of a receive that came back short can be received.
pub(crate) fn goes_on(worker: &mut Worker, thread: &Thread, nr: u32, args: &[u64; 6]) -> bool {
    let source = source(worker, thread, args[0]);
    let read = interrupted_calls::memory_of(thread.outer.raw());
    source.is_some_and(|source| source.goes_on(nr, args, &read))
}

fn source(worker: &mut Worker, thread: &Thread, fd: u64) -> Option<Source> {
    let mut number = |name| Some(option(worker, thread, fd, name)?[0] as i32);
    let (kind, domain) = (number(libc::SO_TYPE)?, number(libc::SO_DOMAIN)?);
    // `struct pollfd`: the descriptor, and then `events` and `revents`.
    let polled = Scratch::new([fd as i32, 0]);
    worker.internal_call(thread, &POLL, &[OWN, 1, 0, 0, 0, 0], &polled);
    let [_events, events]: [i16; 2] = zerocopy::transmute!(polled.into_inner()[1]);
    Some(Source {
        is_stream: kind == libc::SOCK_STREAM,
        is_unix: domain == libc::AF_UNIX,
        has_failed: events & libc::POLLERR != 0,
    })
}

impl Worker {
    /// Receives the rest of a call that began at `began_ns`, within the time limit of its socket.
    pub(crate) fn receive_rest(
        &mut self,
        thread: &Thread,
        row: &syscalls::row::Row,
        args: &[u64; 6],
        (done, began_ns): (u64, u64),
    ) -> Verdict {
        debug_assert!(receives(row.nr));
        let wait = socket_timeout::wait(self, thread, row.nr, args, began_ns);
        let limited = wait.and_then(|wait| socket_timeout::shorten(self, thread, args, &wait));
        let verdict = self.more_pieces(thread, row, args, done);
        if let Some(limited) = &limited {
            socket_timeout::restore(self, thread, limited);
        }
        verdict
    }
}
