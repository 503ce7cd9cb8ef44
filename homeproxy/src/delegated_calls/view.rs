//! What a host has to know of a process to resolve paths and allocate descriptors for it. Delegations are made with the
//! rights of the home proxy, so they serve only processes that have the same.

use std::ffi::CString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::SeqCst;

use nix::unistd::{getegid, geteuid, getgid, getuid};
use sys::limits::{self, RLIMIT_NOFILE};
use sys::proc_text::fdinfo::FdInfo;
use sys::proc_text::status_field;
use syscalls::descriptors::NEARLY_HIGH;
use vfs::messages::{DelegationId, Descriptors, Locks, Need, View};

use crate::delegations::files::attrs_at;
use crate::hosts::Host;
use crate::job::Job;
use crate::process::deputy::{Delegable, DeputyThread};

/// Most descriptors that are listed, and that are checked for locks.
const LISTED_MAX: usize = 1024;
const CHECKED_MAX: usize = 128;

/// Fields of `/proc/PID/status` that decide what a thread may do.
const RIGHTS: [&str; 5] = ["Uid:", "Gid:", "Groups:", "CapEff:", "NoNewPrivs:"];

/// What the result of the lookup of an absolute path depends on.
#[derive(PartialEq, Eq)]
struct Standpoint {
    rights: [Option<String>; 5],
    root: PathBuf,
    mounts: PathBuf,
    /// Of a security module.
    label: Option<Vec<u8>>,
}

impl Standpoint {
    /// `shown` leaves out of the thread's status what is Homenode's.
    fn of(thread: &Path, shown: impl Fn(String) -> String) -> Option<Standpoint> {
        let status = shown(sys::proc_text::read(thread.join("status")).ok()?);
        Some(Standpoint {
            rights: RIGHTS.map(|name| status_field(&status, name).map(str::to_owned)),
            root: fs::read_link(thread.join("root")).ok()?,
            mounts: fs::read_link(thread.join("ns/mnt")).ok()?,
            label: fs::read(thread.join("attr/current")).ok(),
        })
    }
}

/// Returns the view of the process of `thread`.
pub(super) fn of(job: &Job, thread: &DeputyThread) -> View {
    static OWN: LazyLock<Option<Standpoint>> = LazyLock::new(|| {
        Standpoint::of(Path::new("/proc/self"), |status| status)
            .filter(|_| getuid() == geteuid() && getgid() == getegid())
    });
    let shown = |status| job.accounts.hide_filter(thread.deputy.pid, status);
    let is_like_ours = |tid: i32| {
        OWN.is_some() && Standpoint::of(Path::new(&format!("/proc/{tid}")), shown) == *OWN
    };
    let threads = job.deputies.threads_of(&thread.deputy);
    if thread.deputy.delegable != Delegable::All
        || !threads.iter().all(|thread| is_like_ours(thread.tid))
    {
        return View::default();
    }
    // After unshare(2) a thread has a working directory of its own.
    let cwd_of = |tid: i32| fs::read_link(format!("/proc/{tid}/cwd")).ok();
    let mut others = threads.iter().filter(|other| other.tid != thread.tid);
    let has_one_cwd = others.all(|other| cwd_of(other.tid) == cwd_of(thread.tid));
    let host = &thread.deputy.host;
    host.may_resolve.store(true, SeqCst);
    let cwd = (job.setup.path_cache && has_one_cwd)
        .then(|| working_directory(job, host, thread.tid))
        .flatten();
    View {
        ids: Some([getuid().as_raw(), getgid().as_raw()]),
        cwd,
    }
}

fn working_directory(job: &Job, host: &Host, tid: i32) -> Option<DelegationId> {
    let attrs = |name| attrs_at(&CString::new(format!("/proc/{tid}/{name}")).ok()?);
    let (cwd, program) = (attrs("cwd")?, attrs("exe")?);
    let path = fs::read_link(format!("/proc/{tid}/cwd"))
        .ok()
        .filter(|path| path.is_absolute())?;
    job.delegations.grant(host, |server| {
        [cwd, program]
            .iter()
            .for_each(|attrs| server.files.mounts.set_busy(attrs.mount()));
        let id = server.grant(host.number, path.as_os_str().as_bytes(), Need::Attrs);
        id.filter(|id| server.files.is_same(*id, &cwd))
    })
}

/// Returns the descriptors of the process of `thread`.
pub(super) fn descriptors(thread: &DeputyThread) -> Option<Descriptors> {
    let tid = thread.tid;
    let open = Vec::from_iter(sys::proc_text::descriptors(tid).ok()?.take(LISTED_MAX + 1));
    // Reading `/proc/locks` would take milliseconds.
    let locks_of = |fd: &i32| {
        let info = FdInfo::of(tid, *fd).unwrap_or_default();
        let is_written = |flags| flags & libc::O_ACCMODE != libc::O_RDONLY;
        match info.has_record_lock() {
            false => Locks::None,
            true if info.flags().is_some_and(is_written) => Locks::Written,
            true => Locks::Any,
        }
    };
    let locks = match open.len() {
        ..=CHECKED_MAX => open.iter().map(locks_of).fold(Locks::None, Locks::max),
        _ => Locks::Any,
    };
    // Home has to see high descriptors coming.
    let limit = limits::get(tid, RLIMIT_NOFILE).ok()?;
    let limit = limit.soft.min(NEARLY_HIGH.into()) as i32;
    (open.len() <= LISTED_MAX).then_some(Descriptors { open, limit, locks })
}
