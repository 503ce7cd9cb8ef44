//! mmap(2) of a file: for this one call a local file with the same content, or the copy that guests
//! here share, is installed at the guest's descriptor number, and the kernel here executes the call.

use std::fs::File;
use std::sync::Arc;

use image::process_state::mapped_files::{FileIdentity, Mappable};
use image::process_state::shared_memory;
use image::schema::is_paged;
use protocol::LaneError;
use protocol::messages::calls::{MapFlags, MapRequest};
use protocol::messages::coherence::Question;
use reasons::HomeCall;
use sys::PAGE_BYTES;
use sys::errno::ERESTARTNOINTR;
use sys::thread::lock;
use syscalls::descriptors::HIGH;
use vfs::messages::{DATA_MAX, Digest};

use crate::answers;
use crate::call::{Syscall, Verdict};
use crate::coherence::spaces::Change;
use crate::files::contents;
use crate::forwarding::worker::Worker;
use crate::guest::{Attachment, Chore, Thread};
use crate::handlers::segments;
use crate::inbox::Decision;
use crate::lanes::client::Described;

/// End of the address space of a process.
const TASK_END: u64 = 0x7fff_ffff_f000;

pub(super) fn map(worker: &mut Worker, call: Syscall) -> Verdict {
    if call.args[3] as i32 & libc::MAP_ANONYMOUS != 0 {
        return Verdict::Native;
    }
    map_file(worker, call).unwrap_or_else(|verdict| verdict)
}

/// mremap(2), which may map a shared object a second time.
pub(super) fn remap(worker: &mut Worker, _: Syscall) -> Verdict {
    worker.supervisor.shared_memory.objects.expect_duplicates();
    Verdict::Native
}

/// pkey_alloc(2): the body has the key. Its capture asks for keys only if the program may have one.
pub(super) fn allocate_key(_: &mut Worker, call: Syscall) -> Verdict {
    call.thread.process.memory.note_key();
    Verdict::Native
}

