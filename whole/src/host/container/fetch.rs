//! What a job does with saved changes. The leader's child is the command of `--fetch` and `--discard`.

use std::fs::File;
use std::io::Write;

use node::api::job::shown;
use serde::{Deserialize, Serialize};

use crate::shared::job::{FAILED, NOT_WRITTEN};
use crate::shared::saved::{self, Replayed};
use crate::shared::untold::{self, NAMED_MAX, say};

/// The saved changes that a job is given.
#[derive(Default)]
pub(crate) struct Saved {
    pub(crate) files: Vec<File>,
    pub(crate) terms: Terms,
}

/// What the runtime says about them.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// The [owner](saved::Saved::owner) of each file.
    pub(crate) owners: Vec<String>,
    /// Whether a job that has lost its home still runs on this host.
    pub(crate) are_more_to_come: bool,
    /// Whether the changes of a detached job are left out.
    pub(crate) spares: bool,
    /// Whether standard output is a file that keeps conflicts for a detached job.
    pub(crate) logs_conflicts: bool,
}

impl Saved {
    fn replay(&self, host: &str) -> Replayed {
        let mut told = Replayed::default();
        for (file, owner) in self.files.iter().zip(&self.terms.owners) {
            saved::replay(file, "/".as_ref(), (host, owner), &mut told);
        }
        told
    }
}

/// Removes the incomplete files that a lost job has removed itself, before an ordinary job can take them for results.
pub(crate) fn clean_up(saved: &Saved) {
    // One that has been changed at home meanwhile is not that job's any more.
    saved.replay("");
}

/// Removes what an interrupted fetch of the `saved` changes has left.
pub(crate) fn tidy_up(saved: &Saved) {
    for (file, owner) in saved.files.iter().zip(&saved.terms.owners) {
        saved::tidy_up(file, "/".as_ref(), owner);
    }
}

/// Puts `lines` on the disk of standard output.
fn log(lines: &[String]) -> std::io::Result<()> {
    let mut file = std::io::stdout();
    (lines.iter()).try_for_each(|line| writeln!(file, "{}", shown(line)))?;
    Ok(rustix::fs::fsync(file)?)
}

fn first_of(mut lines: Vec<String>) -> impl Iterator<Item = String> {
    let more = lines.split_off(lines.len().min(NAMED_MAX)).len();
    let more = (more > 0).then(|| format!("the same holds for {more} more files"));
    lines.into_iter().chain(more)
}

/// Makes the `saved` changes, if they `are_wanted`. Returns the exit code, which [`is_done`] judges.
pub(crate) fn run(saved: &Saved, host: &str, are_wanted: bool) -> i32 {
    let Saved { files, terms } = saved;
    let mut told = match are_wanted {
        true => saved.replay(host),
        false => Replayed::default(),
    };
    // The changes of a container with a fetch and other jobs include the drafts of that fetch.
    if !are_wanted || files.len() > 1 {
        tidy_up(saved);
    }
    let (code, summary) = match () {
        () if files.is_empty() && terms.spares => (0, "nothing is discarded".to_owned()),
        () if files.is_empty() => (0, format!("{host} has no changes that did not reach home")),
        () if !are_wanted => (0, format!("the changes that {host} has kept are discarded")),
        () if !told.errors.is_empty() && terms.logs_conflicts => {
            (FAILED, format!("{host} keeps the changes"))
        }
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
    if terms.logs_conflicts && log(&told.conflicts).is_ok() {
        told.conflicts.clear();
    }
    say(&untold::incomplete(&told.incomplete));
    say(&Vec::from_iter(
        first_of(told.conflicts).chain(first_of(told.errors)),
    ));
    say(&[summary]);
    if terms.spares {
        say(&[format!(
            "{host} keeps the changes of a detached job until `mosexec --whole --attach NAME` collects it"
        )]);
    }
    if terms.are_more_to_come {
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
