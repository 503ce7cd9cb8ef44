//! fork(2), vfork(2), clone(2) and clone3(2), as a body makes them.
//!
//! The filter stops these calls for the tracer. First the deputy forks at home, which gives the
//! pid. Then the body's call is rewritten to a clone whose child has that pid. The child's parent
//! is the namespace's init, so that there is no second SIGCHLD and no zombie. After the fork, the
//! registers of parent and child are restored.

use std::time::Instant;

use reasons::HomeCall;
use sys::ptrace::Registers;
use sys::seccomp::NOWHERE;
use syscalls::marshal::Marshalled;
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use crate::guest_memory::BodyMemory;
use crate::guest_memory::process::Inheritance;
use crate::own_calls::CLONE;

const CLONE_PIDFD: u64 = libc::CLONE_PIDFD as u64;
/// Flags that the deputy's clone leaves out: its child gets no memory of the body's, no stack and
/// no thread pointer, and its parent does not wait as for vfork.
const BODY_ONLY: u64 = (libc::CLONE_VM
    | libc::CLONE_VFORK
    | libc::CLONE_SETTLS
    | libc::CLONE_PARENT_SETTID
    | libc::CLONE_CHILD_SETTID
    | libc::CLONE_CHILD_CLEARTID
    | libc::CLONE_SIGHAND) as u64;
/// New namespaces, and other flags that work only at home.
const ONLY_AT_HOME: u64 = (libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_PTRACE) as u64;
const CLEAR_SIGHAND: u64 = 1 << 32;
const INTO_CGROUP: u64 = 1 << 33;
/// First bit above the known flags.
const FLAGS_END: u64 = 1 << 34;
const THREAD: u64 = libc::CLONE_THREAD as u64;
/// Nobody may trace the child.
const UNTRACED: u64 = libc::CLONE_UNTRACED as u64;
const SIGNAL: u64 = 0xff;

/// A call of the clone family under way in a body's thread.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Birth {
    /// Number of the call that the guest made.
    nr: u32,
    /// When the call was made, if calls are timed.
    started: Option<Instant>,
    /// Flags and signal in the form of clone(2).
    pub(crate) flags: u64,
    stack: u64,
    parent_tid: u64,
    child_tid: u64,
    tls: u64,
    /// Where the guest wants a pidfd of the child; 0: nowhere.
    pidfd: u64,
    /// Address of the guest's `struct clone_args`, and the words of it that are changed for the
    /// call. Only clone3 can clear signal handlers, so its structure is kept.
    clone3: Option<(u64, [u64; 5])>,
    /// The guest's arguments, to be restored.
    registers: [u64; 6],
    /// Where the guest continues after the call.
    behind: u64,
    /// The pid that home has given; 0: none yet.
    pub(crate) pid: i32,
}

