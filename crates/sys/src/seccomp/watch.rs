//! A filter for this process that notifies a listener of some calls, and allows all others.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

use super::{
    AUDIT_ARCH_X86_64, FIRST_ARGUMENT, JUMP_EQUAL, JUMP_NOT_LESS, LOAD, RETURN, X32_BIT, op,
};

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
/// `EBUSY`: an inherited filter has a listener. `EACCES`: no_new_privs is not set.
pub fn install(calls: impl Iterator<Item = (i64, When)>) -> io::Result<OwnedFd> {
    let notify = || op(RETURN, 0, 0, libc::SECCOMP_RET_USER_NOTIF);
    let number = || op(LOAD, 0, 0, 0);
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        notify(),
        number(),
        op(JUMP_NOT_LESS, 0, 1, X32_BIT),
        notify(),
    ];
    for (nr, when) in calls {
        let (index, test) = match when {
            When::Always => {
                all.extend([op(JUMP_EQUAL, 0, 1, nr as u32), notify()]);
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
            notify(),
            number(),
        ]);
    }
    all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog {
        len: u16::try_from(all.len()).map_err(io::Error::other)?,
        filter: all.as_mut_ptr().cast(),
    };
    // Without SPEC_ALLOW older kernels slow the process down by mitigations of speculation.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: `program` and its instructions are live; seccompiler's type has the kernel's layout.
    let fd = crate::check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        )
    })?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}
