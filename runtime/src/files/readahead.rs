//! Files that are read ahead: reads are answered from content that home has sent in advance.
//!
//! A thread that reads a file from front to end asks home to continue sending
//! (`protocol::messages::readahead`). Home sends while the host has a lease on the content, which
//! ends before any guest can learn of a change. What the guest reads here moves the position of the descriptor at home,
//! without waiting:
//!
//! * The reader's next call uses the same lane, so home executes it after the move.
//! * A call of another thread of the process says how many messages home must have received before
//!   ([`Link::put_in_order`](crate::forwarding::client::Link::put_in_order)).
//! * Other processes see the position late, by at most twice
//!   [`flush_interval`](crate::files::debt::flush_interval).
//!
//! Only descriptors with a private position are read ahead: those that the process has opened
//! on this host, or that nobody else had when it came, until it forks, duplicates them or sends messages that might carry them. A stream ends
//! with the first call that might move the position in another way.

mod invalidation;
mod pattern;
pub(crate) mod reader;
pub(crate) mod streams;
mod window;

use std::sync::Arc;

use sys::thread::lock;
use syscalls::row::Row;
use syscalls::wire::{CALL_BYTES_MAX, USER_END};

use crate::forwarding::client::Link;
use crate::guest::Thread;

pub(crate) use invalidation::{CallEffects, after_birth, before_birth, before_leaving};
pub(crate) use reader::Begun;
use reader::Read;
use streams::{ReadBy, Streams};

/// A read of so many bytes is worth a stream by itself: it would otherwise be cut into pieces.
const AT_ONCE_BYTES: u64 = CALL_BYTES_MAX as u64 + 1;
/// Most bytes of one read(2), as the kernel cuts it.
const READ_BYTES_MAX: u64 = 0x7fff_f000;

/// Answers a read from content that is here; `None`: home must.
pub(crate) fn read(
    streams: &Arc<Streams>,
    thread: &Thread,
    row: &Row,
    args: &[u64; 6],
) -> Option<Begun> {
    if i64::from(row.nr) != libc::SYS_read {
        return None;
    }
    let (fd, at, bytes) = (args[0] as i32, args[1], args[2]);
    let is_large = bytes >= AT_ONCE_BYTES && streams.is_on();
    if !is_large && !thread.process.ahead.has_streams()
        || bytes == 0
        || bytes > READ_BYTES_MAX
        || at.checked_add(bytes)? > USER_END
    {
        return None;
    }
    let mut link = lock(&thread.link);
    let link = link.as_mut()?;
    if is_large && !link.reader.is_reading() {
        start(streams, link, thread, fd);
    }
    let wanted = Read {
        fd,
        at,
        bytes,
        memory: &thread.memory(),
        await_signals: &|number| thread.process.await_signals(number),
    };
    let begun = link.reader.read(&mut link.receiver, &wanted);
    if begun.is_some() && !thread.process.ahead.is_alone() {
        // The content may be newer than the prefetched answers of another thread.
        thread.process.next_step();
    }
    let stalled = std::mem::take(&mut link.reader.stalled);
    link.stopwatch.has_read(fd, stalled, &link.sender);
    begun
}

/// Learns from a forwarded call, which has returned `result`, whether it has opened a file or reads
/// one from front to end.
pub(crate) fn learn(
    streams: &Arc<Streams>,
    effects: &CallEffects,
    thread: &Thread,
    row: &Row,
    args: &[u64; 6],
    result: i64,
) {
    if result < 0 {
        return;
    }
    if invalidation::opens(row) {
        let fd = result as i32;
        effects.opened(&thread.process.ahead, fd);
        if let Some(link) = lock(&thread.link).as_mut() {
            link.reader.begins_anew(fd);
        }
    } else if i64::from(row.nr) == libc::SYS_read && streams.is_on() {
        let mut link = lock(&thread.link);
        let Some(link) = link.as_mut() else { return };
        let (fd, bytes) = (args[0] as i32, result as u64);
        let is_full = bytes == args[2] && bytes > 0;
        if link.reader.is_sequential(fd, is_full, bytes) {
            start(streams, link, thread, fd);
        }
    }
}

fn start(streams: &Arc<Streams>, link: &mut Link, thread: &Thread, fd: i32) {
    // The stream begins at the position that home has, and moves it: no thread may rely on what it
    // knows of that position any more.
    link.opened.debt.pay();
    thread.process.next_step();
    let by = ReadBy {
        pid: thread.process.pid,
        tid: thread.tid,
        descriptors: Arc::clone(&thread.process.ahead),
        sender: Arc::clone(&link.sender),
        lane_told: link.reader.lane_told(),
    };
    link.reader.start(streams, fd, by);
}
