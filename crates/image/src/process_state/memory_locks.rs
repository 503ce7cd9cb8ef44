//! Locked memory, mlock(2): a migrated process has the same memory locked as before.
//!
//! The kernel fills memory as soon as it is locked. After mlockall(2) with MCL_FUTURE this applies
//! to every new mapping. Pages that arrive later would find zeros in their places. So a deputy
//! locks nothing, and memory is locked again when its pages are in place.

use std::io;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use sys::limits::{self, Limit, Raised, UNLIMITED};
use sys::proc_text::{set_field, status_field};
use sys::window::BATCH_CALLS_MAX;

use crate::capture::maps::Line;
use crate::inject::Injector;
use crate::inject::batches::Maker;
use crate::proc_files::proc_string;
use crate::schema::{Image, Lock, Mapping, PAGE_BYTES};

impl Lock {
    /// Lock of a mapping, whose line was read with its flags.
    pub(crate) fn of(line: &Line) -> Lock {
        match (line.has(b"lo"), line.has(b"lf")) {
            (false, _) => Lock::None,
            (true, true) => Lock::OnFault,
            (true, false) => Lock::Full,
        }
    }

    /// Lock of the mappings that the thread's process will make: MCL_FUTURE of mlockall(2). The
    /// kernel shows it only in a new mapping, so this makes one. `status` is the former content of
    /// `/proc/PID/status`.
    pub(crate) fn of_new_memory(thread: &mut Injector, status: &str) -> io::Result<Lock> {
        let (prot, flags) = (
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
        );
        let args = [0, PAGE_BYTES, prot as u64, flags as u64, u64::MAX, 0];
        let mut page = thread.call(libc::SYS_mmap, &args)?;
        if page == -i64::from(libc::EAGAIN) {
            // EAGAIN of mmap(2) here means the limit of locked memory.
            let _limit = Raised::to(thread.tid(), limits::RLIMIT_MEMLOCK, UNLIMITED)?;
            page = thread.call(libc::SYS_mmap, &args)?;
            if page == -i64::from(libc::EAGAIN) {
                return Ok(Lock::Full);
            }
        }
        let Ok(page) = u64::try_from(page) else {
            // The address space has no room for a page.
            return Ok(Lock::None);
        };
        let now = proc_string(thread.tid(), "status")?;
        let locked = |status: &str| status_field(status, "VmLck:").map(str::to_owned);
        let lock = match locked(&now) == locked(status) {
            true => Lock::None,
            false => {
                let mut is_present = [0];
                let args = [page, PAGE_BYTES, 0];
                thread.bytes(libc::SYS_mincore, &args, 2, None, &mut is_present)?;
                match is_present[0] & 1 {
                    0 => Lock::OnFault,
                    _ => Lock::Full,
                }
            }
        };
        thread.take_back(page, PAGE_BYTES)?;
        Ok(lock)
    }
}

/// Whether a process may lock more memory than its limit says: CAP_IPC_LOCK of capabilities(7).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Right {
    /// No, and it cannot gain that.
    #[default]
    No,
    /// Not now: it may take back that right.
    Permitted,
    /// Yes.
    InForce,
}

impl Right {
    /// That of a process whose user namespace is ours.
    ///
    /// # Errors
    /// The process is gone.
    pub fn of_process(pid: i32) -> io::Result<Right> {
        Ok(Right::of(&proc_string(pid, "status")?))
    }

    /// Reads the right from the text of `/proc/PID/status`.
    pub(crate) fn of(status: &str) -> Right {
        /// The initial user namespace has this name always; only there the kernel grants the right.
        const INITIAL: &str = "user:[4026531837]";
        static IS_INITIAL: LazyLock<bool> = LazyLock::new(|| {
            let own = std::fs::read_link("/proc/self/ns/user");
            own.is_ok_and(|name| name.as_os_str() == INITIAL)
        });
        let set = |name| set_field(status, name);
        match *IS_INITIAL {
            true => Right::of_sets(set("CapEff:").unwrap_or(0), set("CapPrm:").unwrap_or(0)),
            false => Right::No,
        }
    }

    /// The right of a process with these effective and permitted capabilities.
    pub fn of_sets(effective: u64, permitted: u64) -> Right {
        const CAP_IPC_LOCK: u64 = 1 << 14;
        match (effective & CAP_IPC_LOCK, permitted & CAP_IPC_LOCK) {
            (0, 0) => Right::No,
            (0, _) => Right::Permitted,
            _ => Right::InForce,
        }
    }

    /// Limit of a body for a process with this right and this limit. Where the right may return, the
    /// hard limit stays open: an ordinary user's supervisor could not raise it again.
    pub fn extend(self, limit: Limit) -> Limit {
        match self {
            Right::InForce => Limit {
                soft: UNLIMITED,
                hard: UNLIMITED,
            },
            Right::Permitted => Limit {
                hard: UNLIMITED,
                ..limit
            },
            Right::No => limit,
        }
    }
}

/// Which locks of a process a node can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// Locks that the process has.
    pub present: bool,
    /// The lock of memory which the process will get: only where it may lock as much as at home,
    /// since it would get none otherwise.
    pub future: bool,
}

