//! The rest of a wait on a socket that has a timeout, at home: as in
//! [`image::interrupted_calls::socket_timeout`], but by calls of the deputy.

use std::time::Duration;

use image::interrupted_calls::socket_timeout::{Direction, as_limit};
use image::interrupted_calls::{self, Rest, Unfinished};

use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::SET_OPTION;

/// Bytes of a `struct timeval`.
const VALUE_BYTES: u64 = 16;

/// A socket whose timeout has been set to the rest of a wait, until [`restore`].
pub(crate) struct Limited {
    fd: u64,
    direction: Direction,
    own: Duration,
}

/// Returns the socket of a call with the timeout that it has, if it has one.
fn limit(worker: &mut Worker, thread: &Thread, nr: u32, args: &[u64; 6]) -> Option<Limited> {
    Direction::of_sockets(nr, args).find_map(|(fd, direction)| {
        let own = timeout(worker, thread, fd, direction)?;
        Some(Limited { fd, direction, own })
    })
}

fn timeout(
    worker: &mut Worker,
    thread: &Thread,
    fd: u64,
    direction: Direction,
) -> Option<Duration> {
    let [seconds, micros] = worker.socket_option(thread, fd, direction.option())?;
    let limit = Duration::new(seconds, (micros as u32).checked_mul(1000)?);
    (!limit.is_zero()).then_some(limit)
}

fn set(worker: &mut Worker, thread: &Thread, fd: u64, direction: Direction, limit: Duration) {
    let memory = Scratch::new([limit.as_secs(), limit.subsec_micros().into()]);
    let (level, option) = (libc::SOL_SOCKET as u64, direction.option() as u64);
    let args = [fd, level, option, OWN, VALUE_BYTES, 0];
    // Ignore the error: another thread has closed the socket.
    worker.internal_call(thread, &SET_OPTION, &args, &memory);
}

/// Returns the wait of a call on a socket that began at `since_ns`, if it has a timeout.
pub(crate) fn wait(
    worker: &mut Worker,
    thread: &Thread,
    nr: u32,
    args: &[u64; 6],
    since_ns: u64,
) -> Option<Unfinished> {
    interrupted_calls::of_socket(nr, limit(worker, thread, nr, args)?.own, since_ns)
}

/// Sets the timeout of a call's socket to the rest of the wait.
pub(crate) fn limit_to_rest(
    worker: &mut Worker,
    thread: &Thread,
    args: &[u64; 6],
    unfinished: &Unfinished,
) -> Option<Limited> {
    let Rest::Until(deadline_ns) = unfinished.rest else {
        return None;
    };
    if interrupted_calls::says_how_long(unfinished.nr, args) {
        return None;
    }
    let limited = limit(worker, thread, unfinished.nr, args)?;
    let left = Duration::from_nanos(deadline_ns.saturating_sub(interrupted_calls::now_ns()));
    set(
        worker,
        thread,
        limited.fd,
        limited.direction,
        as_limit(left),
    );
    Some(limited)
}

/// The call is over: sets the socket's own timeout again.
pub(crate) fn restore(worker: &mut Worker, thread: &Thread, limited: &Limited) {
    set(worker, thread, limited.fd, limited.direction, limited.own);
}
