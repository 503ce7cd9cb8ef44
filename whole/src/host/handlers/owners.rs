//! chown(2) to another user or group. The container has no such id, so its kernel would answer `EINVAL`. Programs such as fakeroot
//! expect the `EPERM` that they get at home.

use std::io;
use std::path::Path;

use sys::process::Ids;
use sys::seccomp::watch::{Action, When};

use crate::host::calls::{Call, Verdict};
use crate::shared::error;

/// Each call, and the index of its argument for the user. The group follows that.
const CALLS: [(i64, u32); 4] = [
    (libc::SYS_chown, 1),
    (libc::SYS_lchown, 1),
    (libc::SYS_fchown, 1),
    (libc::SYS_fchownat, 2),
];

/// Returns the rows of the filter for a user with these `ids`.
pub(crate) fn rows(ids: Ids) -> impl Iterator<Item = (i64, When, Action)> {
    CALLS.into_iter().flat_map(move |(number, user)| {
        [When::IsNot(user, ids.uid), When::IsNot(user + 1, ids.gid)]
            .map(|when| (number, when, Action::Notify))
    })
}

/// Serves one of these calls in a container with this user `namespace`. `None`: it is another call.
pub(crate) fn serve(call: &Call<'_>, ids: Ids, namespace: &Path) -> Option<io::Result<Verdict>> {
    let (_, user) = CALLS
        .into_iter()
        .find(|(number, _)| *number == call.number())?;
    let is_other =
        |index: u32, own| ![own, u32::MAX].contains(&(call.argument(index as usize) as u32));
    let is_refused = (is_other(user, ids.uid) || is_other(user + 1, ids.gid))
        && std::fs::read_link(format!("/proc/{}/ns/user", call.thread())).is_ok_and(|own| own == namespace)
        // Otherwise the kernel has another error first.
        && find_file(call).is_ok();
    Some(match is_refused {
        true => Err(error(libc::EPERM)),
        false => Ok(Verdict::Proceed),
    })
}

fn find_file(call: &Call<'_>) -> io::Result<()> {
    let (start, path, flags) = match call.number() {
        libc::SYS_fchown => return call.file().map(drop),
        libc::SYS_chown => (libc::AT_FDCWD, 0, 0),
        libc::SYS_lchown => (libc::AT_FDCWD, 0, libc::AT_SYMLINK_NOFOLLOW),
        _ => (call.argument(0) as i32, 1, call.argument(4) as i32),
    };
    let path = call.path(path)?;
    match path.as_os_str().is_empty() {
        true if flags & libc::AT_EMPTY_PATH == 0 => Err(error(libc::ENOENT)),
        true => call.file().map(drop),
        false => call
            .open(start, &path, flags & libc::AT_SYMLINK_NOFOLLOW == 0)
            .map(drop),
    }
}
