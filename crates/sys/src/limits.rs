//! Resource limits, of our own and of other processes: `getrlimit(2)`, `prlimit(2)`.
#![allow(unsafe_code, reason = "raw system calls")]

use std::io;

use nix::unistd::{getgid, getuid};

use crate::proc_text;

/// A limit that is none.
pub const UNLIMITED: u64 = u64::MAX;

/// One of the `RLIMIT_*` of this module, whose type is the same for every C library.
pub type Resource = u32;

macro_rules! resources {
    ($($name:ident: $meaning:literal,)*) => {
        $(#[doc = $meaning] pub const $name: Resource = libc::$name as Resource;)*
    };
}

resources! {
    RLIMIT_AS: "Address space in bytes.",
    RLIMIT_CORE: "Size of a core file in bytes.",
    RLIMIT_CPU: "CPU time in seconds.",
    RLIMIT_DATA: "Private writable memory in bytes.",
    RLIMIT_FSIZE: "Size of a written file in bytes.",
    RLIMIT_MEMLOCK: "Locked memory in bytes.",
    RLIMIT_NOFILE: "Highest descriptor plus one.",
    RLIMIT_NPROC: "Threads of the user.",
    RLIMIT_RTTIME: "CPU time in microseconds without a blocking call, under real-time scheduling.",
    RLIMIT_SIGPENDING: "Queued signals of the user.",
    RLIMIT_STACK: "Stack of the first thread in bytes.",
}

/// Number of resource kinds.
pub const KINDS: Resource = 16;

/// Limits of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Limit in force.
    pub soft: u64,
    /// Value up to which the process itself may raise the limit.
    pub hard: u64,
}

/// Limits of another user's process can be changed by that user, and with CAP_SYS_RESOURCE, which
/// root in a container mostly lacks.
fn prlimit(pid: i32, resource: Resource, new: Option<Limit>) -> io::Result<Limit> {
    let is_denied = |done: &io::Result<Limit>| {
        let denied = done.as_ref().err();
        denied.is_some_and(|error| error.raw_os_error() == Some(libc::EPERM))
    };
    let done = prlimit_as_we_are(pid, resource, new);
    // Of our own user's process we may read the limits: then it was the new one that was refused.
    let is_others = || new.is_none() || is_denied(&prlimit_as_we_are(pid, resource, None));
    if pid != 0
        && is_denied(&done)
        && is_others()
        && let Some(_guard) = AsUserOf::process(pid)
    {
        return prlimit_as_we_are(pid, resource, new);
    }
    done
}

/// While this value lives, the real user and group of the calling thread are those of another
/// process. Everything else, its capabilities included, is unchanged.
struct AsUserOf {
    own: [u32; 2],
}

impl AsUserOf {
    /// `None`: we may not, or they are the same.
    fn process(pid: i32) -> Option<AsUserOf> {
        let status = proc_text::status(pid);
        let real = |name| {
            let line = proc_text::status_field(&status, name)?;
            line.split_ascii_whitespace().next()?.parse::<u32>().ok()
        };
        let theirs = [real("Uid:")?, real("Gid:")?];
        let own = [getuid().as_raw(), getgid().as_raw()];
        if own == theirs {
            return None;
        }
        let guard = AsUserOf { own };
        set_real_ids(theirs).ok().map(|()| guard)
    }
}

impl Drop for AsUserOf {
    fn drop(&mut self) {
        // A thread that could take their ids can take back its own.
        let _ = set_real_ids(self.own);
    }
}

/// Calls `change`, which sets several limits of process `pid`, as that process's user if we may. Otherwise each of them
/// would be refused first.
pub fn together<T>(pid: i32, change: impl FnOnce() -> T) -> T {
    let is_others = prlimit_as_we_are(pid, RLIMIT_CORE, None).is_err();
    let _guard = is_others.then(|| AsUserOf::process(pid));
    change()
}

/// Of the calling thread alone: libc's functions would change all threads.
fn set_real_ids([uid, gid]: [u32; 2]) -> io::Result<()> {
    const SAME: u32 = u32::MAX;
    // SAFETY: numbers only.
    let done = unsafe { libc::syscall(libc::SYS_setresgid, gid, SAME, SAME) };
    crate::check(done)?;
    // SAFETY: as above.
    let done = unsafe { libc::syscall(libc::SYS_setresuid, uid, SAME, SAME) };
    crate::check(done).map(drop)
}

