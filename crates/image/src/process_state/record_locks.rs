//! Record locks of a process on files that it has mapped, as databases have them.
//!
//! A process loses its locks on a file when it closes any descriptor of that file, fcntl_locking(2).
//! So a process that comes home must not be lent a descriptor to map such a file: it uses one of its own.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use nix::fcntl::{FcntlArg, fcntl};
use sys::proc_text::status_field;

use crate::proc_files::proc_file;

/// A descriptor, as proc_pid_fdinfo(5) shows it.
struct Descriptor {
    number: u64,
    /// O_RDONLY, O_WRONLY, O_RDWR or O_PATH.
    access: i32,
    has_lock: bool,
}

impl Descriptor {
    fn read(pid: i32, number: u64) -> Option<Descriptor> {
        let text = proc_file(pid, &format!("fdinfo/{number}")).ok()?;
        let text = String::from_utf8_lossy(&text);
        let flags = i32::from_str_radix(status_field(&text, "flags:")?, 8).ok()?;
        Some(Descriptor {
            number,
            access: flags & (libc::O_ACCMODE | libc::O_PATH),
            has_lock: text
                .lines()
                .any(|line| line.starts_with("lock:") && line.contains(" POSIX ")),
        })
    }
}

/// Returns for each of `files` the descriptor by which process `pid` has to map it; `None`: the process
/// has no lock on it.
///
/// # Errors
/// The process has a locked file open only in ways that do not allow its mapping.
pub(crate) fn own_descriptors(pid: i32, files: &[Arc<File>]) -> io::Result<Vec<Option<u64>>> {
    let inode = |meta: Metadata| (meta.dev(), meta.ino());
    let links = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let open: Vec<(u64, _)> = links
        .filter_map(|link| {
            let number = link.file_name().to_str()?.parse().ok()?;
            Some((number, inode(fs::metadata(link.path()).ok()?)))
        })
        .collect();
    let own_of = |file: &Arc<File>| {
        let wanted = inode(file.metadata()?);
        let same = open.iter().filter(|(_, inode)| *inode == wanted);
        let own: Vec<_> = same
            .filter_map(|(number, _)| Descriptor::read(pid, *number))
            .collect();
        if !own.iter().any(|own| own.has_lock) {
            return Ok(None);
        }
        let with = |access| own.iter().find(|own| own.access == access);
        match with(fcntl(file, FcntlArg::F_GETFL)? & libc::O_ACCMODE).or(with(libc::O_RDWR)) {
            Some(own) => Ok(Some(own.number)),
            None => Err(io::Error::other(
                "a mapped file is locked by a descriptor that cannot map it",
            )),
        }
    };
    files.iter().map(own_of).collect()
}
