//! Resource limits of a body: getrlimit(2).
//!
//! Limits of memory and CPU time apply where these are used, so the body has the limits of its
//! deputy. All others concern objects at home and apply there. The body's own must not interfere: a
//! mapped file gets the same descriptor number as at home, and fork at home decides how many
//! processes there may be. A core is never dumped on the host, whose core_pattern may be a program.
//!
//! Not done: limits of all bodies of a job together, by cgroup (cpu.weight, memory.max, pids.max).
//! They need a v2 group delegated to the node daemon, in which `Init::start` would put init before
//! its first fork.

use std::io;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sys::limits::{self, KINDS, Limit, Resource, UNLIMITED};
use sys::ptrace::SignalInfo;

use crate::process_state::cpu_time::Spent;
use crate::schema::{Image, MemoryLimit};

/// Limits that apply in the body.
const IN_BODY: [Resource; 6] = [
    limits::RLIMIT_AS,
    limits::RLIMIT_CPU,
    limits::RLIMIT_DATA,
    limits::RLIMIT_MEMLOCK,
    limits::RLIMIT_RTTIME,
    limits::RLIMIT_STACK,
];

/// Whether a limit of this kind applies in the body.
pub fn acts_in_body(resource: u32) -> bool {
    IN_BODY.contains(&resource)
}

/// Reads the limits of process `pid` that its body will have.
pub fn of(pid: i32) -> io::Result<Vec<MemoryLimit>> {
    IN_BODY
        .into_iter()
        .map(|resource| {
            let Limit { soft, hard } = limits::get(pid, resource)?;
            Ok(MemoryLimit {
                resource,
                soft,
                hard,
            })
        })
        .collect()
}

const SECOND_NS: u64 = 1_000_000_000;

/// Returns the limit for a kernel that has not counted `spent`: a limit of CPU time is lower by
/// that, in whole seconds.
pub fn rest(resource: u32, limit: Limit, spent: Spent) -> Limit {
    let of = |value: u64| match (resource, value) {
        (_, libc::RLIM_INFINITY) => value,
        (limits::RLIMIT_CPU, _) => value.saturating_sub(spent.total_ns() / SECOND_NS),
        _ => value,
    };
    Limit {
        soft: of(limit.soft),
        hard: of(limit.hard),
    }
}

/// Reverses [`rest`] for the limits of a body.
pub fn make_whole(limits: &mut [MemoryLimit], spent: Spent) {
    let seconds = spent.total_ns() / SECOND_NS;
    for limit in limits
        .iter_mut()
        .filter(|l| l.resource == limits::RLIMIT_CPU)
    {
        for value in [&mut limit.soft, &mut limit.hard] {
            // RLIM_INFINITY is the highest value and does not change.
            *value = value.saturating_add(seconds);
        }
    }
}

/// Gives a deputy the soft limit of CPU time that its body has reached. A kernel adds a second with each SIGXCPU:
/// with the former limit the process would get that signal again after each move.
///
/// # Errors
/// The process has ended, or belongs to another user.
pub fn follow_body(pid: i32, image: &Image) -> io::Result<()> {
    // A higher one was never reached, so somebody has lowered that of the deputy. The kernel counts in ticks.
    let reached_max = image.spent.total_ns() / SECOND_NS + 2;
    let is_reached =
        |of: &&MemoryLimit| of.resource == limits::RLIMIT_CPU && of.soft <= reached_max;
    let Some(of_body) = image.limits.iter().find(is_reached) else {
        return Ok(());
    };
    let Limit { soft, hard } = limits::get(pid, limits::RLIMIT_CPU)?;
    let soft = soft.max(of_body.soft).min(hard);
    limits::set(pid, limits::RLIMIT_CPU, Limit { soft, hard })
}

/// Signals a process at home whose CPU time reaches its limit only with the part `elsewhere`, which this kernel has not counted: setrlimit(2).
/// If it has got SIGXCPU, returns the details that the kernel would have given that.
///
/// # Errors
/// The process has ended, or belongs to another user.
pub fn enforce_at_home(
    pid: i32,
    here: Duration,
    elsewhere: Duration,
) -> io::Result<Option<SignalInfo>> {
    let seconds = (here + elsewhere).as_secs();
    if seconds == here.as_secs() {
        return Ok(None);
    }
    let Limit { soft, hard } = limits::get(pid, limits::RLIMIT_CPU)?;
    if seconds >= hard {
        kill(Pid::from_raw(pid), Signal::SIGKILL)?;
    } else if seconds >= soft {
        limits::set(
            pid,
            limits::RLIMIT_CPU,
            Limit {
                soft: soft + 1,
                hard,
            },
        )?;
        kill(Pid::from_raw(pid), Signal::SIGXCPU)?;
        let mut info: SignalInfo = [0; _];
        info[..4].copy_from_slice(&libc::SIGXCPU.to_ne_bytes());
        info[8..12].copy_from_slice(&libc::SI_KERNEL.to_ne_bytes());
        return Ok(Some(info));
    }
    Ok(None)
}

/// Raises the limits that apply at home as far as this node permits, for process `pid`, from which
/// all bodies are forked.
pub(crate) fn lift_those_of_home(pid: i32) -> io::Result<()> {
    for resource in (0..KINDS).filter(|resource| !acts_in_body(*resource)) {
        match resource {
            limits::RLIMIT_CORE => limits::set(pid, resource, Limit { soft: 0, hard: 0 })?,
            limits::RLIMIT_NOFILE => drop(limits::raise(pid, resource, 1 << 20)?),
            _ => drop(limits::raise(pid, resource, UNLIMITED)?),
        }
    }
    Ok(())
}

/// Sets the limits of body `pid`, which is made of `image`.
pub(crate) fn apply(pid: i32, image: &Image) -> io::Result<()> {
    for MemoryLimit {
        resource,
        soft,
        hard,
    } in image
        .limits
        .iter()
        .filter(|limit| acts_in_body(limit.resource))
    {
        let mut limit = Limit {
            soft: *soft,
            hard: *hard,
        };
        if *resource == limits::RLIMIT_MEMLOCK {
            limit = image.lock_right.extend(limit);
        }
        change(pid, *resource, rest(*resource, limit, image.spent))?;
    }
    Ok(())
}

/// Sets one limit of body `pid`, as far as this host permits.
pub fn change(pid: i32, resource: u32, limit: Limit) -> io::Result<()> {
    if limits::set(pid, resource, limit).is_ok() {
        return Ok(());
    }
    let hard = limits::get(pid, resource)?.hard;
    let lower = Limit {
        soft: limit.soft.min(hard),
        hard: limit.hard.min(hard),
    };
    limits::set(pid, resource, lower)
}
