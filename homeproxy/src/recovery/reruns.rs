//! Programs that start again at home, and have [printed](super::printed) something in their first run.
//!
//! Such a program stops at each system call until it has repeated all of that, and those writes are skipped. If it prints
//! something else it is killed: its output would be that of neither run.

use std::collections::HashMap;
use std::io;

use reasons::Reason;
use sys::ptrace::{self, Registers};
use sys::vm;
use zerocopy::IntoBytes;

use super::printed::{BYTES_MAX, Printed};
use crate::tracer::Core;
use crate::user_message;

/// The reruns that have not caught up with their first run, by pid.
#[derive(Default)]
pub(super) struct Reruns(HashMap<i32, Rerun>);

struct Rerun {
    printed: Printed,
    /// For each thread in a write that repeats only a part: the length of that part.
    skipped: HashMap<i32, u64>,
}

impl Reruns {
    pub(super) fn begin(&mut self, core: &mut Core, pid: i32, printed: Printed) {
        if !printed.is_empty() {
            core.watch(pid, Some(Reason::Repeats));
            self.0.insert(
                pid,
                Rerun {
                    printed,
                    skipped: HashMap::new(),
                },
            );
        }
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.0.remove(&pid);
    }

    /// Handles a stop of thread `tid` of process `pid` before or after a call.
    pub(super) fn handle_call(&mut self, core: &mut Core, pid: i32, tid: i32) -> io::Result<()> {
        let Some(rerun) = self.0.get_mut(&pid) else {
            return Ok(());
        };
        let mut regs = ptrace::registers(tid)?;
        if let Some(bytes) = rerun.skipped.remove(&tid) {
            (regs.rsi, regs.rdx) = (regs.rsi - bytes, regs.rdx + bytes);
            regs.rax = bytes + regs.rax.cast_signed().max(0).cast_unsigned();
        } else if regs.rax as i64 == -i64::from(libc::ENOSYS)
            && rerun.enter(tid, &mut regs).is_none()
        {
            let text = format!(
                "process {pid} has ended: it was started again after the loss of its host, and has not printed the same. \
                 With --survive it would have continued"
            );
            user_message::write(pid, &text);
            return ptrace::kill(pid, libc::SIGKILL);
        }
        if rerun.printed.is_empty() && rerun.skipped.is_empty() {
            self.forget(pid);
            core.watch(pid, None);
        }
        ptrace::set_registers(tid, &regs)
    }
}

impl Rerun {
    /// Takes what has appeared already out of the call that thread `tid` is about to make. `None`: the two runs differ.
    fn enter(&mut self, tid: i32, regs: &mut Registers) -> Option<()> {
        let (nr, fd) = (regs.orig_rax as i64, regs.rdi as i32);
        let data = match nr {
            libc::SYS_write if fd <= 2 => gather(tid, &[[regs.rsi, regs.rdx]]),
            libc::SYS_writev if fd <= 2 => {
                let mut parts = vec![[0; 2]; regs.rdx.min(libc::UIO_MAXIOV as u64) as usize];
                // EFAULT: so does the call fail.
                let _ = vm::read(tid, regs.rsi, parts.as_mut_bytes());
                gather(tid, &parts)
            }
            libc::SYS_exit_group | libc::SYS_execve | libc::SYS_execveat
                if !self.printed.is_empty() =>
            {
                return None;
            }
            _ => return Some(()),
        };
        match self.printed.repeat(fd, &data)? as u64 {
            0 => {}
            bytes if nr == libc::SYS_write && bytes < regs.rdx => {
                (regs.rsi, regs.rdx) = (regs.rsi + bytes, regs.rdx - bytes);
                self.skipped.insert(tid, bytes);
            }
            bytes => (regs.orig_rax, regs.rax) = (u64::MAX, bytes),
        }
        Some(())
    }
}

/// Reads the buffers of a write, each an address and a length, as far as they can repeat anything.
fn gather(tid: i32, parts: &[[u64; 2]]) -> Vec<u8> {
    let mut data = Vec::new();
    for [at, bytes] in parts {
        let done = data.len();
        data.resize(done + (BYTES_MAX - done).min(*bytes as usize), 0);
        let read = vm::read(tid, *at, &mut data[done..]).unwrap_or(0);
        data.truncate(done + read);
    }
    data
}
