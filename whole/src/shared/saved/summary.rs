//! What the user is told of one file of saved changes.

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use replica::Kind;
use serde::{Deserialize, Serialize};

use super::Saved;

/// Most files that it names.
const NAMED_MAX: usize = 3;
/// The units in which its age is shown.
const UNITS: [(u64, &str); 4] = [
    (24 * 3600, "day"),
    (3600, "hour"),
    (60, "minute"),
    (1, "second"),
];

/// The files, commands and time of saved changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Summary {
    /// None in version 1 of the format.
    pub(crate) commands: Vec<String>,
    /// Since 1970.
    saved_at: Duration,
    /// The first of the files, and the number of all.
    named: Vec<String>,
    files: usize,
    /// See [`Saved::is_awaited`].
    is_awaited: bool,
}

/// Describes a file of saved changes. `--fetch` tells if it is damaged.
pub(crate) fn summarise(
    Saved {
        file, is_awaited, ..
    }: &Saved,
) -> Summary {
    let contents = super::read(file).unwrap_or_default();
    let made = contents.outcomes.iter().map(|(outcome, _)| outcome);
    let made = made
        .filter(|outcome| outcome.marks.kind != Kind::Directory)
        .map(|outcome| &outcome.paths[0]);
    let removed = contents
        .departures
        .iter()
        .filter(|departure| departure.shelter.is_none());
    let mut paths = made.chain(removed.filter_map(|departure| departure.paths.first()));
    let named = paths
        .by_ref()
        .take(NAMED_MAX)
        .map(|path| Path::new("/").join(path).display().to_string());
    let named = Vec::from_iter(named);
    let modified = file.metadata().and_then(|meta| meta.modified()).ok();
    Summary {
        saved_at: modified
            .and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok())
            .unwrap_or_default(),
        files: named.len() + paths.count(),
        named,
        commands: contents.commands,
        is_awaited: *is_awaited,
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .saturating_sub(self.saved_at)
            .as_secs();
        let (each, unit) = UNITS
            .into_iter()
            .find(|(each, _)| age >= *each)
            .unwrap_or(UNITS[3]);
        let (count, plural) = (age / each, if age / each == 1 { "" } else { "s" });
        let by = match &self.commands[..] {
            [] => "an earlier job".to_owned(),
            commands => format!("`{}`", commands.join("`, `")),
        };
        write!(
            f,
            "changes of {by}, saved {count} {unit}{plural} ago, are missing here"
        )?;
        if !self.named.is_empty() {
            write!(f, ": {}", self.named.join(", "))?;
        }
        match self.files.saturating_sub(self.named.len()) {
            0 => {}
            more => write!(f, " and {more} more")?,
        }
        match self.is_awaited {
            true => write!(
                f,
                " (a detached job: --attach gets them, too, and --discard spares them)"
            ),
            false => Ok(()),
        }
    }
}
