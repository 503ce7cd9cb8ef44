//! Kernel features that Homenode requires, probed once before the first guest.
//!
//! `SECCOMP_IOCTL_NOTIF_ADDFD` cannot be probed without a tracee. It came with close_range(2), which is listed.
#![allow(unsafe_code, reason = "raw system calls with harmless arguments")]

use std::fs;
use std::io;
use std::path::Path;
use std::sync::LazyLock;

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};

use crate::{confinement, probe_page};

/// Node that needs a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Where {
    /// The node where processes are traced and deputies live.
    Home,
    /// The node where bodies run.
    Host,
}

/// One thing the kernel must be able to do.
pub struct Feature {
    /// Name by which a user finds the feature.
    pub name: &'static str,
    /// Kernel version that brought it, or what it is configured with.
    pub since: &'static str,
    /// Nodes that need the feature.
    pub at: &'static [Where],
    /// Whether the kernel has the feature.
    probe: fn() -> bool,
}

use Where::{Home, Host};

/// All of them.
pub const FEATURES: &[Feature] = &[
    feature("pidfd_getfd", "Linux 5.6", &[Home, Host], has_pidfd_getfd),
    feature("close_range", "Linux 5.9", &[Home, Host], has_close_range),
    feature(
        "tracing of processes that are no descendants",
        "kernel.yama.ptrace_scope 0 or 1, with 2 only root may",
        &[Home],
        may_trace,
    ),
    feature(
        "tracing of a process's own children",
        "kernel.yama.ptrace_scope below 3, which takes a reboot",
        &[Host],
        || setting("kernel/yama/ptrace_scope").as_deref() != Some("3"),
    ),
    feature("ptrace", "every Linux", &[Home, Host], has_ptrace),
    feature(
        "XSAVE of the processor",
        "processors since 2011, no boot option noxsave",
        &[Home, Host],
        crate::processor::has_xsave,
    ),
    feature(
        "seccomp user notification",
        "Linux 5.0, CONFIG_SECCOMP_FILTER",
        &[Host],
        has_notification,
    ),
    feature("clone3 with set_tid", "Linux 5.5", &[Host], has_set_tid),
    feature(
        "user namespaces",
        "CONFIG_USER_NS, user.max_user_namespaces above 0, kernel.unprivileged_userns_clone 1",
        &[Host],
        may_make_user_namespaces,
    ),
    feature(
        "pid, network, ipc and uts namespaces",
        "CONFIG_NAMESPACES",
        &[Host],
        || {
            ["pid", "net", "ipc", "uts", "mnt"]
                .iter()
                .all(|kind| has_namespace(kind))
        },
    ),
    feature(
        "root that can become nobody",
        "CAP_SETUID and CAP_SETGID; an ordinary user needs neither",
        &[Host],
        can_become_nobody,
    ),
    feature(
        "mounts in new namespaces",
        "every Linux",
        &[Host],
        may_mount,
    ),
    feature(
        "memory that is written and then executed",
        "every Linux",
        &[Host],
        may_execute_written_memory,
    ),
    feature(
        "time namespaces",
        "Linux 5.6, CONFIG_TIME_NS",
        &[Host],
        || has_namespace("time"),
    ),
    feature(
        "choosing the next pid and the memory layout",
        "Linux 3.18, CONFIG_CHECKPOINT_RESTORE",
        &[Host],
        has_checkpoint_restore,
    ),
];

const fn feature(
    name: &'static str,
    since: &'static str,
    at: &'static [Where],
    probe: fn() -> bool,
) -> Feature {
    Feature {
        name,
        since,
        at,
        probe,
    }
}

