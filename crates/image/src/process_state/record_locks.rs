//! Record locks of a process on files that it has mapped, as databases have them.
//!
//! A process loses its locks on a file when it closes any descriptor of that file, fcntl_locking(2).
//! So a process that comes home must not be lent a descriptor to map such a file: it uses one of its own.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use nix::fcntl::{FcntlArg, fcntl};
use sys::proc_text::fdinfo::FdInfo;

/// Returns for each of `files` the descriptor by which process `pid` has to map it; `None`: the process
/// has no lock on it.
///
/// # Errors
/// The process has a locked file open only in ways that do not allow its mapping.
pub(crate) fn own_descriptors(pid: i32, files: &[Arc<File>]) -> io::Result<Vec<Option<u64>>> {
    let inode = |meta: Metadata| (meta.dev(), meta.ino());
    let open: Vec<_> = sys::proc_text::descriptors(pid)?
        .filter_map(|fd| {
            Some((
                fd,
                inode(fs::metadata(format!("/proc/{pid}/fd/{fd}")).ok()?),
            ))
        })
        .collect();
    let own_of = |file: &Arc<File>| {
        let wanted = inode(file.metadata()?);
        let same = open.iter().filter(|(_, inode)| *inode == wanted);
        let own: Vec<_> = same
            .filter_map(|(fd, _)| Some((*fd, FdInfo::of(pid, *fd).ok()?)))
            .collect();
        if !own.iter().any(|(_, info)| info.has_record_lock()) {
            return Ok(None);
        }
        let access_of = |info: &FdInfo| Some(info.flags()? & (libc::O_ACCMODE | libc::O_PATH));
        let with = |access| own.iter().find(|(_, info)| access_of(info) == Some(access));
        match with(fcntl(file, FcntlArg::F_GETFL)? & libc::O_ACCMODE).or(with(libc::O_RDWR)) {
            Some((fd, _)) => Ok(Some(*fd as u64)),
            None => Err(io::Error::other(
                "a mapped file is locked by a descriptor that cannot map it",
            )),
        }
    };
    files.iter().map(own_of).collect()
}
