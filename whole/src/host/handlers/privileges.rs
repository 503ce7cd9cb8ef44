//! A setuid program gains no privileges in a container, and sudo then blames its installation. The calls by which such
//! programs look for their privileges are the occasion to name the true cause.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use sys::seccomp::watch::{Action, Row, When};

use crate::host::calls::{Call, Verdict};

pub(crate) const ROWS: [Row; 3] = [
    (
        libc::SYS_prctl,
        When::Is(0, libc::PR_GET_NO_NEW_PRIVS as u32),
        Action::Notify,
    ),
    (libc::SYS_setuid, When::Is(0, 0), Action::Notify),
    (libc::SYS_setresuid, When::Is(1, 0), Action::Notify),
];

/// Serves those calls.
pub(crate) fn serve(call: &Call<'_>) -> Verdict {
    let explain = || -> io::Result<()> {
        let program = format!("/proc/{}/exe", call.thread());
        if std::fs::metadata(&program)?.mode() & libc::S_ISUID == 0 {
            return Ok(());
        }
        let name = node::api::job::shown(&std::fs::read_link(program)?.to_string_lossy());
        let errors = sys::pidfd::getfd(sys::pidfd::of_thread(call.thread())?.as_fd(), 2)?;
        let line = format!(
            "mosexec: {name} is setuid, but gains no privileges within a job: run it outside of mosexec\n"
        );
        call.check()
            .and_then(|()| File::from(errors).write_all(line.as_bytes()))
    };
    // The program may have no standard error.
    let _ = explain();
    Verdict::Proceed
}
