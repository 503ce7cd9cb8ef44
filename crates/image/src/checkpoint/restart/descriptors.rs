//! Descriptors of restarted processes.
//!
//! The first process parks all open files of the job above the numbers that any process uses. The others
//! inherit them, so that they share positions and flags as before.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use crate::ImageError;
use crate::checkpoint::schema::{Checkpoint, Descriptor, FileLock, LockKind, Target};
use crate::inject::batches::Maker;
use crate::restore::at_home::socket_pair;

const ALL: u64 = u32::MAX as u64;

/// The open files of a job, in a process that has no other descriptors.
pub(super) struct Parked {
    /// Lowest number that no saved descriptor has.
    base: u64,
    /// Descriptors for [`Checkpoint::open`].
    numbers: Vec<u64>,
}

/// Gives the first process all open files, and closes its own descriptors. `opened`: see
/// [`Resources::open`](super::Resources::open).
pub(super) fn park(
    first: &mut Maker<'_>,
    checkpoint: &Checkpoint,
    opened: &[Option<Arc<File>>],
) -> Result<Parked, ImageError> {
    let lasts = checkpoint
        .processes
        .iter()
        .filter_map(|of| of.descriptors.last());
    let base = lasts.map(|last| last.number as u64 + 1).max().unwrap_or(1);
    let (ours, theirs) = socket_pair(first)?;
    let sent: Vec<Arc<File>> = opened.iter().flatten().cloned().collect();
    let mut received = first
        .receive_files(ours.as_fd(), theirs[1], &sent)?
        .into_iter();
    let mut numbers = Vec::new();
    for (open, opened) in checkpoint.open.iter().zip(opened) {
        let number = match (opened, &open.target) {
            (Some(_), _) => received.next().unwrap_or(ALL),
            (None, Target::Inherited { number, .. }) => *number as u64,
            (None, _) => {
                let flags = open.flags & (libc::O_ACCMODE | libc::O_NONBLOCK) as u32;
                let args = [first.lend(b"/dev/tty\0"), u64::from(flags)];
                first.add(libc::SYS_open, &args, "open the terminal");
                first.run_for_result()? as u64
            }
        };
        let args = [number, libc::F_DUPFD as u64, base];
        first.add(libc::SYS_fcntl, &args, "keep an open file");
        numbers.push(first.run_for_result()? as u64);
    }
    first.add(
        libc::SYS_close_range,
        &[0, base - 1, 0],
        "close descriptors",
    );
    first.run()?;
    Ok(Parked { base, numbers })
}

impl Parked {
    /// Gives a process its `descriptors`, and closes every other one.
    pub(super) fn hand_out(
        &self,
        leader: &mut Maker<'_>,
        descriptors: &[Descriptor],
    ) -> Result<(), ImageError> {
        for descriptor in descriptors {
            let flags = if descriptor.close_on_exec {
                libc::O_CLOEXEC
            } else {
                0
            };
            let parked = self.numbers[descriptor.open as usize];
            let args = [parked, descriptor.number as u64, flags as u64];
            leader.add(libc::SYS_dup3, &args, "put a descriptor in its place");
        }
        leader.add(
            libc::SYS_close_range,
            &[self.base, ALL, 0],
            "close descriptors",
        );
        leader.run()?;
        for descriptor in descriptors {
            for watch in &descriptor.watches {
                let event = [&watch.events.to_ne_bytes()[..], &watch.data.to_ne_bytes()].concat();
                let (epoll, add) = (descriptor.number as u64, libc::EPOLL_CTL_ADD as u64);
                let args = [epoll, add, watch.number as u64, leader.lend(&event)];
                leader.add(libc::SYS_epoll_ctl, &args, "watch a descriptor by epoll");
                leader.run()?;
            }
        }
        Ok(())
    }
}

/// Takes the locks of a process. This comes last: closing any descriptor of a file releases its record locks.
pub(super) fn lock(leader: &mut Maker<'_>, descriptors: &[Descriptor]) -> Result<(), ImageError> {
    for descriptor in descriptors {
        for lock in &descriptor.locks {
            add_lock(leader, descriptor.number as u64, lock);
            leader.run()?;
        }
    }
    Ok(())
}

fn add_lock(leader: &mut Maker<'_>, number: u64, lock: &FileLock) {
    const DOING: &str = "lock a file";
    let (whole, record) = match lock.is_exclusive {
        true => (libc::LOCK_EX, libc::F_WRLCK),
        false => (libc::LOCK_SH, libc::F_RDLCK),
    };
    let command = match lock.kind {
        LockKind::Whole => {
            return leader.add(
                libc::SYS_flock,
                &[number, (whole | libc::LOCK_NB) as u64],
                DOING,
            );
        }
        LockKind::OfProcess => libc::F_SETLK,
        LockKind::OfOpenFile => libc::F_OFD_SETLK,
    };
    // struct flock, from the start of the file.
    let at = leader.lend_words(&[record as u64, lock.start as u64, lock.bytes as u64, 0]);
    leader.add(libc::SYS_fcntl, &[number, command as u64, at], DOING);
}
