//! Reasons why a process cannot leave home.

use std::fs::File;

use sys::confinement;
use sys::proc_text::status_field;

use crate::ImageError;
use crate::proc_files::{auxiliary_vector, proc_file};

/// Checks whether process `pid` may leave home. `is_counted`: it has the filter of
/// [`Returning::count`](crate::restore::at_home::Returning::count).
///
/// # Errors
/// [`ImageError::Stays`] with the reason why not.
pub fn may_leave(pid: i32, is_counted: bool) -> Result<(), ImageError> {
    let status = proc_file(pid, "status").map_err(ImageError::step("read the status", pid))?;
    refuse_foreign(pid, &String::from_utf8_lossy(&status), is_counted)?;
    match ties(pid) {
        Some(reason) => Err(ImageError::Stays { pid, reason }),
        None => Ok(()),
    }
}

/// Returns what binds process `pid` to its home: an object that acts only on the node where the
/// process runs.
fn ties(pid: i32) -> Option<String> {
    let link = |of: &str, name: &str| std::fs::read_link(format!("/proc/{of}/{name}")).ok();
    let own = |name: &str| link(&pid.to_string(), name);
    if own("ns/pid_for_children") != own("ns/pid") {
        return Some("its children are in another pid namespace".to_owned());
    }
    let clocks = link("self", "ns/time");
    if own("ns/time") != clocks || own("ns/time_for_children") != clocks {
        return Some("it has a time namespace of its own".to_owned());
    }
    let timers = proc_file(pid, "timers").unwrap_or_default();
    let of_cpu_time = |line: &str| {
        let clock = line.strip_prefix("ClockID:")?.trim().parse::<i32>().ok()?;
        let is_of_cpu_time = clock < 0
            || [
                libc::CLOCK_PROCESS_CPUTIME_ID,
                libc::CLOCK_THREAD_CPUTIME_ID,
            ]
            .contains(&clock);
        is_of_cpu_time.then_some(())
    };
    if String::from_utf8_lossy(&timers)
        .lines()
        .find_map(of_cpu_time)
        .is_some()
    {
        return Some("it has a timer of CPU time".to_owned());
    }
    sys::proc_text::links(pid).find_map(|(_, target)| {
        let (_, what) = ACTING_HERE
            .iter()
            .find(|(name, _)| target.as_os_str() == *name)?;
        Some(format!("it has {what} open"))
    })
}

/// Descriptors, as /proc shows them, that act on the memory or the processor of their owner.
const ACTING_HERE: [(&str, &str); 3] = [
    ("anon_inode:[io_uring]", "an io_uring"),
    (
        "anon_inode:[perf_event]",
        "a counter of events (perf_event_open)",
    ),
    ("anon_inode:[userfaultfd]", "a userfaultfd"),
];

/// Refuses programs that must stay: other ABIs, gained privileges, own filters.
pub(crate) fn refuse_foreign(pid: i32, status: &str, is_counted: bool) -> Result<(), ImageError> {
    let stays = |reason: &str| ImageError::Stays {
        pid,
        reason: reason.to_owned(),
    };
    // On a host that pid is taken by the first process of the guests' namespace.
    if pid == 1 {
        return Err(stays(
            "it is process 1 of a container; start that with --init",
        ));
    }
    let auxv = auxiliary_vector(pid).map_err(ImageError::step("read the auxiliary vector", pid))?;
    let end = auxv.iter().position(|[name, _]| *name == libc::AT_NULL);
    if auxv[..end.unwrap_or(auxv.len())].contains(&[libc::AT_SECURE, 1]) {
        return Err(stays(
            "it runs with privileges gained from its file (setuid)",
        ));
    }
    // The auxiliary vector of a 32-bit program has no 64-bit end mark at a multiple of 16 bytes.
    let mut magic = [0u8; 5];
    let class = File::open(format!("/proc/{pid}/exe"))
        .and_then(|mut f| std::io::Read::read_exact(&mut f, &mut magic).map(|()| magic[4]));
    if end.is_none() || matches!(class, Ok(1)) {
        return Err(stays("it is a 32-bit program"));
    }
    if status_field(status, "NSpid:").is_some_and(|pids| pids.split_whitespace().count() > 1) {
        return Err(stays("it is in a pid namespace of its own"));
    }
    let user = |of: &str| std::fs::read_link(format!("/proc/{of}/ns/user"));
    if user(&pid.to_string()).ok() != user("self").ok() {
        return Err(stays("it is in a user namespace of its own"));
    }
    let is_filtered = status_field(status, "Seccomp:").is_some_and(|mode| mode != "0");
    // Those of a container are everybody's here, and go on to apply to the calls that are made here.
    let others = confinement::filters() + u32::from(is_counted);
    if is_filtered && confinement::filters_in(status) != Some(others) {
        return Err(stays("it runs under a seccomp filter of its own"));
    }
    Ok(())
}
