//! The one rule for files of memfd_create(2) and of hugetlbfs: **a guest maps such a file at home, unless a copy provably stays
//! true.**
//!
//! No lease counts the descriptor that memfd_create returns, so only seals and a search of all processes prove anything:
//!
//! | the file | private mapping | shared mapping |
//! |---|---|---|
//! | has huge pages | at home | at home |
//! | is sealed against writing, shrinking and growing | a copy | a copy; by a descriptor for writing, at home |
//! | has another seal against writing | at home | as below; by a descriptor for writing, at home |
//! | has none | at home | a [shared file](crate::shared_files) if only guests can reach it, else at home |
//!
//! So home's kernel decides whenever a seal could refuse a mapping. The guests of a shared file migrate home before it is
//! [sealed against writing](seals_writes): home could not put their writes into it afterwards.

use std::fs::{self, File};
use std::os::fd::AsRawFd;

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use sys::proc_text::processes;
use syscalls::wire::WireCall;

use crate::process::kin::expects_descriptors;

/// `f_type` of hugetlbfs, statfs(2).
const HUGETLBFS: u64 = 0x9584_58f6;
const AGAINST_WRITES: SealFlag = SealFlag::F_SEAL_WRITE.union(SealFlag::F_SEAL_FUTURE_WRITE);
const AGAINST_CHANGES: SealFlag = SealFlag::F_SEAL_WRITE
    .union(SealFlag::F_SEAL_SHRINK)
    .union(SealFlag::F_SEAL_GROW);

/// Whether /proc shows a memfd by this `name`.
pub(crate) fn is_name(name: &str) -> bool {
    name.starts_with("/memfd:")
}

/// Returns the seals of `file`; `None`: it is no memfd.
fn seals(file: &File) -> Option<SealFlag> {
    // Files of tmpfs have seals too.
    let seals = fcntl(file, FcntlArg::F_GET_SEALS).ok()?;
    let name = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let is_memfd = name.map_or(true, |name| is_name(&name.to_string_lossy()));
    is_memfd.then(|| SealFlag::from_bits_retain(seals))
}

pub(crate) fn is_memfd(file: &File) -> bool {
    seals(file).is_some()
}

pub(crate) fn has_huge_pages(file: &File) -> bool {
    sys::file_systems::kind(file).is_ok_and(|kind| kind == HUGETLBFS)
}

/// Whether `file` is a memfd whose content or length can change, so that no copy of it is known to stay true.
pub(crate) fn can_change(file: &File) -> bool {
    seals(file).is_some_and(|seals| !seals.contains(AGAINST_CHANGES))
}

/// Checks whether guests may map `file` as a shared file. `is_written`: by a descriptor for writing.
///
/// # Errors
/// Why not, for the user.
pub(crate) fn check_sharing(file: &File, is_written: bool) -> Result<(), String> {
    match seals(file) {
        Some(seals) if is_written && seals.intersects(AGAINST_WRITES) => {
            Err("it is sealed against writing".into())
        }
        Some(_) => check_none_in_flight(),
        None => Ok(()),
    }
}

/// Checks whether a shared mapping of a memfd that no process has open may migrate as anonymous memory.
///
/// # Errors
/// Why not, for the user.
pub(crate) fn check_anonymous(may_write: bool) -> Result<(), String> {
    match may_write {
        true => check_none_in_flight(),
        // mprotect(2) could make anonymous memory writable.
        false => Err("it is a memfd that must not be written".into()),
    }
}

/// Checks that no descriptor waits in a socket. The kernel does not tell of which file such a one is.
fn check_none_in_flight() -> Result<(), String> {
    match processes().find(|pid| expects_descriptors(*pid)) {
        Some(pid) => Err(format!("process {pid} may be about to receive it")),
        None => Ok(()),
    }
}

/// Returns the descriptor that `call` seals against writing, if it does.
pub(crate) fn seals_writes(call: &WireCall<'_>) -> Option<i32> {
    let [fd, command, seals, ..] = call.args.map(|arg| arg as i32);
    let adds_seals = i64::from(call.nr) == libc::SYS_fcntl && command == libc::F_ADD_SEALS;
    (adds_seals && seals & AGAINST_WRITES.bits() != 0).then_some(fd)
}
