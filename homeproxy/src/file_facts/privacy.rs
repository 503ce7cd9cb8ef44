//! The rule for [private files](node::privacy), as it applies to one job.

use std::fs;

use node::privacy::Privacy;
use sys::proc_text;

/// Returns the rule for the job whose command is process `pid`, before that runs: a later chdir(2) exempts nothing.
pub(crate) fn of_job(pid: i32) -> Privacy {
    let mut privacy = Privacy::of_user();
    let umask = proc_text::umask(&proc_text::status(pid));
    if let Ok(directory) = fs::read_link(format!("/proc/{pid}/cwd")) {
        privacy.add_project(&directory, umask.unwrap_or(0));
    }
    privacy
}
