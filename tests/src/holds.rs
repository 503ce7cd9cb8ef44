//! Holds a thread of a home proxy or a runtime at one of its events, so that a test can force one interleaving.

use std::path::PathBuf;

use recorder::Recording;
use recorder::schedule::{HOLDS, Hold};

use crate::Case;
use testbed::cluster::wait_for;

/// The holds of one test.
pub struct Holds {
    directory: tempfile::TempDir,
    /// Directory of the recordings: that of the test runner, if it keeps them.
    recordings: PathBuf,
    /// Number of events that earlier runs have left there.
    earlier: usize,
}

impl Holds {
    /// Returns `case` as one that can be held.
    ///
    /// # Panics
    /// If there is no temporary directory.
    #[must_use]
    pub fn of(case: Case) -> (Case, Holds) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let case = case.env(HOLDS, &directory.path().to_string_lossy());
        let own = || directory.path().join("recordings");
        let recordings = std::env::var_os(recorder::DIRECTORY).map_or_else(own, PathBuf::from);
        std::fs::create_dir_all(&recordings).expect("a directory for recordings");
        let case = case.env(recorder::DIRECTORY, &recordings.to_string_lossy());
        let mut holds = Holds {
            directory,
            recordings,
            earlier: 0,
        };
        holds.earlier = holds.events().len();
        (case, holds)
    }

    fn events(&self) -> Vec<String> {
        let recordings = Recording::all_in(&self.recordings).unwrap_or_default();
        let all = recorder::merge(&recordings, usize::MAX);
        all.into_iter().skip(self.earlier).collect()
    }

    /// Waits until these events, each given by its words, have happened in this order. Returns the line of the last one.
    ///
    /// # Panics
    /// If they do not happen.
    pub fn await_events(&self, sequence: &[&[&str]]) -> String {
        let mut last = None;
        let have_happened = || {
            let mut events = self.events().into_iter();
            last = sequence.iter().try_fold(String::new(), |_, words| {
                events.find(|line| words.iter().all(|word| line.contains(word)))
            });
            last.is_some()
        };
        wait_for(have_happened, || format!("no events {sequence:?}"));
        last.unwrap_or_default()
    }

    /// Runs `cause`, and waits until a thread is held at an event whose line in `mosctl dump` has all `words`. It stays there
    /// until the result is dropped.
    ///
    /// # Panics
    /// If no thread gets there.
    #[must_use]
    pub fn at(&self, words: &[&str], cause: impl FnOnce()) -> Hold {
        let hold =
            Hold::arm(self.directory.path(), words).expect("a file in a temporary directory");
        cause();
        wait_for(|| hold.is_reached(), || format!("no event with {words:?}"));
        hold
    }
}
