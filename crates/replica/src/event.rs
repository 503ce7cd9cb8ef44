//! What a process at home has done to a file, for those who watch it in a job.

use serde::{Deserialize, Serialize};

use crate::attr::Kind;
use crate::name::{NodeId, Place};

/// A file that the replica may have forgotten.
pub type Subject = (NodeId, Kind);

/// One event of inotify(7).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The file.
    pub file: Subject,
    /// Its name.
    pub place: Place,
    /// What has been done.
    pub action: Action,
}

/// The kinds of [`Event`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The file has got the name.
    Created,
    /// It has lost the name.
    Removed,
    /// It has got the name by a rename.
    MovedIn {
        /// Its former name, if the replica has known it.
        from: Option<Place>,
        /// The file that has had the name.
        replaced: Option<Subject>,
    },
    /// It has been renamed to a name that the replica does not know.
    MovedOut,
    /// Its content has been changed.
    Written,
    /// Its attributes have been changed.
    Touched,
    /// It has been closed after writing.
    Closed,
}

impl Event {
    /// Returns the files and directories whose watchers hear of it.
    pub fn audience(&self) -> impl Iterator<Item = NodeId> {
        let others = match &self.action {
            Action::MovedIn { from, replaced } => {
                [from.as_ref().map(|it| it.dir), replaced.map(|it| it.0)]
            }
            _ => [None; 2],
        };
        [self.file.0, self.place.dir]
            .into_iter()
            .chain(others.into_iter().flatten())
    }
}
