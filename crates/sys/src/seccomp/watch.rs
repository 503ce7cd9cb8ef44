//! A filter for this process that notifies a listener of some calls, and allows all others.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

use super::{
    AUDIT_ARCH_X86_64, FIRST_ARGUMENT, JUMP_EQUAL, JUMP_NOT_LESS, LOAD, RETURN, X32_BIT, op,
};

const AND: u16 = 0x54;
const AUDIT_ARCH_I386: u32 = 0x4000_0003;

/// What to say if the kernel refuses a listener with `EBUSY`.
const INHERITED_LISTENER: &str = "this login has a seccomp filter with a listener, and Linux allows no second one; \
    WSL2 adds that filter for networkingMode=mirrored: set networkingMode=nat in .wslconfig, and run `wsl --shutdown`";

/// Checks that the inherited filters of this process leave room for a listener.
///
/// # Errors
/// What has taken it, and what to do.
pub fn check_listener_is_free() -> Result<(), String> {
    let is_free = || {
        let installed = nix::sys::prctl::set_no_new_privs()
            .map(|()| install_with([&[], &[]], [libc::SECCOMP_RET_ALLOW; 2], 0));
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
    /// In each of two arguments, the bits of a mask have a value.
    Masked([(u32, u32, u32); 2]),
}

impl When {
    /// Whether a call with these arguments is notified.
    #[must_use]
    pub fn holds(self, args: &[u64; 6]) -> bool {
        let argument = |index: u32| args[index as usize] as u32;
        match self {
            When::Always => true,
            When::Is(index, value) => argument(index) == value,
            When::IsNot(index, value) => argument(index) != value,
            When::Masked(tests) => tests
                .iter()
                .all(|(index, mask, value)| argument(*index) & mask == *value),
        }
    }
}

/// Installs the filter, which also notifies all calls by another ABI. Returns the descriptor for its listener.
///
/// # Errors
/// An inherited filter has a listener. `EACCES`: no_new_privs is not set.
pub fn install(calls: impl Iterator<Item = (i64, When)>) -> io::Result<OwnedFd> {
    let rows = Vec::from_iter(calls.map(|(nr, when)| (nr, when, Action::Notify)));
    install_with(
        [&rows, &[]],
        [libc::SECCOMP_RET_ALLOW, libc::SECCOMP_RET_USER_NOTIF],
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
    /// The kernel makes it.
    Allow,
}

/// A call's number, and what becomes of the call when.
pub type Row = (i64, When, Action);

/// Installs a filter with rows for `native` calls, and rows for those of `i386`. It allows all other calls. Without
/// [`has_wait_killable`](crate::features::has_wait_killable) a signal interrupts a notified call.
///
/// # Errors
/// As of [`install`].
pub fn install_rows(native: &[Row], i386: &[Row]) -> io::Result<OwnedFd> {
    install_with([native, i386], [libc::SECCOMP_RET_ALLOW; 2], best_wait())
}

/// Installs a filter that notifies each call for which there is no row.
///
/// # Errors
/// As of [`install`].
pub fn install_for_all_but(rows: &[Row]) -> io::Result<OwnedFd> {
    install_with([rows, &[]], [libc::SECCOMP_RET_USER_NOTIF; 2], best_wait())
}

fn best_wait() -> libc::c_ulong {
    match crate::features::has_wait_killable() {
        true => libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV,
        false => 0,
    }
}

fn load_number() -> seccompiler::sock_filter {
    op(LOAD, 0, 0, 0)
}

/// Returns the instructions for these `rows`. They expect the call's number in the accumulator, and leave it there.
fn compile(rows: &[Row]) -> Vec<seccompiler::sock_filter> {
    let mut all = Vec::new();
    for &(nr, when, action) in rows {
        let action = match action {
            Action::Notify => libc::SECCOMP_RET_USER_NOTIF,
            Action::Allow => libc::SECCOMP_RET_ALLOW,
            Action::Fail(errno) => libc::SECCOMP_RET_ERRNO | errno as u32,
        };
        let action = op(RETURN, 0, 0, action);
        let (index, test) = match when {
            When::Always => {
                all.extend([op(JUMP_EQUAL, 0, 1, nr as u32), action]);
                continue;
            }
            When::Masked(tests) => {
                all.push(op(JUMP_EQUAL, 0, 8, nr as u32));
                for ((index, mask, value), skipped) in tests.into_iter().zip([4, 1]) {
                    let argument = op(LOAD, 0, 0, FIRST_ARGUMENT + 8 * index);
                    all.extend([
                        argument,
                        op(AND, 0, 0, mask),
                        op(JUMP_EQUAL, 0, skipped, value),
                    ]);
                }
                all.extend([action, load_number()]);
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
            load_number(),
        ]);
    }
    all
}

fn install_with(
    [native, i386]: [&[Row]; 2],
    [for_other_call, for_other_abi]: [u32; 2],
    flags: libc::c_ulong,
) -> io::Result<OwnedFd> {
    let i386 = compile(i386);
    let skipped = |more: usize| u8::try_from(i386.len() + more).map_err(io::Error::other);
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, skipped(3)?, 0, AUDIT_ARCH_X86_64),
        op(JUMP_EQUAL, 0, skipped(1)?, AUDIT_ARCH_I386),
        load_number(),
    ];
    all.extend(i386);
    all.extend([
        op(RETURN, 0, 0, for_other_abi),
        load_number(),
        op(JUMP_NOT_LESS, 0, 1, X32_BIT),
        op(RETURN, 0, 0, for_other_abi),
    ]);
    all.extend(compile(native));
    all.push(op(RETURN, 0, 0, for_other_call));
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
