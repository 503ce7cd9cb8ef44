//! Calls that a host has answered already, and that the deputy makes before its next request.
//!
//! They wait in a queue of their process, so a deputy that is stopped or blocked holds up no other.

pub(crate) mod queue;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::fault_injection::pause_point;
use protocol::messages::calls::GONE;
use reasons::Reason;
use sys::errno::RESTARTS;
use sys::limits::{RLIMIT_NOFILE, Raised};
use sys::ptrace;
use sys::thread::lock;
use sys::window::Call;
use vfs::call::OPEN_FLAGS;
use vfs::messages::DeputyCall;

use crate::inbox::Order;
use crate::job::Job;
use crate::process::deputy::{DeputyThread, has_returned};
use crate::user_message;

/// Time between two attempts to open a file while the kernel has no room for one.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// Has `thread` make the calls that wait for its process.
pub(crate) fn catch_up(job: &Job, thread: &DeputyThread) {
    let replay = thread.deputy.replay();
    if replay.has_call() {
        pause_point("slow-replay", 2);
    }
    let _making = lock(&replay.making);
    make_all(job, thread);
}

/// Has an idle `thread` make those calls, unless a lane has it make them.
pub(super) fn make_calls(job: &Job, thread: &DeputyThread) {
    let replay = thread.deputy.replay();
    if let Ok(_making) = replay.making.try_lock() {
        make_all(job, thread);
    }
}

/// Whether `thread` could make a call now.
pub(super) fn is_idle(thread: &DeputyThread) -> bool {
    !thread.is_over.load(Ordering::SeqCst)
        && !thread.is_in_call()
        && thread.mailbox.try_lock().is_some()
}

fn make_all(job: &Job, thread: &DeputyThread) {
    let replay = thread.deputy.replay();
    let next = || lock(&replay.queue).front().cloned();
    while let Some((call, file)) = next() {
        thread.begins();
        if !has_returned(make(job, thread, call, file.as_deref())) {
            // The thread has ended. Another one goes on.
            return;
        }
        lock(&replay.queue).pop_front();
    }
}

fn make(job: &Job, thread: &DeputyThread, made: DeputyCall, file: Option<&File>) -> i64 {
    if let DeputyCall::Dup { from, fd, .. } | DeputyCall::Replace { from, fd, .. } = made {
        let files = thread.deputy.proc_files();
        files.note(fd, files.is_noted(from));
    }
    match made {
        DeputyCall::Open { flags, fd, .. } => allocate(job, thread, fd, || {
            open(job, thread, file, flags & OPEN_FLAGS, fd)
        }),
        DeputyCall::Dup { from, fd, cloexec } => {
            allocate(job, thread, fd, || dup(thread, from, fd, cloexec))
        }
        DeputyCall::Replace { from, fd, cloexec } => allocate(job, thread, fd, || {
            let flags = if cloexec { libc::O_CLOEXEC } else { 0 };
            plain(thread, libc::SYS_dup3, [from, fd, flags])
        }),
        DeputyCall::Close(fd) => close(job, thread, fd),
        DeputyCall::Seek { fd, offset } => {
            call(thread, libc::SYS_lseek, &[], |_| [fd as u64, offset])
        }
        DeputyCall::SetCloexec { fd, cloexec } => {
            plain(thread, libc::SYS_fcntl, [fd, libc::F_SETFD, cloexec.into()])
        }
    }
}

/// Has the deputy make a call until nothing interrupts it. `args` gets the address of `data`.
fn call<const N: usize>(
    thread: &DeputyThread,
    nr: i64,
    data: &[u8],
    args: impl Fn(u64) -> [u64; N],
) -> i64 {
    let mut mailbox = thread.own_mailbox();
    pause_point("slow-replay", 8);
    while !thread.is_over.load(Ordering::SeqCst) && !thread.deputy.recovery().is_frozen() {
        mailbox.data()[..data.len()].copy_from_slice(data);
        let at = thread.place.address + mailbox.data_offset();
        let result = mailbox.call(Call::new(nr, &args(at)));
        if !RESTARTS.contains(&result) && result != -i64::from(libc::EINTR) {
            return result;
        }
    }
    GONE
}

fn plain<const N: usize>(thread: &DeputyThread, nr: i64, args: [i32; N]) -> i64 {
    call(thread, nr, &[], |_| args.map(|arg| arg as u64))
}

fn is_error(result: i64, errnos: &[i32]) -> bool {
    errnos.iter().any(|errno| result == -i64::from(*errno))
}

fn close(job: &Job, thread: &DeputyThread, fd: i32) -> i64 {
    let result = plain(thread, libc::SYS_close, [fd]);
    job.mapped.shared.recheck_reach();
    job.write_errors.close_unused();
    result
}

