//! Robust futexes in paged objects, set_robust_list(2). The kernel here would neither wait for their pages nor wake
//! threads on other hosts.

use libc::{FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAITERS};
use protocol::messages::coherence::{Access, Question};
use sys::ptrace;
use syscalls::GuestMemory;

use crate::coherence::access::{Absent, Then};
use crate::coherence::spaces::Apart;
use crate::guest::Thread;

/// Most entries of a list that the kernel follows.
const ENTRIES_MAX: usize = 2048;

/// Marks the futexes that an ending thread holds, and wakes their waiters.
pub(crate) fn release(thread: &Thread, apart: &Apart) {
    let is_held = |value: u32| value & FUTEX_TID_MASK == thread.tid as u32;
    for address in listed(thread).unwrap_or_default() {
        let Some(word) = apart
            .find(thread.outer, address)
            .filter(|word| word.offset % 4 == 0)
        else {
            continue;
        };
        let mark = |value: &mut u32| {
            if is_held(*value) {
                *value = *value & FUTEX_WAITERS | FUTEX_OWNER_DIED;
            }
            Then::Return(0)
        };
        let marked = apart
            .coherence
            .with_word((word, Access::Write), None, || (), mark);
        let mut value = [0; 4];
        if matches!(marked, Err(Absent::Closed))
            && apart.read(thread.outer, (address, word), &mut value)
            && is_held(u32::from_ne_bytes(value))
        {
            // Meanwhile others can only add the bit of waiters.
            apart.write(
                thread.outer,
                (address, word),
                &(FUTEX_WAITERS | FUTEX_OWNER_DIED).to_ne_bytes(),
            );
        }
        apart.coherence.ask(Question::Wake {
            word,
            bits: u32::MAX,
            count: u32::MAX,
            requeue: None,
        });
    }
}

/// Empties the list of a thread whose process has moved: it still holds its futexes there.
pub(crate) fn keep(thread: &Thread) {
    if let Ok((head @ 1.., _)) = ptrace::robust_list(thread.outer.raw()) {
        // If the list cannot be reached, the kernel cannot follow it either.
        let _ = thread
            .memory()
            .write(head, [head, 0, 0].map(u64::to_ne_bytes).as_flattened());
    }
}

/// Returns the addresses of the futexes in a thread's list, and of the one that it is about to take or release.
fn listed(thread: &Thread) -> Option<Vec<u64>> {
    let read = |at| thread.memory().read_word(at).ok();
    // The lowest bit of a pointer marks priority inheritance.
    let next = |entry: &u64| read(*entry).map(|pointer| pointer & !1);
    let (head, _) = ptrace::robust_list(thread.outer.raw()).ok()?;
    let (offset, pending) = (read(head.wrapping_add(8))?, next(&head.wrapping_add(16))?);
    let entries = std::iter::successors(next(&head), next).take_while(|entry| *entry != head);
    let entries = entries
        .take(ENTRIES_MAX)
        .chain((pending != 0).then_some(pending));
    Some(entries.map(|entry| entry.wrapping_add(offset)).collect())
}
