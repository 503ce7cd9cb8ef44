//! Which processes have one fd table or one working directory: `CLONE_FILES` and `CLONE_FS` of clone(2).
//!
//! That is recorded at their birth, because containers forbid kcmp(2). An unshare(2) is not seen, which only costs speed, or a checkpoint.

use sys::ptrace;

use super::Tracer;

impl Tracer {
    /// Gives its tables to `child`, which thread `parent` is stopped for, if that is a process.
    pub(crate) fn inherit_tables(&mut self, parent: i32, child: i32) {
        let of = self.tracees.get(&parent).map_or(parent, |t| t.pid);
        let (Some(of), Some(_)) = (self.processes.get(of), self.processes.get(child)) else {
            return;
        };
        let tables = of.tables.of_child(clone_flags(parent));
        if let Some(child) = self.processes.get_mut(child) {
            child.tables = tables;
        }
    }

    pub(crate) fn shares_descriptors(&self, pid: i32) -> bool {
        let process = self.processes.get(pid);
        process.is_some_and(|process| process.tables.shares_descriptors())
    }

    pub(crate) fn shares_tables(&self, pid: i32) -> bool {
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
