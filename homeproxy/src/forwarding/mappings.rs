//! Home's answer to a guest that maps a file or attaches a System V segment.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use image::process_state::mapped_files::Mappable;
use protocol::messages::calls::{MapFlags, MapRequest};
use sys::pidfd;
use sys::thread::lock;
use sys::window::Call;

use crate::files::mapped_files::Wish;
use crate::job::Job;
use crate::process::deputy::DeputyThread;
use crate::shared_files::{Mapper, Wanted};
use crate::shared_memory::spawned_pools;

/// Decides what the mapping of a `request` becomes.
///
/// # Errors
/// The errno of the guest's call.
pub(super) fn describe(
    job: &Arc<Job>,
    thread: &DeputyThread,
    request: MapRequest,
) -> Result<Mappable, i32> {
    let (fd, has) = (request.source.get(), |flag| request.flags.contains(flag));
    let by = Mapper {
        pid: thread.deputy.pid,
        tid: thread.tid,
        host: &thread.deputy.host,
        watcher: job.lease_breaks.watcher(),
        is_apart: has(MapFlags::APART),
    };
    if has(MapFlags::SEGMENT) {
        let is_read_only = !has(MapFlags::WRITTEN);
        attach_once(job, thread, fd, is_read_only)?;
        return Ok(job.mapped.share(&by, Wanted::Segment(fd), is_read_only));
    }
    let file = pidfd::getfd(thread.deputy.pidfd.as_fd(), fd)
        .map_err(|error| error.raw_os_error().unwrap_or(libc::ENODEV))?;
    let wish = Wish {
        shared: has(MapFlags::SHARED),
        written: has(MapFlags::WRITTEN),
        anyway: has(MapFlags::ANYWAY),
        executed: has(MapFlags::EXECUTED),
    };
    let file = File::from(file);
    if wish.shared {
        spawned_pools::await_parent(job, &thread.deputy, &file);
    }
    job.mapped.describe(&by, &file, wish, &job.privacy)
}

/// Has the deputy attach System V segment `id` and detach it again: so it is clear whether the guest may,
/// and the segment shows who has used it last.
fn attach_once(job: &Job, thread: &DeputyThread, id: i32, is_read_only: bool) -> Result<(), i32> {
    let mut mailbox = lock(&thread.mailbox);
    let mut call = |nr, args: &[u64]| {
        mailbox.post(&[Call::new(nr, args)]);
        // The deputy may end meanwhile.
        while !mailbox.wait(Some(Duration::from_millis(500))) {
            if job.deputies.is_gone(thread) {
                return Err(libc::EIDRM);
            }
        }
        match mailbox.result(0) {
            errno @ -4095..0 => Err(-errno as i32),
            result => Ok(result as u64),
        }
    };
    let flags = if is_read_only { libc::SHM_RDONLY } else { 0 };
    let at = call(libc::SYS_shmat, &[id as u64, 0, flags as u64])?;
    call(libc::SYS_shmdt, &[at]).map(drop)
}