impl Held {
    /// Of the process of `image`, on a node that lets it lock `lockable_bytes`.
    pub fn of(image: &Image, lockable_bytes: u64) -> Held {
        let locked = image.mappings.iter().filter(|m| m.lock != Lock::None);
        Held {
            present: locked.map(|m| m.end - m.start).sum::<u64>() <= lockable_bytes,
            future: image.lockable_bytes() <= lockable_bytes,
        }
    }
}

/// Locks of a process that its node cannot hold. The process has them again when it leaves that node.
#[derive(Debug)]
pub struct Unheld {
    held: Held,
    /// First address, end and lock of its mappings when it came.
    mappings: Vec<(u64, u64, Lock)>,
    new_memory: Lock,
}

impl Unheld {
    /// Locks of the process of `image` that are not held here, if there are any.
    pub fn of(image: &Image, held: Held) -> Option<Unheld> {
        let are_any = !held.present || !held.future && image.new_memory != Lock::None;
        let mapping = |m: &Mapping| (m.start, m.end, m.lock);
        are_any.then(|| Unheld {
            held,
            mappings: image.mappings.iter().map(mapping).collect(),
            new_memory: image.new_memory,
        })
    }

    /// Puts them into an image of the process.
    pub fn put(&self, image: &mut Image) {
        image.new_memory = self.new_memory;
        for m in &mut image.mappings {
            let first = self.mappings.partition_point(|(_, end, _)| *end <= m.start);
            match self.mappings.get(first) {
                Some((start, _, _)) if *start < m.end && self.held.present => {}
                Some((start, _, lock)) if *start < m.end => m.lock = *lock,
                _ => m.lock = self.new_memory,
            }
        }
    }
}

impl Image {
    /// Most memory that the process may lock without a call home, in bytes.
    pub fn lockable_bytes(&self) -> u64 {
        let mut limits = self.limits.iter();
        let own = limits.find(|limit| limit.resource == limits::RLIMIT_MEMLOCK);
        match self.lock_right {
            Right::No => own.map_or(0, |limit| limit.hard),
            _ => UNLIMITED,
        }
    }

    /// Whether any present or future memory is locked.
    pub(crate) fn has_locks(&self) -> bool {
        let mut mappings = self.mappings.iter();
        self.new_memory != Lock::None || mappings.any(|m| m.lock != Lock::None)
    }

    /// Calls that lock memory as in the image. Their errors do not matter: memory without access
    /// counts as locked though the call fails.
    fn locking(&self, held: Held) -> Vec<(i64, [u64; 3])> {
        const MLOCK_ONFAULT: u64 = 1;
        let mut ranges: Vec<(u64, u64, Lock)> = Vec::new();
        for m in self
            .mappings
            .iter()
            .filter(|m| held.present && m.lock != Lock::None)
        {
            match ranges.last_mut() {
                Some(last) if (last.1, last.2) == (m.start, m.lock) => last.1 = m.end,
                _ => ranges.push((m.start, m.end, m.lock)),
            }
        }
        let mlock = |(start, end, lock): &(u64, u64, Lock)| {
            let flags = match lock {
                Lock::OnFault => MLOCK_ONFAULT,
                _ => 0,
            };
            (libc::SYS_mlock2, [*start, end - start, flags])
        };
        let mut calls: Vec<_> = ranges.iter().map(mlock).collect();
        let future = match self.new_memory {
            _ if !held.future => return calls,
            Lock::None => return calls,
            Lock::OnFault => libc::MCL_FUTURE | libc::MCL_ONFAULT,
            Lock::Full => libc::MCL_FUTURE,
        };
        calls.push((libc::SYS_mlockall, [future as u64, 0, 0]));
        calls
    }
}

/// All that a process had locked at home.
pub(crate) const ALL: Held = Held {
    present: true,
    future: true,
};

/// Locks the memory of a process as in `image`, as far as `held` says. All pages must be in place, and all mappings made.
/// A lock that the kernel refuses changes no result of the program.
pub(crate) fn restore(maker: &mut Maker<'_>, image: &Image, held: Held) {
    for part in image.locking(held).chunks(BATCH_CALLS_MAX) {
        for (nr, args) in part {
            maker.add(*nr, args, "lock memory");
        }
        let _ = maker.run();
    }
}

/// As [`restore`], by calls of a stopped thread.
///
/// # Errors
/// The thread has ended.
pub(crate) fn restore_by(thread: &mut Injector, image: &Image) -> io::Result<()> {
    for (nr, args) in image.locking(ALL) {
        thread.call(nr, &args)?;
    }
    Ok(())
}

/// Unlocks the present and future memory of a process made of `image`.
pub(crate) fn release(maker: &mut Maker<'_>, image: &Image) {
    if image.has_locks() {
        maker.add(libc::SYS_munlockall, &[], "unlock memory");
        // Fails only if the process has ended.
        let _ = maker.run();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_that_may_return_keeps_the_hard_limit_open() {
        const IPC_LOCK: u64 = 1 << 14;
        let limit = |soft, hard| Limit { soft, hard };
        let own = limit(1 << 16, 1 << 23);
        // Root, then after seteuid(2) to another user, then after setuid(2).
        let extended = [(IPC_LOCK, IPC_LOCK), (0, IPC_LOCK), (0, 0)]
            .map(|(effective, permitted)| Right::of_sets(effective, permitted).extend(own));
        assert_eq!(
            extended,
            [limit(UNLIMITED, UNLIMITED), limit(1 << 16, UNLIMITED), own]
        );
    }
}
