//! Finds out whether anybody shares the offset of a descriptor, or can write its pipe. A host knows the first only of files which a guest
//! has opened there, and has not passed on.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use sys::proc_text::{descriptors, processes};

use crate::process::kin::{has_queued_descriptors, is_of_job, parent};

/// A regular file or a socket that a process has open, or a pipe that it can write.
#[derive(Debug, Clone, Copy)]
struct Open {
    fd: i32,
    inode: (u64, u64),
    is_socket: bool,
}

/// Files that the job may have inherited from a process which hides its descriptors.
#[derive(Default)]
pub(crate) struct Inherited(BTreeSet<(u64, u64)>);

impl Inherited {
    /// Records the files of the job's first process, before it executes the command.
    pub(crate) fn of(pid: i32) -> Inherited {
        let inodes = |pid| {
            Some(BTreeSet::from_iter(
                open_in(pid).ok()?.iter().map(|open| open.inode),
            ))
        };
        let mut all = inodes(pid).unwrap_or_default();
        // What an ancestor lacks was opened below it. Init is also the parent of those whose own has ended.
        let visible = ancestors(pid)
            .take_while(|ancestor| *ancestor > 1)
            .map_while(inodes);
        visible.for_each(|theirs| all.retain(|inode| theirs.contains(inode)));
        Inherited(all)
    }

    /// Whether the file behind descriptor `fd` of process `pid` has no other user, or its pipe no other writer. It searches all processes.
    pub(crate) fn is_private(&self, pid: i32, fd: i32) -> bool {
        let own = open_in(pid).unwrap_or_default();
        let found = own.iter().find(|open| open.fd == fd && !open.is_socket);
        let Some(Open { inode, .. }) = found.filter(|open| !self.0.contains(&open.inode)) else {
            return false;
        };
        let may_share = |other: &i32| {
            let theirs = open_in(*other);
            let has_it = theirs
                .iter()
                .flatten()
                .any(|open| open.inode == *inode && (*other, open.fd) != (pid, fd));
            let mut sockets = theirs.iter().flatten().filter(|open| open.is_socket);
            let may_get_it = sockets.any(|socket| has_queued_descriptors(*other, socket.fd));
            let hides = theirs.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
            has_it || (hides || may_get_it) && is_of_job(*other)
        };
        let proxy = std::process::id().cast_signed();
        !processes().any(|other| other != proxy && may_share(&other))
    }
}

fn ancestors(pid: i32) -> impl Iterator<Item = i32> {
    std::iter::successors(Some(pid), |pid| {
        Some(parent(*pid)).filter(|parent| *parent > 0)
    })
    .skip(1)
}

fn open_in(pid: i32) -> io::Result<Vec<Open>> {
    let open = |fd| {
        let link = format!("/proc/{pid}/fd/{fd}");
        let file = fs::metadata(&link).ok()?;
        // The link has the mode of the descriptor.
        let writes =
            || fs::symlink_metadata(&link).is_ok_and(|link| !link.permissions().readonly());
        let is_socket = file.file_type().is_socket();
        (is_socket || file.is_file() || file.file_type().is_fifo() && writes()).then(|| Open {
            fd,
            inode: (file.dev(), file.ino()),
            is_socket,
        })
    };
    Ok(descriptors(pid)?.filter_map(open).collect())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_descriptor_is_private_unless_it_is_duplicated_shared_or_inherited() -> io::Result<()> {
        let file = tempfile::tempfile()?;
        let holder = |output| {
            Command::new("sleep")
                .arg("60")
                .stdin(file.try_clone()?)
                .stdout(output)
                .spawn()
        };
        let fresh = Inherited(BTreeSet::new());
        let meta = file.metadata()?;
        let inherited = Inherited([(meta.dev(), meta.ino())].into());
        let mut found = Vec::new();
        for outputs in [
            vec![Stdio::null()],
            vec![file.try_clone()?.into()],
            vec![Stdio::null(), Stdio::null()],
        ] {
            let holders = outputs
                .into_iter()
                .map(holder)
                .collect::<io::Result<Vec<_>>>()?;
            found.push(
                [&fresh, &inherited]
                    .map(|job| u8::from(job.is_private(holders[0].id().cast_signed(), 0))),
            );
            for mut holder in holders {
                holder.kill()?;
                holder.wait()?;
            }
        }
        assert_eq!(found, [[1, 0], [0, 0], [0, 0]]);
        Ok(())
    }
}
