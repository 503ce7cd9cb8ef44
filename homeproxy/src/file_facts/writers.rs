//! Processes at home that may write a file through a mapping.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use image::capture::maps;
use sys::file_systems::{self, OVERLAYFS};
use sys::lease;
use sys::maps::{MappedInode, mapped_inode};
use sys::proc_text::processes;
use sys::process::living_thread;

use super::memfds;

/// Permissions of a link in `/proc/PID/fd` to a file that is open for reading and writing.
const READ_AND_WRITE: u32 = 0o600;

/// Whether any process has `file` open for writing. `None`: it belongs to another user, and only root can tell.
///
/// The check holds a lease for some microseconds, whose break thread `watcher` would hear.
pub(crate) fn is_open_for_writing(file: &File, watcher: i32) -> Option<bool> {
    match lease::take(file.as_fd(), watcher) {
        Ok(()) => Some(lease::give_back(file.as_fd()).is_err()),
        Err(error) => (error.raw_os_error() != Some(libc::EACCES)).then_some(true),
    }
}

/// Whether a process can write `file` although a lease on it can be had. The kernel does not count two kinds of writers:
/// the descriptor that memfd_create(2) returns, and a mapping on overlayfs, which counts for the file in the upper layer.
/// Processes of other users cannot be checked without privilege.
pub(crate) fn has_hidden_writer(file: &File) -> bool {
    if memfds::can_change(file) {
        return true;
    }
    if file_systems::kind(file).is_ok_and(|kind| kind != OVERLAYFS) {
        return false;
    }
    let Ok(MappedInode { inode, .. }) = mapped_inode(file.as_fd()) else {
        return true;
    };
    mapped_for_writing().any(|written| written == inode)
}

/// Returns the inodes of all shared mappings that can be written, or be made so.
pub(crate) fn mapped_for_writing() -> impl Iterator<Item = u64> {
    processes().flat_map(|pid| {
        let areas = File::open(format!("/proc/{pid}/maps"))
            .and_then(|list| maps::shared_areas(pid, list.as_fd()));
        let areas = areas.into_iter().flatten();
        areas
            .filter(move |area| may_be_written(pid, area.start..area.end))
            .map(|area| area.inode)
    })
}

/// Whether the shared mapping of process `pid` at `addresses` can be written, or be made so.
pub(crate) fn may_be_written(pid: i32, addresses: Range<u64>) -> bool {
    let Range { start, end } = addresses;
    // The link has the mode of the descriptor, which also limits mprotect(2).
    let link = fs::symlink_metadata(format!("/proc/{pid}/map_files/{start:x}-{end:x}"));
    link.map_or(true, |link| link.mode() & libc::S_IWUSR != 0)
}

/// A file, by its numbers in stat(2) and in maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    of_stat: (u64, u64),
    of_maps: MappedInode,
    /// Every user of a [memfd](memfds) counts as a writer: it can open the file again, or pass it on.
    is_memfd: bool,
}

impl Identity {
    /// # Errors
    /// `file` cannot be mapped.
    pub(crate) fn of(file: &File) -> io::Result<Identity> {
        let meta = file.metadata()?;
        Ok(Identity {
            of_stat: (meta.dev(), meta.ino()),
            of_maps: mapped_inode(file.as_fd())?,
            is_memfd: memfds::is_memfd(file),
        })
    }

    /// A file in memory, which has the same numbers in both.
    pub(crate) fn in_memory(of_maps: MappedInode, is_memfd: bool) -> Identity {
        let (major, minor) = of_maps.device;
        Identity {
            of_stat: (libc::makedev(major, minor), of_maps.inode),
            of_maps,
            is_memfd,
        }
    }

    pub(crate) fn is_memfd(&self) -> bool {
        self.is_memfd
    }

    /// Device and inode as maps shows them.
    pub(crate) fn mapped(&self) -> MappedInode {
        self.of_maps
    }

    /// Returns a process that may write the file through a mapping, except ourselves and those that
    /// `is_left_out`. Processes of other users cannot be checked without privilege.
    pub(crate) fn writer(&self, is_left_out: impl Fn(i32) -> bool) -> Option<i32> {
        self.find(READ_AND_WRITE, is_left_out)
    }

    /// As [`writer`](Self::writer), for processes that may write the file in any way.
    pub(crate) fn any_writer(&self, is_left_out: impl Fn(i32) -> bool) -> Option<i32> {
        self.find(libc::S_IWUSR, is_left_out)
    }

    fn find(&self, rights: u32, is_left_out: impl Fn(i32) -> bool) -> Option<i32> {
        let own = std::process::id() as i32;
        processes().find(|pid| *pid != own && !is_left_out(*pid) && self.is_used_by(*pid, rights))
    }

    /// Whether process `pid` has the file open for reading and writing, which a shared mapping that
    /// can be written needs, or has such a mapping.
    pub(crate) fn is_written_by(&self, pid: i32) -> bool {
        self.is_used_by(pid, READ_AND_WRITE)
    }

    fn is_used_by(&self, pid: i32, rights: u32) -> bool {
        let rights = if self.is_memfd { 0 } else { rights };
        let is_open = |link: fs::DirEntry| {
            let mode = link.metadata().map_or(0, |meta| meta.mode());
            // An error means that it has just been closed.
            mode & rights == rights
                && fs::metadata(link.path())
                    .is_ok_and(|meta| (meta.dev(), meta.ino()) == self.of_stat)
        };
        let links = fs::read_dir(format!("/proc/{}/fd", living_thread(pid)));
        let mut links = links.into_iter().flatten().flatten();
        links.any(is_open) || self.is_mapped_by(pid)
    }

    fn is_mapped_by(&self, pid: i32) -> bool {
        let text = maps::text(pid).unwrap_or_default();
        let inode = format!(" {} ", self.of_maps.inode);
        let mut lines = text.lines().filter(|line| line.contains(&inode));
        lines.any(|line| {
            maps::parse_line(line).is_some_and(|line| {
                let is_written = line.shared && line.prot & libc::PROT_WRITE != 0;
                (is_written || self.is_memfd) && line.mapped() == self.of_maps
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn who_may_write_a_file_is_found() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let identity = Identity::of(file.as_file()).unwrap();
        assert_eq!(identity.writer(|_| false), None);
        let reader = File::open(file.path()).unwrap();
        let both = File::options().read(true).write(true).open(file.path());
        for (stdin, is_found) in [(reader, false), (both.unwrap(), true)] {
            let mut child = Command::new("sleep")
                .arg("60")
                .stdin(Stdio::from(stdin))
                .spawn()
                .unwrap();
            let pid = child.id() as i32;
            assert_eq!(identity.writer(|_| false), is_found.then_some(pid));
            assert_eq!(identity.writer(|other| other == pid), None);
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    #[test]
    fn a_writer_whose_leader_has_exited_is_found() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let script = "import ctypes, os, sys, threading
file = open(sys.argv[1], 'r+b')
threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()
ctypes.CDLL(None).pthread_exit(0)";
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", script]).arg(file.path());
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id() as i32;
        while !sys::process::has_lost_leader(pid) {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let is_found = Identity::of(file.as_file()).unwrap().is_written_by(pid);
        child.wait().unwrap();
        assert!(is_found);
    }
}
