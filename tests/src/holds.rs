//! Holds a thread of a home proxy or a runtime at one of its events, so that a test can force one interleaving.

use recorder::schedule::{HOLDS, Hold};

use crate::Case;
use crate::cluster::wait_for;

/// The holds of one test.
pub struct Holds(tempfile::TempDir);

impl Holds {
    /// Returns `case` as one that can be held.
    ///
    /// # Panics
    /// If there is no temporary directory.
    #[must_use]
    pub fn of(case: Case) -> (Case, Holds) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let case = case.env(HOLDS, &directory.path().to_string_lossy());
        (case, Holds(directory))
    }

    /// Runs `cause`, and waits until a thread is held at an event whose line in `mosctl dump` has all `words`. It stays there
    /// until the result is dropped.
    ///
    /// # Panics
    /// If no thread gets there.
    #[must_use]
    pub fn at(&self, words: &[&str], cause: impl FnOnce()) -> Hold {
        let hold = Hold::arm(self.0.path(), words).expect("a file in a temporary directory");
        cause();
        wait_for(|| hold.is_reached(), || format!("no event with {words:?}"));
        hold
    }
}
