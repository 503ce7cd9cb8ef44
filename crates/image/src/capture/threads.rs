//! Captures the state of stopped threads, and of their process, by calls that they make.

use sys::proc_text::set_field;
use sys::ptrace::{self, Registers};
use sys::vm;
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::inject::{Injector, Loan, ask_thread};
use crate::interrupted_calls;
use crate::interrupted_calls::from_its_arguments;
use crate::process_state::registers::to_words;
use crate::process_state::{cpu_time, extended_registers, rlimits};
use crate::schema::{
    CpuTimers, Image, Lock, MemorySettings, PendingSignal, SignalAction, Thread, ThreadSettings,
    Unfinished,
};

/// A stopped thread: its id on this node, and at home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoppedThread {
    /// Id on this node.
    pub tid: i32,
    /// Id at home.
    pub at_home: i32,
    /// The interrupted wait.
    pub unfinished: Option<Unfinished>,
}

/// Captures the state of all threads and the pending signals.
pub(crate) fn capture_threads(
    image: &mut Image,
    pid: i32,
    threads: &[StoppedThread],
    loan: Loan,
    status: &str,
) -> Result<(), ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    for thread in threads {
        let mut injector = Injector::begin(thread.tid, loan)
            .map_err(ImageError::step("take over a thread", thread.tid))?;
        let mut captured = capture_thread(thread, &mut injector);
        if thread.tid == pid && captured.is_ok() {
            let process = capture_process(image, status, &mut injector);
            captured = process.and(captured);
        }
        let captured = captured.map_err(ImageError::step("capture a thread", thread.tid));
        injector.end_keeping_signals(pid)?;
        image.threads.push(captured?);
        let own =
            ptrace::pending_signals(thread.tid, false).map_err(step("read the pending signals"))?;
        let tid = thread.at_home;
        let own = own.into_iter().map(|info| PendingSignal { tid, info });
        image.pending.extend(own);
    }
    add_signals_of_all(image, pid, loan)
}

/// Captures the signals pending for the whole process, with timers and limits of CPU time at the
/// same moment. A timer can expire while the threads are asked. It must then count as a pending
/// signal or as remaining time, never as both.
fn add_signals_of_all(image: &mut Image, pid: i32, loan: Loan) -> Result<(), ImageError> {
    /// An interval timer shorter than one try expires every time.
    const TRIES: u32 = 16;
    let step = |doing| ImageError::step(doing, pid);
    for last in (0..TRIES).rev() {
        let all = ptrace::pending_signals(pid, true).map_err(step("read the pending signals"))?;
        let limits = rlimits::of(pid).map_err(step("read the limits"))?;
        let timers = match image.cpu_timers.are_armed() {
            true => ask_thread(pid, pid, loan, "ask for timers", CpuTimers::ask)?,
            false => image.cpu_timers,
        };
        let is_same = limits == image.limits && !timers.have_run_out_since(&image.cpu_timers);
        (image.limits, image.cpu_timers) = (limits, timers);
        if is_same || last == 0 {
            let all = all.into_iter().map(|info| PendingSignal { tid: 0, info });
            image.pending.extend(all);
            break;
        }
    }
    Ok(())
}

/// Captures one thread: by its own calls, and from outside.
fn capture_thread(thread: &StoppedThread, injector: &mut Injector) -> std::io::Result<Thread> {
    const SS_ONSTACK: u64 = 1;
    const PR_GET_TID_ADDRESS: u64 = 40;
    let tid = thread.tid;
    let [clear_tid] = injector.words(libc::SYS_prctl, &[PR_GET_TID_ADDRESS], 1)?;
    let [stack, flags, bytes] = injector.words(libc::SYS_sigaltstack, &[0], 1)?;
    let mut regs = *injector.registers();
    // The restart block stays in this kernel, so the call is made again from its arguments.
    from_its_arguments(&mut regs);
    let rseq = match ptrace::rseq(tid) {
        Ok(rseq) => (rseq.address, rseq.bytes, rseq.signature),
        Err(_) => find_rseq(injector)?,
    };
    if rseq.0 != 0 {
        leave_critical_section(tid, rseq.0, &mut regs)?;
    }
    Ok(Thread {
        tid: thread.at_home,
        registers: to_words(&regs),
        xstate: extended_registers::of(tid)?,
        mask: injector.mask(),
        altstack: [stack, flags & 0xffff_ffff & !SS_ONSTACK, bytes],
        rseq,
        robust_list: ptrace::robust_list(tid)?,
        clear_tid,
        spent: cpu_time::ask(injector, libc::RUSAGE_THREAD)?,
        settings: ThreadSettings::ask(injector)?,
        unfinished: thread
            .unfinished
            .filter(|unfinished| interrupted_calls::is_about_to_call(&regs, unfinished.nr)),
    })
}