/// Checks all that is needed at one end.
///
/// # Errors
/// What this kernel lacks, with the version or setting that brings it.
pub fn check(at: Where) -> Result<(), String> {
    // A filter may end the process that makes a call.
    let is_there: fn(&Feature) -> bool = match confinement::filters() {
        0 => |feature| (feature.probe)(),
        _ => |feature| crate::process::succeeds_apart(feature.probe),
    };
    let needed = FEATURES.iter().filter(|feature| feature.at.contains(&at));
    let missing: Vec<&Feature> = needed.filter(|feature| !is_there(feature)).collect();
    if missing.is_empty() {
        return match at {
            Home => Ok(()),
            Host => crate::seccomp::watch::check_listener_is_free(),
        };
    }
    let names: Vec<&str> = missing.iter().map(|feature| feature.name).collect();
    if let Some(remedy) = confinement::remedy(&names) {
        return Err(remedy);
    }
    let missing = missing
        .iter()
        .map(|feature| format!("{} ({})", feature.name, feature.since));
    let missing: Vec<String> = missing.collect();
    let release = setting("kernel/osrelease").unwrap_or_default();
    let settings = [
        ("user/max_user_namespaces", "0", 15000),
        ("kernel/unprivileged_userns_clone", "0", 1),
        ("kernel/yama/ptrace_scope", "2", 1),
    ];
    let wrong = settings
        .iter()
        .filter(|(name, wrong, _)| setting(name).as_deref() == Some(wrong));
    let remedy = wrong.map(|(name, _, right)| {
        format!(
            "; its administrator can run: sudo sysctl {}={right}",
            name.replace('/', ".")
        )
    });
    Err(format!(
        "the kernel here ({release}) lacks or forbids: {}{}",
        missing.join("; "),
        String::from_iter(remedy)
    ))
}

/// Returns what the administrator can do about this `error` in making namespaces, to follow it in a message; or nothing.
pub fn namespace_hint(error: &io::Error) -> String {
    let is_restricted =
        setting("kernel/apparmor_restrict_unprivileged_userns").is_some_and(|value| value != "0");
    match error.kind() {
        _ if is_restricted && !is_root() => {
            let own = std::env::current_exe().unwrap_or_default();
            format!("; AppArmor forbids them, until the administrator runs: {}", allow_namespaces(&own))
        }
        io::ErrorKind::StorageFull if setting("user/max_net_namespaces").is_some_and(|limit| limit == "0") => {
            "; user.max_net_namespaces is 0, so only `mosexec --whole --host-network` works".to_owned()
        }
        io::ErrorKind::StorageFull => "; a limit is reached or 0, which the administrator finds by: sysctl -ar 'max_.*_namespaces'".to_owned(),
        _ if confinement::filters() > 0 => {
            "; a seccomp filter of this login or container may forbid them, which its administrator lifts by RestrictNamespaces=no \
             in `systemctl edit`, or by `docker run --security-opt seccomp=unconfined`".to_owned()
        }
        _ => String::new(),
    }
}

/// Returns the command that lets `program` make user namespaces under AppArmor. On an ssh host each version has its own directory.
fn allow_namespaces(program: &Path) -> String {
    let (name, uid) = (
        program.file_name().unwrap_or_default(),
        crate::process::ids().uid,
    );
    let versions = program
        .ancestors()
        .nth(2)
        .filter(|above| above.ends_with("homenode/programs"));
    let path = versions.map_or_else(|| program.to_owned(), |above| above.join("*").join(name));
    let (profile, path) = (format!("{}-{uid}", name.display()), path.display());
    format!(
        "echo 'abi <abi/4.0>, profile {profile} \"{path}\" flags=(unconfined) {{ userns, }}' | sudo tee /etc/apparmor.d/{profile} | sudo apparmor_parser -r"
    )
}

/// Whether `SECCOMP_IOCTL_NOTIF_RECV` returns when the last process under the
/// filter has ended (Linux 6.11). By version, since the probe would be a process
/// that ends.
pub fn receive_wakes_at_the_end() -> bool {
    static WAKES: LazyLock<bool> = LazyLock::new(|| {
        setting("kernel/osrelease").is_some_and(|release| is_at_least(&release, (6, 11)))
    });
    *WAKES
}

