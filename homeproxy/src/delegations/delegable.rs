//! What may be delegated for a process, which may have state that a host's descriptor table and dentries cannot follow.
//!
//! A host stops answering when it sees a call that makes such state ([`Effect::HidesView`](syscalls::effects::Effect)). It
//! does not see those that were made at home or on another host, so home checks each process that it sends away.

use sys::process::have_same_descriptors;

use crate::file_facts::watchers::is_watcher;
use crate::process::deputy::Delegable;

/// Returns what may be delegated for process `pid`, which has the threads `tids`. `is_restricted`: one of them has a Landlock
/// domain that we lack.
pub(crate) fn of(pid: i32, tids: &[i32], is_restricted: bool) -> Delegable {
    let has_own_table = |tid: &i32| !have_same_descriptors(pid, *tid).unwrap_or(true);
    match is_restricted {
        _ if tids.iter().any(has_own_table) || is_watcher(pid) => Delegable::Nothing,
        true => Delegable::OpenFiles,
        false => Delegable::All,
    }
}
