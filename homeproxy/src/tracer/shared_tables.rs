//! Which processes have one fd table or one working directory: `CLONE_FILES` and `CLONE_FS` of clone(2).
//!
//! That is recorded at their birth, because containers forbid kcmp(2). An unshare(2) is not seen, which only costs speed, or a checkpoint.

use std::sync::Arc;

use sys::ptrace;

use super::Tracer;
use crate::delegations::delegable;
use crate::process::deputy::Delegable;

/// A reference to each of the two, counted as the kernel counts its own.
#[derive(Default)]
pub(super) struct Tables {
    descriptors: Arc<()>,
    directory: Arc<()>,
}

impl Tables {
    /// Returns those of a child that is made with these flags of clone(2).
    pub(super) fn of_child(&self, flags: u64) -> Tables {
        let inherit = |own: &Arc<()>, flag: i32| match flags & flag as u64 {
            0 => Arc::default(),
            _ => Arc::clone(own),
        };
        Tables {
            descriptors: inherit(&self.descriptors, libc::CLONE_FILES),
            directory: inherit(&self.directory, libc::CLONE_FS),
        }
    }

    /// execve(2) copies the fd table, but not the working directory.
    pub(super) fn executed(&mut self) {
        self.descriptors = Arc::default();
    }

    pub(super) fn shares_descriptors(&self) -> bool {
        Arc::strong_count(&self.descriptors) > 1
    }

    pub(super) fn shares_any(&self) -> bool {
        self.shares_descriptors() || Arc::strong_count(&self.directory) > 1
    }
}

impl Tracer {
    /// Gives its tables to `child`, which thread `parent` is stopped for, if that is a process.
    pub(super) fn inherit_tables(&mut self, parent: i32, child: i32) {
        let of = self.process_of(parent);
        let (Some(of), Some(_)) = (self.processes.get(of), self.processes.get(child)) else {
            return;
        };
        let tables = of.tables.of_child(clone_flags(parent));
        if let Some(child) = self.processes.get_mut(child) {
            child.tables = tables;
        }
    }

    pub(super) fn shares_descriptors(&self, pid: i32) -> bool {
        let process = self.processes.get(pid);
        process.is_some_and(|process| process.tables.shares_descriptors())
    }

    /// Returns what may be delegated for process `pid`: [`delegable::of`].
    pub(super) fn delegable(&self, pid: i32, tids: &[i32], is_restricted: bool) -> Delegable {
        // All processes of a confined job have a Landlock domain.
        let confined = self.job.confined.as_ref();
        let is_restricted = confined.map_or(is_restricted, |job| job.supervisor.has_inner_domain());
        match self.shares_tables(pid) {
            true => Delegable::Nothing,
            false => delegable::of(pid, tids, is_restricted),
        }
    }

    pub(super) fn shares_tables(&self, pid: i32) -> bool {
        let process = self.processes.get(pid);
        process.is_some_and(|process| process.tables.shares_any())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_shared_until_an_execve_and_a_directory_until_the_end() {
        let parent = Tables::default();
        assert!(!parent.of_child(libc::CLONE_VM as u64).shares_any());
        let mut child = parent.of_child((libc::CLONE_FILES | libc::CLONE_FS) as u64);
        assert!(parent.shares_descriptors() && child.shares_descriptors());
        child.executed();
        assert!(!parent.shares_descriptors() && parent.shares_any());
        drop(child);
        assert!(!parent.shares_any());
    }
}