/// Whether the answer to a notification is lost if a signal wakes the caller at the same moment, so
/// that the call is made twice. By version, since no probe meets that moment for certain; a kernel
/// that is not known to be mended counts as one that loses answers.
pub fn loses_answers() -> bool {
    let [release, version] =
        ["kernel/osrelease", "kernel/version"].map(|name| setting(name).unwrap_or_default());
    !keeps_answers(&release, &version)
}

fn keeps_answers(release: &str, version: &str) -> bool {
    // Debian calls every 6.1 "6.1.0", and has the true number in the version.
    let release = version
        .split_once("Debian ")
        .map_or(release, |(_, own)| own);
    matches!(
        numbers(release).into(),
        (6, 1, 156..) | (6, 12, 53..) | (6, 18.., _) | (7.., _, _)
    )
}

fn is_at_least(release: &str, wanted: (u32, u32)) -> bool {
    numbers(release) >= [wanted.0, wanted.1, 0]
}

fn numbers(release: &str) -> [u32; 3] {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(|part| part.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}

fn setting(name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/sys/{name}")).ok()?;
    Some(text.trim().to_owned())
}

fn is_root() -> bool {
    crate::process::ids().uid == 0
}

fn errno(ret: i64) -> i32 {
    Errno::result(ret).err().map_or(0, |errno| errno as i32)
}

fn has_pidfd_getfd() -> bool {
    // SAFETY: no pointers are passed; -1 is no descriptor.
    errno(unsafe { libc::syscall(libc::SYS_pidfd_getfd, -1, -1, 0) }) == libc::EBADF
}

fn has_close_range() -> bool {
    // SAFETY: no pointers are passed. EINVAL: the range is empty, so nothing is closed.
    errno(unsafe { libc::syscall(libc::SYS_close_range, 1, 0, 0) }) == libc::EINVAL
}

fn may_trace() -> bool {
    match setting("kernel/yama/ptrace_scope").as_deref() {
        None | Some("0" | "1") => true,
        Some("2") => is_root(),
        Some(_) => false,
    }
}

fn has_ptrace() -> bool {
    // SAFETY: no pointers are passed; there is no process -1. ESRCH: the call itself is allowed.
    errno(unsafe { libc::ptrace(libc::PTRACE_CONT, -1, 0, 0) }) == libc::ESRCH
}

/// Guests of root are nobody, whom root's namespace must know.
fn can_become_nobody() -> bool {
    const SETGID_AND_SETUID: u64 = 1 << 6 | 1 << 7;
    let status = crate::proc_text::read("/proc/self/status").unwrap_or_default();
    let effective = crate::proc_text::set_field(&status, "CapEff:");
    let may = effective.is_some_and(|set| set & SETGID_AND_SETUID == SETGID_AND_SETUID);
    !is_root()
        || confinement::root_stands_for_user()
        || (may && confinement::has_user(confinement::NOBODY))
}

fn may_mount() -> bool {
    const UNKNOWN_FLAG: MntFlags = MntFlags::from_bits_retain(1 << 30);
    // EINVAL: the kernel has checked the flags, so the call itself is allowed.
    umount2(c"", UNKNOWN_FLAG) == Err(Errno::EINVAL) && !confinement::has_profile_of_containers()
}

fn may_execute_written_memory() -> bool {
    let executable = libc::PROT_READ | libc::PROT_EXEC;
    // SAFETY: a mapping of its own, which nothing refers to.
    let protect = |at| unsafe { libc::mprotect(at, probe_page::BYTES, executable) };
    probe_page::with(libc::PROT_READ | libc::PROT_WRITE, None, protect).is_ok_and(|ret| ret == 0)
}

fn has_notification() -> bool {
    let action = libc::SECCOMP_RET_USER_NOTIF;
    let operation = libc::SECCOMP_GET_ACTION_AVAIL;
    // SAFETY: `action` is a live local.
    errno(unsafe { libc::syscall(libc::SYS_seccomp, operation, 0, &raw const action) }) == 0
}

/// Whether a notified call can wait without being interrupted by signals (Linux 5.19). Otherwise calls are [traced](crate::seccomp::traced).
pub fn has_wait_killable() -> bool {
    const WAIT_KILLABLE_RECV: libc::c_ulong = 1 << 5;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | WAIT_KILLABLE_RECV;
    let none = std::ptr::null::<libc::c_void>();
    // SAFETY: the kernel checks the flags before the filter, which is null: nothing can be
    // installed. EFAULT: the flags are known.
    let ret = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            none,
        )
    };
    errno(ret) == libc::EFAULT
}

