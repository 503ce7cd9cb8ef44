//! Tracing: `ptrace(2)` on seized tracees and the raw `waitpid(2)` that goes with it.
//!
//! All requests must come from the thread that seized the tracee, and nearly
//! all need it stopped; `ESRCH` means that it is gone or running.
//! `waitpid` is called raw, since wrappers lose real-time signals.
#![allow(unsafe_code, reason = "raw ptrace system calls")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use crate::alarm::Alarm;
use crate::process::has_lost_leader;

/// General-purpose registers, as the kernel lays them out.
pub type Registers = libc::user_regs_struct;

/// Extended registers (x87, SSE, AVX …): most bytes the kernel may return.
pub const XSTATE_BYTES_MAX: usize = 16 * 1024;
const NT_X86_XSTATE: u64 = 0x202;

/// Options used with [`seize`].
pub mod options {
    /// Stop at fork, vfork and clone, and seize the child.
    pub const NEWBORN: i32 =
        libc::PTRACE_O_TRACEFORK | libc::PTRACE_O_TRACEVFORK | libc::PTRACE_O_TRACECLONE;
    /// Stop at a successful execve.
    pub const EXEC: i32 = libc::PTRACE_O_TRACEEXEC;
    /// Stop when a thread is about to end.
    pub const EXIT: i32 = libc::PTRACE_O_TRACEEXIT;
    /// Stop at `SECCOMP_RET_TRACE`.
    pub const SECCOMP: i32 = libc::PTRACE_O_TRACESECCOMP;
    /// Kill the tracee when the tracer ends.
    pub const EXITKILL: i32 = libc::PTRACE_O_EXITKILL;
}

/// A change of a tracee, as reported by `waitpid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Ended by exit with this code.
    Exited(i32),
    /// Ended by this signal.
    Killed {
        /// Signal number.
        signal: i32,
        /// Whether a core was dumped.
        core: bool,
    },
    /// Stopped; about to receive `signal`.
    Signal(i32),
    /// Stopped at a `PTRACE_EVENT_*`; `signal` is SIGTRAP or, for
    /// `PTRACE_EVENT_STOP`, the stopping signal of a group-stop.
    Event {
        /// One of `libc::PTRACE_EVENT_*`.
        event: i32,
        /// Signal part of the status.
        signal: i32,
    },
}

/// `PTRACE_EVENT_STOP`: newborn, group-stop or interrupted tracee.
pub const EVENT_STOP: i32 = 128;

/// Waits for a change of `pid`, or of any child or tracee with -1.
///
/// `None`: nothing to report yet (only with `nohang`). `ECHILD`: no child or tracee is left. `ESRCH` (only without
/// `nohang`): `pid` is a leading thread that has ended. The kernel reports that only after the ends of all other threads.
pub fn wait(pid: i32, nohang: bool) -> io::Result<Option<(i32, Change)>> {
    // No usage: to determine the CPU time the kernel walks all threads of a process.
    wait_with(pid, nohang, None)
}

/// Interval at which a wait checks that its thread can still change.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Resources used by a process: all of them at the end of its leading thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time in microseconds, of user and system.
    pub cpu_us: [u64; 2],
    /// Most memory at any time, in bytes.
    pub peak_bytes: u64,
}

/// As [`wait`], with what the process has used.
pub fn wait_counting(pid: i32, nohang: bool) -> io::Result<Option<(i32, Change, Usage)>> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    let waited = wait_with(pid, nohang, Some(&mut usage))?;
    // SAFETY: zeros are a valid value, and so is what the kernel writes.
    let usage = unsafe { usage.assume_init() };
    let us = |t: libc::timeval| t.tv_sec as u64 * 1_000_000 + t.tv_usec as u64;
    let used = Usage {
        cpu_us: [us(usage.ru_utime), us(usage.ru_stime)],
        // The kernel reports KiB.
        peak_bytes: (usage.ru_maxrss.max(0) as u64).saturating_mul(1024),
    };
    Ok(waited.map(|(pid, change)| (pid, change, used)))
}

fn wait_with(
    pid: i32,
    nohang: bool,
    usage: Option<&mut std::mem::MaybeUninit<libc::rusage>>,
) -> io::Result<Option<(i32, Change)>> {
    let mut status = 0;
    let usage = usage.map_or(std::ptr::null_mut(), |usage| usage.as_mut_ptr());
    // It fails if the user may have no more timers. Then the wait has no check.
    let _alarm = (pid > 0 && !nohang).then(|| Alarm::start(LEADER_CHECK_INTERVAL));
    let mut has_ended = false;
    loop {
        let flags = libc::__WALL
            | if nohang || has_ended {
                libc::WNOHANG
            } else {
                0
            };
        // SAFETY: `status` is a live local; `usage` is null, or lives as long as this call.
        let got = unsafe { libc::wait4(pid, &mut status, flags, usage) };
        match crate::check(i64::from(got)) {
            Ok(0) if has_ended => return Err(io::Error::from_raw_os_error(libc::ESRCH)),
            Ok(0) => return Ok(None),
            Ok(pid) => return Ok(Some((pid as i32, decode(status)))),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                has_ended = has_lost_leader(pid);
            }
            Err(error) => return Err(error),
        }
    }
}

