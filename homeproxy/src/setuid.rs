//! A traced process gains no privileges from a setuid file, execve(2). sudo and its like then blame the file system.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::sys::statvfs::{FsFlags, statvfs};
use sys::proc_text::status_field;

use crate::user_message;

/// Setuid programs whose usual use needs no privileges.
const WORK_WITHOUT: [&str; 3] = ["mount", "ping", "ping6"];

/// Tells the user if the executable `file` that process `pid` has just executed would have privileges outside the job, and has none.
/// `status` reads the text of `/proc/PID/status`.
pub(crate) fn explain(pid: i32, file: &Metadata, status: impl Fn() -> String) {
    if let Some(name) = denied_program(pid, file, status) {
        let text = format!(
            "{name} is setuid, but gains no privileges within a job, which is traced: run it outside of mosexec"
        );
        user_message::write(pid, &node::api::job::shown(&text));
    }
}

fn denied_program(pid: i32, file: &Metadata, status: impl Fn() -> String) -> Option<String> {
    (file.mode() & libc::S_ISUID != 0).then_some(())?;
    let program = format!("/proc/{pid}/exe");
    let status = status();
    let effective: u32 = *sys::proc_text::numbers_field(&status, "Uid:").get(1)?;
    let name = status_field(&status, "Name:")?;
    let is_denied_natively = status_field(&status, "NoNewPrivs:")? != "0"
        || statvfs(&*program)
            .ok()?
            .flags()
            .contains(FsFlags::ST_NOSUID);
    (effective != file.uid() && !is_denied_natively && !WORK_WITHOUT.contains(&name))
        .then(|| name.to_owned())
}
