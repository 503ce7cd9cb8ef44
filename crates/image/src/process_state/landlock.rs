//! Whether a thread is *restricted*: in a Landlock domain that its tracer is not in. No file in `/proc` tells.
//!
//! Landlock lets no thread inspect a process outside its domain, landlock(7). A thread that lacks that right for its ids or
//! capabilities counts too.

use std::io;

use sys::window::Slot;

use crate::ImageError;
use crate::inject::answers::Answers;
use crate::inject::ask_main_thread;
use crate::inject::batches::Maker;

pub(crate) fn is_restricted(thread: &mut impl Answers) -> io::Result<bool> {
    // get_robust_list(2) checks the right before its pointers.
    let tracer = std::process::id().into();
    let result = thread.call(libc::SYS_get_robust_list, &[tracer, 0, 0])?;
    Ok(result == -i64::from(libc::EPERM))
}

/// Asks thread `tid` of a deputy, which is idle in `slot` of the window at `place`.
///
/// # Errors
/// The process has ended.
pub fn restricts_deputy(tid: i32, place: u64, slot: &mut Slot) -> Result<bool, ImageError> {
    Maker::new(tid, place, slot).ask(|thread| is_restricted(thread))
}

/// Asks the main thread of the stopped process `pid`.
///
/// # Errors
/// The kernel refuses, or the process has ended.
pub fn restricts_stopped(pid: i32) -> Result<bool, ImageError> {
    ask_main_thread(pid, "ask for a Landlock domain", is_restricted)
}
