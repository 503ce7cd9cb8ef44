//! What the user has to know about files, and messages for which no mosexec was left. The next whole job prints those.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use node::api::job::shown;

/// Most files that one message names, and most bytes of messages that wait.
pub(crate) const NAMED_MAX: usize = 20;
const BYTES_MAX: u64 = 64 << 10;

/// Prints messages. Nothing can be done if standard error does not take them.
pub(crate) fn say(lines: &[String]) {
    lines
        .iter()
        .for_each(|line| _ = writeln!(std::io::stderr(), "mosexec: {}", shown(line)));
}

/// Returns a line for each of the first files that were being written.
pub(crate) fn incomplete(paths: &[PathBuf]) -> Vec<String> {
    let named = paths.iter().take(NAMED_MAX);
    let line = |path: &PathBuf| format!("{} is incomplete, and dated back to 1970", path.display());
    let more = paths.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
    let more = more.map(|more| format!("so are {more} more files"));
    named.map(line).chain(more).collect()
}

fn path() -> Option<PathBuf> {
    Some(node::cache::of_user()?.join("untold"))
}

/// Keeps these `lines` for the next job.
pub(crate) fn leave(lines: &[u8]) -> Option<()> {
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path()?);
    let has_room = |file: &File| file.metadata().is_ok_and(|meta| meta.len() < BYTES_MAX);
    file.ok().filter(has_room)?.write_all(lines).ok()
}

/// Returns the lines that wait, once.
pub(crate) fn take() -> Vec<String> {
    let mut bytes = Vec::new();
    let read = |path: PathBuf| {
        let file = File::open(&path)?;
        fs::remove_file(path)?;
        file.take(2 * BYTES_MAX).read_to_end(&mut bytes)
    };
    // Mostly there is no such file.
    let _ = path().map(read);
    let text = String::from_utf8_lossy(&bytes);
    text.lines().map(str::to_owned).collect()
}
