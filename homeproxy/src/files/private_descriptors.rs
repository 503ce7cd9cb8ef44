//! Finds the descriptors of a migrating process whose position nobody else shares, so that its host may read them ahead.
//! The host knows that of those which the process opens there.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use image::capture::status_field;

use super::writers::processes;

/// Smallest file that is worth a search of all processes, in bytes.
const FILE_BYTES_MIN: u64 = 256 << 10;

/// A regular file that a process has open.
#[derive(Debug, Clone, Copy)]
struct Open {
    fd: u32,
    inode: (u64, u64),
    bytes: u64,
}

/// Files that the job has inherited. Whoever has started it may hide that it has them, too.
pub(crate) struct Inherited(BTreeSet<(u64, u64)>);

impl Inherited {
    /// Records the files of the job's first process, before it executes the command.
    pub(crate) fn of(pid: i32) -> Inherited {
        Inherited(
            regular_files(pid)
                .into_iter()
                .flatten()
                .map(|open| open.inode)
                .collect(),
        )
    }

    /// Returns the descriptors of the stopped process `pid` that are the only ones of their file, a bit each.
    pub(crate) fn private_descriptors(&self, pid: i32) -> u64 {
        let all = regular_files(pid).unwrap_or_default();
        let is_single =
            |open: &Open| all.iter().filter(|other| other.inode == open.inode).count() == 1;
        let mut private: Vec<Open> = all
            .iter()
            .copied()
            .filter(|open| open.fd < u64::BITS && open.bytes >= FILE_BYTES_MIN)
            .filter(|open| is_single(open) && !self.0.contains(&open.inode))
            .collect();
        let own = std::process::id().cast_signed();
        let mut others = processes().filter(|other| *other != own);
        while !private.is_empty()
            && let Some(other) = others.next()
        {
            let theirs = if other == pid {
                Ok(Vec::new())
            } else {
                regular_files(other)
            };
            private.retain(|open| {
                theirs
                    .iter()
                    .flatten()
                    .all(|their| their.inode != open.inode)
            });
            let hides = theirs.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
            if is_of_job(other) && (hides || expects_descriptors(other)) {
                return 0;
            }
        }
        private.iter().fold(0, |bits, open| bits | 1 << open.fd)
    }
}

fn regular_files(pid: i32) -> io::Result<Vec<Open>> {
    let open = |link: fs::DirEntry| {
        let fd = link.file_name().to_str()?.parse().ok()?;
        let file = fs::metadata(link.path()).ok()?;
        file.is_file().then(|| Open {
            bytes: file.len(),
            fd,
            inode: (file.dev(), file.ino()),
        })
    };
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?
        .flatten()
        .filter_map(open)
        .collect())
}

fn is_of_job(pid: i32) -> bool {
    let status = sys::proc_text::read(format!("/proc/{pid}/status")).unwrap_or_default();
    status_field(&status, "TracerPid:")
        .is_some_and(|tid| Path::new("/proc/self/task").join(tid).exists())
}

/// Whether descriptors wait in a socket of process `pid`.
fn expects_descriptors(pid: i32) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fdinfo"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.any(|entry| {
        let shown = sys::proc_text::read(entry.path()).unwrap_or_default();
        status_field(&shown, "scm_fds:").is_some_and(|count| count != "0")
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_descriptor_is_private_unless_it_is_duplicated_shared_or_inherited() -> io::Result<()> {
        let file = tempfile::tempfile()?;
        file.set_len(FILE_BYTES_MIN)?;
        let holder = |output| {
            Command::new("sleep")
                .arg("60")
                .stdin(file.try_clone()?)
                .stdout(output)
                .spawn()
        };
        let (fresh, inherited) = (
            Inherited(BTreeSet::new()),
            Inherited::of(std::process::id().cast_signed()),
        );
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
                    .map(|job| job.private_descriptors(holders[0].id().cast_signed()) & 3),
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
