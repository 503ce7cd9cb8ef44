//! Counts the moves of a run: a test of migration proves nothing if all were refused.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use tempfile::TempDir;

const FILE: &str = "statistics.json";

/// A directory for the statistics of one run.
pub(crate) struct Moves(TempDir);

impl Moves {
    pub(crate) fn new() -> Moves {
        let directory = TempDir::new().expect("a temporary directory");
        // Some jobs run as another user.
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o777))
            .expect("a directory of our own");
        Moves(directory)
    }

    /// The option that makes mosexec write the statistics.
    pub(crate) fn option(&self) -> OsString {
        format!("--stats={}", self.0.path().join(FILE).display()).into()
    }

    /// How many processes have moved to a host while they ran. A single move home may be the program's own doing.
    pub(crate) fn to_hosts(&self) -> usize {
        let bytes = fs::read(self.0.path().join(FILE)).unwrap_or_default();
        let statistics: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let has_moved = |process: &&Value| {
            let stays = process["hosts"].as_array().into_iter().flatten();
            process["migrations"] != 0 && stays.filter(|stay| stay["node"] != 1).count() > 1
        };
        statistics["processes"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(has_moved)
            .count()
    }
}