/// Finds what a thread has registered by rseq(2), which ptrace(2) cannot read before Linux 5.13. If that stayed registered, the
/// kernel would kill the deputy when its memory is dropped.
fn find_rseq(thread: &mut Injector) -> std::io::Result<(u64, u32, u32)> {
    const BYTES: u32 = 32;
    const SIGNATURE: u32 = 0x5305_3053;
    /// The offset from the thread pointer in glibc 2.35 to 2.40, and how far from it others are searched.
    const USUAL: i64 = 0x920;
    const NEAR: i64 = 4096;
    let base = thread.registers().fs_base & !u64::from(BYTES - 1);
    let mut register = |at| thread.call(libc::SYS_rseq, &[at, BYTES.into(), 0, SIGNATURE.into()]);
    // EINVAL: another address is registered. EBUSY: this very one is.
    if register(sys::seccomp::NOWHERE)? != -i64::from(libc::EINVAL) {
        return Ok((0, 0, 0));
    }
    for offset in [USUAL]
        .into_iter()
        .chain((-NEAR..NEAR).step_by(BYTES as usize))
    {
        let at = base.wrapping_add_signed(offset);
        if register(at)? == -i64::from(libc::EBUSY) {
            return Ok((at, BYTES, SIGNATURE));
        }
    }
    Err(std::io::Error::other(
        "it has restartable sequences of its own, which need Linux 5.13",
    ))
}

/// A thread that migrates within a restartable sequence must continue at its abort handler,
/// rseq(2).
fn leave_critical_section(tid: i32, rseq: u64, regs: &mut Registers) -> std::io::Result<()> {
    let word = |at: u64| {
        let mut word = 0u64;
        vm::read_exact(tid, at, word.as_mut_bytes()).map(|()| word)
    };
    let descriptor = word(rseq.wrapping_add(8))?;
    if descriptor == 0 {
        return Ok(());
    }
    let [start, length, abort] = [8, 16, 24].map(|offset| word(descriptor.wrapping_add(offset)));
    if regs.rip.wrapping_sub(start?) < length? {
        regs.rip = abort?;
    }
    vm::write(tid, rseq + 8, &[0; 8]).map(drop)
}

/// Captures the state that all threads share, by calls of the leader.
fn capture_process(image: &mut Image, status: &str, leader: &mut Injector) -> std::io::Result<()> {
    image.mm.brk = leader.call(libc::SYS_brk, &[0])? as u64;
    image.spent = cpu_time::ask(leader, libc::RUSAGE_SELF)?;
    image.settings = MemorySettings::ask(leader)?;
    image.new_memory = Lock::of_new_memory(leader, status)?;
    image.cpu_timers = CpuTimers::ask(leader)?;
    let set = |name| set_field(status, name).unwrap_or(0);
    // SIGCHLD has flags that apply even without a handler.
    let other = set("SigIgn:") | set("SigCgt:") | 1 << (libc::SIGCHLD - 1);
    for signal in (1..=64).filter(|signal| other >> (signal - 1) & 1 == 1) {
        let action = leader.words(libc::SYS_rt_sigaction, &[signal as u64, 0, 0, 8], 2)?;
        image.actions.push(SignalAction { signal, action });
    }
    Ok(())
}
