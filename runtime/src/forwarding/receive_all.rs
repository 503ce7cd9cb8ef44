//! The rest of a receive that waits for all of its bytes, on a socket at home: as in
//! [`image::interrupted_calls::receive_all`], but by calls of the deputy.

use image::interrupted_calls;
use image::interrupted_calls::receive_all::{Source, receives, wanted};

use crate::forwarding::own_calls::POLL;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::forwarding::socket_timeout::{self, option};
use crate::guest::Thread;
use crate::guest_memory::Scratch;

/// Address in the internal call at which the `struct pollfd` appears.
const POLLED: u64 = 0x1000;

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
    let mut number = |name| {
        let value = option(worker, thread, fd, name)?;
        let bytes = value.first_chunk()?;
        Some(i32::from_le_bytes(*bytes))
    };
    let (kind, domain) = (number(libc::SO_TYPE)?, number(libc::SO_DOMAIN)?);
    let mut polled = [0; 8];
    polled[..4].copy_from_slice(&(fd as u32).to_le_bytes());
    let polled = Scratch::new(POLLED, polled);
    worker.internal_call(thread, &POLL, &[POLLED, 1, 0, 0, 0, 0], &polled);
    let events = polled.bytes();
    let events = i16::from_le_bytes([events[6], events[7]]);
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
