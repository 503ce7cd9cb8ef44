//! mmap(2) of a file: for this one call a local file with the same content, or the copy that guests
//! here share, is installed at the guest's descriptor number, and the kernel here executes the call.

use std::fs::File;
use std::sync::Arc;

use image::process_state::mapped_files::{FileIdentity, Mappable};
use image::process_state::shared_memory;
use image::schema::is_paged;
use protocol::LaneError;
use protocol::messages::coherence::Question;
use reasons::HomeCall;
use sys::PAGE_BYTES;
use sys::errno::ERESTARTNOINTR;
use sys::thread::lock;
use vfs::messages::{DATA_MAX, Digest};

use crate::coherence::spaces::Change;
use crate::files::contents;
use crate::forwarding::client::CallLane;
use crate::forwarding::remote_call::{Syscall, Verdict, Worker};
use crate::forwarding::responder::Responder;
use crate::guest::{Attachment, Task, Thread};
use crate::handlers::segments;
use crate::tracer::inbox::Decision;

/// End of the address space of a process.
const TASK_END: u64 = 0x7fff_ffff_f000;

/// An error is the verdict of a step that has ended the call.
pub(crate) fn map(
    worker: &mut Worker,
    call: Syscall,
    responder: Responder,
) -> Result<Verdict, Verdict> {
    let Syscall { thread, args, .. } = call;
    let [_, _, prot, flags, fd, offset] = *args;
    let kind = flags as i32 & libc::MAP_TYPE;
    let prot = prot as i32;
    if offset % PAGE_BYTES != 0 || (fd as i32) < 0 {
        // The kernel here returns the error: it checks the offset before the file, or the
        // descriptor is invalid.
        return Ok(Verdict::Native);
    }
    let wrong = found_before_file(args);
    let shared = kind != libc::MAP_PRIVATE;
    let _change = shared.then(|| begin_change(thread));
    let mut described = describe(worker, thread, fd as i32, shared, prot, false)?;
    if let Ok(Mappable::AtHome(_)) = described
        && worker.supervisor.tell_unused_objects()
    {
        // Home had a file open for guests that do not map it any more.
        described = describe(worker, thread, fd as i32, shared, prot, false)?;
    }
    if let Ok(Mappable::AtHome(what)) = &described
        && wrong.is_none()
    {
        let Decision::Remains(why) = worker
            .supervisor
            .migrate_home(&thread.process, what.clone())
        else {
            return Ok(Verdict::Answer(ERESTARTNOINTR));
        };
        let what = what.clone();
        // Map a copy of the present content: there is no better answer.
        described = describe(worker, thread, fd as i32, shared, prot, true)?;
        if let Ok(Mappable::AtHome(_)) = described {
            worker.supervisor.say_remains(&thread.process, &what, &why);
            return Ok(Verdict::error(libc::ENOSYS));
        }
    }
    if let Some(errno) = wrong
        && !matches!(described, Err(libc::EBADF))
    {
        return Ok(Verdict::error(errno));
    }
    let is_paged = matches!(described, Ok(Mappable::Shared { object, .. }) if is_paged(object));
    if is_paged && flags as i32 & libc::MAP_LOCKED != 0 {
        let what = "mmap of locked memory that it shares with other nodes";
        return Ok(worker.migrate_home(thread, HomeCall::described("mmap", what)));
    }
    let is_timed = matches!(described, Ok(Mappable::Shared { object, is_read_only: false })
        if worker.supervisor.objects.is_timed(object));
    let file = match described {
        Ok(Mappable::Copied(identity)) => copy(worker, thread, &identity).inspect(|_| {
            lock(&thread.state)
                .mapped_data
                .note(&identity, flags as i32)
        }),
        Ok(Mappable::Shared {
            object,
            is_read_only,
        }) => object_file(worker, thread, object, is_read_only),
        Ok(Mappable::AtHome(what)) => return Ok(worker.migrate_home(thread, what)),
        Err(errno) => return Ok(Verdict::error(errno)),
    }?;
    if is_paged {
        // MAP_POPULATE would put zeros where this host has no page.
        let mut args = *args;
        args[3] &= !libc::MAP_POPULATE as u64;
        return Ok(segments::finish(
            worker,
            thread,
            Attachment::Map(file, args),
        ));
    }
    // A library is mapped in four parts, and each install wakes the guest once more.
    let last = lock(&thread.state).installed.take();
    let now = (fd as i32, Arc::downgrade(&file));
    if let Some((former, _)) = &last
        && *former != now.0
        && thread.process.is_alone()
    {
        responder.uninstall(*former);
    }
    let is_there = last.is_some_and(|last| last.0 == now.0 && last.1.ptr_eq(&now.1))
        && now.0 < syscalls::descriptors::HIGH as i32
        && thread.process.is_alone();
    if !is_there && let Err(error) = responder.install(&file, fd as i32) {
        tracing::debug!(
            "put a file at descriptor {fd} of process {}: {error}",
            thread.process.pid
        );
        return Ok(Verdict::error(error.raw_os_error().unwrap_or(libc::ENODEV)));
    }
    lock(&thread.state).installed = Some(now);
    if is_timed && !thread.process.is_leaving() {
        thread.add_task(Task::WatchWrites);
        worker.supervisor.stop_behind_call(thread);
    }
    Ok(Verdict::Native)
}