fn decode(status: i32) -> Change {
    if libc::WIFEXITED(status) {
        Change::Exited(libc::WEXITSTATUS(status))
    } else if libc::WIFSIGNALED(status) {
        Change::Killed {
            signal: libc::WTERMSIG(status),
            core: libc::WCOREDUMP(status),
        }
    } else {
        let signal = (status >> 8) & 0xff;
        match status >> 16 {
            0 => Change::Signal(signal),
            event => Change::Event { event, signal },
        }
    }
}

/// Makes a request, whose number has another type in each C library.
fn request(op: impl Into<i64>, pid: i32, addr: u64, data: u64) -> io::Result<i64> {
    let op = op.into() as _;
    // SAFETY: callers pass as `addr` and `data` either plain numbers or
    // addresses of live locals of the type that the request expects.
    crate::check(unsafe { libc::ptrace(op, pid, addr, data) })
}

/// Attaches without stopping the tracee.
pub fn seize(pid: i32, options: i32) -> io::Result<()> {
    request(libc::PTRACE_SEIZE, pid, 0, options as u64).map(drop)
}

/// Changes the options of a stopped tracee.
pub fn set_options(pid: i32, options: i32) -> io::Result<()> {
    request(libc::PTRACE_SETOPTIONS, pid, 0, options as u64).map(drop)
}

/// Asks a running tracee to stop with [`EVENT_STOP`].
pub fn interrupt(pid: i32) -> io::Result<()> {
    request(libc::PTRACE_INTERRUPT, pid, 0, 0).map(drop)
}

/// Lets a stopped tracee run on, delivering `signal` (0: none).
pub fn resume(pid: i32, signal: i32) -> io::Result<()> {
    request(libc::PTRACE_CONT, pid, 0, signal as u64).map(drop)
}

/// Lets a stopped tracee run to its next system call stop: from a stop inside
/// a call, to the end of that call, where it stops with SIGTRAP. Delivers `signal` (0: none).
pub fn resume_to_call_end(pid: i32, signal: i32) -> io::Result<()> {
    request(libc::PTRACE_SYSCALL, pid, 0, signal as u64).map(drop)
}

/// Lets a tracee in group-stop stay stopped, but report what follows.
pub fn listen(pid: i32) -> io::Result<()> {
    request(libc::PTRACE_LISTEN, pid, 0, 0).map(drop)
}

/// Executes one instruction.
pub fn step(pid: i32) -> io::Result<()> {
    request(libc::PTRACE_SINGLESTEP, pid, 0, 0).map(drop)
}

/// Breakpoints of the processor, by their use; the values are the numbers of debug registers.
#[derive(Debug, Clone, Copy)]
pub enum Breakpoint {
    /// At the entry point of a program.
    Entry = 0,
    /// Where a function returns to.
    Return = 1,
}

/// Lets a stopped tracee stop with SIGTRAP before it executes the instruction at `address`.
pub fn stop_at(pid: i32, breakpoint: Breakpoint, address: u64) -> io::Result<()> {
    request(
        libc::PTRACE_POKEUSER,
        pid,
        debug_register(breakpoint as u64),
        address,
    )?;
    switch_breakpoint(pid, breakpoint, true)
}

/// Removes a breakpoint of [`stop_at`].
pub fn stop_nowhere(pid: i32, breakpoint: Breakpoint) -> io::Result<()> {
    switch_breakpoint(pid, breakpoint, false)?;
    request(
        libc::PTRACE_POKEUSER,
        pid,
        debug_register(breakpoint as u64),
        0,
    )
    .map(drop)
}

/// Sets the bit in DR7 that enables a breakpoint for the execution of an instruction.
fn switch_breakpoint(pid: i32, breakpoint: Breakpoint, is_on: bool) -> io::Result<()> {
    let (control, bit) = (debug_register(7), 1 << (2 * breakpoint as u64));
    let others = request(libc::PTRACE_PEEKUSER, pid, control, 0)? as u64 & !bit;
    let all = if is_on { others | bit } else { others };
    request(libc::PTRACE_POKEUSER, pid, control, all).map(drop)
}

/// Offset of a debug register in the user area.
fn debug_register(number: u64) -> u64 {
    std::mem::offset_of!(libc::user, u_debugreg) as u64 + number * 8
}

