//! Messages of Homenode to the user of a process.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;

use sys::pidfd;

/// Writes `text` to the standard error of process `pid`. Returns `false` if the process has none,
/// or is about to end: then the text is in the log.
pub(crate) fn write(pid: i32, text: &str) -> bool {
    let written = standard_error(pid).and_then(|stderr| write_to(&stderr, text));
    if written.is_err() {
        tracing::error!("{text}");
    }
    written.is_ok()
}

/// Writes `text` as [`write`] does.
pub(crate) fn write_to(mut stderr: &File, text: &str) -> io::Result<()> {
    stderr.write_all(format!("mosexec: {text}\n").as_bytes())
}

/// Duplicates the standard error of process `pid`.
pub(crate) fn standard_error(pid: i32) -> io::Result<File> {
    let process = pidfd::open(pid)?;
    pidfd::getfd(process.as_fd(), 2).map(File::from)
}
