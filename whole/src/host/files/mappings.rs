//! Writes through shared mappings, which have to enter the log before a barrier. syncfs(2) does not wait for FUSE, but
//! closing a file does. The kernel sends no opens, so the filter reports each such mmap(2).

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use foldhash::{HashMap, HashSet};
use replica::NodeId;
use rustix::fs::{AtFlags, StatxFlags};
use sys::seccomp::watch::{Action, Row, When};
use sys::thread::lock;

use crate::host::calls::{Call, Verdict};
use crate::shared::by_proc;

const PROTECTION: u32 = 2;
const FLAGS: u32 = 3;
const DESCRIPTOR: usize = 4;

/// The filter's row for writable shared mappings of files.
pub(crate) const ROW: Row = (
    libc::SYS_mmap,
    When::Masked([
        (PROTECTION, libc::PROT_WRITE as u32, libc::PROT_WRITE as u32),
        (
            FLAGS,
            (libc::MAP_SHARED | libc::MAP_ANONYMOUS) as u32,
            libc::MAP_SHARED as u32,
        ),
    ]),
    Action::Notify,
);

#[derive(Default)]
pub(crate) struct Mappings {
    /// The replica's files that may be mapped so, each with `O_PATH`, and with the time of its last mmap.
    files: Mutex<HashMap<NodeId, (Arc<OwnedFd>, Instant)>>,
    /// Whether a file has ever been mapped so, or written through any other mapping.
    pub(crate) are_used: AtomicBool,
}

impl Mappings {
    /// Serves mmap(2).
    pub(crate) fn serve(&self, call: &Call<'_>) -> io::Result<Verdict> {
        // The kernel refuses a bad descriptor.
        if let Ok(Some(it)) = call.reopen(DESCRIPTOR).and_then(|file| call.identify(file)) {
            self.are_used.store(true, SeqCst);
            lock(&self.files).insert(it.id, (Arc::new(it.file), Instant::now()));
        }
        Ok(Verdict::Proceed)
    }

    /// Lets what has been written into them enter the log.
    pub(crate) fn write_back(&self) {
        let files = Vec::from_iter(lock(&self.files).values().map(|(file, _)| Arc::clone(file)));
        // EACCES: the job has made it unreadable. Its pages follow when it is unmapped.
        files
            .iter()
            .for_each(|file| _ = File::open(by_proc(&**file)));
    }

    /// Forgets the files whose inode numbers a search that `began` after their mmap has not found `open`.
    pub(crate) fn retain(&self, open: &HashSet<u64>, began: Instant) {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let is_open = |file: &OwnedFd| {
            rustix::fs::statx(file, c"", flags, StatxFlags::INO)
                .is_ok_and(|it| open.contains(&it.stx_ino))
        };
        lock(&self.files).retain(|_, (file, since)| *since >= began || is_open(file));
    }
}
