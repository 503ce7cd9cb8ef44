//! The body that a process leaves behind when it migrates from one host to another. It stays stopped there until the process
//! runs somewhere else, so the process is not lost if neither its next host nor home can restore it.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};

use image::schema::{PendingSignal, Spent};
use reasons::Reason;
use sys::thread::lock;

use super::deputy::Deputy;
use super::parts::{AtHome, Fate, Part};

/// A stopped body whose host waits for the answer to its image.
pub(crate) struct FormerBody {
    pub(crate) deputy: Arc<Deputy>,
    pub(crate) answer: Sender<Result<(), Reason>>,
    /// Signals that have arrived for the process since that image.
    pub(crate) signals: Vec<PendingSignal>,
    /// CPU time in that image: of the process, and of each thread by its id.
    pub(crate) spent: (Spent, Vec<(i32, Spent)>),
}

impl FormerBody {
    /// Has its host end it, as soon as no page of it is needed.
    pub(crate) fn end(self) {
        // Fails if its lane is gone, and the body with it.
        let _ = self.answer.send(Ok(()));
    }
}

/// The former body of a process in transit.
#[derive(Default)]
pub(crate) struct Fallback(Mutex<Option<FormerBody>>);

impl Fallback {
    pub(crate) fn keep(&self, body: FormerBody) {
        *lock(&self.0) = Some(body);
    }

    pub(crate) fn take(&self) -> Option<FormerBody> {
        lock(&self.0).take()
    }
}

/// A process that is handed over has run, and needs no former body.
impl Part for Fallback {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;

    fn close(&self) {
        if let Some(body) = self.take() {
            body.end();
        }
    }
}

impl Deputy {
    pub(crate) fn fallback(&self) -> &Fallback {
        self.parts.get()
    }
}