/// Whether a tracee that has stopped with SIGTRAP did so at the breakpoint of [`stop_at`].
pub fn is_stopped_there(pid: i32) -> io::Result<bool> {
    /// `si_code` of such a SIGTRAP, sigaction(2).
    const TRAP_HWBKPT: i32 = 4;
    let info = signal_info(pid)?;
    Ok(i32::from_ne_bytes([info[8], info[9], info[10], info[11]]) == TRAP_HWBKPT)
}

/// Stops tracing; the tracee runs on natively.
pub fn detach(pid: i32, signal: i32) -> io::Result<()> {
    request(libc::PTRACE_DETACH, pid, 0, signal as u64).map(drop)
}

/// General-purpose registers of a stopped tracee. One that the kernel has just put before its `syscall` instruction again,
/// to restart a call, is in no call: its `rax` would look like a result otherwise.
pub fn registers(pid: i32) -> io::Result<Registers> {
    // SAFETY: an all-zero register set is a valid value.
    let mut regs: Registers = unsafe { std::mem::zeroed() };
    request(libc::PTRACE_GETREGS, pid, 0, &raw mut regs as u64)?;
    // The instruction leaves the address behind it in rcx.
    if regs.rax == regs.orig_rax && regs.rcx == regs.rip.wrapping_add(2) {
        regs.orig_rax = u64::MAX;
    }
    Ok(regs)
}

/// Sets the general-purpose registers of a stopped tracee.
pub fn set_registers(pid: i32, regs: &Registers) -> io::Result<()> {
    request(
        libc::PTRACE_SETREGS,
        pid,
        0,
        std::ptr::from_ref(regs) as u64,
    )
    .map(drop)
}

/// Extended registers of a stopped tracee, in the kernel's XSAVE layout.
pub fn xstate(pid: i32) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; XSTATE_BYTES_MAX];
    let mut part = libc::iovec {
        iov_base: bytes.as_mut_ptr().cast(),
        iov_len: bytes.len(),
    };
    request(
        libc::PTRACE_GETREGSET,
        pid,
        NT_X86_XSTATE,
        &raw mut part as u64,
    )?;
    bytes.truncate(part.iov_len);
    Ok(bytes)
}

/// Sets the extended registers of a stopped tracee.
pub fn set_xstate(pid: i32, bytes: &[u8]) -> io::Result<()> {
    let part = libc::iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    };
    request(
        libc::PTRACE_SETREGSET,
        pid,
        NT_X86_XSTATE,
        &raw const part as u64,
    )
    .map(drop)
}

/// Set of blocked signals of a stopped tracee: bit n-1 for signal n.
pub fn signal_mask(pid: i32) -> io::Result<u64> {
    let mut mask = 0u64;
    request(libc::PTRACE_GETSIGMASK, pid, 8, &raw mut mask as u64)?;
    Ok(mask)
}

/// Sets the blocked signals of a stopped tracee.
pub fn set_signal_mask(pid: i32, mask: u64) -> io::Result<()> {
    request(libc::PTRACE_SETSIGMASK, pid, 8, &raw const mask as u64).map(drop)
}

/// A `siginfo_t` as 128 opaque bytes.
pub type SignalInfo = [u8; 128];

#[repr(C, align(8))]
struct AlignedInfo(SignalInfo);

/// Details of the signal a tracee is about to receive.
pub fn signal_info(pid: i32) -> io::Result<SignalInfo> {
    let mut info = AlignedInfo([0; 128]);
    request(libc::PTRACE_GETSIGINFO, pid, 0, &raw mut info as u64)?;
    Ok(info.0)
}

/// Whether these are the details of a signal that a terminal has sent for a call from the background.
pub fn is_of_terminal(info: &SignalInfo) -> bool {
    const SI_KERNEL: i32 = 0x80;
    let is = |number: i32| info[..4] == number.to_ne_bytes();
    (is(libc::SIGTTIN) || is(libc::SIGTTOU)) && info[8..12] == SI_KERNEL.to_ne_bytes()
}

/// Replaces the details of the signal a tracee is about to receive.
pub fn set_signal_info(pid: i32, info: &SignalInfo) -> io::Result<()> {
    let info = AlignedInfo(*info);
    request(libc::PTRACE_SETSIGINFO, pid, 0, &raw const info as u64).map(drop)
}

#[repr(C)]
struct PeekArguments {
    offset: u64,
    flags: u32,
    count: i32,
}