/// Announces a mapping that may be of a paged object. Home hears of earlier changes first: else it would take the
/// object for unmapped.
pub(super) fn begin_change(thread: &Thread) -> Option<Change> {
    let apart = thread.process.apart()?;
    let change = apart.begin_change();
    apart.coherence.ask(Question::Barrier);
    Some(change)
}

/// Asks home what the mapping becomes. The inner error is the errno of one that fails.
fn describe(
    worker: &Worker,
    thread: &Thread,
    fd: i32,
    shared: bool,
    prot: i32,
    anyway: bool,
) -> Result<Result<Mappable, i32>, Verdict> {
    let (supervisor, table) = (&worker.supervisor, thread.process.table);
    let (delegations, executes) = (&supervisor.delegations, prot & libc::PROT_EXEC != 0);
    let is_written = shared && prot & libc::PROT_WRITE != 0;
    let delegated = delegations
        .with(|client| client.source(table, fd))
        .filter(|_| !is_written && !anyway);
    if let Some((_, Some(source))) = &delegated
        && (source.digest.may_execute || !executes)
        && let identity = contents::identity(source)
        && (supervisor.contents.find(&identity).is_some()
            || adopt(worker, thread, fd, &identity).is_some())
        && delegations.with(|client| client.map(table, fd, source))
    {
        return Ok(Ok(Mappable::Copied(identity)));
    }
    if shared && delegated.is_none() {
        // The file may have a writer, whose writes in the log would not show in the mapping.
        delegations.with(vfs::Client::revoke_credit);
    }
    let is_apart = thread.process.apart().is_some();
    let described = ask(worker, thread, |link| {
        link.describe(fd, shared, prot, anyway, is_apart)
    })?;
    if let (Some((id, known)), Ok(Mappable::Copied(identity))) = (delegated, &described)
        && !identity.is_large()
    {
        let may_execute = executes || known.is_some_and(|known| known.digest.may_execute);
        let digest = Digest {
            hash: identity.digest,
            device: identity.device,
            inode: identity.inode,
            may_execute,
            is_dense: false,
        };
        delegations.with(|client| client.set_digest(id, digest));
    }
    Ok(described)
}

/// Makes the copy of a small file from its delegation. Its content has often been prefetched, and else takes one round trip.
fn adopt(worker: &Worker, thread: &Thread, fd: i32, wanted: &FileIdentity) -> Option<Arc<File>> {
    (1..=DATA_MAX).contains(&wanted.bytes).then_some(())?;
    worker
        .supervisor
        .contents
        .adopt(wanted, &worker.content(thread, fd, wanted.bytes)?)
}

