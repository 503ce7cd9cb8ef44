//! Finds out what a process that has just executed a tool can do.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use aho_corasick::AhoCorasick;
use image::process_state::mapped_files;
use node::resources::cpus;

/// Where a program's own library is, relative to its directory.
const LIBRARIES: [&str; 3] = ["../lib", "../lib64", "../lib/x86_64-linux-gnu"];

/// Whether programs have a feature, by the text that comes with it. To ask for their version, the proxy would have to run them.
#[derive(Default)]
pub(super) struct Features(HashMap<(PathBuf, String), bool>);

impl Features {
    /// Searches the program of process `pid` for `text`, and the library of the same name, as which distributions ship Node.
    pub(super) fn search(&mut self, pid: i32, text: &str) -> bool {
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let known = self.0.entry((program, text.to_owned()));
        *known.or_insert_with_key(|(program, _)| {
            let contains = |path: &Path| {
                let file = mapped_files::open(path).ok()?;
                let search = AhoCorasick::new([text]).ok()?;
                search.stream_find_iter(file).next()?.ok()
            };
            let name = program.file_name().unwrap_or_default();
            let library = format!("lib{}.so", name.display());
            let near = LIBRARIES
                .iter()
                .flat_map(|directory| fs::read_dir(program.with_file_name(directory)))
                .flatten()
                .flatten();
            let mut libraries = near.filter(|entry| {
                let name = entry.file_name();
                name.as_encoded_bytes().starts_with(library.as_bytes())
            });
            contains(program).is_some() || libraries.any(|entry| contains(&entry.path()).is_some())
        })
    }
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
