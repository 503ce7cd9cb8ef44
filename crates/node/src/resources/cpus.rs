//! The CPUs of this machine, and the threads that want them.

use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use protocol::messages::cpus::CpuNumbers;
use sys::proc_text::stat::{self, Field};

use crate::resources::cpu_quota::Quota;

/// Where sysfs describes them.
pub const DIRECTORY: &str = "/sys/devices/system/cpu";

/// Reads a list of that directory, such as `online`. Without sysfs it is empty.
pub fn listed(name: &str) -> CpuNumbers {
    let text = sys::proc_text::read(format!("{DIRECTORY}/{name}")).unwrap_or_default();
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    text.trim().split(',').filter_map(range).flatten().collect()
}

/// Returns the CPUs that thread `tid` may use; 0 is the caller.
pub fn affinity(tid: i32) -> CpuNumbers {
    let set = sched_getaffinity(Pid::from_raw(tid)).unwrap_or_default();
    (0..CpuSet::count() as u16)
        .filter(|cpu| set.is_set((*cpu).into()) == Ok(true))
        .collect()
}

/// Returns how many workers use all the CPU time that the caller may have. A quota is rounded up: the standard library rounds it down,
/// which leaves up to a core idle.
pub fn workers() -> u32 {
    let allowed = affinity(0).len() as u32;
    let quota = Quota::own().map_or(allowed, |quota| quota.cores.ceil() as u32);
    quota.min(allowed).max(1)
}

/// Returns the time for which the CPUs that the caller may use have worked, for any process.
pub fn busy_time() -> Duration {
    let (text, allowed) = (
        sys::proc_text::read("/proc/stat").unwrap_or_default(),
        affinity(0),
    );
    let ticks = |line: &str| {
        let mut numbers = line.strip_prefix("cpu")?.split(' ').map(str::parse::<u64>);
        let cpu = u16::try_from(numbers.next()?.ok()?)
            .ok()
            .filter(|cpu| allowed.contains(cpu));
        // user, nice and system
        cpu.and(numbers.take(3).sum::<Result<u64, _>>().ok())
    };
    Duration::from_secs(text.lines().filter_map(ticks).sum()) / procfs::ticks_per_second() as u32
}

/// Keeps thread `tid` on these CPUs.
///
/// # Errors
/// Those of sched_setaffinity(2).
pub fn set_affinity(tid: i32, cpus: &CpuNumbers) -> nix::Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().try_for_each(|cpu| set.set((*cpu).into()))?;
    sched_setaffinity(Pid::from_raw(tid), &set)
}

/// Counts the threads of process `pid` that run, or wait for a CPU.
pub fn runnable_threads(pid: i32) -> u32 {
    let threads = sys::proc_text::numbers_in(format!("/proc/{pid}/task"));
    // `/proc/TID/stat` would add up the times of all threads, for each of them.
    let is_runnable = |tid: &i32| {
        sys::proc_text::read(format!("/proc/{pid}/task/{tid}/stat"))
            .is_ok_and(|text| stat::Stat::of(&text).get(Field::State) == Some('R'))
    };
    threads.into_iter().flatten().filter(is_runnable).count() as u32
}
