//! The arguments of a notified call. Memory is read once: another thread may change it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, openat};
use nix::sys::stat::Mode;

use crate::calls::At;

const PATH_MAX: usize = 4096;

pub(crate) struct Caller {
    pub(crate) tid: i32,
    pub(crate) args: [u64; 6],
}

/// Returns the name by which this process reaches an open file.
pub(crate) fn link_to(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the canonical path of an open file; `None` for pipes, sockets and other files that have none.
pub(crate) fn path_of(file: &File) -> io::Result<Option<PathBuf>> {
    let path = fs::read_link(link_to(file))?;
    let is_memfd = path.as_os_str().as_encoded_bytes().starts_with(b"/memfd:");
    Ok((path.is_absolute() && !is_memfd).then_some(path))
}

impl Caller {
    pub(crate) fn bytes(&self, address: u64, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        if count > 0 {
            sys::vm::read_exact(self.tid, address, &mut bytes)?;
        }
        Ok(bytes)
    }

    pub(crate) fn write(&self, address: u64, words: &[u64]) -> io::Result<()> {
        let bytes = Vec::from_iter(words.iter().flat_map(|word| word.to_ne_bytes()));
        match sys::vm::write(self.tid, address, &bytes)? == bytes.len() {
            true => Ok(()),
            false => Err(Errno::EFAULT.into()),
        }
    }

    pub(crate) fn string(&self, address: u64) -> io::Result<Vec<u8>> {
        let mut string = Vec::new();
        while string.len() < PATH_MAX {
            let next = address.wrapping_add(string.len() as u64);
            // The next page may be unmapped.
            let part = self.bytes(next, 256 - next as usize % 256)?;
            let end = part.iter().position(|byte| *byte == 0);
            string.extend(&part[..end.unwrap_or(part.len())]);
            if end.is_some() {
                return Ok(string);
            }
        }
        Err(Errno::ENAMETOOLONG.into())
    }

    fn start(&self, at: At) -> i32 {
        at.start
            .map_or(libc::AT_FDCWD, |index| self.args[index] as i32)
    }

    fn flags(&self, at: At) -> i32 {
        at.flags.map_or(0, |index| self.args[index] as i32)
    }

    /// Returns the path that `at` names; an empty one stands for its descriptor.
    pub(crate) fn path(&self, at: At) -> io::Result<PathBuf> {
        let has_descriptor = self.start(at) != libc::AT_FDCWD;
        let path = match at.path.map(|index| self.args[index]) {
            // utimensat(2) takes no path for its descriptor.
            Some(0) | None if has_descriptor => return Ok(PathBuf::new()),
            None => return Err(Errno::EBADF.into()),
            Some(address) => self.string(address)?,
        };
        match path.is_empty() && self.flags(at) & libc::AT_EMPTY_PATH == 0 {
            true => Err(Errno::ENOENT.into()),
            false => Ok(OsString::from_vec(path).into()),
        }
    }

    /// Looks `path` up as the caller would, and opens it with `O_PATH`.
    pub(crate) fn open(&self, at: At, path: &Path) -> io::Result<File> {
        let own = || PathBuf::from(format!("/proc/{}", self.tid));
        let plain = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let follows = at.follows && self.flags(at) & libc::AT_SYMLINK_NOFOLLOW == 0;
        let mut flags = plain;
        flags.set(OFlag::O_NOFOLLOW, !follows);
        if path.is_absolute() {
            let aliases = [
                ("/proc/self", ""),
                ("/proc/thread-self", ""),
                ("/dev/fd", "fd"),
            ];
            let of_caller = aliases.iter().find_map(|(alias, below)| {
                Some(own().join(below).join(path.strip_prefix(alias).ok()?))
            });
            let path = of_caller.as_deref().unwrap_or(path);
            return Ok(openat(AT_FDCWD, path, flags, Mode::empty())?.into());
        }
        let start = match self.start(at) {
            libc::AT_FDCWD => own().join("cwd"),
            fd => own().join(format!("fd/{fd}")),
        };
        let start = match openat(AT_FDCWD, &start, plain, Mode::empty()) {
            Err(Errno::ENOENT) => return Err(Errno::EBADF.into()),
            opened => opened?,
        };
        match path.as_os_str().is_empty() {
            true => Ok(start.into()),
            false => Ok(openat(start, path, flags, Mode::empty())?.into()),
        }
    }
}
