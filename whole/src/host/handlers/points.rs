//! rmdir(2) and mkdir(2) of a directory of the host. The kernel would refuse both for a mount point, which ends
//! `cargo clean` and `rm -rf build && mkdir build`. Both succeed while the directory is empty, and change nothing.

use std::fs::{self, File};
use std::io;

use sys::seccomp::watch::{Action, When};

use crate::host::calls::{Call, Verdict};
use crate::host::loan::Loan;
use crate::shared::by_proc;
use crate::shared::error;

/// Returns the rows of the filter for a container with this `loan`.
pub(super) fn rows(loan: &Loan) -> impl Iterator<Item = (i64, When, Action)> {
    let all = [
        (libc::SYS_mkdir, When::Always),
        (libc::SYS_mkdirat, When::Always),
        (libc::SYS_rmdir, When::Always),
        (libc::SYS_unlinkat, When::Is(2, libc::AT_REMOVEDIR as u32)),
    ];
    let needed = all
        .into_iter()
        .filter(|_| loan.shown.iter().any(|(_, bind)| bind.is_directory()));
    needed.map(|(number, when)| (number, when, Action::Notify))
}

/// `None`: it is another call.
pub(crate) fn serve(call: &Call<'_>, loan: &Loan) -> Option<io::Result<Verdict>> {
    let (start, index) = match call.number() {
        libc::SYS_mkdir | libc::SYS_rmdir => (libc::AT_FDCWD, 0),
        libc::SYS_mkdirat | libc::SYS_unlinkat => (call.argument(0) as i32, 1),
        _ => return None,
    };
    let is_empty = || {
        let path = call.path(index).ok()?;
        let mut named = loan
            .shown
            .iter()
            .filter(|(there, _)| there.path.file_name() == path.file_name())
            .peekable();
        named.peek()?;
        let directory = File::from(call.open(start, &path, false).ok()?);
        let meta = directory.metadata().ok()?;
        named.find(|(_, bind)| bind.is(&meta))?;
        Some(fs::read_dir(by_proc(&directory)).ok()?.next().is_none())
    };
    let removes = [libc::SYS_rmdir, libc::SYS_unlinkat].contains(&call.number());
    Some(match is_empty() {
        Some(true) => Ok(Verdict::Done),
        Some(false) if removes => Err(error(libc::ENOTEMPTY)),
        _ => Ok(Verdict::Proceed),
    })
}
