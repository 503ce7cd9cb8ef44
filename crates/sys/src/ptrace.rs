//! Tracing: `ptrace(2)` on seized tracees and the raw `waitpid(2)` that goes with it.
//!
//! All requests must come from the thread that seized the tracee, and nearly
//! all need it stopped; `ESRCH` means that it is gone or running.
//! `waitpid` is called raw, since wrappers lose real-time signals.
#![allow(unsafe_code, reason = "raw ptrace system calls")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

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
    /// It has ended with this wait status, and is reaped.
    Ended(i32),
    /// It has stopped.
    Stopped(Stop),
}

/// A stop of a tracee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// It is about to receive this signal. SIGTRAP also marks both ends of a traced call.
    Signal(i32),
    /// `PTRACE_EVENT_STOP`: with SIGTRAP it is newborn, interrupted or continued; with another signal it is in a group-stop.
    Trap(i32),
    /// It has made a child by fork(2) or clone(2).
    Fork,
    /// It has made a child by vfork(2).
    Vfork,
    /// It has executed a program.
    Exec,
    /// It is about to end.
    Exit,
    /// A seccomp filter has stopped it before a call.
    Seccomp,
}

impl Stop {
    fn of(code: i32) -> Stop {
        match (code >> 8, code & 0xff) {
            (0, signal) => Stop::Signal(signal),
            (libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_CLONE, _) => Stop::Fork,
            (libc::PTRACE_EVENT_VFORK, _) => Stop::Vfork,
            (libc::PTRACE_EVENT_EXEC, _) => Stop::Exec,
            (libc::PTRACE_EVENT_EXIT, _) => Stop::Exit,
            (libc::PTRACE_EVENT_SECCOMP, _) => Stop::Seccomp,
            // No option asks for another event.
            (_, signal) => Stop::Trap(signal),
        }
    }
}

/// Returns the next change of any child or tracee, and reaps it if it has ended. Only the main loop of a tracer
/// calls this, so that no end is lost: every other wait is one for a stop ([`await_stop`]).
///
/// `before_end` gets the id of one that is about to be reaped. `None`: there is nothing to report. `ECHILD`: no child or tracee is left.
pub fn next_change(before_end: impl FnOnce(i32)) -> io::Result<Option<(i32, Change)>> {
    // SAFETY: all zeros are a valid `siginfo_t`.
    let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
    let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
    // SAFETY: `info` is a live local.
    crate::check(unsafe { libc::waitid(libc::P_ALL, 0, &mut info, flags) })?;
    // SAFETY: waitid has written the fields of SIGCHLD, or has left the zeros.
    let tid = unsafe { info.si_pid() };
    if tid == 0 {
        return Ok(None);
    }
    if info.si_code != libc::CLD_TRAPPED {
        before_end(tid);
    }
    // No usage: to determine the CPU time the kernel walks all threads of a process.
    match wait4(tid, libc::WNOHANG, None) {
        Ok(Some(change)) => Ok(Some(change)),
        // It was killed in its stop meanwhile.
        _ => wait4(-1, libc::WNOHANG, None),
    }
}

/// Resources used by a process: all of them at the end of its leading thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The words of its `struct rusage`.
    pub words: [u64; 18],
}

/// As [`next_change`], with what its process has used.
pub fn next_change_counting() -> Option<(i32, Change, Usage)> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    let (tid, change) = wait4(-1, libc::WNOHANG, Some(&mut usage)).ok()??;
    // SAFETY: the structure begins with the kernel's 18 words, and has no padding; musl reserves more behind them. It consists
    // of zeros or of what the kernel has written.
    let words = unsafe { usage.as_ptr().cast::<[u64; 18]>().read() };
    Some((tid, change, Usage { words }))
}

/// Waits for the end of a thread that is ending, and reaps it. For threads that the main loop of their tracer does not know.
/// The kernel reports the end of a leader only after those of the other threads.
pub fn reap(tid: i32) {
    // ECHILD: it has been reaped.
    while let Ok(Some((_, Change::Stopped(_)))) = wait4(tid, 0, None) {
        let _ = resume(tid, 0);
    }
}

/// Waits until thread `tid` stops.
///
/// # Errors
/// `ESRCH`: the thread is ending. Its end, and its stop at `PTRACE_EVENT_EXIT`, are left for [`next_change`].
pub fn await_stop(tid: i32) -> io::Result<Stop> {
    loop {
        if let Some(stop) = take_stop(tid, 0)? {
            return Ok(stop);
        }
    }
}

/// As [`await_stop`], without waiting. `None`: the thread runs.
pub fn poll_stop(tid: i32) -> io::Result<Option<Stop>> {
    take_stop(tid, libc::WNOHANG)
}

/// Whether thread `tid` is a tracee of this thread that has not been reaped.
pub fn is_tracee(tid: i32) -> bool {
    wait_for_stop(tid, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT).is_ok()
}

fn take_stop(tid: i32, flags: i32) -> io::Result<Option<Stop>> {
    let ending = || io::Error::from_raw_os_error(libc::ESRCH);
    // Its tracer may be keeping it at its end: then no wait would report that stop again.
    if signal_info(tid)
        .is_ok_and(|info| info.code() == libc::SIGTRAP | libc::PTRACE_EVENT_EXIT << 8)
    {
        return Err(ending());
    }
    match wait_for_stop(tid, flags | libc::WNOWAIT)? {
        Some(Stop::Exit) => Err(ending()),
        Some(_) => match wait_for_stop(tid, libc::WNOHANG)? {
            // It was killed between the two waits, and no other waiter will see this stop.
            Some(Stop::Exit) => resume(tid, 0).and(Err(ending())),
            stop => Ok(stop),
        },
        None => Ok(None),
    }
}

