//! Work that a feature leaves to another thread, because it reads files of the user: a file server may stall, and the tracer must not.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use crate::inbox::Inbox;

const STACK_BYTES: usize = 1 << 20;

/// Work in progress with a result of type `T`.
pub(crate) struct Errand<T>(Receiver<T>);

impl<T: Send + 'static> Errand<T> {
    /// Starts `work`. The features are [polled](crate::tracer::Feature::poll) when it is done.
    pub(crate) fn start(
        inbox: &Arc<Inbox>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Errand<T>> {
        let ((done, result), inbox) = (mpsc::channel(), Arc::clone(inbox));
        sys::thread::spawn("errand", STACK_BYTES, move || {
            // Fails if the process that has waited for it is gone.
            let _ = done.send(work());
            inbox.wake();
        })?;
        Ok(Errand(result))
    }

    /// Takes the result, if the work is done.
    pub(crate) fn take(&self) -> Option<T> {
        self.0.try_recv().ok()
    }
}
