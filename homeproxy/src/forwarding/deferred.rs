//! Calls that a host has answered already, and that the deputy makes now (`protocol::messages::deferred`).

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::unistd::Whence;
use protocol::messages::deferred::{Deferred, WRITE_BYTES_MAX};
use protocol::messages::small_files::Owed;
use protocol::messages::with_data;
use sys::errno::RESTARTS;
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

/// Time between two attempts to write to a full descriptor that another process has made nonblocking.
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
    let result = job
        .paths
        .file(file)
        .map_or(-i64::from(libc::ESTALE), |kept| {
            let link = format!(
                "/proc/{}/fd/{}\0",
                std::process::id(),
                kept.file.as_raw_fd()
            );
            let args = |path| [libc::AT_FDCWD as u64, path, flags as u64 & ONLY_READS];
            call(thread, libc::SYS_openat, link.as_bytes(), args)
        });
    if result == i64::from(fd) {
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

fn map(job: &Job, pid: i32, file: u64) {
    let hold = || {
        let kept = job.paths.file(file)?;
        job.mapped
            .hold_again(pid, &kept.file, &kept.mapped?, job.lease_breaks.watcher())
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
