//! Delegated paths on network file systems. Home keeps no regular file open there: a deleted one would stay in its directory
//! as `.nfs…` or `.fuse_hidden…`, and rmdir(2) would fail. It opens them by their paths, and keeps a copy of small ones.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vfs::attrs::Attrs;
use vfs::messages::DATA_MAX;

use super::{attrs_of, open_with, os, statx};

/// What has changed within this time is not delegated. The server's clock may lag, and count in seconds.
pub(super) const SETTLED: Duration = Duration::from_secs(3);
/// Most bytes of all copies.
pub(super) const COPIES_BYTES_MAX: u64 = 512 << 20;

/// What a path named when it was delegated.
pub(super) struct NetworkPath {
    pub(super) path: CString,
    /// `None`: nothing.
    attrs: Option<Attrs>,
    /// Of a symbolic link.
    target: Option<PathBuf>,
    is_fuse: bool,
    /// Whether hosts may have content of it.
    is_read: bool,
    pub(super) copy: Option<Arc<File>>,
}

/// Returns attributes from the server, not from the kernel's cache.
pub(super) fn fresh_attrs(path: &CStr) -> io::Result<Attrs> {
    statx(path, libc::AT_SYMLINK_NOFOLLOW | libc::AT_STATX_FORCE_SYNC)
}

fn content_of(file: &File, bytes: u64) -> Option<Vec<u8>> {
    let mut content = Vec::with_capacity(bytes as usize + 1);
    file.take(bytes + 1)
        .read_to_end(&mut content)
        .ok()
        .filter(|read| *read as u64 == bytes)?;
    Some(content)
}

impl NetworkPath {
    pub(super) fn new(path: CString, attrs: Option<Attrs>, is_fuse: bool) -> NetworkPath {
        let target = attrs
            .filter(|attrs| attrs.kind() == libc::S_IFLNK)
            .and_then(|_| fs::read_link(os(&path)).ok());
        NetworkPath {
            path,
            attrs,
            target,
            is_fuse,
            is_read: false,
            copy: None,
        }
    }

    fn is_like(&self, now: &Attrs) -> bool {
        let state = |of: &Attrs| {
            let content = (of.kind() != libc::S_IFDIR).then(|| (of.size(), of.changed()));
            (of.identity(), of.mode(), of.uid(), content)
        };
        self.attrs.is_some_and(|old| state(&old) == state(now))
    }

    /// Opens the file, if the path still names it.
    pub(super) fn open(&self) -> Option<File> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
        let file = open_with(&self.path, flags)?;
        self.is_like(&attrs_of(&file)?).then_some(file)
    }

    /// Returns what a deputy opens in place of a file that has lost its name since the guest opened it.
    pub(super) fn substitute(&self) -> Option<Arc<File>> {
        match self.attrs?.kind() {
            // One that has been removed.
            libc::S_IFDIR => File::open(tempfile::tempdir().ok()?.path())
                .ok()
                .map(Arc::new),
            _ => self.copy.clone(),
        }
    }

    /// Opens a regular file whose content is about to be delegated, and copies it if it is small.
    pub(super) fn read(&mut self, server_answers: bool) -> Option<File> {
        self.is_read = true;
        server_answers.then_some(())?;
        let (file, bytes) = (self.open()?, self.attrs?.size());
        if bytes <= DATA_MAX {
            let mut copy = sys::memfd::create(c"homenode-copy").ok()?;
            copy.write_all(&content_of(&file, bytes)?).ok()?;
            self.copy = Some(copy.into());
        }
        Some(file)
    }

    pub(super) fn copied_bytes(&self) -> u64 {
        self.copy
            .as_ref()
            .and(self.attrs)
            .map_or(0, |attrs| attrs.size())
    }

    pub(super) fn is_unchanged(&self) -> bool {
        // First: sshfs renews its own cache of attributes at an open.
        let has_content = || {
            let (copy, mut old) = (self.copy.as_ref()?, vec![0; self.copied_bytes() as usize]);
            copy.read_exact_at(&mut old, 0).ok()?;
            Some(content_of(&self.open()?, old.len() as u64)? == old)
        };
        if self.is_fuse && self.is_read && has_content() != Some(true) {
            return false;
        }
        match fresh_attrs(&self.path) {
            Ok(now) => {
                self.is_like(&now)
                    && (self.target.is_none() || self.target == fs::read_link(os(&self.path)).ok())
            }
            Err(error) => self.attrs.is_none() && error.raw_os_error() == Some(libc::ENOENT),
        }
    }
}
