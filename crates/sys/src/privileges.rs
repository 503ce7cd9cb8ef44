//! Giving up privileges: capabilities(7). All of it concerns the calling thread, which is to be the only one.
#![allow(unsafe_code, reason = "capget and capset have no wrapper")]

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};

use crate::process::Ids;

/// Version 3 of the structures, for the calling thread.
const HEADER: [u32; 2] = [0x2008_0522, 0];
/// Effective, permitted and inheritable set, for the lower and the upper 32 capabilities.
type Sets = [[u32; 3]; 2];

pub(crate) fn get() -> io::Result<Sets> {
    let (mut header, mut sets) = (HEADER, Sets::default());
    // SAFETY: header and sets are live, and have the layout of version 3.
    let ret = unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()) };
    crate::check(ret).map(|_| sets)
}

pub(crate) fn set(sets: Sets) -> io::Result<()> {
    // SAFETY: header and sets have the layout of version 3.
    crate::check(unsafe { libc::syscall(libc::SYS_capset, HEADER.as_ptr(), sets.as_ptr()) })
        .map(drop)
}

/// Keeps only this capability, also over an exec.
///
/// # Errors
/// The process does not have it.
pub fn keep_only(number: u32) -> io::Result<()> {
    set([0, 1].map(|half| [u32::from(number / 32 == half) << (number % 32); 3]))?;
    raise_ambient(number)
}

pub(crate) fn raise_ambient(number: u32) -> io::Result<()> {
    let (raise, number) = (libc::PR_CAP_AMBIENT_RAISE, u64::from(number));
    // SAFETY: no pointers are passed.
    let ret = unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, number, 0u64, 0u64) };
    crate::check(ret).map(drop)
}

/// Drops all capabilities. No exec brings any back, not even for root.
pub fn drop_all() -> io::Result<()> {
    prctl::set_no_new_privs()?;
    set(Sets::default())
}

/// Keeps every later exec from granting this capability.
pub fn bound(number: u32) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    let ret = unsafe { libc::prctl(libc::PR_CAPBSET_DROP, u64::from(number), 0u64, 0u64, 0u64) };
    crate::check(ret).map(drop)
}

/// Replaces the session keyring by an empty one, session-keyring(7).
pub fn leave_keyring() -> io::Result<()> {
    let (join, name) = (libc::KEYCTL_JOIN_SESSION_KEYRING, std::ptr::null::<u8>());
    // SAFETY: a null name is allowed.
    crate::check(unsafe { libc::syscall(libc::SYS_keyctl, join, name) }).map(drop)
}

/// Lets the program of `command` run with these ids, and without capabilities.
pub fn drop_in(command: &mut Command, ids: Ids) {
    // SAFETY: `drop_all` only makes system calls, which are async-signal-safe.
    unsafe { command.uid(ids.uid).gid(ids.gid).pre_exec(drop_all) };
}

/// Changes to another user without further groups, and keeps the capabilities until [`drop_all`].
pub fn change_user(ids: Ids) -> io::Result<()> {
    let sets = get()?;
    let (uid, gid) = (Uid::from_raw(ids.uid), Gid::from_raw(ids.gid));
    setgroups(&[])?;
    setresgid(gid, gid, gid)?;
    prctl::set_keepcaps(true)?;
    setresuid(uid, uid, uid)?;
    set(sets)
}
