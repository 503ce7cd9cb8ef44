//! Prepares a host for a program that still runs at home: starts the job's runtime there, and sends the files that an
//! earlier run had mapped. No program waits for that.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use image::capture::maps;
use image::process_state::mapped_files::{self, FileIdentity};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::hosts::launch;
use crate::job::Job;

/// Most executables whose files are remembered, and most files of each.
const EXECUTABLES_MAX: usize = 64;
const FILES_MAX: usize = 256;
/// CPU time in seconds below which no program is worth a host.
const CPU_MIN: f64 = 0.02;

/// The prefetches of a job, by executable.
#[derive(Default)]
pub(crate) struct Prefetches(Mutex<HashMap<PathBuf, Program>>);

struct Program {
    /// Path and inode of each file.
    files: BTreeSet<(String, u64)>,
    /// By node: the bytes that it has lacked; `None` while they are being sent.
    sent: HashMap<u32, Option<u64>>,
}

impl Prefetches {
    /// Records the files of process `pid`, which is about to end at home and has used `cpu` seconds.
    pub(crate) fn note(&self, pid: i32, cpu: f64) {
        let mut all = lock(&self.0);
        if cpu >= CPU_MIN
            && all.len() < EXECUTABLES_MAX
            && let Ok(executable) = fs::read_link(format!("/proc/{pid}/exe"))
        {
            all.entry(executable).or_insert_with(|| Program {
                files: code_of(pid),
                sent: HashMap::new(),
            });
        }
    }

    /// Returns the nodes that have got the files of `executable`.
    pub(crate) fn done(&self, executable: &Path) -> Vec<u32> {
        let all = lock(&self.0);
        let sent = all
            .get(executable)
            .into_iter()
            .flat_map(|program| &program.sent);
        sent.filter_map(|(node, bytes)| bytes.map(|_| *node))
            .collect()
    }

    /// Returns how many bytes of them `node` has lacked.
    pub(crate) fn lacked(&self, executable: &Path, node: u32) -> u64 {
        let all = lock(&self.0);
        all.get(executable)
            .and_then(|program| *program.sent.get(&node)?)
            .unwrap_or(0)
    }
}

/// Returns the files whose code process `pid` has mapped. The next run probably has other data.
fn code_of(pid: i32) -> BTreeSet<(String, u64)> {
    let text = sys::proc_text::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let lines = text.lines().filter_map(maps::parse_line);
    let code = lines.filter(|line| line.inode != 0 && line.prot & libc::PROT_EXEC != 0);
    code.map(|line| (line.name, line.inode))
        .take(FILES_MAX)
        .collect()
}

/// Begins to prepare `node` for `executable`, unless that has been done.
pub(crate) fn start(job: &Arc<Job>, node: u32, executable: &Path) {
    let files = match lock(&job.prefetches.0).get_mut(executable) {
        Some(program) if program.sent.contains_key(&node) => return,
        Some(program) => {
            program.sent.insert(node, None);
            program.files.clone()
        }
        // No run has ended yet.
        None => return,
    };
    let (job, executable) = (Arc::clone(job), executable.to_owned());
    let send = move || {
        // Its placement reports a node that takes no guests.
        let Ok(host) = launch::reach(&job, node) else {
            return;
        };
        let files = files
            .iter()
            .filter_map(|file| identify(&job, file))
            .collect();
        let bytes = job.files_ahead.send(job.next_placement(), files, &host);
        if let Some(program) = lock(&job.prefetches.0).get_mut(&executable) {
            program.sent.insert(node, bytes);
        }
    };
    // Without a thread the first program there fetches its files.
    let _ = sys::thread::spawn("prefetch", SMALL_STACK_BYTES, send);
}

/// Opens a file if its path still leads to it: a host gets nothing that the program has not had.
fn identify(job: &Job, (path, inode): &(String, u64)) -> Option<(FileIdentity, Arc<File>)> {
    let file = mapped_files::open(path).ok()?;
    (file.metadata().ok()?.ino() == *inode).then_some(())?;
    let identity = FileIdentity::of(&file, &job.digests).ok()?;
    (!identity.is_large()).then(|| (identity, Arc::new(file)))
}
