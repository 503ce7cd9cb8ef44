//! How many threads of guests a home proxy or a runtime can serve. Beyond that, processes run at home.
//!
//! The limit is checked before resources run out: bringing a process home needs some, too.

use sys::limits;

/// Most threads of a job's guests. Each has a thread at either end of its lane, whose stacks and buffers count
/// towards `vm.max_map_count`, 65,530 on many systems.
const THREADS_MAX: u64 = 8192;
/// Most descriptors that one thread of a guest costs at either end.
const THREAD_DESCRIPTORS: u64 = 4;
/// Reason why a process runs at home, for the user.
pub const OUTGROWN: &str = "more threads than Homenode can serve on other nodes";

/// Whether the calling process can serve this many threads of guests. They get half of its descriptors.
pub fn suffices_for(threads: usize) -> bool {
    let descriptors = limits::get(0, limits::RLIMIT_NOFILE).map_or(u64::MAX, |limit| limit.soft);
    threads as u64 <= THREADS_MAX.min(descriptors / 2 / THREAD_DESCRIPTORS)
}
