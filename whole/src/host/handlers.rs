//! The few system calls of a container that concern home: those of locks, owners, access control lists, shared
//! mappings, and sockets' addresses. Seccomp holds them back until home has done its part, and then mostly the host's
//! kernel makes them.

mod acl;
mod lock_calls;
pub(super) mod locks;
pub(super) mod output_locks;
mod owners;
mod pids;
mod points;
mod privileges;

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use sys::process::Ids;
use sys::seccomp::watch::{self, Action, When};

use super::calls::{Call, Verdict};
use super::files::{Files, mappings, watchers};
use super::loan::Loan;
use super::network::Network;
use super::questions::Questions;
use locks::Locks;
use output_locks::OutputLocks;

/// What the handlers of one container work with.
pub(super) struct Handlers {
    pub(super) files: Arc<Files>,
    pub(super) questions: Arc<Questions>,
    pub(super) locks: Arc<Locks>,
    pub(super) output_locks: Arc<OutputLocks>,
    pub(super) network: Arc<Network>,
    pub(super) loan: Loan,
    /// The user's ids in the container, and its user namespace as the links in `/proc` name it.
    pub(super) ids: Ids,
    pub(super) namespace: PathBuf,
}

/// Installs the filter in this process, for all its descendants, whose user has these `ids`.
/// Returns the descriptor for [`serve`](super::calls::serve).
pub(super) fn trap(ids: Ids, loan: &Loan) -> io::Result<OwnedFd> {
    let always = [libc::SYS_bind, libc::SYS_listen, libc::SYS_connect];
    let always = always.map(|nr| (nr, When::Always, Action::Notify));
    let [locks, locks_of_i386] = lock_calls::rows();
    let refused = [
        // It would connect without a call.
        (
            libc::SYS_io_uring_setup,
            When::Always,
            Action::Fail(libc::ENOSYS),
        ),
        // No namespace keeps these sockets from the host's services.
        (
            libc::SYS_socket,
            When::Is(0, libc::AF_VSOCK as u32),
            Action::Fail(libc::EAFNOSUPPORT),
        ),
    ];
    let native = [mappings::ROW, watchers::ROW, pids::ROW]
        .into_iter()
        .chain(privileges::ROWS.into_iter().filter(|_| ids.uid != 0))
        .chain(always)
        .chain(locks)
        .chain(owners::rows(ids))
        .chain(acl::rows())
        .chain(points::rows(loan))
        .chain(refused);
    watch::install_rows(&Vec::from_iter(native), &locks_of_i386)
}

impl Handlers {
    pub(super) fn serve(&self, call: &Call<'_>) -> io::Result<Verdict> {
        let (files, questions) = (&self.files, &self.questions);
        match call.number() {
            _ if lock_calls::is_about_lock(call) => self.locks.serve(call, |file, wanted| {
                (self.output_locks).serve(call, file, wanted, files, questions)
            }),
            libc::SYS_kill => pids::serve(call, &files.processes, questions),
            libc::SYS_prctl | libc::SYS_setuid | libc::SYS_setresuid => Ok(privileges::serve(call)),
            libc::SYS_mmap => files.mappings.serve(call),
            libc::SYS_inotify_add_watch => watchers::serve(call, files),
            _ => acl::serve(call, files)
                .or_else(|| owners::serve(call, self.ids, &self.namespace))
                .or_else(|| points::serve(call, &self.loan))
                .unwrap_or_else(|| self.network.serve(call)),
        }
    }
}
