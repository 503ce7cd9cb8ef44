//! The files that the first run of a program has read and written, and the checks that a [second one](super::reruns) is like it.
//!
//! All of this reads files of the user, and so runs as an [`Errand`](crate::errand::Errand).

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::observed::Inputs;
use super::outputs::{identity, link};

/// What a second run has to find, and to write again.
pub(super) struct FirstRun {
    inputs: Inputs,
    outputs: Vec<Written>,
}

/// A file as the first run has left it.
struct Written {
    path: PathBuf,
    length: u64,
    digest: blake3::Hash,
    /// Whether the program had closed it.
    is_finished: bool,
    /// Whether the second run has come as far.
    is_repeated: bool,
}

/// How far a second run has come.
#[derive(Clone, Copy)]
pub(super) struct Reached {
    /// Number of files that it has created or emptied.
    pub(super) outputs: usize,
    pub(super) has_printed_all: bool,
}

/// Returns the digest of the first `length` bytes of a file.
fn digest(path: &Path, length: u64) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    if length > 0 {
        hasher.update_reader(File::open(path)?.take(length))?;
    }
    Ok(hasher.finalize())
}

/// Returns the processes that have one of these `files` open, as far as `/proc` shows them, each with the file's index.
fn openers(files: &[(u64, u64)], paths: &[PathBuf]) -> Vec<(i32, usize)> {
    let mut all = Vec::new();
    for pid in sys::proc_text::processes() {
        let tid = sys::process::living_thread(pid);
        for (fd, name) in sys::proc_text::links(tid) {
            // The name first: a stat of any other file could wait for its server.
            if let Some(index) = paths.iter().position(|path| *path == name)
                && fs::metadata(link(tid, fd)).is_ok_and(|meta| files[index] == identity(&meta))
            {
                all.push((pid, index));
            }
        }
    }
    all
}

impl FirstRun {
    /// Examines what process `pid` has left, before that is undone.
    ///
    /// # Errors
    /// Why somebody could tell a second run from the first, for the user.
    pub(super) fn examine(
        pid: i32,
        inputs: Inputs,
        outputs: Vec<PathBuf>,
    ) -> Result<FirstRun, String> {
        let unreadable = |path: &Path, error| format!("{} cannot be read: {error}", path.display());
        let mut metas = Vec::new();
        for path in &outputs {
            metas.push(fs::symlink_metadata(path).map_err(|error| unreadable(path, error))?);
        }
        let files = Vec::from_iter(metas.iter().map(identity));
        inputs.check(&files)?;
        let openers = match files.is_empty() {
            true => Vec::new(),
            false => openers(&files, &outputs),
        };
        let is_ours = |other: i32| other == pid || other.cast_unsigned() == std::process::id();
        let mut written = Vec::new();
        for (index, (path, meta)) in outputs.into_iter().zip(metas).enumerate() {
            let is_reader = |(other, file): &&(i32, usize)| *file == index && !is_ours(*other);
            if let Some((other, _)) = openers.iter().find(is_reader) {
                return Err(format!("process {other} has {} open", path.display()));
            }
            written.push(Written {
                length: meta.len(),
                digest: digest(&path, meta.len()).map_err(|error| unreadable(&path, error))?,
                is_finished: !openers.contains(&(pid, index)),
                is_repeated: false,
                path,
            });
        }
        Ok(FirstRun {
            inputs,
            outputs: written,
        })
    }

    pub(super) fn has_unrepeated_file(&self) -> bool {
        self.outputs.iter().any(|file| !file.is_repeated)
    }

    /// Compares the second run with the first. Returns whether it has caught up, with the same inputs.
    ///
    /// # Errors
    /// How the two differ, for the user.
    pub(super) fn compare(&mut self, reached: Reached) -> Result<bool, String> {
        let has_opened_all = reached.outputs >= self.outputs.len();
        for file in self.outputs.iter_mut().filter(|file| !file.is_repeated) {
            file.is_repeated = file.compare(has_opened_all)?;
        }
        if !reached.has_printed_all
            || reached.outputs < self.outputs.len()
            || self.has_unrepeated_file()
        {
            return Ok(false);
        }
        let own = self
            .outputs
            .iter()
            .filter_map(|file| fs::metadata(&file.path).ok());
        self.inputs
            .check(&Vec::from_iter(own.map(|meta| identity(&meta))))?;
        Ok(true)
    }
}

impl Written {
    /// Returns whether the second run has brought the file to where the first has left it.
    fn compare(&self, has_opened_all: bool) -> Result<bool, String> {
        let Ok(meta) = fs::metadata(&self.path) else {
            // A temporary file has another name in each run.
            return Ok(has_opened_all && !self.is_finished);
        };
        if meta.len() < self.length {
            return Ok(false);
        }
        let is_same = digest(&self.path, self.length).is_ok_and(|now| now == self.digest);
        match is_same || meta.len() == self.length {
            true => Ok(is_same),
            false => Err(format!(
                "it has not written the same to {}",
                self.path.display()
            )),
        }
    }
}
