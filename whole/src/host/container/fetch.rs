//! What a job does with saved changes. The leader's child is the command of `--fetch` and `--discard`.

use std::fs::File;

use crate::shared::job::{FAILED, NOT_WRITTEN};
use crate::shared::saved::{self, Replayed};
use crate::shared::untold::{self, NAMED_MAX, say};

/// The saved changes that a job is given.
pub(crate) struct Saved {
    pub(crate) files: Vec<File>,
    /// Whether a job that has lost its home still runs on this host.
    pub(crate) are_more_to_come: bool,
}

/// Removes the incomplete files that a lost job has removed itself, before an ordinary job can take them for results.
pub(crate) fn clean_up(saved: &Saved) {
    // One that has been changed at home meanwhile is not that job's any more.
    saved
        .files
        .iter()
        .for_each(|file| saved::replay(file, "/".as_ref(), "", &mut Replayed::default()));
}

fn first_of(mut lines: Vec<String>) -> impl Iterator<Item = String> {
    let more = lines.split_off(lines.len().min(NAMED_MAX)).len();
    let more = (more > 0).then(|| format!("the same holds for {more} more files"));
    lines.into_iter().chain(more)
}

/// Makes the `saved` changes, if they `are_wanted`. Returns the exit code, which [`is_done`] judges.
pub(crate) fn run(
    Saved {
        files: saved,
        are_more_to_come,
    }: &Saved,
    host: &str,
    are_wanted: bool,
) -> i32 {
    let mut told = Replayed::default();
    for file in saved.iter().filter(|_| are_wanted) {
        saved::replay(file, "/".as_ref(), host, &mut told);
    }
    let (code, summary) = match () {
        () if saved.is_empty() => (0, format!("{host} has no changes that did not reach home")),
        () if !are_wanted => (0, format!("the changes that {host} has kept are discarded")),
        () if !told.errors.is_empty() => (
            FAILED,
            format!(
                "{host} keeps the changes: mend the cause and fetch them again, or --discard them"
            ),
        ),
        () => (
            if told.conflicts.is_empty() {
                0
            } else {
                NOT_WRITTEN
            },
            match told.files.len() {
                1 => format!("the changes of 1 file are fetched from {host}"),
                files => format!("the changes of {files} files are fetched from {host}"),
            },
        ),
    };
    say(&untold::incomplete(&told.incomplete));
    say(&Vec::from_iter(
        first_of(told.conflicts).chain(first_of(told.errors)),
    ));
    say(&[summary]);
    if *are_more_to_come {
        say(&[format!(
            "a job that has lost its home still runs on {host}: its later changes need another --fetch"
        )]);
    }
    code
}

/// Whether a job with this status of waitpid(2) is done with the saved changes.
pub(crate) fn is_done(status: i32) -> bool {
    libc::WIFEXITED(status) && [0, NOT_WRITTEN].contains(&libc::WEXITSTATUS(status))
}
