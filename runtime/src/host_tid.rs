//! Ids of threads on this node.

use std::fmt;
use std::fs::File;
use std::io;

use sys::ptrace::{self, Registers, SignalInfo};

/// The id of a thread in this node's pid namespace, its *outer* id; for a process, that of its leader. A plain `i32` is an
/// id at home, which is also the one that the guest sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostTid(i32);

impl HostTid {
    /// Wraps an id that this node's kernel has reported.
    pub(crate) fn from_kernel(id: i32) -> HostTid {
        HostTid(id)
    }

    /// The id for a call into this node's kernel.
    pub(crate) fn raw(self) -> i32 {
        self.0
    }

    /// Opens a file of proc_pid(5).
    pub(crate) fn open(self, name: &str) -> io::Result<File> {
        File::open(format!("/proc/{self}/{name}"))
    }

    pub(crate) fn registers(self) -> io::Result<Registers> {
        ptrace::registers(self.0)
    }

    pub(crate) fn set_registers(self, regs: &Registers) -> io::Result<()> {
        ptrace::set_registers(self.0, regs)
    }

    pub(crate) fn change_registers(self, change: impl FnOnce(&mut Registers)) -> io::Result<()> {
        let mut regs = self.registers()?;
        change(&mut regs);
        self.set_registers(&regs)
    }

    pub(crate) fn signal_info(self) -> io::Result<SignalInfo> {
        ptrace::signal_info(self.0)
    }

    pub(crate) fn kill_if_alive(self) {
        ptrace::kill_if_alive(self.0);
    }
}

impl fmt::Display for HostTid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
