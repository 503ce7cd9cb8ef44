//! Where the processes of a run have been: a test of guests or of migration proves nothing if all have stayed at home.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use tempfile::TempDir;

const FILE: &str = "statistics.json";

/// A directory for the statistics of one run.
pub(crate) struct Statistics(TempDir);

/// What a run has shown.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// A process was sent to a host, and one has made calls there.
    pub(crate) has_left: bool,
    pub(crate) has_called: bool,
    /// A process has moved to a host while it ran. A single move home may be the program's own doing.
    pub(crate) has_moved: bool,
    /// Programs that could not leave home, each with the reason.
    pub(crate) refused: Vec<String>,
    /// Why the command was at home in the end.
    pub(crate) command_at_home: Option<String>,
}

impl Statistics {
    pub(crate) fn new() -> Statistics {
        let directory = TempDir::new().expect("a temporary directory");
        // Some jobs run as another user.
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o777))
            .expect("a directory of our own");
        Statistics(directory)
    }

    /// The option that makes mosexec write them.
    pub(crate) fn option(&self) -> OsString {
        format!("--stats={}", self.0.path().join(FILE).display()).into()
    }

    /// `None`: the job has not started, or its home proxy was killed.
    pub(crate) fn moves(&self) -> Option<Moves> {
        let statistics: Value =
            serde_json::from_slice(&fs::read(self.0.path().join(FILE)).ok()?).ok()?;
        let mut moves = Moves {
            command_at_home: statistics["processes"][0]["stays"]
                .as_str()
                .map(str::to_owned),
            ..Moves::default()
        };
        for process in statistics["processes"].as_array()? {
            let visits = process["hosts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|stay| stay["node"] != 1)
                .count();
            moves.has_left |= visits > 0;
            moves.has_called |= process["calls"]["forwarded"]
                .as_object()
                .is_some_and(|calls| !calls.is_empty());
            moves.has_moved |= process["migrations"] != 0 && visits > 1;
            if let Some(why) = process["stays"].as_str().filter(|_| visits == 0) {
                moves.refused.push(format!("{}: {why}", process["comm"]));
            }
        }
        Some(moves)
    }
}