/// An error is the verdict of a step that has ended the call.
fn map_file(worker: &mut Worker, call: Syscall) -> Result<Verdict, Verdict> {
    let (thread, args) = (call.thread, call.args);
    let [_, _, prot, flags, fd, offset] = *args;
    let kind = flags as i32 & libc::MAP_TYPE;
    let prot = prot as i32;
    if offset % PAGE_BYTES != 0 || (fd as i32) < 0 {
        // The kernel here returns the error: it checks the offset before the file, or the
        // descriptor is invalid.
        return Ok(Verdict::Native);
    }
    let wrong = found_before_file(args);
    let mut wanted = MapFlags::empty();
    wanted.set(MapFlags::SHARED, kind != libc::MAP_PRIVATE);
    wanted.set(MapFlags::WRITTEN, prot & libc::PROT_WRITE != 0);
    wanted.set(MapFlags::EXECUTED, prot & libc::PROT_EXEC != 0);
    let _change = wanted
        .contains(MapFlags::SHARED)
        .then(|| begin_change(thread));
    let mut described = describe(worker, thread, fd as i32, wanted)?;
    if let Ok(Mappable::AtHome(_)) = described
        && worker.supervisor.shared_memory.tell_unused()
    {
        // Home had a file open for guests that do not map it any more.
        described = describe(worker, thread, fd as i32, wanted)?;
    }
    if let Ok(Mappable::AtHome(what)) = &described
        && wrong.is_none()
    {
        let Decision::Remains(why) = worker
            .supervisor
            .inbox
            .migrate_home(&thread.process, what.clone())
        else {
            return Ok(Verdict::Answer(ERESTARTNOINTR));
        };
        let what = what.clone();
        // Map a copy of the present content: there is no better answer.
        described = describe(worker, thread, fd as i32, wanted | MapFlags::ANYWAY)?;
        if let Ok(Mappable::AtHome(_)) = described {
            thread
                .process
                .reports
                .say_remains(&worker.supervisor.home, &what, &why);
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
        if worker.supervisor.shared_memory.objects.is_timed(object));
    let file = match described {
        Ok(Mappable::Copied {
            identity,
            is_private,
        }) => copy(worker, thread, &identity, is_private)
            .map(|file| match wanted.contains(MapFlags::EXECUTED) {
                true => as_code(worker, thread, &identity, file),
                false => file,
            })
            .inspect(|_| thread.mapping.note_copy(&identity, flags as i32)),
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
    install(call, &file, fd as i32)?;
    if is_timed && !thread.process.is_leaving() {
        worker
            .supervisor
            .inbox
            .run_behind_call(thread, Chore::WatchWrites);
    }
    Ok(Verdict::Native)
}

/// Has the call find `file` as descriptor `fd`. A library is mapped in four parts, and each install wakes the guest once more: so a
/// file that is still there is not installed again.
fn install(call: Syscall, file: &Arc<File>, fd: i32) -> Result<(), Verdict> {
    let thread = call.thread;
    let last = thread
        .mapping
        .take_installed()
        .filter(|_| thread.process.is_alone());
    let is_there = match last {
        Some(last) if last.fd == fd => last.file.as_ptr() == Arc::as_ptr(file) && fd < HIGH as i32,
        Some(last) => {
            call.responder.uninstall(last.fd);
            false
        }
        None => false,
    };
    if !is_there && let Err(error) = call.responder.install(file, fd) {
        let pid = thread.process.pid;
        tracing::debug!("put a file at descriptor {fd} of process {pid}: {error}");
        return Err(Verdict::error(error.raw_os_error().unwrap_or(libc::ENODEV)));
    }
    thread.mapping.note_installed(fd, file);
    Ok(())
}

/// Announces a mapping that may be of a paged object. Home hears of earlier changes first: else it would take the
/// object for unmapped.
pub(super) fn begin_change(thread: &Thread) -> Option<Change> {
    let apart = thread.process.memory.apart()?;
    let change = apart.begin_change();
    apart.coherence.ask(Question::Barrier);
    Some(change)
}

/// Returns what a mapping of `fd` becomes. Asks home unless the file is delegated.
fn describe(
    worker: &Worker,
    thread: &Thread,
    fd: i32,
    wanted: MapFlags,
) -> Result<Described, Verdict> {
    let (supervisor, table) = (&worker.supervisor, thread.process.files.table());
    let (delegations, executes) = (
        &supervisor.files.delegations,
        wanted.contains(MapFlags::EXECUTED),
    );
    let needs_home =
        wanted.contains(MapFlags::SHARED | MapFlags::WRITTEN) || wanted.contains(MapFlags::ANYWAY);
    let delegated = delegations
        .with(|client| client.source(table, fd))
        .filter(|_| !needs_home);
    if let Some((_, Some(source))) = &delegated
        && (source.digest.may_execute || !executes)
        && let identity = contents::identity(source)
        && (supervisor.files.contents.find(&identity).is_some()
            || adopt(worker, thread, fd, &identity).is_some())
        && delegations.with(|client| client.map(table, fd, source))
    {
        return Ok(Ok(Mappable::Copied {
            identity,
            is_private: source.is_private,
        }));
    }
    if wanted.contains(MapFlags::SHARED) && delegated.is_none() {
        // The file may have a writer, whose writes in the log would not show in the mapping.
        delegations.with(vfs::Client::revoke_credit);
    }
    let described = ask(worker, thread, fd, wanted)?;
    if let (Some((id, known)), Ok(Mappable::Copied { identity, .. })) = (delegated, &described)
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
    if !(1..=DATA_MAX).contains(&wanted.bytes) {
        return None;
    }
    let files = &worker.supervisor.files;
    files
        .contents
        .adopt(wanted, &answers::content(files, thread, fd, wanted.bytes)?)
}

/// Asks home what a mapping becomes, after it has been told what was written in shared objects.
pub(super) fn ask(
    worker: &Worker,
    thread: &Thread,
    source: i32,
    mut flags: MapFlags,
) -> Result<Described, Verdict> {
    flags.set(MapFlags::APART, thread.process.memory.apart().is_some());
    let source = source.into();
    let supervisor = &worker.supervisor;
    let mut link = lock(&thread.link);
    let link = link.as_mut().ok_or(Verdict::Gone)?;
    let told = supervisor.shared_memory.tell_changes();
    link.put_after_changes(told)
        .and_then(|()| link.describe(MapRequest { source, flags }))
        .map_err(|error| worker.lost(thread, &error))
}

/// Returns a local file with the same content.
fn copy(
    worker: &Worker,
    thread: &Thread,
    wanted: &FileIdentity,
    is_private: bool,
) -> Result<Arc<File>, Verdict> {
    let mut link = lock(&thread.link);
    let link = link.as_mut().ok_or(Verdict::Gone)?;
    worker
        .supervisor
        .files
        .copy_of(link, wanted, is_private)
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

/// Prepares for the code in `file`. Returns the file that is mapped for it.
fn as_code(
    worker: &Worker,
    thread: &Thread,
    identity: &FileIdentity,
    file: Arc<File>,
) -> Arc<File> {
    let (supervisor, pid) = (&worker.supervisor, thread.process.pid);
    let (cpus, processor) = (&supervisor.cpus, &supervisor.processor);
    cpus.before_code(&supervisor.threads, pid, identity, &file);
    let patched = processor.code_of(&supervisor.files.contents, identity, &file);
    patched.unwrap_or(file)
}

/// Returns the copy of a shared object.
pub(super) fn object_file(
    worker: &Worker,
    thread: &Thread,
    number: u64,
    is_read_only: bool,
) -> Result<Arc<File>, Verdict> {
    if let Some(apart) = thread.process.memory.apart().filter(|_| is_paged(number)) {
        apart.coherence.prepare([number]);
    }
    let Some(file) = worker.supervisor.shared_memory.file(number) else {
        let missing = LaneError::Refused("a shared object that home has not sent");
        return Err(worker.lost(thread, &missing));
    };
    thread.process.memory.share();
    thread.mapping.set_read_only(is_read_only);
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
