//! The list of robust futexes that a thread holds, set_robust_list(2). A kernel marks them when the thread ends, and
//! wakes their waiters.

use libc::{FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAITERS};
use sys::{ptrace, vm};

use crate::schema::{Backing, Image, READ_ONLY};

/// Most entries of a list that the kernel follows.
const ENTRIES_MAX: usize = 2048;

/// The value of a futex whose owner has ended. It has the bit of waiters, which is all that others can add meanwhile.
pub const RELEASED: u32 = FUTEX_WAITERS | FUTEX_OWNER_DIED;

/// Whether a futex with this `value` belongs to thread `tid`.
pub fn is_held(value: u32, tid: i32) -> bool {
    value & FUTEX_TID_MASK == tid as u32
}

/// Returns the addresses of the futexes in the list at `head`, and of the one that its thread is about to take or
/// release. `read` returns the word at an address.
pub fn listed(head: u64, read: impl Fn(u64) -> Option<u64>) -> Option<Vec<u64>> {
    // The lowest bit of a pointer marks priority inheritance.
    let next = |entry: &u64| read(*entry).map(|pointer| pointer & !1);
    let (offset, pending) = (read(head.wrapping_add(8))?, next(&head.wrapping_add(16))?);
    let entries = std::iter::successors(next(&head), next).take_while(|entry| *entry != head);
    let entries = entries
        .take(ENTRIES_MAX)
        .chain((pending != 0).then_some(pending));
    Some(entries.map(|entry| entry.wrapping_add(offset)).collect())
}

/// A futex of such a list in shared memory.
#[derive(Debug, Clone, Copy)]
pub struct SharedFutex {
    /// The thread whose list has it.
    pub tid: i32,
    /// Number of the memory, as in [`Image::shared`].
    pub object: u64,
    /// Its offset there.
    pub offset: u64,
}

/// Returns those of the process of `image`, which is stopped at home.
pub fn shared(image: &Image) -> Vec<SharedFutex> {
    let read = |at| {
        let mut word = [0; 8];
        vm::read_exact(image.pid, at, &mut word).ok()?;
        Some(u64::from_ne_bytes(word))
    };
    let locate = |tid, at: u64| {
        let mut all = image.mappings.iter();
        let mapping = all.find(|of| (of.start..of.end).contains(&at) && at.is_multiple_of(4))?;
        let Backing::Shared { object, offset } = mapping.backing else {
            return None;
        };
        let (object, offset) = (
            *image.shared.get(object as usize)?,
            offset + (at - mapping.start),
        );
        (object & READ_ONLY == 0).then_some(SharedFutex {
            tid,
            object,
            offset,
        })
    };
    let threads = image.threads.iter().filter(|_| !image.shared.is_empty());
    let of_threads = threads.flat_map(|thread| {
        let addresses = listed(thread.robust_list.0, read).unwrap_or_default();
        (addresses.into_iter()).filter_map(|at| locate(thread.tid, at))
    });
    of_threads.collect()
}

/// Returns the address of the list of thread `tid`, if it has one.
pub fn head(tid: i32) -> Option<u64> {
    Some(ptrace::robust_list(tid).ok()?.0).filter(|head| *head != 0)
}

/// Empties the list of thread `tid`, whose futexes are held on another node.
pub fn empty(tid: i32) {
    if let Some(head) = head(tid) {
        // If the list cannot be reached, the kernel cannot follow it either.
        let _ = vm::write(tid, head, [head, 0, 0].map(u64::to_ne_bytes).as_flattened());
    }
}