/// Asks home what a mapping becomes, after it has been told what was written in shared objects.
pub(super) fn ask(
    worker: &Worker,
    thread: &Thread,
    question: impl FnOnce(&mut CallLane) -> Result<Result<Mappable, i32>, LaneError>,
) -> Result<Result<Mappable, i32>, Verdict> {
    let supervisor = &worker.supervisor;
    let mut link = lock(&thread.link);
    let link = link.as_mut().ok_or(Verdict::Gone)?;
    let told = supervisor.tell_changes();
    link.put_after_changes(told)
        .and_then(|()| question(link))
        .map_err(|error| worker.lost(thread, &error))
}

/// Returns a local file with the same content.
fn copy(worker: &Worker, thread: &Thread, wanted: &FileIdentity) -> Result<Arc<File>, Verdict> {
    let mut link = lock(&thread.link);
    let link = link.as_mut().ok_or(Verdict::Gone)?;
    worker
        .supervisor
        .file(link, wanted)
        .map_err(|error| match error {
            LaneError::Io { source, .. } if wanted.is_large() => worker.migrate_home(
                thread,
                HomeCall::described("mmap", format!("mmap of a file over 1 GiB ({source})")),
            ),
            // The file has changed since it was described.
            LaneError::Io { .. } => worker.migrate_home(
                thread,
                HomeCall::described("mmap", "mmap of a file that changes"),
            ),
            error => worker.lost(thread, &error),
        })
}

/// Returns the copy of a shared object.
pub(super) fn object_file(
    worker: &Worker,
    thread: &Thread,
    number: u64,
    is_read_only: bool,
) -> Result<Arc<File>, Verdict> {
    if let Some(apart) = thread.process.apart().filter(|_| is_paged(number)) {
        apart.coherence.prepare([number]);
    }
    let Some(file) = worker.supervisor.object_file(number) else {
        let missing = LaneError::Refused("a shared object that home has not sent");
        return Err(worker.lost(thread, &missing));
    };
    thread.process.memory_shared.share();
    lock(&thread.state).maps_read_only = is_read_only;
    if !is_read_only || is_paged(number) {
        return Ok(file);
    }
    // The mapping must not be made writable later.
    shared_memory::read_only(&file).map_err(|error| {
        worker.migrate_home(
            thread,
            HomeCall::described("shared-memory", format!("shared memory to read ({error})")),
        )
    })
}

/// Returns the error that the kernel finds in these arguments before it looks at more of the file
/// than whether it is open.
fn found_before_file([at, length, _, flags, _, _]: &[u64; 6]) -> Option<i32> {
    let flags = *flags as i32;
    let is_fixed = flags & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE) != 0;
    let kinds = [
        libc::MAP_SHARED,
        libc::MAP_PRIVATE,
        libc::MAP_SHARED_VALIDATE,
    ];
    match length.checked_next_multiple_of(PAGE_BYTES) {
        Some(0) => Some(libc::EINVAL),
        Some(whole) if whole <= TASK_END => {
            let is_wrong =
                is_fixed && at % PAGE_BYTES != 0 || !kinds.contains(&(flags & libc::MAP_TYPE));
            is_wrong.then_some(libc::EINVAL)
        }
        _ => Some(libc::ENOMEM),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_come_in_the_order_of_the_kernel() {
        let found = |at, length, flags| found_before_file(&[at, length, 0, flags as u64, 3, 0]);
        assert_eq!(found(0, 1, libc::MAP_PRIVATE), None);
        assert_eq!(found(1, 1, libc::MAP_PRIVATE), None);
        assert_eq!(
            found(1, 1, libc::MAP_PRIVATE | libc::MAP_FIXED),
            Some(libc::EINVAL)
        );
        assert_eq!(found(0, 0, libc::MAP_PRIVATE), Some(libc::EINVAL));
        assert_eq!(found(0, 1, 0), Some(libc::EINVAL));
        assert_eq!(found(0, u64::MAX, 0), Some(libc::ENOMEM));
        assert_eq!(found(0, TASK_END + 1, 0), Some(libc::ENOMEM));
    }
}