fn prlimit_as_we_are(pid: i32, resource: Resource, new: Option<Limit>) -> io::Result<Limit> {
    let new = new.map(|limit| libc::rlimit64 {
        rlim_cur: limit.soft,
        rlim_max: limit.hard,
    });
    let mut old = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    let at = new.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: `at` is null or points to a live local, `old` is a live local.
    let ret = unsafe { libc::prlimit64(pid, resource as _, at, &mut old) };
    crate::check(ret)?;
    Ok(Limit {
        soft: old.rlim_cur,
        hard: old.rlim_max,
    })
}

/// Limit of process `pid` (0: our own).
pub fn get(pid: i32, resource: Resource) -> io::Result<Limit> {
    match prlimit(pid, resource, None) {
        // Of another user's process the kernel tells it only there.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            let text = crate::proc_text::read(format!("/proc/{pid}/limits"))?;
            shown(&text, resource).ok_or(error)
        }
        limit => limit,
    }
}

/// A limit as `/proc/PID/limits` shows it: a line for each kind, in order, below one for the columns.
fn shown(text: &str, resource: Resource) -> Option<Limit> {
    /// Bytes of the name, which may have spaces in it.
    const NAME_BYTES: usize = 26;
    let line = text.lines().nth(1 + resource as usize)?;
    let mut values = line.get(NAME_BYTES..)?.split_whitespace();
    let mut next = || match values.next()? {
        "unlimited" => Some(UNLIMITED),
        number => number.parse().ok(),
    };
    Some(Limit {
        soft: next()?,
        hard: next()?,
    })
}

/// Sets a limit of process `pid` (0: our own). `EPERM`: the hard limit would
/// rise, or the process is another user's.
pub fn set(pid: i32, resource: Resource, limit: Limit) -> io::Result<()> {
    prlimit(pid, resource, Some(limit)).map(drop)
}

/// Raises a limit of process `pid` (0: this process) as far as permitted: to `wanted`, else to its
/// hard limit. Returns the old limit.
pub fn raise(pid: i32, resource: Resource, wanted: u64) -> io::Result<Limit> {
    let old = get(pid, resource)?;
    if old.soft >= wanted {
        return Ok(old);
    }
    let full = Limit {
        soft: wanted,
        hard: old.hard.max(wanted),
    };
    if set(pid, resource, full).is_err() {
        let soft = old.hard.min(wanted);
        match set(pid, resource, Limit { soft, ..old }) {
            // The process is another user's.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => {}
            done => done?,
        }
    }
    Ok(old)
}

/// A limit of another process that is raised for a moment; falls back when dropped, unless somebody has set it meanwhile.
pub struct Raised {
    pid: i32,
    resource: Resource,
    old: Limit,
    raised: Limit,
}

impl Raised {
    /// Raises the limit to `wanted`, or as far as we may.
    pub fn to(pid: i32, resource: Resource, wanted: u64) -> io::Result<Raised> {
        let old = raise(pid, resource, wanted)?;
        let raised = get(pid, resource)?;
        Ok(Raised {
            pid,
            resource,
            old,
            raised,
        })
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        if get(self.pid, self.resource).map_or(true, |now| now == self.raised) {
            // Fails only if the process is gone.
            let _ = set(self.pid, self.resource, self.old);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shown_as_they_are() {
        let text = std::fs::read_to_string("/proc/self/limits").expect("our own limits");
        for resource in (0..KINDS).filter(|resource| *resource != RLIMIT_CORE) {
            assert_eq!(shown(&text, resource), get(0, resource).ok(), "{resource}");
        }
    }

    #[test]
    fn a_raised_limit_falls_back() {
        let before = get(0, RLIMIT_CORE).expect("a limit");
        let low = Limit { soft: 0, ..before };
        set(0, RLIMIT_CORE, low).expect("lowering is always allowed");
        let raised = Raised::to(0, RLIMIT_CORE, before.hard).expect("up to the hard limit");
        assert_eq!(
            get(0, RLIMIT_CORE).expect("a limit"),
            Limit {
                soft: before.hard,
                ..before
            }
        );
        drop(raised);
        assert_eq!(get(0, RLIMIT_CORE).expect("a limit"), low);
        let raised = Raised::to(0, RLIMIT_CORE, before.hard).expect("up to the hard limit");
        let other = Limit {
            soft: before.hard.min(1),
            ..before
        };
        set(0, RLIMIT_CORE, other).expect("lowering is always allowed");
        drop(raised);
        assert_eq!(get(0, RLIMIT_CORE).expect("a limit"), other);
    }
}
