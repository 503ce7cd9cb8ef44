//! Calls that a host has answered already, and that the deputy makes now (`protocol::messages::deferred`).

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::unistd::Whence;
use protocol::messages::deferred::{Deferred, WRITE_BYTES_MAX};
use protocol::messages::small_files::Owed;
use protocol::messages::with_data;
use sys::errno::RESTARTS;
use sys::limits::{RLIMIT_NOFILE, Raised};
use sys::maps::MappedInode;
use sys::window::Call;
use sys::{pidfd, ptrace};
use syscalls::read_only::ONLY_READS;

use super::end::End;
use super::extras::close;
use crate::deputy::{DeputyThread, GONE, has_returned};
use crate::files::readahead;
use crate::inbox::Order;
use crate::job::Job;
use crate::user_message;

/// Time between two attempts to write to a full descriptor that another process has made nonblocking, or to open a
/// file while the kernel has no room for one.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// Closes a small file, or changes its descriptor, as the guest has done.
pub(super) fn settle(thread: &DeputyThread, owed: Owed) {
    if owed.closes {
        return close(&mut thread.own_slot(), owed.fd);
    }
    if let Some(flag) = owed.closes_on_exec {
        let args = [owed.fd as u64, libc::F_SETFD as u64, flag.into()];
        call(thread, libc::SYS_fcntl, &[], |_| args);
    }
    if owed.seeks.is_none() && owed.consumed == 0 {
        return;
    }
    let from = owed.seeks.map_or(Whence::SeekCur, |_| Whence::SeekSet);
    let bytes = owed.seeks.unwrap_or(0) as u64 + u64::from(owed.consumed);
    readahead::advance(thread, owed.fd, from, bytes);
}

/// Makes the deferred call in the payload of a frame.
pub(super) fn make(job: &Job, thread: &DeputyThread, payload: &[u8]) -> Result<(), End> {
    thread.begins();
    match with_data::decode(payload)? {
        (Deferred::Map(_), _) if !thread.deputy.host.may_examine.load(Ordering::SeqCst) => {
            return Err(End::Malformed("a cached file of a host without a cache"));
        }
        (
            Deferred::Open {
                file,
                flags,
                fd,
                position,
            },
            _,
        ) => open(job, thread, file, flags, (fd, position)),
        (Deferred::Map(files), _) => files
            .into_iter()
            .for_each(|file| map(job, thread.deputy.pid, file)),
        (Deferred::Unmap { device, inode }, _) => job
            .mapped
            .unmap(thread.deputy.pid, MappedInode { device, inode }),
        (Deferred::Write(fd), data) if data.len() <= WRITE_BYTES_MAX => write(thread, fd, data),
        (Deferred::Ignore { changed, ignored }, _) => ignore(thread, changed, ignored),
        (Deferred::Write(_), _) => return Err(End::Malformed("a deferred write that is too long")),
    }
    Ok(())
}

/// Returns how many bytes descriptor `fd` of the deputy takes without waiting.
pub(super) fn room(thread: &DeputyThread, fd: i32) -> usize {
    // Closing a copy of a regular file would flush it on network file systems.
    let is_regular =
        std::fs::metadata(format!("/proc/{}/fd/{fd}", thread.tid)).is_ok_and(|meta| meta.is_file());
    let room = || sys::room::of(&File::from(pidfd::getfd(thread.deputy.pidfd.as_fd(), fd)?));
    if is_regular { 0 } else { room().unwrap_or(0) }
}

/// Has the deputy make a call until nothing interrupts it. `args` gets the address of `data`.
fn call<const N: usize>(
    thread: &DeputyThread,
    nr: i64,
    data: &[u8],
    args: impl Fn(u64) -> [u64; N],
) -> i64 {
    let mut slot = thread.own_slot();
    while !thread.is_over.load(Ordering::SeqCst) {
        slot.data()[..data.len()].copy_from_slice(data);
        let at = thread.place.address + slot.data_offset();
        let result = slot.call(Call::new(nr, &args(at)));
        if !RESTARTS.contains(&result) && result != -i64::from(libc::EINTR) {
            return result;
        }
    }
    GONE
}

