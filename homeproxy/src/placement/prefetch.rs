//! Prepares a host for a program: starts the job's runtime there, and sends the files that a run at home has mapped.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use cluster::program::Executable;
use image::capture::maps;
use image::process_state::mapped_files::{self, FileIdentity};
use sys::thread::SMALL_STACK_BYTES;

use crate::job::Job;
use crate::launch;
use crate::process::inbox::Order;

/// Most files of one program.
const FILES_MAX: usize = 256;

/// Path and inode of each file whose code a program has mapped. Its next run probably has other data.
#[derive(Clone, Default)]
pub(super) struct CodeFiles(BTreeSet<(String, u64)>);

impl CodeFiles {
    /// Those of process `pid`, which runs at home.
    pub(super) fn of(pid: i32) -> CodeFiles {
        let text = sys::proc_text::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        let lines = text.lines().filter_map(maps::parse_line);
        let code = lines.filter(|line| line.inode != 0 && line.prot & libc::PROT_EXEC != 0);
        CodeFiles(
            code.map(|line| (line.name, line.inode))
                .take(FILES_MAX)
                .collect(),
        )
    }
}

/// Begins to prepare `node` for `executable`; [`Order::Prepared`] follows.
pub(super) fn start(job: &Arc<Job>, node: u32, executable: Executable, files: CodeFiles) {
    let own = Arc::clone(job);
    let prepare = move || {
        if let Ok(host) = launch::reach(&own, node) {
            let files = files.0.iter().filter_map(|file| identify(&own, file));
            own.files_ahead
                .send(own.next_placement(), files.collect(), &host);
        }
        own.inbox.order(Order::Prepared { node, executable });
    };
    if sys::thread::spawn("prefetch", SMALL_STACK_BYTES, prepare).is_err() {
        job.inbox.order(Order::Prepared { node, executable });
    }
}

/// Opens a file if its path still leads to it: a host gets nothing that the program has not had.
fn identify(job: &Job, (path, inode): &(String, u64)) -> Option<(FileIdentity, Arc<File>)> {
    let file = mapped_files::open(path).ok()?;
    (file.metadata().ok()?.ino() == *inode).then_some(())?;
    let identity = FileIdentity::of(&file, &job.digests).ok()?;
    (!identity.is_large()).then(|| (identity, Arc::new(file)))
}
