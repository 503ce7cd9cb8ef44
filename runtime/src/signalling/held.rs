//! Signals that stay pending at home, where a signalfd or a timer has to see them, until the body takes them.

use protocol::Kind;
use protocol::messages::calls::ResultFlags;
use sys::ptrace::SignalInfo;
use sys::thread::lock;
use syscalls::marshal::Marshalled;

use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::TAKE_DETAILS;
use crate::signals::{Incoming, bit, info_of_kill, sets};

/// Takes a signal that is pending at home for `thread` or its process. `None`: another thread has taken it.
pub(crate) fn take_at_home(thread: &Thread, signal: i32) -> Option<SignalInfo> {
    // The set, a timeout of zero, and room for the details.
    const TIME: u64 = OWN + 8;
    const INFO: u64 = TIME + 16;
    let mut words = [0; 3 + 16];
    words[0] = bit(signal);
    let memory = Scratch::new(words);
    let mut call = Marshalled::new();
    call.marshal(&TAKE_DETAILS, &[OWN, INFO, TIME, 8, 0, 0], &memory)
        .ok()?;
    let mut link = lock(&thread.link);
    let link = link.as_mut()?;
    link.send_call(Kind::Call, &call).ok()?;
    link.await_answer().ok()?;
    let answer = link.answer().ok()?;
    let result = call.scatter(answer.result, answer.data, &memory).ok()?;
    // The notice of the next signal must be in the body before the thread can look for it.
    let flags = answer.flags - ResultFlags::MORE_SIGNALS;
    thread.process.follow_answer(answer.last_signal, flags);
    let [_, _, _, details @ ..] = memory.into_inner();
    (result == i64::from(signal)).then_some(zerocopy::transmute!(details))
}

/// Takes the signals of `set` that are pending in the body because `thread` blocks them, to make them pending at home. Those that
/// the kernel here has sent get the details of a tgkill(2) by user `uid`.
pub(crate) fn take_pending(uid: u32, thread: &Thread, set: u64) -> Vec<Incoming> {
    let process = &thread.process;
    let Some(sets) = sets(thread.outer) else {
        return Vec::new();
    };
    let pending = sets.pending & sets.blocked & set;
    let mut taken = Vec::new();
    for signal in (1..=64).filter(|signal| pending & bit(*signal) != 0) {
        let before = taken.len();
        let tid = thread.tid;
        taken.extend(process.signals.take_instances(tid, signal));
        if taken.len() == before {
            let info = info_of_kill(signal, libc::SI_TKILL, process.pid, uid);
            taken.push(Incoming { tid, signal, info });
        }
    }
    taken
}
