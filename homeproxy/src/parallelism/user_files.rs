//! Makefiles, configuration files, and the programs of tools are read by another thread than the tracer's.
//!
//! A program is planned with what has been read so far. If that plan has missed a file, it is dropped: the program waits for an
//! [`Errand`], and is planned again. So one that needs no file, or only known searches, does not wait.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use super::probe::Search;
use super::{Parallelism, Process, Wait, wish};
use crate::errand::Errand;

/// Returns the text of a file; nothing if there is none.
pub(super) type Read<'a> = &'a dyn Fn(&Path) -> String;

/// The files that one program needs before it starts.
#[derive(Default)]
pub(super) struct UserFiles {
    texts: HashMap<PathBuf, String>,
    /// Those that the present plan has missed. `None`: the program cannot wait, and they are read at once.
    missed: Option<RefCell<Vec<PathBuf>>>,
    errand: Option<Errand<Findings>>,
}

struct Findings {
    texts: Vec<(PathBuf, String)>,
    searches: Vec<(Search, bool)>,
}

impl UserFiles {
    pub(super) fn read(&self, path: &Path) -> String {
        match (self.texts.get(path), &self.missed) {
            (Some(text), _) => text.clone(),
            (None, Some(missed)) => {
                missed.borrow_mut().push(path.to_owned());
                String::new()
            }
            (None, None) => wish::read(path),
        }
    }
}

impl Parallelism {
    /// Has the next plan note the files that it misses, if its program `can_wait` for them.
    pub(super) fn note_misses(&mut self, process: &mut Process, can_wait: bool) {
        process.files.missed = can_wait.then(RefCell::default);
        self.features.missed = can_wait.then(Vec::new);
    }

    /// Has the files read that the last plan of process `pid` has missed. Returns whether it has to wait for that.
    pub(super) fn awaits_files(&mut self, pid: i32, process: &mut Process) -> bool {
        let paths = process.files.missed.take().unwrap_or_default().into_inner();
        let searches = self.features.missed.take().unwrap_or_default();
        if paths.is_empty() && searches.is_empty() {
            return false;
        }
        let read = move || Findings {
            texts: Vec::from_iter(
                paths
                    .into_iter()
                    .map(|path| (path.clone(), wish::read(&path))),
            ),
            searches: Vec::from_iter(searches.into_iter().map(Search::run)),
        };
        // Without a thread the next plan reads them itself.
        process.files.errand = Errand::start(&self.inbox, read).ok();
        self.waiting.insert(pid, Wait::ForFiles);
        true
    }

    /// Plans the program of process `pid` again if its files have been read. Returns whether it can start.
    pub(super) fn take_files(&mut self, pid: i32) -> bool {
        let Some(Process { files, .. }) = self.processes.get_mut(&pid) else {
            return true;
        };
        let Some(errand) = &files.errand else {
            return !self.plan_or_wait(pid, false);
        };
        let Some(findings) = errand.take() else {
            return false;
        };
        files.texts.extend(findings.texts);
        self.features.learn(findings.searches);
        !self.plan_or_wait(pid, true)
    }
}
