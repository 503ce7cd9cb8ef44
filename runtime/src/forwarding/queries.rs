//! Internal calls that read a structure of home's kernel.

use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

use super::own_calls::{GET_CAPABILITIES, STATUS};
use super::remote_call::{Verdict, Worker};
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};

/// `struct stat`.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct FileStatus {
    _device: u64,
    pub(crate) inode: u64,
    _links: u64,
    pub(crate) mode: u32,
    _owner: [u32; 3],
    /// The device that the file stands for.
    pub(crate) rdev: u64,
    _rest: [u64; 12],
}

const _: () = assert!(size_of::<FileStatus>() == size_of::<libc::stat>());

impl Worker {
    /// fstat(2) of a descriptor at home.
    pub(crate) fn status(&mut self, thread: &Thread, fd: u64) -> Result<FileStatus, Verdict> {
        let status = Scratch::new(FileStatus::new_zeroed());
        match self.internal_call(thread, &STATUS, &[fd, OWN, 0, 0, 0, 0], &status) {
            Verdict::Answer(0) => Ok(status.into_inner()),
            other => Err(other),
        }
    }

    /// Returns the lower halves of the deputy's effective and permitted capabilities.
    pub(crate) fn capabilities(&mut self, thread: &Thread) -> Result<[u32; 2], Verdict> {
        /// _LINUX_CAPABILITY_VERSION_3 of capget(2).
        const VERSION: u32 = 0x2008_0522;
        let room = Scratch::new([VERSION, 0, 0, 0, 0, 0, 0, 0]);
        let args = [OWN, OWN + 8, 0, 0, 0, 0];
        let verdict = self.internal_call(thread, &GET_CAPABILITIES, &args, &room);
        let [_version, _pid, effective, permitted, ..] = room.into_inner();
        match verdict {
            Verdict::Answer(0) => Ok([effective, permitted]),
            other => Err(other),
        }
    }
}