/// Pending signals of a stopped tracee, with their details, oldest first: those for its process if
/// `of_process`, else those for the thread alone. PTRACE_PEEKSIGINFO, ptrace(2).
pub fn pending_signals(pid: i32, of_process: bool) -> io::Result<Vec<SignalInfo>> {
    const AT_ONCE: usize = 32;
    let mut all = Vec::new();
    loop {
        let arguments = PeekArguments {
            offset: all.len() as u64,
            flags: u32::from(of_process),
            count: AT_ONCE as i32,
        };
        let mut infos = [const { AlignedInfo([0; 128]) }; AT_ONCE];
        let got = request(
            libc::PTRACE_PEEKSIGINFO,
            pid,
            &raw const arguments as u64,
            &raw mut infos as u64,
        )?;
        all.extend(infos.iter().take(got.max(0) as usize).map(|info| info.0));
        if (got as usize) < AT_ONCE {
            return Ok(all);
        }
    }
}

/// Head and length of the robust list of thread `tid`, get_robust_list(2).
pub fn robust_list(tid: i32) -> io::Result<(u64, u64)> {
    let (mut head, mut bytes) = (0u64, 0u64);
    // SAFETY: the kernel writes one word to each of two live locals.
    let result = unsafe {
        libc::syscall(
            libc::SYS_get_robust_list,
            tid,
            &raw mut head,
            &raw mut bytes,
        )
    };
    crate::check(result)?;
    Ok((head, bytes))
}

/// Message of the last event: the child's pid after fork or clone, the former
/// thread id after execve.
pub fn event_message(pid: i32) -> io::Result<u64> {
    let mut message = 0u64;
    request(libc::PTRACE_GETEVENTMSG, pid, 0, &raw mut message as u64)?;
    Ok(message)
}

/// Restartable-sequence registration of a thread.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub struct RseqConfiguration {
    /// Address of the thread's `struct rseq`; 0: not registered.
    pub address: u64,
    /// Registered size in bytes.
    pub bytes: u32,
    /// Signature before each abort handler.
    pub signature: u32,
    /// Registration flags.
    pub flags: u32,
    /// Unused.
    pub pad: u32,
}

/// Restartable-sequence registration of a stopped tracee (Linux 5.13).
pub fn rseq(pid: i32) -> io::Result<RseqConfiguration> {
    // Not every C library names it.
    const PTRACE_GET_RSEQ_CONFIGURATION: i64 = 0x420f;
    let mut config = RseqConfiguration::default();
    let bytes = size_of::<RseqConfiguration>() as u64;
    request(
        PTRACE_GET_RSEQ_CONFIGURATION,
        pid,
        bytes,
        &raw mut config as u64,
    )?;
    Ok(config)
}

/// Writes into the memory of a stopped tracee, read-only pages included. The rest of the last word
/// of eight bytes may become zero.
pub fn poke(pid: i32, at: u64, bytes: &[u8]) -> io::Result<()> {
    let memory = File::options().write(true).open(format!("/proc/{pid}/mem"));
    if memory.is_ok_and(|memory| memory.write_all_at(bytes, at).is_ok()) {
        return Ok(());
    }
    // The kernel may have been told not to write to read-only pages this way:
    // proc_mem.force_override.
    for (index, chunk) in bytes.chunks(8).enumerate() {
        let mut word = [0; 8];
        if chunk.len() < word.len() {
            // The bytes behind stay as they are.
            crate::vm::read(pid, at + index as u64 * 8, &mut word)?;
        }
        word[..chunk.len()].copy_from_slice(chunk);
        request(
            libc::PTRACE_POKEDATA,
            pid,
            at + index as u64 * 8,
            u64::from_ne_bytes(word),
        )?;
    }
    Ok(())
}

/// Sends `signal` to thread `tid` of process `pid`.
pub fn tgkill(pid: i32, tid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    crate::check(unsafe { libc::syscall(libc::SYS_tgkill, pid, tid, signal) }).map(drop)
}

/// Sends `signal` to process `pid`.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    crate::check(i64::from(unsafe { libc::kill(pid, signal) })).map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::process::threads;

    #[test]
    #[allow(clippy::zombie_processes, reason = "reaped as a tracee")]
    fn the_wait_for_a_killed_leader_ends_before_its_threads_are_reaped() -> io::Result<()> {
        let script = "import signal, threading; threading.Thread(target=signal.pause).start(); print(flush=True)";
        let mut python = Command::new("python3");
        let python = python.args(["-c", script]).stdout(Stdio::piped());
        let mut child = python.spawn()?;
        child.stdout.take().expect("a pipe").read_exact(&mut [0])?;
        let pid = child.id() as i32;
        let [leader, other] = threads(pid)[..] else {
            panic!("two threads");
        };
        seize(leader, 0).and_then(|()| seize(other, 0))?;
        kill(pid, libc::SIGKILL)?;

        let error = wait(leader, false).expect_err("no report yet");
        assert_eq!(error.raw_os_error(), Some(libc::ESRCH));
        let (signal, core) = (libc::SIGKILL, false);
        for tid in [other, leader] {
            let end = (tid, Change::Killed { signal, core });
            assert_eq!(wait(tid, false)?, Some(end));
        }
        Ok(())
    }
}
