//! What a replay that is cut short leaves at home: *drafts* of new files, and *shelters*, which are home's own files
//! on their way to a new name.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};

use super::find;
use crate::shared::saved::Contents;

const PREFIX: &str = ".homenode-fetch-";

pub(super) fn draft_name(owner: &str, path: &OsStr) -> String {
    let digest = blake3::hash(path.as_bytes()).to_hex();
    format!("{PREFIX}{owner}-{}", &digest[..16])
}

pub(super) fn shelter_name(ino: u32) -> String {
    format!("{PREFIX}{ino}")
}

/// Removes the drafts of an `owner` from the directories above all paths of its `contents`, also those of files that
/// the job has renamed or removed since. Returns the shelters there, by their inode numbers.
pub(super) fn sweep(contents: &Contents, root: &Path, owner: &str) -> HashMap<u32, PathBuf> {
    let made = contents.outcomes.iter().flat_map(|(it, _)| &it.paths);
    let paths = made.chain(contents.departures.iter().flat_map(|it| &it.paths));
    let directories =
        HashSet::from_iter(paths.flat_map(|path| Path::new(path).ancestors().skip(1)));
    let entries = (directories.into_iter()).filter_map(|above| fs::read_dir(root.join(above)).ok());
    let (draft, mut shelters) = (format!("{PREFIX}{owner}-"), HashMap::default());
    for entry in entries.flatten().flatten() {
        let name = entry.file_name();
        let ino = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
        if name.as_bytes().starts_with(draft.as_bytes()) {
            // The next sweep tries again.
            let _ = fs::remove_file(entry.path());
        } else if let Some(ino) =
            ino.filter(|ino| entry.metadata().is_ok_and(|it| it.ino() as u32 == *ino))
        {
            shelters.insert(ino, entry.path());
        }
    }
    shelters
}

/// Removes the drafts of the changes in `source`, and gives each sheltered file one of its names. A replay can follow.
pub(crate) fn tidy_up(source: &File, root: &Path, owner: &str) {
    let contents = crate::shared::saved::read(source).unwrap_or_default();
    let mut shelters = sweep(&contents, root, owner);
    let departures = contents.departures.iter();
    let mut names = Vec::from_iter(
        departures.flat_map(|it| it.paths.iter().map(|path| (root.join(path), it.marks.ino))),
    );
    names.sort_by_key(|(path, _)| path.components().count());
    for (path, ino) in names {
        if let Some(ino) = ino.filter(|_| find(&path).is_none())
            && (shelters.get(&ino)).is_some_and(|shelter| fs::rename(shelter, &path).is_ok())
        {
            shelters.remove(&ino);
        }
    }
}
