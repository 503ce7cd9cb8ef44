//! Whether a thread is *restricted*: in a Landlock domain that its tracer is not in. No file in `/proc` tells.
//!
//! Landlock lets no thread inspect a process outside its domain, landlock(7). A thread that lacks that right for its ids or
//! capabilities counts too.

use std::io;

use sys::window::Mailbox;

use crate::ImageError;
use crate::capture::{StoppedThread, maps};
use crate::inject::answers::Answers;
use crate::inject::batches::Maker;
use crate::inject::{Loan, ask_thread};

fn may_inspect(thread: &mut impl Answers, other: u32) -> io::Result<bool> {
    // get_robust_list(2) checks the right before its pointers.
    let result = thread.call(libc::SYS_get_robust_list, &[other.into(), 0, 0])?;
    Ok(result != -i64::from(libc::EPERM))
}

pub(crate) fn is_restricted(thread: &mut impl Answers) -> io::Result<bool> {
    Ok(!may_inspect(thread, std::process::id())?)
}

/// Asks thread `tid` of a deputy, which is idle in `mailbox` of the window at `place`.
pub(crate) fn restricts_deputy(
    tid: i32,
    place: u64,
    mailbox: &mut Mailbox,
) -> Result<bool, ImageError> {
    Ok(!may_deputy_inspect(
        tid,
        place,
        mailbox,
        std::process::id(),
    )?)
}

/// Whether such a thread may inspect process `other`.
///
/// # Errors
/// The deputy has ended.
pub fn may_deputy_inspect(
    tid: i32,
    place: u64,
    mailbox: &mut Mailbox,
    other: u32,
) -> Result<bool, ImageError> {
    Maker::new(tid, place, mailbox).ask(|thread| may_inspect(thread, other))
}

/// Whether all these `threads` of process `pid` may inspect process `other`.
///
/// # Errors
/// The kernel refuses, or the process has ended.
pub fn may_all_inspect(
    pid: i32,
    threads: &[StoppedThread],
    other: u32,
) -> Result<bool, ImageError> {
    let lines = maps::read(pid).map_err(ImageError::step("read the mappings", pid))?;
    let loan = Loan::of(pid, &lines)?;
    for StoppedThread { tid, .. } in threads {
        let doing = "ask for a Landlock domain";
        if !ask_thread(pid, *tid, loan, doing, |thread| may_inspect(thread, other))? {
            return Ok(false);
        }
    }
    Ok(true)
}
