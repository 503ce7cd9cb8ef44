//! How far the pages of a body have arrived that runs already.

use std::sync::{Condvar, Mutex};

use sys::thread::lock;

/// How far the pages of a process have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Stage {
    /// Some pages are missing.
    Coming,
    /// All pages are here.
    Here,
    /// All are here, and home has dropped its copies.
    #[default]
    Alone,
}

/// The [`Stage`] of a process, to be waited for.
#[derive(Default)]
pub(crate) struct Pages {
    stage: Mutex<Stage>,
    changed: Condvar,
}

impl Pages {
    /// The pages of a process that has just arrived.
    pub(crate) fn coming() -> Pages {
        Pages {
            stage: Mutex::new(Stage::Coming),
            changed: Condvar::new(),
        }
    }

    /// Whether the pages have reached `stage`.
    pub(crate) fn are(&self, stage: Stage) -> bool {
        *lock(&self.stage) >= stage
    }

    /// Waits until the pages have reached `stage`, or the process has ended.
    pub(crate) fn wait_for(&self, stage: Stage) {
        let now = lock(&self.stage);
        drop(self.changed.wait_while(now, |now| *now < stage));
    }

    pub(crate) fn set(&self, stage: Stage) {
        *lock(&self.stage) = stage;
        self.changed.notify_all();
    }
}
