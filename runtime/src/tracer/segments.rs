//! The rest of shmat(2) and shmdt(2): the body maps and unmaps the host's copy of a segment. Paged objects are mapped
//! in the same way.

use std::fs::File;
use std::io;
use std::sync::Arc;

use image::inject::Injector;
use image::schema::PAGE_BYTES;
use sys::limits;
use sys::thread::lock;

use super::injection::{inject, set_result};
use crate::guest::{Attachment, Thread};

/// Descriptor of the copy in the body, for the time of one call. Programs that have so many files open and
/// map that one at the same moment would get the segment instead.
const DESCRIPTOR_MAX: u64 = 1023;

/// Does what a thread has called shmat(2) or shmdt(2) for, and gives it the result. It is stopped behind
/// that call.
pub(crate) fn attach(thread: &Thread, attachment: Attachment) -> io::Result<()> {
    set_result(
        thread.outer,
        inject(thread.outer, true, |injector| {
            change(injector, thread, attachment)
        })?,
    )
}

fn change(injector: &mut Injector, thread: &Thread, attachment: Attachment) -> io::Result<i64> {
    Ok(match attachment {
        Attachment::Detach(ranges) => ranges.into_iter().try_fold(0, |_, (at, bytes)| {
            injector.call(libc::SYS_munmap, &[at, bytes])
        })?,
        Attachment::Map(file, args) => map(injector, thread, file, &args)?,
        Attachment::Attach {
            segment,
            at,
            prot,
            fixed,
        } => {
            let bytes = segment.metadata()?.len();
            let flags = (libc::MAP_SHARED | fixed) as u64;
            let limit = limits::get(thread.process.outer.raw(), limits::RLIMIT_NOFILE)?.soft;
            let fd = limit.saturating_sub(1).min(DESCRIPTOR_MAX);
            let mapped = map(
                injector,
                thread,
                segment,
                &[at, bytes, prot as u64, flags, fd, 0],
            )?;
            match mapped == -i64::from(libc::EEXIST) {
                true => -i64::from(libc::EINVAL),
                false => mapped,
            }
        }
    })
}

/// Has a thread map `file`, which it has at the descriptor in `args` for that call.
fn map(
    injector: &mut Injector,
    thread: &Thread,
    file: Arc<File>,
    args: &[u64; 6],
) -> io::Result<i64> {
    thread.mapping.lend(Some(file));
    let mapped = injector.call(libc::SYS_mmap, args)?;
    injector.call(libc::SYS_close, &[args[4]])?;
    thread.mapping.lend(None);
    if let (Some(apart), Ok(start)) = (thread.process.memory.apart(), u64::try_from(mapped)) {
        let addresses = start..start + args[1].next_multiple_of(PAGE_BYTES);
        match thread.mapping.is_read_only() {
            true => lock(&apart.read_only).insert(addresses),
            false => lock(&apart.read_only).remove(addresses),
        }
    }
    Ok(mapped)
}
