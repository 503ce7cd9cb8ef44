//! Seals of memfds, memfd_create(2).

use std::ffi::CStr;
use std::fs::File;
use std::io;

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::checkpoint::link_to;

/// Beginning of the path of a memfd in /proc; its name follows.
pub(super) const MEMFD: &[u8] = b"/memfd:";

/// Returns the seals of a memfd.
pub(super) fn of(file: &File) -> io::Result<i32> {
    Ok(fcntl(file, FcntlArg::F_GET_SEALS)?)
}

/// Creates a memfd that can get these `seals`; `None`: they were not saved.
pub(super) fn create(name: &CStr, seals: Option<i32>) -> io::Result<File> {
    let sealable = |flags| {
        memfd_create(
            name,
            MFdFlags::from_bits_retain(flags) | MFdFlags::MFD_ALLOW_SEALING,
        )
    };
    let never_executed = || sealable(sys::memfd::flags());
    let created = match seals {
        // EACCES: `vm.memfd_noexec` forbids it.
        Some(seals) if seals & libc::F_SEAL_EXEC == 0 => {
            sealable(libc::MFD_CLOEXEC).or_else(|_| never_executed())
        }
        _ => never_executed(),
    };
    Ok(created?.into())
}

/// Seals a memfd of [`create`]. Do so when it is mapped: `F_SEAL_FUTURE_WRITE` spares only the mappings that exist.
pub(in crate::checkpoint) fn add(file: &File, seals: i32) -> io::Result<()> {
    let seals = SealFlag::from_bits_retain(seals & !libc::F_SEAL_EXEC);
    let writable = File::options().write(true).open(link_to(file))?;
    Ok(fcntl(writable, FcntlArg::F_ADD_SEALS(seals)).map(drop)?)
}
