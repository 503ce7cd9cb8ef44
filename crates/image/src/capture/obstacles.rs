//! Reasons why a process cannot leave home.

use std::fs::File;

use reasons::Reason;
use sys::confinement;
use sys::proc_text::status_field;

use crate::ImageError;
use crate::proc_files::{auxiliary_vector, proc_string};

/// Checks whether process `pid` may leave home. `is_counted`: it has the filter of
/// [`Returning::count`](crate::restore::at_home::Returning::count).
///
/// # Errors
/// [`ImageError::Stays`] with the reason why not.
pub fn may_leave(pid: i32, is_counted: bool) -> Result<(), ImageError> {
    may_be_captured(pid, is_counted)?;
    refuse_personality(pid)
}

/// As [`may_leave`], for a process that is to be restored at home.
///
/// # Errors
/// [`ImageError::Stays`] with the reason why it cannot.
pub fn may_be_captured(pid: i32, is_counted: bool) -> Result<(), ImageError> {
    let status = proc_string(pid, "status").map_err(ImageError::step("read the status", pid))?;
    refuse_foreign(pid, &status, is_counted)?;
    match ties(pid) {
        Some(reason) => Err(ImageError::Stays { pid, reason }),
        None => Ok(()),
    }
}

/// Returns what binds process `pid` to its home: an object that acts only on the node where the
/// process runs.
fn ties(pid: i32) -> Option<Reason> {
    let link = |of: &str, name: &str| std::fs::read_link(format!("/proc/{of}/{name}")).ok();
    let own = |name: &str| link(&pid.to_string(), name);
    if own("ns/pid_for_children") != own("ns/pid") {
        return Some(Reason::ChildrenNamespace);
    }
    let clocks = link("self", "ns/time");
    if own("ns/time") != clocks || own("ns/time_for_children") != clocks {
        return Some(Reason::TimeNamespace);
    }
    let timers = proc_string(pid, "timers").unwrap_or_default();
    let clock = |line: &str| line.strip_prefix("ClockID:")?.trim().parse::<i32>().ok();
    let is_of_cpu_time = |clock| {
        matches!(
            clock,
            ..0 | libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID
        )
    };
    if timers.lines().filter_map(clock).any(is_of_cpu_time) {
        return Some(Reason::CpuTimer);
    }
    let open = sys::proc_text::links(pid).map(|(_, target)| target);
    open.chain(own("cwd")).find_map(|target| {
        if target.starts_with("/proc") && target.ends_with("map_files") {
            return Some(Reason::MapFiles);
        }
        let (_, reason) = ACTING_HERE
            .into_iter()
            .find(|(name, _)| target.as_os_str() == *name)?;
        Some(reason)
    })
}

/// Descriptors, as /proc shows them, that act on the memory or the processor of their owner.
const ACTING_HERE: [(&str, Reason); 3] = [
    ("anon_inode:[io_uring]", Reason::IoUring),
    ("anon_inode:[perf_event]", Reason::PerfEvent),
    ("anon_inode:[userfaultfd]", Reason::Userfaultfd),
];

/// Refuses a process if the personality of one of its threads acts on new mappings. A body has the personality of its runtime.
pub(crate) fn refuse_personality(pid: i32) -> Result<(), ImageError> {
    const ON_MAPPINGS: i32 =
        libc::READ_IMPLIES_EXEC | libc::ADDR_NO_RANDOMIZE | libc::ADDR_COMPAT_LAYOUT;
    let personality = |tid| {
        let text = proc_string(tid, "personality").ok()?;
        i32::from_str_radix(text.trim(), 16).ok()
    };
    let threads = sys::proc_text::numbers_in(format!("/proc/{pid}/task"));
    let mut all = threads.into_iter().flatten().filter_map(personality);
    let reason = Reason::Personality;
    match all.any(|flags| flags & ON_MAPPINGS != 0) {
        true => Err(ImageError::Stays { pid, reason }),
        false => Ok(()),
    }
}

/// Refuses programs that must stay: other ABIs, gained privileges, own filters.
pub(crate) fn refuse_foreign(pid: i32, status: &str, is_counted: bool) -> Result<(), ImageError> {
    let stays = |reason| ImageError::Stays { pid, reason };
    // On a host that pid is taken by the first process of the guests' namespace.
    if pid == 1 {
        return Err(stays(Reason::IsInit));
    }
    let auxv = auxiliary_vector(pid).map_err(ImageError::step("read the auxiliary vector", pid))?;
    let end = auxv.iter().position(|[name, _]| *name == libc::AT_NULL);
    if auxv[..end.unwrap_or(auxv.len())].contains(&[libc::AT_SECURE, 1]) {
        return Err(stays(Reason::Setuid));
    }
    // The auxiliary vector of a 32-bit program has no 64-bit end mark at a multiple of 16 bytes.
    let mut magic = [0u8; 5];
    let class = File::open(format!("/proc/{pid}/exe"))
        .and_then(|mut f| std::io::Read::read_exact(&mut f, &mut magic).map(|()| magic[4]));
    if end.is_none() || matches!(class, Ok(1)) {
        return Err(stays(Reason::Is32Bit));
    }
    if status_field(status, "NSpid:").is_some_and(|pids| pids.split_whitespace().count() > 1) {
        return Err(stays(Reason::PidNamespace));
    }
    let user = |of: &str| std::fs::read_link(format!("/proc/{of}/ns/user"));
    if user(&pid.to_string()).ok() != user("self").ok() {
        return Err(stays(Reason::UserNamespace));
    }
    let is_filtered = status_field(status, "Seccomp:").is_some_and(|mode| mode != "0");
    // Those of a container are everybody's here, and go on to apply to the calls that are made here.
    let others = confinement::filters() + u32::from(is_counted);
    if is_filtered && confinement::filters_in(status) != Some(others) {
        return Err(stays(Reason::Seccomp));
    }
    Ok(())
}
