//! What a guest may do by itself in its [`sys::ledger`], between two system calls of the thread with the [`turn`].
//!
//! An offer is made at the end of a call. It is taken back at the beginning of the next, or after some milliseconds.
//! What the guest has done by then becomes its [debt](crate::files::debt), as if the runtime had answered those calls.

use std::sync::Arc;

use sys::ledger::ROOM_BYTES;
use sys::thread::lock;

use crate::files::turn;
use crate::forwarding::cached;
use crate::guest::Thread;
use crate::supervisor::Supervisor;

/// Makes an offer to a thread that is about to get the result of a call.
pub(crate) fn make(supervisor: &Supervisor, thread: &Thread) {
    let process = &thread.process;
    // First: no other thread forks meanwhile.
    let Some(_turn) = supervisor.hold_turn(thread) else {
        return;
    };
    // After a fork two processes have the same ledger.
    let Some(equipment) = process
        .equipment
        .as_ref()
        .filter(|own| Arc::strong_count(own) == 1)
    else {
        return;
    };
    if !lock(&process.filters).is_empty() {
        return;
    }
    let fd = cached::next_descriptor(thread);
    let step = process.step();
    let room = lock(&thread.state)
        .burst
        .as_mut()
        .and_then(|burst| burst.take_room(ROOM_BYTES, step));
    if (fd.is_some() || room.is_some())
        && let Some(link) = lock(&thread.link).as_ref()
    {
        link.opened.debt.offer(equipment, fd, room);
        supervisor.streams.owes(&link.opened.debt);
        if process.step() != step {
            // A signal has arrived before the offer was there to be closed.
            equipment.ledger.close_room();
        }
    }
}

/// Takes the offer back from a thread that is in a call, and learns of the file that it has opened meanwhile.
pub(crate) fn take_back(thread: &Thread) {
    if thread.process.equipment.is_none() {
        return;
    }
    // Who has ended its turn has taken the offer back.
    let Some(_turn) = turn::hold(thread) else {
        return;
    };
    let opened = lock(&thread.link)
        .as_ref()
        .and_then(|link| link.opened.debt.take_back());
    if let Some(fd) = opened {
        cached::has_opened(thread, fd);
    }
}
