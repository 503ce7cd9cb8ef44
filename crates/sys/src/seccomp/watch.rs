//! A filter for this process that notifies a listener of some calls, and allows all others.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

use super::{
    AUDIT_ARCH_X86_64, FIRST_ARGUMENT, JUMP_EQUAL, JUMP_NOT_LESS, LOAD, RETURN, X32_BIT, op,
};

/// What to say if the kernel refuses a listener with `EBUSY`.
const INHERITED_LISTENER: &str = "this login has a seccomp filter with a listener, and Linux allows no second one; \
    WSL2 adds that filter for networkingMode=mirrored: set networkingMode=nat in .wslconfig, and run `wsl --shutdown`";

/// Checks that the inherited filters of this process leave room for a listener.
///
/// # Errors
/// What has taken it, and what to do.
pub(crate) fn check_listener_is_free() -> Result<(), String> {
    let is_free = || {
        let installed = nix::sys::prctl::set_no_new_privs()
            .map(|()| install_with(std::iter::empty(), libc::SECCOMP_RET_ALLOW, 0));
        !matches!(installed, Ok(Err(error)) if error.kind() == io::ErrorKind::ResourceBusy)
    };
    match crate::confinement::filters() == 0 || crate::process::succeeds_apart(is_free) {
        true => Ok(()),
        false => Err(INHERITED_LISTENER.to_owned()),
    }
}

/// When a call is notified. Arguments are given by index, and only their lower half counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// With any arguments.
    Always,
    /// An argument has this value.
    Is(u32, u32),
    /// An argument has another value than this.
    IsNot(u32, u32),
}

/// Installs the filter, which also notifies all calls by another ABI. Returns the descriptor for its listener.
///
/// # Errors
/// An inherited filter has a listener. `EACCES`: no_new_privs is not set.
pub fn install(calls: impl Iterator<Item = (i64, When)>) -> io::Result<OwnedFd> {
    let calls = calls.map(|(nr, when)| (nr, when, Action::Notify));
    install_with(
        calls,
        libc::SECCOMP_RET_USER_NOTIF,
        libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV,
    )
}

/// What becomes of a call.
#[derive(Debug, Clone, Copy)]
pub enum Action {
    /// The listener is notified.
    Notify,
    /// It fails with this errno.
    Fail(i32),
}

/// Installs a filter that allows all calls by another ABI. Without [`has_wait_killable`](crate::features::has_wait_killable) a signal
/// interrupts a notified call.
///
/// # Errors
/// As of [`install`].
pub fn install_native(calls: impl Iterator<Item = (i64, When, Action)>) -> io::Result<OwnedFd> {
    let wait = match crate::features::has_wait_killable() {
        true => libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV,
        false => 0,
    };
    install_with(calls, libc::SECCOMP_RET_ALLOW, wait)
}

fn install_with(
    calls: impl Iterator<Item = (i64, When, Action)>,
    for_other_abi: u32,
    flags: libc::c_ulong,
) -> io::Result<OwnedFd> {
    let number = || op(LOAD, 0, 0, 0);
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        op(RETURN, 0, 0, for_other_abi),
        number(),
        op(JUMP_NOT_LESS, 0, 1, X32_BIT),
        op(RETURN, 0, 0, for_other_abi),
    ];
    for (nr, when, action) in calls {
        let action = match action {
            Action::Notify => libc::SECCOMP_RET_USER_NOTIF,
            Action::Fail(errno) => libc::SECCOMP_RET_ERRNO | errno as u32,
        };
        let action = op(RETURN, 0, 0, action);
        let (index, test) = match when {
            When::Always => {
                all.extend([op(JUMP_EQUAL, 0, 1, nr as u32), action]);
                continue;
            }
            When::Is(index, value) => (index, op(JUMP_EQUAL, 0, 1, value)),
            When::IsNot(index, value) => (index, op(JUMP_EQUAL, 1, 0, value)),
        };
        let argument = op(LOAD, 0, 0, FIRST_ARGUMENT + 8 * index);
        all.extend([
            op(JUMP_EQUAL, 0, 4, nr as u32),
            argument,
            test,
            action,
            number(),
        ]);
    }
    all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog {
        len: u16::try_from(all.len()).map_err(io::Error::other)?,
        filter: all.as_mut_ptr().cast(),
    };
    // Without SPEC_ALLOW older kernels slow the process down by mitigations of speculation.
    let flags =
        flags | libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: `program` and its instructions are live; seccompiler's type has the kernel's layout.
    let fd = crate::check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        )
    })
    .map_err(|error| match error.raw_os_error() {
        Some(libc::EBUSY) => io::Error::new(error.kind(), INHERITED_LISTENER),
        _ => error,
    })?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}
