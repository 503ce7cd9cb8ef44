//! Home's answer to a guest that maps a file or attaches a System V segment.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use image::process_state::mapped_files::Mappable;
use protocol::{DESCRIBES_APART, DESCRIBES_SEGMENT};
use sys::pidfd;
use sys::thread::lock;
use sys::window::Call;

use crate::files::mapped_files::Wish;
use crate::job::Job;
use crate::process::deputy::DeputyThread;
use crate::shared_memory::shared_files::{Mapper, Wanted};
use crate::shared_memory::spawned_pools;

/// Decides what a mapping of descriptor or segment `fd` becomes. `flags`: those of [`Wish`] from bit 0 on,
/// [`DESCRIBES_SEGMENT`] and [`DESCRIBES_APART`].
///
/// # Errors
/// The errno of the guest's call.
pub(super) fn describe(
    job: &Arc<Job>,
    thread: &DeputyThread,
    fd: i32,
    flags: u8,
) -> Result<Mappable, i32> {
    let by = Mapper {
        pid: thread.deputy.pid,
        tid: thread.tid,
        host: &thread.deputy.host,
        watcher: job.lease_breaks.watcher(),
        is_apart: flags & DESCRIBES_APART != 0,
    };
    if flags & DESCRIBES_SEGMENT != 0 {
        let is_read_only = flags & 2 == 0;
        attach_once(job, thread, fd, is_read_only)?;
        return Ok(job.mapped.share(&by, Wanted::Segment(fd), is_read_only));
    }
    let file = pidfd::getfd(thread.deputy.pidfd.as_fd(), fd)
        .map_err(|error| error.raw_os_error().unwrap_or(libc::ENODEV))?;
    let wish = Wish {
        shared: flags & 1 != 0,
        written: flags & 2 != 0,
        anyway: flags & 4 != 0,
        executed: flags & 8 != 0,
    };
    let file = File::from(file);
    if wish.shared {
        spawned_pools::await_parent(job, &thread.deputy, &file);
    }
    job.mapped.describe(&by, &file, wish)
}

/// Has the deputy attach System V segment `id` and detach it again: so it is clear whether the guest may,
/// and the segment shows who has used it last.
fn attach_once(job: &Job, thread: &DeputyThread, id: i32, is_read_only: bool) -> Result<(), i32> {
    let mut slot = lock(&thread.slot);
    let mut call = |nr, args: &[u64]| {
        slot.post(&[Call::new(nr, args)]);
        // The deputy may end meanwhile.
        while !slot.wait(Some(Duration::from_millis(500))) {
            if job.deputies.is_gone(thread) {
                return Err(libc::EIDRM);
            }
        }
        match slot.result(0) {
            errno @ -4095..0 => Err(-errno as i32),
            result => Ok(result as u64),
        }
    };
    let flags = if is_read_only { libc::SHM_RDONLY } else { 0 };
    let at = call(libc::SYS_shmat, &[id as u64, 0, flags as u64])?;
    call(libc::SYS_shmdt, &[at]).map(drop)
}
