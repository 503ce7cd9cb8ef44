//! Leases on files: `fcntl(2)`, F_SETLEASE.
//!
//! A process that wants to write a leased file waits in open(2) or truncate(2) until the holder has
//! released the lease, at most `/proc/sys/fs/lease-break-time` seconds. The holder is notified by a
//! signal.
#![allow(unsafe_code, reason = "raw fcntl and signal system calls")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};

use crate::signal_driven::{F_OWNER_TID, F_SETOWN_EX, F_SETSIG, Owner};

/// A thread that is notified when leases are to be released.
#[derive(Debug)]
pub struct Watch {
    signals: libc::sigset_t,
}

/// Offset of the descriptor in `siginfo_t`.
const FD_AT: usize = 24;

/// The signal that reports lease breaks.
fn signal() -> i32 {
    libc::SIGRTMIN() + 3
}

/// Number of the calling thread, for [`take`].
pub fn own_thread() -> i32 {
    nix::unistd::gettid().as_raw()
}

impl Watch {
    /// Lets the calling thread receive lease breaks, and only by [`Watch::next`].
    pub fn begin() -> io::Result<Watch> {
        let mut signals = *nix::sys::signal::SigSet::empty().as_ref();
        // SIGIO comes instead when the queue of signals is full.
        for signal in [signal(), libc::SIGIO] {
            // SAFETY: a live local; the numbers are signals.
            unsafe { libc::sigaddset(&mut signals, signal) };
        }
        // SAFETY: a live set; the old mask is not asked for.
        let errno =
            unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &signals, std::ptr::null_mut()) };
        match errno {
            0 => Ok(Watch { signals }),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// Waits for the next break: the number of the leased descriptor, `None` if the kernel could
    /// not queue that.
    pub fn next(&self) -> io::Result<Option<RawFd>> {
        let mut info = [0u64; 16];
        // SAFETY: `info` is aligned and as large as a siginfo_t.
        let got = unsafe { libc::sigwaitinfo(&self.signals, info.as_mut_ptr().cast()) };
        crate::check(got)?;
        let fd = (got != libc::SIGIO).then(|| info[FD_AT / 8] as u32 as RawFd);
        Ok(fd)
    }
}

/// Takes a read lease on `file`, which must be open for reading only; thread `watcher` is notified
/// of its break. Closing the last duplicate of `file` releases it.
///
/// `EAGAIN`: the file is open for writing; `EACCES`: it belongs to another user. The kernel does not
/// count the descriptor that memfd_create(2) returns.
pub fn take(file: BorrowedFd<'_>, watcher: i32) -> io::Result<()> {
    take_as(file, watcher, libc::F_RDLCK)
}

/// Takes a write lease on `file`, which may be open for anything: any other process that opens it
/// waits. `watcher` as for [`take`].
///
/// `EAGAIN`: it is open, or mapped, by another open(2); `EACCES`: it belongs to another user. The
/// kernel does not count the descriptor that memfd_create(2) returns.
pub fn take_whole(file: BorrowedFd<'_>, watcher: i32) -> io::Result<()> {
    take_as(file, watcher, libc::F_WRLCK)
}

/// Whether any process has `file` open or mapped for writing; it must be open for reading only here. The check holds a
/// lease for a moment. `false` also for another user's file, of which the kernel does not tell.
pub fn has_writer(file: BorrowedFd<'_>) -> bool {
    // By default this signal is ignored, unlike SIGIO.
    let taken = control(file, F_SETSIG, libc::SIGURG)
        .and_then(|_| control(file, libc::F_SETLEASE, libc::F_RDLCK))
        .and_then(|_| give_back(file));
    taken.is_err_and(|error| error.raw_os_error() == Some(libc::EAGAIN))
}

/// Gives a command of fcntl(2) that nix lacks, and that takes a number or nothing.
fn control(file: BorrowedFd<'_>, command: i32, value: i32) -> io::Result<i32> {
    // SAFETY: no pointers are passed.
    crate::check(unsafe { libc::fcntl(file.as_raw_fd(), command, value) }).map(|ret| ret as i32)
}

fn take_as(file: BorrowedFd<'_>, watcher: i32, kind: i32) -> io::Result<()> {
    let owner = Owner {
        kind: F_OWNER_TID,
        pid: watcher,
    };
    control(file, F_SETSIG, signal())?;
    // SAFETY: a live structure of the kind that the kernel reads.
    crate::check(unsafe { libc::fcntl(file.as_raw_fd(), F_SETOWN_EX, &raw const owner) })?;
    control(file, libc::F_SETLEASE, kind).map(drop)
}

/// Whether the lease on `file` is held and no other process waits for it.
pub fn is_whole(file: BorrowedFd<'_>) -> bool {
    control(file, libc::F_GETLEASE, 0).is_ok_and(|kind| kind == libc::F_RDLCK)
}

/// Whether the write lease on `file` is held and no other process waits for it.
pub fn is_wholly_held(file: BorrowedFd<'_>) -> bool {
    control(file, libc::F_GETLEASE, 0).is_ok_and(|kind| kind == libc::F_WRLCK)
}

/// Gives the lease on `file` back, also where duplicates of it live on: a mapping is one.
pub fn give_back(file: BorrowedFd<'_>) -> io::Result<()> {
    control(file, libc::F_SETLEASE, libc::F_UNLCK).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::fd::AsFd;
    use std::sync::mpsc;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_file_is_leased_whole_only_by_the_one_who_has_it_open() {
        let path = std::env::temp_dir().join(format!("homenode-leased-{}", std::process::id()));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)
            .unwrap();
        take_whole(file.as_fd(), own_thread()).unwrap();
        give_back(file.as_fd()).unwrap();
        let again = File::open(&path).unwrap();
        let refused = take_whole(file.as_fd(), own_thread()).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::EAGAIN));
        drop(again);
        take_whole(file.as_fd(), own_thread()).unwrap();
        assert!(is_wholly_held(file.as_fd()));
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_writer_waits_until_the_lease_is_given_back() {
        let path = std::env::temp_dir().join(format!("homenode-lease-{}", std::process::id()));
        fs::write(&path, b"old").unwrap();
        let (ready, is_ready) = mpsc::channel();
        let (broken, is_broken) = mpsc::channel();
        std::thread::spawn(move || {
            let watch = Watch::begin().unwrap();
            ready.send(own_thread()).unwrap();
            broken.send(watch.next().unwrap()).unwrap();
        });
        let watcher = is_ready.recv().unwrap();
        let writer = File::options().append(true).open(&path).unwrap();
        let file = File::open(&path).unwrap();
        let refused = take(file.as_fd(), watcher).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::EAGAIN));
        drop(writer);
        take(file.as_fd(), watcher).unwrap();
        let writing = std::thread::spawn({
            let path = path.clone();
            move || {
                fs::write(path, b"new").unwrap();
                Instant::now()
            }
        });
        let fd = is_broken.recv_timeout(Duration::from_secs(5)).unwrap();
        assert_eq!(fd, Some(file.as_raw_fd()));
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(fs::read(&path).unwrap(), b"old");
        let given_back = Instant::now();
        drop(file);
        assert!(writing.join().unwrap() >= given_back);
        assert_eq!(fs::read(&path).unwrap(), b"new");
        fs::remove_file(&path).unwrap();
    }
}