/// Duplicates `from` as the first free descriptor from `fd` on.
fn dup(thread: &DeputyThread, from: i32, fd: i32, cloexec: bool) -> i64 {
    let command = match cloexec {
        true => libc::F_DUPFD_CLOEXEC,
        false => libc::F_DUPFD,
    };
    plain(thread, libc::SYS_fcntl, [from, command, fd])
}

/// Has `attempt` make descriptor `fd`, which the guest has already.
fn allocate(job: &Job, thread: &DeputyThread, fd: i32, attempt: impl Fn() -> i64) -> i64 {
    let pid = thread.deputy.pid;
    let mut result = attempt();
    if is_error(result, &[libc::EMFILE, libc::EINVAL, libc::EBADF]) {
        // Another process has lowered the limit since, which does not concern a file that is open. The host would go on
        // opening files.
        job.inbox.order(Order::FileChanges {
            pid,
            why: Reason::FilesLimit,
        });
        let _raised = Raised::to(pid, RLIMIT_NOFILE, fd as u64 + 1);
        result = attempt();
    }
    if result != i64::from(fd) && has_returned(result) {
        let text = format!(
            "process {pid} has ended: the file that it has opened as descriptor {fd} cannot be opened at home any more \
             (result {result}); run it with --path-cache off"
        );
        user_message::write(pid, &text);
        ptrace::kill_if_alive(pid);
    }
    result
}

/// Opens the very file that the guest has opened, whatever has its name now.
fn open(job: &Job, thread: &DeputyThread, file: Option<&File>, flags: i32, fd: i32) -> i64 {
    let Some(file) = file else {
        return -i64::from(libc::ESTALE);
    };
    let link = |file: &File| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    // The open itself would have failed on another process's lease with O_NONBLOCK.
    let reopen = |file: &File, flags: i32| {
        let flags = flags & !(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        let open = || open_path(thread, link(file).into_bytes(), flags);
        match &job.confined {
            Some(confined) => confined.supervisor.lend(thread.tid, file, open),
            None => open(),
        }
    };
    // Only its name takes O_NOFOLLOW, which F_GETFL shows.
    let by_name = || {
        let name = fs::read_link(link(file)).ok()?.into_os_string().into_vec();
        let opened = open_path(thread, name, flags | libc::O_NONBLOCK | libc::O_NOCTTY);
        (opened >= 0).then_some(())?;
        let inode = |path: String| fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
        let is_same = inode(format!("/proc/{}/fd/{opened}", thread.tid)) == inode(link(file));
        (!is_same).then(|| plain(thread, libc::SYS_close, [opened as i32]));
        is_same.then_some(opened)
    };
    let mut opened = (flags & libc::O_NOFOLLOW != 0)
        .then(by_name)
        .flatten()
        .unwrap_or_else(|| reopen(file, flags));
    if has_returned(opened) && opened < 0 && opened != -i64::from(libc::EMFILE) {
        // The loss of the right to read does not concern a file that is open.
        opened = copy_of(file).map_or_else(
            |_| reopen(file, flags | libc::O_PATH),
            |copy| reopen(&copy, flags),
        );
    }
    let Ok(first @ 0..) = i32::try_from(opened) else {
        return opened;
    };
    if flags & (libc::O_NONBLOCK | libc::O_NOFOLLOW) != 0 {
        let status = flags & libc::O_NONBLOCK;
        plain(thread, libc::SYS_fcntl, [first, libc::F_SETFL, status]);
    }
    if first != fd {
        opened = dup(thread, first, fd, flags & libc::O_CLOEXEC != 0);
        plain(thread, libc::SYS_close, [first]);
    }
    opened
}

fn open_path(thread: &DeputyThread, mut path: Vec<u8>, flags: i32) -> i64 {
    path.push(0);
    loop {
        let args = |at| [libc::AT_FDCWD as u64, at, flags as u64];
        let result = call(thread, libc::SYS_openat, &path, args);
        if !is_error(result, &[libc::ENFILE, libc::ENOMEM]) {
            return result;
        }
        std::thread::sleep(FULL_PAUSE);
    }
}

/// Returns a file in memory with the content of `file`.
fn copy_of(file: &File) -> io::Result<File> {
    let (mut copy, mut piece, mut offset) =
        (sys::memfd::create(c"homenode-copy")?, vec![0; 64 << 10], 0);
    while let bytes @ 1.. = file.read_at(&mut piece, offset)? {
        copy.write_all(&piece[..bytes])?;
        offset += bytes as u64;
    }
    copy.set_modified(file.metadata()?.modified()?)?;
    Ok(copy)
}
