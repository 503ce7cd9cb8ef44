//! A guest's system call while it is served: what it is, what becomes of it, and how that is recorded.

pub(crate) mod responder;
pub(crate) mod trace;

use std::sync::Arc;

use syscalls::row::Row;

use crate::guest::Thread;
use responder::Responder;

/// A system call of a guest that waits for its [`Verdict`].
#[derive(Clone, Copy)]
pub(crate) struct Syscall<'a> {
    pub(crate) thread: &'a Arc<Thread>,
    pub(crate) row: &'static Row,
    pub(crate) args: &'a [u64; 6],
    pub(crate) responder: Responder<'a>,
}

/// What becomes of a call.
pub(crate) enum Verdict {
    /// Return this result.
    Answer(i64),
    /// Let the kernel here execute the call.
    Native,
    /// Nothing: the caller is gone, or will be.
    Gone,
}

impl Verdict {
    /// The call fails with this errno.
    pub(crate) fn error(errno: i32) -> Verdict {
        Verdict::Answer(-i64::from(errno))
    }

    /// The result, if the call is answered.
    pub(crate) fn result(&self) -> Option<i64> {
        match self {
            Verdict::Answer(result) => Some(*result),
            Verdict::Native | Verdict::Gone => None,
        }
    }
}