impl Birth {
    /// Reads the request of a thread that is stopped at the call.
    ///
    /// # Errors
    /// The answer to the guest: an errno, or what works only at home.
    pub(crate) fn read(
        regs: &Registers,
        memory: BodyMemory,
        started: Option<Instant>,
    ) -> Result<Birth, CloneError> {
        let fork = libc::SIGCHLD as u64;
        let mut birth = Birth {
            nr: regs.orig_rax as u32,
            started,
            flags: fork,
            stack: 0,
            parent_tid: 0,
            child_tid: 0,
            tls: 0,
            pidfd: 0,
            clone3: None,
            registers: [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9],
            behind: regs.rip,
            pid: 0,
        };
        match regs.orig_rax as i64 {
            libc::SYS_fork => {}
            libc::SYS_vfork => birth.flags |= (libc::CLONE_VM | libc::CLONE_VFORK) as u64,
            libc::SYS_clone => {
                birth.flags = regs.rdi & 0xffff_ffff;
                birth.stack = regs.rsi;
                birth.parent_tid = regs.rdx;
                birth.child_tid = regs.r10;
                birth.tls = regs.r8;
                if birth.flags & CLONE_PIDFD != 0 {
                    birth.pidfd = std::mem::take(&mut birth.parent_tid);
                    if birth.flags & (libc::CLONE_PARENT_SETTID | libc::CLONE_THREAD) as u64 != 0 {
                        return Err(CloneError::Errno(libc::EINVAL));
                    }
                }
            }
            _ => birth.read_clone3(regs, memory)?,
        }
        let needs =
            |of: i32, other: i32| birth.flags & of as u64 != 0 && birth.flags & other as u64 == 0;
        if needs(libc::CLONE_THREAD, libc::CLONE_SIGHAND)
            || needs(libc::CLONE_SIGHAND, libc::CLONE_VM)
        {
            return Err(CloneError::Errno(libc::EINVAL));
        }
        if birth.flags & (ONLY_AT_HOME | INTO_CGROUP) != 0 {
            return Err(CloneError::GoHome(HomeCall::described(
                "clone",
                "clone with new namespaces",
            )));
        }
        if birth.flags & UNTRACED != 0 && birth.shares_memory() && !birth.is_thread() {
            // LeakSanitizer: the child traces its parent.
            return Err(CloneError::GoHome(HomeCall::described(
                "clone",
                "clone for a process that traces it",
            )));
        }
        birth.flags &= !UNTRACED;
        Ok(birth)
    }

    fn read_clone3(&mut self, regs: &Registers, memory: BodyMemory) -> Result<(), CloneError> {
        let bytes = regs.rsi as usize;
        if bytes < 64 {
            return Err(CloneError::Errno(libc::EINVAL));
        }
        if bytes > 4096 {
            return Err(CloneError::Errno(libc::E2BIG));
        }
        let mut words = [0u64; 512];
        if memory
            .read(regs.rdi, &mut words.as_mut_bytes()[..bytes])
            .is_err()
        {
            return Err(CloneError::Errno(libc::EFAULT));
        }
        if words[11..].iter().any(|word| *word != 0) {
            return Err(CloneError::Errno(libc::E2BIG));
        }
        let [
            flags,
            pidfd,
            child_tid,
            parent_tid,
            signal,
            stack,
            stack_bytes,
            tls,
            ..,
        ] = words;
        if words[9] != 0 {
            return Err(CloneError::GoHome(HomeCall::described(
                "clone3",
                "clone3 with a chosen pid",
            )));
        }
        if signal > 64
            || flags & SIGNAL != 0
            || flags >= FLAGS_END
            || (stack == 0) != (stack_bytes == 0)
        {
            return Err(CloneError::Errno(libc::EINVAL));
        }
        self.flags = (flags & !CLEAR_SIGHAND) | signal;
        self.stack = stack.wrapping_add(stack_bytes);
        self.tls = tls;
        self.child_tid = child_tid;
        self.parent_tid = parent_tid;
        if flags & CLONE_PIDFD != 0 {
            self.pidfd = pidfd;
        }
        if flags & CLEAR_SIGHAND != 0 {
            self.clone3 = Some((regs.rdi, [flags, pidfd, child_tid, parent_tid, signal]));
        }
        Ok(())
    }

    /// Whether the child is a thread of the same process.
    pub(crate) fn is_thread(&self) -> bool {
        self.flags & THREAD != 0
    }

    /// Whether the child is another process that has the same descriptors.
    pub(crate) fn shares_descriptors_with_process(&self) -> bool {
        self.flags & libc::CLONE_FILES as u64 != 0 && !self.is_thread()
    }

    /// Whether parent and child have the same memory.
    pub(crate) fn shares_memory(&self) -> bool {
        self.flags & libc::CLONE_VM as u64 != 0
    }

    /// Whether the parent waits until the child gives the shared memory back.
    pub(crate) fn is_vfork(&self) -> bool {
        self.shares_memory() && self.flags & libc::CLONE_VFORK as u64 != 0
    }

