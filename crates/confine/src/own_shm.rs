//! A confined job's own `/dev/shm`: its calls about names there are made in a directory that stands for it. The semaphores and
//! shared memory of other processes are not its business.

use std::ffi::CString;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sys::files::rename;

use nix::unistd::{AccessFlags, access};

use crate::caller::{Caller, link_to};
use crate::calls::Inquiry;

/// The directory in which the C library makes semaphores and shared memory.
pub const SHM: &str = "/dev/shm";

/// Returns what stands for `path` in the job's `own` directory; `None`: it is no name in [`SHM`].
pub(crate) fn translated(own: &Path, path: &Path) -> Option<PathBuf> {
    if path == Path::new(SHM) {
        return Some(own.to_owned());
    }
    let name = path
        .file_name()
        .filter(|_| path.parent() == Some(SHM.as_ref()))?;
    (own != path).then(|| own.join(name))
}

/// Makes a call that changes `names`, which are translated; `None`: it makes more than a file.
pub(crate) fn change(nr: i64, args: &[u64; 6], names: &[PathBuf]) -> Option<io::Result<()>> {
    Some(match (nr, names) {
        (libc::SYS_unlink | libc::SYS_unlinkat, [name]) => std::fs::remove_file(name),
        (libc::SYS_link | libc::SYS_linkat, [from, to]) => std::fs::hard_link(from, to),
        (libc::SYS_rename | libc::SYS_renameat, [from, to]) => rename(from, to, 0),
        (libc::SYS_renameat2, [from, to]) => rename(from, to, args[4] as u32),
        _ => return None,
    })
}

/// Answers an `inquiry` about `file`.
pub(crate) fn answer(caller: &Caller, inquiry: Inquiry, file: &File) -> io::Result<()> {
    match inquiry {
        Inquiry::Access(index) => {
            let wanted = AccessFlags::from_bits_retain(caller.args[index] as i32);
            Ok(access(&link_to(file), wanted)?)
        }
        Inquiry::Stat(index) => caller.write(caller.args[index], &stat(&file.metadata()?)),
        Inquiry::Statx => {
            let (path, mask) = (CString::default(), caller.args[3] as u32);
            let words = sys::files::statx(Some(file.as_fd()), &path, libc::AT_EMPTY_PATH, mask)?;
            caller.write(caller.args[4], &words)
        }
    }
}

/// Returns the words of `struct stat`.
#[rustfmt::skip]
fn stat(of: &Metadata) -> [u64; 18] {
    let [atime, atime_ns, mtime, mtime_ns, ctime, ctime_ns] =
        [of.atime(), of.atime_nsec(), of.mtime(), of.mtime_nsec(), of.ctime(), of.ctime_nsec()].map(i64::cast_unsigned);
    [
        of.dev(), of.ino(), of.nlink(), u64::from(of.mode()) | u64::from(of.uid()) << 32, of.gid().into(), of.rdev(),
        of.size(), of.blksize(), of.blocks(), atime, atime_ns, mtime, mtime_ns, ctime, ctime_ns, 0, 0, 0,
    ]
}
