//! Finds out whether a process has executed a tool, and what that can do.

use std::collections::HashMap;
use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use image::process_state::mapped_files;
use node::api::job_setup::JOBS_MAX;
use node::resources::cpus;
use sys::limits;

use super::table::Found;

/// A file is searched in pieces, and only up to so many of them.
const PIECE_BYTES: u64 = 64 << 10;
const PIECES_MAX: usize = 4096;
/// Most results that are remembered.
const RESULTS_MAX: usize = 1024;
/// Descriptors that a tool may need for each worker, and for itself.
const DESCRIPTORS: (u64, u64) = (4, 32);

/// Where a program's own library is, relative to its directory.
const LIBRARIES: [&str; 3] = ["../lib", "../lib64", "../lib/x86_64-linux-gnu"];

/// Whether programs have a feature, by the text that comes with it. To ask for their version, the proxy would have to run them.
#[derive(Default)]
pub(super) struct Features {
    known: HashMap<(FileVersion, Vec<String>), bool>,
    /// The searches that are left to [another thread](super::user_files), and count as failed until then. `None`: they are made at once.
    pub(super) missed: Option<Vec<Search>>,
}

/// A search of a file for any of some texts.
pub(super) struct Search(PathBuf, (FileVersion, Vec<String>));

impl Search {
    pub(super) fn run(self) -> (Search, bool) {
        let Search(path, (_, texts)) = &self;
        let is_found = find(path, texts).is_some();
        (self, is_found)
    }
}

/// Device, inode, size, and time of the last change.
type FileVersion = ([u64; 3], [i64; 2]);

impl Features {
    /// Whether process `pid`, which has these arguments, runs the tool whose name was `found`.
    pub(super) fn proves(&mut self, pid: i32, found: &Found, words: &[String]) -> bool {
        let signatures = &found.tool.signatures;
        let path = match &words[..=found.at] {
            _ if signatures.is_empty() => return true,
            [_] => format!("/proc/{pid}/exe"),
            // The package of a module has installed its script beside the interpreter. The working directory comes first.
            [python, .., option, module] if option == "-m" => {
                let is_own = |end| Path::new(&format!("/proc/{pid}/cwd/{module}{end}")).exists();
                if is_own(".py") || is_own("/__main__.py") {
                    return false;
                }
                let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
                let named = Path::new(&format!("/proc/{pid}/cwd")).join(python);
                return [named, program]
                    .iter()
                    .any(|python| self.contains(&python.with_file_name(module), signatures));
            }
            [.., script] if script.starts_with('/') => format!("/proc/{pid}/root{script}"),
            _ => format!("/proc/{pid}/cwd/{}", words[found.at]),
        };
        self.contains(path.as_ref(), signatures)
    }

    /// Searches the program of process `pid` for `text`, and the library of the same name, as which distributions ship Node.
    pub(super) fn search_with_library(&mut self, pid: i32, text: &str) -> bool {
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let library = format!(
            "lib{}.so",
            program.file_name().unwrap_or_default().display()
        );
        let mut libraries = LIBRARIES
            .iter()
            .flat_map(|directory| fs::read_dir(program.with_file_name(directory)))
            .flatten()
            .flatten()
            .filter(|entry| {
                entry
                    .file_name()
                    .as_encoded_bytes()
                    .starts_with(library.as_bytes())
            });
        self.search(pid, text)
            || libraries.any(|entry| self.contains(&entry.path(), &[text.to_owned()]))
    }

    /// Searches the program of process `pid` for `text`.
    pub(super) fn search(&mut self, pid: i32, text: &str) -> bool {
        self.contains(format!("/proc/{pid}/exe").as_ref(), &[text.to_owned()])
    }

    /// Whether `path` is a regular file with one of these `texts`.
    fn contains(&mut self, path: &Path, texts: &[String]) -> bool {
        let Some(meta) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else {
            return false;
        };
        let version = (
            [meta.dev(), meta.ino(), meta.len()],
            [meta.ctime(), meta.ctime_nsec()],
        );
        let key = (version, texts.to_vec());
        if let Some(is_found) = self.known.get(&key) {
            return *is_found;
        }
        let search = Search(path.to_owned(), key);
        if let Some(missed) = &mut self.missed {
            missed.push(search);
            return false;
        }
        let (search, is_found) = search.run();
        self.learn(vec![(search, is_found)]);
        is_found
    }

    /// Remembers the results of searches.
    pub(super) fn learn(&mut self, results: Vec<(Search, bool)>) {
        if self.known.len() >= RESULTS_MAX {
            self.known.clear();
        }
        self.known.extend(
            results
                .into_iter()
                .map(|(Search(_, key), is_found)| (key, is_found)),
        );
    }
}

fn find(path: &Path, texts: &[String]) -> Option<usize> {
    let (file, mut bytes) = (mapped_files::open(path).ok()?, Vec::new());
    let overlap = texts.iter().map(String::len).max()?;
    for _ in 0..PIECES_MAX {
        bytes.drain(..bytes.len().saturating_sub(overlap));
        let read = (&file).take(PIECE_BYTES).read_to_end(&mut bytes).ok()?;
        let found = texts
            .iter()
            .position(|text| memchr::memmem::find(&bytes, text.as_bytes()).is_some());
        if found.is_some() || read == 0 {
            return found;
        }
    }
    None
}

/// Returns the number of workers for which process `pid` has descriptors. A higher limit would break programs that use select(2).
pub(super) fn workers_max(pid: i32) -> u32 {
    let open = limits::get(pid, limits::RLIMIT_NOFILE).map_or(u64::MAX, |limit| limit.soft);
    (open.saturating_sub(DESCRIPTORS.1) / DESCRIPTORS.0).clamp(1, JOBS_MAX.into()) as u32
}

/// Whether process `pid` finds our file at `path`: it may have another root directory or user.
pub(super) fn can_open(pid: i32, path: &Path) -> bool {
    let theirs =
        Path::new(&format!("/proc/{pid}/root")).join(path.strip_prefix("/").unwrap_or(path));
    is_same_file(path, &theirs)
        && fs::metadata(format!("/proc/{pid}"))
            .is_ok_and(|meta| meta.uid() == sys::process::ids().uid)
}

pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path| fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
    inode(one).is_some_and(|own| Some(own) == inode(other))
}

/// Returns the cores that process `pid` may use; for 0, those with which the job has started.
pub(super) fn affinity(pid: i32) -> Vec<usize> {
    cpus::affinity(pid).into_iter().map(usize::from).collect()
}
