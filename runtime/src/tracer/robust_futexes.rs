//! Robust futexes in paged objects, set_robust_list(2). The kernel here would neither wait for their pages nor wake
//! threads on other hosts.

use image::process_state::robust_futexes::{self, RELEASED};
use libc::{FUTEX_OWNER_DIED, FUTEX_WAITERS};
use protocol::messages::coherence::{Access, Question};
use syscalls::GuestMemory;

use crate::coherence::access::{Absent, Then};
use crate::coherence::spaces::Apart;
use crate::guest::Thread;

/// Marks the futexes that an ending thread holds, and wakes their waiters.
pub(crate) fn release(thread: &Thread, apart: &Apart) {
    let is_held = |value: u32| robust_futexes::is_held(value, thread.tid);
    let read = |at| thread.memory().read_word(at).ok();
    let listed = robust_futexes::head(thread.outer.raw())
        .and_then(|head| robust_futexes::listed(head, read));
    for address in listed.unwrap_or_default() {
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
            apart.write(thread.outer, (address, word), &RELEASED.to_ne_bytes());
        }
        apart.coherence.ask(Question::Wake {
            word,
            bits: u32::MAX,
            count: u32::MAX,
            requeue: None,
        });
    }
}