/// waitid(2) without `WEXITED`: it reaps nothing, and fails as soon as the thread has ended, even if that is a leader
/// whose other threads live.
fn wait_for_stop(tid: i32, flags: i32) -> io::Result<Option<Stop>> {
    // SAFETY: all zeros are a valid `siginfo_t`.
    let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
    let flags = flags | libc::WSTOPPED | libc::__WALL;
    // SAFETY: `info` is a live local.
    let result = unsafe { libc::waitid(libc::P_PID, tid as libc::id_t, &mut info, flags) };
    match crate::check(result) {
        Ok(_) if info.si_signo == 0 => Ok(None),
        // SAFETY: waitid has written the fields of SIGCHLD.
        Ok(_) => Ok(Some(Stop::of(unsafe { info.si_status() }))),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(None),
        Err(_) => Err(io::Error::from_raw_os_error(libc::ESRCH)),
    }
}

fn wait4(
    pid: i32,
    flags: i32,
    usage: Option<&mut std::mem::MaybeUninit<libc::rusage>>,
) -> io::Result<Option<(i32, Change)>> {
    let mut status = 0;
    let usage = usage.map_or(std::ptr::null_mut(), |usage| usage.as_mut_ptr());
    loop {
        // SAFETY: `status` is a live local; `usage` is null, or lives as long as this call.
        let got = unsafe { libc::wait4(pid, &mut status, flags | libc::__WALL, usage) };
        let change = match libc::WIFSTOPPED(status) {
            true => Change::Stopped(Stop::of(status >> 8)),
            false => Change::Ended(status),
        };
        match crate::check(got) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            got => return got.map(|pid| (pid != 0).then_some((pid as i32, change))),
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

/// Asks a running tracee to stop with [`Stop::Trap`].
pub fn interrupt(pid: i32) -> io::Result<()> {
    request(libc::PTRACE_INTERRUPT, pid, 0, 0).map(drop)
}

/// As [`interrupt`], for a tracee that may have ended: its end is reported then.
pub fn interrupt_if_alive(tid: i32) {
    let _ = interrupt(tid);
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

/// Lets a stopped tracee stop with SIGTRAP before it executes the instruction at `address`.
pub fn stop_at(pid: i32, address: u64) -> io::Result<()> {
    // Bit 0 of DR7 enables the breakpoint whose address is in DR0.
    set_debug_register(pid, 0, address)?;
    set_debug_register(pid, 7, 1)
}

/// Removes the breakpoint of [`stop_at`].
pub fn stop_nowhere(pid: i32) -> io::Result<()> {
    set_debug_register(pid, 7, 0)?;
    set_debug_register(pid, 0, 0)
}

fn set_debug_register(pid: i32, number: u64, value: u64) -> io::Result<()> {
    let offset = std::mem::offset_of!(libc::user, u_debugreg) as u64 + number * 8;
    request(libc::PTRACE_POKEUSER, pid, offset, value).map(drop)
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

/// The fields at the front of a [`SignalInfo`], sigaction(2).
pub trait SignalFields {
    /// `si_signo`.
    fn signal(&self) -> i32;
    /// `si_code`.
    fn code(&self) -> i32;
    /// `si_pid`, if the code says that there is one.
    fn sender(&self) -> i32;
}

impl SignalFields for SignalInfo {
    fn signal(&self) -> i32 {
        i32::from_ne_bytes(self.as_chunks().0[0])
    }

    fn code(&self) -> i32 {
        i32::from_ne_bytes(self.as_chunks().0[2])
    }

    fn sender(&self) -> i32 {
        i32::from_ne_bytes(self.as_chunks().0[4])
    }
}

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
    matches!(info.signal(), libc::SIGTTIN | libc::SIGTTOU) && info.code() == libc::SI_KERNEL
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
    crate::check(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// Kills process `pid`, unless it has ended already.
pub fn kill_if_alive(pid: i32) {
    let _ = kill(pid, libc::SIGKILL);
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::process::threads;

    #[test]
    #[allow(clippy::zombie_processes, reason = "reaped as a tracee")]
    fn a_thread_that_is_kept_at_its_end_is_not_waited_for() -> io::Result<()> {
        let pid = Command::new("sleep").arg("999").spawn()?.id() as i32;
        seize(pid, options::EXIT).and_then(|()| kill(pid, libc::SIGKILL))?;
        assert_eq!(
            wait4(pid, 0, None)?,
            Some((pid, Change::Stopped(Stop::Exit)))
        );
        let stop = poll_stop(pid).map_err(|error| error.raw_os_error());
        resume(pid, 0).map(|()| reap(pid))?;
        assert_eq!(stop, Err(Some(libc::ESRCH)));
        Ok(())
    }

    #[test]
    #[allow(clippy::zombie_processes, reason = "reaped as a tracee")]
    fn the_wait_for_a_killed_thread_ends_and_leaves_its_end() -> io::Result<()> {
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

        for tid in [leader, other] {
            let error = await_stop(tid).expect_err("no stop");
            assert_eq!(error.raw_os_error(), Some(libc::ESRCH));
        }
        for tid in [other, leader] {
            assert_eq!(
                wait4(tid, 0, None)?,
                Some((tid, Change::Ended(libc::SIGKILL)))
            );
        }
        Ok(())
    }
}
