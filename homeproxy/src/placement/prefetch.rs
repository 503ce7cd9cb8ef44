//! Prepares a host for a program that still runs at home: starts the job's runtime there, and sends the files that an
//! earlier run had mapped. No program waits for that.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use image::process_state::mapped_files::{self, FileIdentity};
use sys::thread::SMALL_STACK_BYTES;

use super::program_files::Mapped;
use crate::job::Job;
use crate::launch;

/// Begins to prepare `node` for `executable`, unless that has been done.
pub(crate) fn start(job: &Arc<Job>, node: u32, executable: &Path) {
    let Some(files) = job.program_files.begin(executable, node) else {
        return;
    };
    let (job, executable) = (Arc::clone(job), executable.to_owned());
    let send = move || {
        let host = launch::reach(&job, node).ok()?;
        let files = files
            .iter()
            .filter_map(|file| identify(&job, file))
            .collect();
        let bytes = job.files_ahead.send(job.next_placement(), files, &host)?;
        job.program_files.end(&executable, node, bytes);
        Some(())
    };
    // After any failure the first program there fetches its files.
    let _ = sys::thread::spawn("prefetch", SMALL_STACK_BYTES, send);
}

/// Opens a file if its path still leads to it: a host gets nothing that the program has not had.
fn identify(job: &Job, (path, inode): &Mapped) -> Option<(FileIdentity, Arc<File>)> {
    let file = mapped_files::open(path).ok()?;
    (file.metadata().ok()?.ino() == *inode).then_some(())?;
    let identity = FileIdentity::of(&file, &job.digests).ok()?;
    (!identity.is_large()).then(|| (identity, Arc::new(file)))
}