    /// How the child gets the memory of its parent.
    pub(crate) fn inheritance(&self) -> Inheritance {
        match self.shares_memory() {
            true if self.is_vfork() => Inheritance::Borrowed,
            true => Inheritance::Shared,
            false => Inheritance::Copied,
        }
    }

    /// Addresses that the kernel uses for the child: its stack, and the words for its id. Unused ones are zero.
    pub(crate) fn addresses(&self) -> [u64; 3] {
        let with = |flags: i32, at: u64| {
            if self.flags & flags as u64 != 0 {
                at
            } else {
                0
            }
        };
        [
            self.stack.saturating_sub(1),
            with(libc::CLONE_PARENT_SETTID, self.parent_tid),
            with(
                libc::CLONE_CHILD_SETTID | libc::CLONE_CHILD_CLEARTID,
                self.child_tid,
            ),
        ]
    }

    /// Marshals the deputy's call. The deputy's child shares with it what the guest's child shares.
    pub(crate) fn marshal_home(&self, call: &mut Marshalled, memory: BodyMemory) -> bool {
        let mut flags = self.flags & !BODY_ONLY;
        if self.is_thread() {
            flags |= (libc::CLONE_VM | libc::CLONE_SIGHAND) as u64;
        }
        let is_vfork = u64::from(i64::from(self.nr) == libc::SYS_vfork);
        call.marshal(&CLONE, &[flags, 0, self.pidfd, 0, 0, is_vfork], &memory)
            .is_ok()
    }

    /// Rewrites the registers, and for clone3 the guest's structure, to a clone whose child belongs
    /// to init.
    pub(crate) fn rewrite(&self, regs: &mut Registers, memory: BodyMemory) {
        // The kernel asks all filters again. Those of the program have allowed its own call.
        regs.rip = NOWHERE;
        let parent = if self.is_thread() {
            0
        } else {
            libc::CLONE_PARENT as u64
        };
        if let Some((at, [flags, ..])) = self.clone3 {
            // clone3 takes no exit signal with CLONE_PARENT.
            let flags = (flags & !CLONE_PIDFD) | parent;
            write_words(memory, at, [flags, 0, self.child_tid, self.parent_tid, 0]);
            return;
        }
        regs.orig_rax = libc::SYS_clone as u64;
        regs.rdi = (self.flags & !CLONE_PIDFD) | parent;
        regs.rsi = self.stack;
        regs.rdx = self.parent_tid;
        regs.r10 = self.child_tid;
        regs.r8 = self.tls;
    }

    /// Restores the place in the program of a thread that the call has ended for.
    pub(crate) fn put_behind(&self, regs: &mut Registers) {
        regs.rip = self.behind;
    }

    /// Number of the call that the guest made.
    pub(crate) fn nr(&self) -> u64 {
        self.nr.into()
    }

    /// Arguments of that call.
    pub(crate) fn arguments(&self) -> &[u64; 6] {
        &self.registers
    }

    /// When the call was made, if calls are timed.
    pub(crate) fn started(&self) -> Option<Instant> {
        self.started
    }

    /// Restores the registers of a thread that has returned from the call.
    pub(crate) fn restore(&self, regs: &mut Registers, memory: BodyMemory) {
        self.put_behind(regs);
        if let Some((at, words)) = self.clone3 {
            write_words(memory, at, words);
        }
        [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9] = self.registers;
    }

    /// Whether the child's handled signals are reset to their default action.
    pub(crate) fn clears_handlers(&self) -> bool {
        self.clone3.is_some()
    }
}

/// Writes the first words of a `struct clone_args`.
fn write_words(memory: BodyMemory, at: u64, words: [u64; 5]) {
    // The structure was readable a moment ago. If it cannot be written, clone3 returns the error.
    let _ = memory.write(at, words.as_bytes());
}

/// Why a call of the clone family is not made.
pub(crate) enum CloneError {
    /// The kernel would return this errno.
    Errno(i32),
    /// The call works only at home.
    GoHome(HomeCall),
}