fn has_set_tid() -> bool {
    // struct clone_args with a set_tid_size of 1 and no set_tid. EINVAL: both
    // are known; E2BIG: they are not.
    let mut args = [0u64; 10];
    args[4] = libc::SIGCHLD as u64;
    args[9] = 1;
    // SAFETY: `args` is a live local of the given length; the call fails, so no
    // process is made.
    let ret = unsafe { libc::syscall(libc::SYS_clone3, args.as_ptr(), size_of_val(&args)) };
    errno(ret) == libc::EINVAL
}

fn may_make_user_namespaces() -> bool {
    const UNKNOWN_FLAG: CloneFlags = CloneFlags::from_bits_retain(1);
    let is_zero = |name| setting(name).as_deref() == Some("0");
    // EINVAL: the kernel has checked the flags, so nothing has changed, and the call itself is allowed.
    unshare(CloneFlags::CLONE_NEWUSER | UNKNOWN_FLAG) == Err(Errno::EINVAL)
        && has_namespace("user")
        && !is_zero("user/max_user_namespaces")
        && (is_root() || !is_zero("kernel/unprivileged_userns_clone"))
}

fn has_namespace(kind: &str) -> bool {
    fs::exists(format!("/proc/self/ns/{kind}")).unwrap_or(false)
}

fn has_checkpoint_restore() -> bool {
    const PR_SET_MM_MAP_SIZE: libc::c_ulong = 15;
    let mut bytes = 0u32;
    // SAFETY: `bytes` is a live local; only the size is asked for.
    let ret = unsafe { libc::prctl(libc::PR_SET_MM, PR_SET_MM_MAP_SIZE, &raw mut bytes, 0, 0) };
    let mut options = fs::File::options();
    ret == 0
        && options
            .write(true)
            .open("/proc/sys/kernel/ns_last_pid")
            .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_by_number() {
        assert!(is_at_least("6.11.0-rc1", (6, 11)));
        assert!(is_at_least("6.18.44-custom", (6, 11)));
        assert!(is_at_least("10.0", (6, 11)));
        assert!(!is_at_least("6.8.0-51-generic", (6, 11)));
        assert!(!is_at_least("5.19", (6, 11)));
        assert!(!is_at_least("", (6, 11)));
    }

    #[test]
    fn only_kernels_that_are_known_to_be_mended_keep_answers() {
        for release in ["6.1.156", "6.12.53+deb13-amd64", "6.18.0", "7.0"] {
            assert!(keeps_answers(release, "#1 SMP"), "{release}");
        }
        for release in ["5.19.17", "6.1.155", "6.8.0-51-generic", "6.12.52", ""] {
            assert!(!keeps_answers(release, "#1 SMP"), "{release}");
        }
        assert!(keeps_answers("6.1.0-41-amd64", "#1 SMP Debian 6.1.158-1"));
        assert!(!keeps_answers("6.1.0-40-amd64", "#1 SMP Debian 6.1.153-1"));
    }

    #[test]
    fn this_kernel_has_what_the_tests_need() {
        assert_eq!(check(Home), Ok(()));
        assert_eq!(check(Host), Ok(()));
    }
}