/// Opens the very file that the guest has opened, whatever has its name now.
fn open(job: &Job, thread: &DeputyThread, file: u64, flags: i32, (fd, position): (i32, u64)) {
    let reopen = |file: &File| loop {
        let link = format!("/proc/{}/fd/{}\0", std::process::id(), file.as_raw_fd());
        let args = |path| {
            [
                libc::AT_FDCWD as u64,
                path,
                flags as u64 & ONLY_READS & !libc::O_NONBLOCK as u64,
            ]
        };
        match call(thread, libc::SYS_openat, link.as_bytes(), args) {
            lack if [libc::ENFILE, libc::ENOMEM]
                .map(|errno| -i64::from(errno))
                .contains(&lack) =>
            {
                std::thread::sleep(FULL_PAUSE)
            }
            result => break result,
        }
    };
    let result = job
        .paths
        .file(file)
        .map_or(-i64::from(libc::ESTALE), |(file, _)| match reopen(&file) {
            // Another process has lowered the limit since, which does not concern a file that is open.
            full if full == -i64::from(libc::EMFILE) => {
                let (pid, why) = (
                    thread.deputy.pid,
                    "its limit of open files has been lowered".to_owned(),
                );
                // Its host would go on opening files.
                job.inbox.order(Order::FileChanges { pid, why });
                let _raised = Raised::to(pid, RLIMIT_NOFILE, fd as u64 + 1);
                reopen(&file)
            }
            // Neither does the loss of the right to read.
            refused @ -4095..0 => copy_of(&file).map_or(refused, |copy| reopen(&copy)),
            result => result,
        });
    if result == i64::from(fd) {
        if flags & libc::O_NONBLOCK != 0 {
            // Only now: the open itself would have failed on another process's lease.
            call(thread, libc::SYS_fcntl, &[], |_| {
                [fd, libc::F_SETFL, libc::O_NONBLOCK].map(|arg| arg as u64)
            });
        }
        if position > 0 {
            readahead::advance(thread, fd, Whence::SeekSet, position);
        }
    } else if has_returned(result) {
        let pid = thread.deputy.pid;
        user_message::write(
            pid,
            &format!(
                "process {pid} has ended: the file that it has opened as descriptor {fd} cannot be opened at \
             home any more (result {result}); run it with --path-cache off"
            ),
        );
        // ESRCH: it has ended by itself.
        let _ = ptrace::kill(pid, libc::SIGKILL);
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

fn map(job: &Job, pid: i32, file: u64) {
    let hold = || {
        let (file, identity) = job.paths.file(file)?;
        job.mapped
            .hold_again(pid, &file, &identity?, job.lease_breaks.watcher())
    };
    if hold().is_none() {
        let why = "somebody writes a file that it has mapped".to_owned();
        job.inbox.order(Order::FileChanges { pid, why });
    }
}

fn ignore(thread: &DeputyThread, changed: u64, ignored: u64) {
    for bit in (0..64).filter(|bit| changed >> bit & 1 == 1) {
        // SIG_DFL is 0, and SIG_IGN is 1.
        let action = [ignored >> bit & 1, 0, 0, 0].map(u64::to_ne_bytes);
        call(
            thread,
            libc::SYS_rt_sigaction,
            action.as_flattened(),
            |at| [bit + 1, at, 0, 8],
        );
    }
}

/// After an error the data are lost, as they are natively when the reader ends before it has read them. The guest
/// gets the error from a later write.
fn write(thread: &DeputyThread, fd: i32, mut data: &[u8]) {
    while !data.is_empty() {
        match call(thread, libc::SYS_write, data, |at| {
            [fd as u64, at, data.len() as u64]
        }) {
            written @ 1.. => data = data.get(written as usize..).unwrap_or_default(),
            full if full == -i64::from(libc::EAGAIN) => std::thread::sleep(FULL_PAUSE),
            _ => return,
        }
    }
}
