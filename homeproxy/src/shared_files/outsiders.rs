//! Keeps memory at home that processes outside the job can find: atomic operations work on one node only.
//!
//! Nothing holds such a process back until guests are home. shmat(2) never waits. A lease needs the only open file
//! description, and fails each open with `O_NONBLOCK`. So guests write only memory without a name or a key, and files
//! that their programs share with nobody else.

use std::fs::{self, File};
use std::io::Seek;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use confine::own_shm::SHM;
use reasons::Reason;
use sys::thread::lock;
use syscalls::wire::WireCall;

use super::calls::passes_descriptors;
use super::{SharedFiles, Wanted, link_to, unshareable};
use crate::file_facts::mapping_source::other_name;

/// Beginnings of the names in `/dev/shm` that libraries make up for one run.
const OWN_NAMES: [&str; 8] = [
    // Python's `multiprocessing`, joblib, PyTorch.
    "sem.mp-",
    "psm_",
    "sem.loky-",
    "torch_",
    // Open MPI, MPICH, LLVM's and Intel's OpenMP.
    "vader_segment.",
    "sm_segment.",
    "mpich_shar_tmp",
    "__KMP_REGISTERED_LIB_",
];
/// Beginnings of the names there under which sem_open(3) of glibc and of musl prepares a semaphore.
const DRAFTS: [&str; 2] = ["sem.", "tmp-"];
/// Where a JVM keeps its counters, which others only read.
const JVM_COUNTERS: &str = "/tmp/hsperfdata_";
/// Endings of the paths of linkers, which map only their output for writing.
const LINKERS: [&str; 7] = [
    "/lld",
    "/ld.lld",
    "/rust-lld",
    "ld.gold",
    "/mold",
    "/wild",
    "/linux_amd64/link",
];

/// Checks that process `pid` may write what is `wanted` as a guest.
pub(super) fn check(wanted: Wanted<'_>, pid: i32) -> Result<(), Reason> {
    let by = match wanted {
        Wanted::Segment(id) if sys::segments::has_key(id) => "key",
        Wanted::File(file) if has_public_name(file) && !is_linker(pid) => "name",
        _ => return Ok(()),
    };
    unshareable(format!("processes outside the job can find it by its {by}"))
}

/// Whether `path` is a name with one of these `starts` in `/dev/shm`, or in a confined job's directory there.
fn is_in_shm(path: &Path, starts: &[&str]) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.starts_with(SHM) && starts.iter().any(|start| name.starts_with(start))
}

fn has_public_name(mut file: &File) -> bool {
    let (Ok(meta), Ok(shown)) = (file.metadata(), fs::read_link(link_to(file))) else {
        return true;
    };
    if meta.nlink() != 1 {
        return meta.nlink() > 1;
    }
    // sem_open(3) has written a new semaphore by this descriptor. It only maps one that exists.
    let is_draft = is_in_shm(&shown, &DRAFTS) && file.stream_position().is_ok_and(|at| at > 0);
    let name = other_name(&shown.to_string_lossy(), meta.ino()).unwrap_or(shown);
    !(is_draft || is_in_shm(&name, &OWN_NAMES) || name.to_string_lossy().starts_with(JVM_COUNTERS))
}

fn is_linker(pid: i32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    LINKERS
        .iter()
        .any(|end| program.to_string_lossy().ends_with(end))
}

/// Whether `call` may give a public name to a file that has had none.
fn publishes(call: &WireCall<'_>) -> bool {
    let by_descriptor = (libc::AT_EMPTY_PATH | libc::AT_SYMLINK_FOLLOW) as u64;
    let (from, to) = match i64::from(call.nr) {
        libc::SYS_linkat if call.args[4] & by_descriptor != 0 => return true,
        libc::SYS_linkat => (call.path(1), call.path(3)),
        libc::SYS_link => (call.path(0), call.path(1)),
        _ => return false,
    };
    from.is_some_and(|from| from.starts_with(SHM))
        && to.is_some_and(|to| !is_in_shm(to, &OWN_NAMES))
}

impl SharedFiles {
    /// Returns the objects that `call` of guest `pid` may hand to a process outside the job, by a descriptor or a name.
    /// Their users have to be home before, for the reason that comes with each.
    pub(crate) fn exposed_by(&self, call: &WireCall<'_>, pid: i32) -> Vec<(u64, Reason)> {
        if !self.is_used() || !(passes_descriptors(call) || publishes(call)) {
            return Vec::new();
        }
        let mapped = lock(&self.state).mapped().into_iter();
        let open = mapped.filter(|(_, object)| object.identity.is_written_by(pid));
        Vec::from_iter(open.map(|(number, object)| (number, Reason::PassedOn(pid, object.path))))
    }

    /// Returns the guests that have an object mapped.
    pub(crate) fn users_of(&self, number: u64) -> Vec<i32> {
        let state = lock(&self.state);
        state
            .objects
            .get(&number)
            .map_or_else(Vec::new, |of| Vec::from_iter(of.by.iter().copied()))
    }
}
