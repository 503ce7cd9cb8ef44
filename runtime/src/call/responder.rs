//! How a worker reaches the thread that waits in a call.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};

use sys::seccomp::Listener;

use crate::guest::Thread;
use crate::inbox::{Inbox, Order};

/// The way to answer one call. Errors mean that its thread has been killed.
#[derive(Clone, Copy)]
pub(crate) enum Responder<'a> {
    /// The thread waits for the notification with this id.
    Notified(&'a Listener, u64),
    /// The thread is [stopped for the tracer](sys::seccomp::traced).
    Traced(&'a Inbox, &'a Thread),
}

impl Responder<'_> {
    /// Ends the call with `result`; `None`: the kernel here executes it.
    pub(crate) fn respond(self, result: Option<i64>) -> io::Result<()> {
        match (self, result) {
            (Responder::Notified(listener, id), Some(result)) => listener.answer(id, result),
            (Responder::Notified(listener, id), None) => listener.proceed(id),
            (Responder::Traced(inbox, thread), _) => {
                inbox.send(Order::Respond {
                    outer: thread.outer,
                    result,
                });
                Ok(())
            }
        }
    }

    /// Has the call find `file` as descriptor `fd`.
    pub(crate) fn install(self, file: &Arc<File>, fd: i32) -> io::Result<()> {
        match self {
            Responder::Notified(listener, id) => return listener.install(id, file.as_fd(), fd),
            Responder::Traced(_, thread) => thread.mapping.lend(Some(Arc::clone(file))),
        }
        Ok(())
    }

    /// Replaces the file that an earlier call has found as descriptor `fd`, so that its space can be freed. Nobody but the
    /// process itself can close a descriptor.
    pub(crate) fn uninstall(self, fd: i32) {
        static EMPTY: LazyLock<io::Result<File>> =
            LazyLock::new(|| sys::memfd::create(c"homenode-empty"));
        if let (Responder::Notified(listener, id), Ok(empty)) = (self, &*EMPTY) {
            // After a failure the file stays until its number is used again.
            let _ = listener.install(id, empty.as_fd(), fd);
        }
    }

    /// See [`Listener::hold`].
    pub(crate) fn hold(self) {
        if let Responder::Notified(listener, id) = self {
            listener.hold(id);
        }
    }
}
