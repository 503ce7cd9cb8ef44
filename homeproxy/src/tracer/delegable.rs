//! What may be delegated for a process, which may have state that a host's descriptor table and dentries cannot follow.
//!
//! A host stops answering when it sees a call that makes such state ([`Effect::HidesView`](syscalls::effects::Effect)). It
//! does not see those that were made at home or on another host, so home checks each process that it sends away.

use std::fs;

use sys::process::have_same_descriptors;
use sys::ptrace;

use super::Tracer;
use crate::delegations::Delegable;

/// What the descriptors of inotify(7) and fanotify(7) link to. Their owners are told of opens and reads.
const WATCHERS: [&str; 2] = ["anon_inode:inotify", "anon_inode:[fanotify]"];

impl Tracer {
    /// Records whether `child`, which thread `parent` is stopped for, is another process with its parent's descriptor
    /// table or working directory. kcmp(2) could tell later, but containers forbid it.
    pub(super) fn note_shared_tables(&mut self, parent: i32, child: i32) {
        let is_process = self.processes.get(child).is_some();
        if !is_process || clone_flags(parent) & (libc::CLONE_FS | libc::CLONE_FILES) as u64 == 0 {
            return;
        }
        let parent = self.tracees.get(&parent).map_or(parent, |t| t.pid);
        for pid in [parent, child] {
            if let Some(process) = self.processes.get_mut(pid) {
                process.shares_tables = true;
            }
        }
    }

    /// Returns what may be delegated for process `pid`. `is_restricted`: a thread has a Landlock domain that we lack.
    pub(super) fn delegable(&self, pid: i32, tids: &[i32], is_restricted: bool) -> Delegable {
        let has_own_table = |tid: &i32| !have_same_descriptors(pid, *tid).unwrap_or(true);
        if self.processes.get(pid).is_some_and(|p| p.shares_tables)
            || tids.iter().any(has_own_table)
            || watches_files(pid)
        {
            return Delegable::Nothing;
        }
        // All processes of a confined job have such a domain.
        let confined = self.job.confined.as_ref();
        match confined.map_or(is_restricted, |job| job.supervisor.has_inner_domain()) {
            true => Delegable::OpenFiles,
            false => Delegable::All,
        }
    }
}

/// Returns the flags of the clone(2) that thread `tid` is stopped in; 0 for fork(2), and if it has been killed.
fn clone_flags(tid: i32) -> u64 {
    let Ok(regs) = ptrace::registers(tid) else {
        return 0;
    };
    let mut flags = [0; 8];
    match regs.orig_rax as i64 {
        libc::SYS_clone => regs.rdi,
        libc::SYS_clone3 if sys::vm::read(tid, regs.rdi, &mut flags).is_ok() => {
            u64::from_ne_bytes(flags)
        }
        _ => 0,
    }
}

fn watches_files(pid: i32) -> bool {
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten();
    let mut links = entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    links.any(|link| WATCHERS.iter().any(|watcher| link.as_os_str() == *watcher))
}
