//! getppid, which a lane's thread answers itself, without waking the deputy.
//!
//! A signal may be on its way to the deputy that the tracer has not seen yet. A guest must not
//! learn anything that came after a signal before it has the signal, and only the deputy itself
//! stops for it in time. So only an answer that contains nothing new may be given here. Reading a
//! file does not qualify: the sender of the signal may have written the bytes after it.

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicI32, Ordering};

use sys::pidfd;
use syscalls::wire::WireCall;

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// The latest result of getppid; 0: not called yet.
#[derive(Default)]
struct LastParent(AtomicI32);

impl Part for LastParent {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

/// Returns the result of `call` if it is known without the deputy.
pub(crate) fn answer(deputy: &Deputy, call: &WireCall<'_>) -> Option<i64> {
    match i64::from(call.nr) {
        libc::SYS_getppid => parent(deputy),
        _ => None,
    }
}

/// Remembers the deputy's own result, for [`answer`].
pub(crate) fn learn(deputy: &Deputy, call: &WireCall<'_>, result: i64) {
    if i64::from(call.nr) == libc::SYS_getppid && result > 0 {
        let LastParent(last) = deputy.parts.get();
        last.store(result as i32, Ordering::SeqCst);
    }
}

/// Returns the parent, if it is the one that the deputy returned last. A new parent is news: a
/// guest that asked for a signal at its parent's end gets that first.
fn parent(deputy: &Deputy) -> Option<i64> {
    let known = deputy.parts.get::<LastParent>().0.load(Ordering::SeqCst);
    if known == 0 {
        return None;
    }
    // Fails on kernels before 6.13, and if the deputy has just ended.
    let parent = pidfd::parent(deputy.pidfd.as_fd()).ok()?;
    (parent == known).then_some(i64::from(parent))
}
