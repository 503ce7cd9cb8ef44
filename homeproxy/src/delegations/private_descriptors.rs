//! Finds out whether anybody shares the offset of a descriptor. A host knows that only of those which a guest has opened
//! there, and has not passed on.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use sys::proc_text::{descriptors, processes};

use crate::process::kin::{expects_descriptors, is_of_job};

/// A regular file that a process has open.
#[derive(Debug, Clone, Copy)]
struct Open {
    fd: i32,
    inode: (u64, u64),
}

/// Files that the job has inherited. Whoever has started it may hide that it has them, too.
#[derive(Default)]
pub(crate) struct Inherited(BTreeSet<(u64, u64)>);

impl Inherited {
    /// Records the files of the job's first process, before it executes the command.
    pub(crate) fn of(pid: i32) -> Inherited {
        let files = regular_files(pid).unwrap_or_default();
        Inherited(files.iter().map(|open| open.inode).collect())
    }

    /// Whether descriptor `fd` of process `pid` is the only one of its file. It searches all processes.
    pub(super) fn is_private(&self, pid: i32, fd: i32) -> bool {
        let own = regular_files(pid).unwrap_or_default();
        let Some(Open { inode, .. }) = own.iter().find(|open| open.fd == fd) else {
            return false;
        };
        let may_share = |other: i32| {
            let theirs = regular_files(other);
            let has_it = theirs
                .iter()
                .flatten()
                .any(|open| open.inode == *inode && (other, open.fd) != (pid, fd));
            let hides = theirs.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
            has_it || is_of_job(other) && (hides || expects_descriptors(other))
        };
        let proxy = std::process::id().cast_signed();
        !self.0.contains(inode) && !processes().filter(|other| *other != proxy).any(may_share)
    }
}

fn regular_files(pid: i32) -> io::Result<Vec<Open>> {
    let open = |fd| {
        let file = fs::metadata(format!("/proc/{pid}/fd/{fd}")).ok()?;
        file.is_file().then(|| Open {
            fd,
            inode: (file.dev(), file.ino()),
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
        let inherited = Inherited::of(std::process::id().cast_signed());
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
