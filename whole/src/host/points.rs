//! The mount points for the host's directories, and the directories above them that home lacks. They exist in this
//! table alone, and hide what home has by their names. Nothing can be made in them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use replica::{Kind, Name, NodeId, Replica, Stat};

use crate::host::loan::Loan;

/// The ids of points descend from it.
const LAST: u64 = u64::MAX - 1;

/// A name that begins so leads to the file which the point with the rest of the name hides. No listing has it.
const ALIAS: &str = ".homenode-hidden-";

/// A name that begins so leads the init to the file with the id that follows, in any directory.
pub(crate) const SHORTCUT: &str = ".homenode-mount-";

/// Returns the file that a lookup of `name` by the process `pid` is to find, if that is the init's shortcut.
pub(crate) fn wanted_file(pid: u32, name: &OsStr) -> Option<NodeId> {
    (pid == 1)
        .then_some(name)?
        .to_str()?
        .strip_prefix(SHORTCUT)?
        .parse()
        .ok()
        .map(NodeId)
}

/// Returns the path that leads to what home has at the `path` of a point.
pub(crate) fn alias(path: &Path) -> PathBuf {
    let name = [ALIAS.as_ref(), path.file_name().unwrap_or_default()].join(OsStr::new(""));
    path.with_file_name(name)
}

#[derive(Default)]
pub(crate) struct Points(Vec<(PathBuf, Stat)>);

impl Points {
    pub(crate) fn new(loan: &Loan) -> Points {
        let mut all = Vec::<(PathBuf, Stat)>::new();
        for (there, bind) in &loan.shown {
            for path in there
                .path
                .ancestors()
                .take_while(|path| path.starts_with(&there.anchor))
            {
                let id = LAST - all.len() as u64;
                let stat = Stat {
                    node: NodeId(id),
                    ino: id,
                    kind: if bind.is_directory() {
                        Kind::Directory
                    } else {
                        Kind::File
                    },
                    // A point that has lost its mount must not pass for an empty directory.
                    mode: if path == there.path { 0 } else { 0o555 },
                    nlink: 1,
                    ..Stat::default()
                };
                if all.iter().all(|(other, _)| other != path) {
                    all.push((path.to_owned(), stat));
                }
            }
        }
        Points(all)
    }

    fn get(&self, id: NodeId) -> Option<&(PathBuf, Stat)> {
        self.0.get(usize::try_from(LAST.checked_sub(id.0)?).ok()?)
    }

    /// Returns the attributes of a file, if that is a point.
    pub(crate) fn stat(&self, id: NodeId) -> Option<Stat> {
        self.get(id).map(|(_, stat)| *stat)
    }

    /// Whether a `path` of home is hidden.
    pub(crate) fn hides(&self, path: &Path) -> bool {
        self.0.iter().any(|(point, _)| path.starts_with(point))
    }

    /// Returns the points in a directory.
    pub(crate) fn within(&self, replica: &Replica, dir: NodeId) -> Vec<(Name, Stat)> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let above = self
            .get(dir)
            .map_or_else(|| replica.path(dir), |(path, _)| path.clone());
        let own = self
            .0
            .iter()
            .filter(|(path, _)| path.parent() == Some(&above));
        own.filter_map(|(path, stat)| {
            Some((Name::new(path.file_name()?.as_encoded_bytes())?, *stat))
        })
        .collect()
    }

    /// Whether any point has this `name`.
    pub(crate) fn have(&self, name: &OsStr) -> bool {
        self.0
            .iter()
            .any(|(path, _)| path.file_name() == Some(name))
    }

    /// Returns the name at home for which a `name` is an [`alias`].
    pub(crate) fn behind<'a>(&self, name: &'a OsStr) -> Option<&'a OsStr> {
        let hidden = name.as_bytes().strip_prefix(ALIAS.as_bytes())?;
        Some(OsStr::from_bytes(hidden)).filter(|hidden| self.have(hidden))
    }

    /// Returns the point with a `name` in a directory.
    pub(crate) fn find(&self, replica: &Replica, dir: NodeId, name: &OsStr) -> Option<Stat> {
        self.have(name).then_some(())?;
        let mut within = self.within(replica, dir).into_iter();
        within
            .find(|(other, _)| other.as_os_str() == name)
            .map(|(_, stat)| stat)
    }
}
