//! Descriptors of restarted processes.
//!
//! The first process parks all open files of the job above the numbers that any process uses. The others
//! inherit them, so that they share positions and flags as before.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use sys::signal_driven::{F_OWNER_PID, F_OWNER_TID, F_SETOWN_EX, F_SETSIG};

use crate::ImageError;
use crate::checkpoint::schema::{
    Checkpoint, Descriptor, FileLock, LockKind, OpenFile, Process, SignalDriven, Target,
};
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
            add_placing(leader, self.numbers[descriptor.open as usize], descriptor);
        }
        leader.add(
            libc::SYS_close_range,
            &[self.base, ALL, 0],
            "close descriptors",
        );
        leader.run()
    }
}

/// Opens the descriptors of a restored `process` that refer to processes, which exist only now. Then fills the
/// interest lists of its epoll instances.
pub(super) fn complete(
    leader: &mut Maker<'_>,
    process: &Process,
    open: &[OpenFile],
) -> Result<(), ImageError> {
    for descriptor in &process.descriptors {
        open_own(
            leader,
            process.kin.pid,
            descriptor,
            &open[descriptor.open as usize],
        )?;
    }
    for descriptor in &process.descriptors {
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

/// Has those open files send signals again whose first holder is `process`. `id_of` maps the saved ids of its threads.
pub(super) fn drive_signals(
    leader: &mut Maker<'_>,
    process: &Process,
    (open, driven): (&[OpenFile], &[SignalDriven]),
    id_of: impl Fn(i32) -> i32,
) -> Result<(), ImageError> {
    for saved in driven.iter().filter(|of| of.holder == process.kin.pid) {
        let Some(descriptor) = process.descriptors.iter().find(|of| of.open == saved.open) else {
            continue;
        };
        let kind = if saved.is_thread {
            F_OWNER_TID
        } else {
            F_OWNER_PID
        };
        let owner = [kind, id_of(saved.recipient)].map(i32::to_ne_bytes);
        let commands = [
            (libc::F_SETFL, open[saved.open as usize].flags.into()),
            (F_SETOWN_EX, leader.lend(owner.as_flattened())),
            (F_SETSIG, saved.signal as u64),
        ];
        for (command, value) in commands {
            let args = [descriptor.number as u64, command as u64, value];
            leader.add(libc::SYS_fcntl, &args, "have an open file send signals");
        }
        leader.run()?;
    }
    Ok(())
}

/// Opens a pidfd or a file of /proc in its place. The process may have another pid than the `saved` one.
fn open_own(
    leader: &mut Maker<'_>,
    saved: i32,
    descriptor: &Descriptor,
    open: &OpenFile,
) -> Result<(), ImageError> {
    const KEPT_FLAGS: i32 = libc::O_ACCMODE | libc::O_NONBLOCK | libc::O_DIRECTORY | libc::O_PATH;
    match &open.target {
        Target::Process(pid) => {
            let pid = if *pid == saved { leader.tid } else { *pid };
            let args = [pid as u64, u64::from(open.flags & libc::O_NONBLOCK as u32)];
            leader.add(libc::SYS_pidfd_open, &args, "open a pidfd");
        }
        Target::Proc(path) => {
            let own = path.strip_prefix(format!("/proc/{saved}/").as_bytes());
            let path = own.map_or([&b""[..], path, b"\0"], |rest| {
                [b"/proc/self/", rest, b"\0"]
            });
            let args = [
                leader.lend(&path.concat()),
                u64::from(open.flags & KEPT_FLAGS as u32),
            ];
            leader.add(libc::SYS_open, &args, "open a file of /proc");
        }
        _ => return Ok(()),
    }
    let opened = leader.run_for_result()? as u64;
    if open.position != 0 {
        let args = [opened, open.position, libc::SEEK_SET as u64];
        leader.add(libc::SYS_lseek, &args, "seek in a file of /proc");
    }
    add_placing(leader, opened, descriptor);
    leader.add(libc::SYS_close, &[opened], "close a descriptor");
    leader.run()
}

/// Makes `descriptor` a duplicate of `source`.
fn add_placing(leader: &mut Maker<'_>, source: u64, descriptor: &Descriptor) {
    let flags = if descriptor.close_on_exec {
        libc::O_CLOEXEC
    } else {
        0
    };
    let args = [source, descriptor.number as u64, flags as u64];
    leader.add(libc::SYS_dup3, &args, "put a descriptor in its place");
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
