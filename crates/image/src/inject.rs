//! System calls that a stopped thread makes for the tracer, one at a time.
//!
//! They read state that only the thread itself can read, and map the first window. Larger numbers
//! of calls go through the stub (`batches`). The thread executes a `syscall` instruction of its
//! own code by a single step, so the code stays unchanged.

pub(crate) mod answers;
pub(crate) mod batches;

use std::io;

use reasons::Reason;
use sys::confinement;
use sys::invocation::Invocation;
use sys::ptrace::{self, Registers, SignalFields, Stop};
use sys::seccomp::{Listener, NOWHERE};
use sys::vm;
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::capture::maps::Line;
use crate::process_state::resend_signals::resend;

/// All but SIGTRAP, which ends a step. SIGKILL and SIGSTOP cannot be blocked.
pub(crate) const ALL_SIGNALS_BUT_TRAP: u64 = !(1 << (libc::SIGTRAP - 1));
/// Bytes of the process's memory that are used and restored.
pub(crate) const SCRATCH_BYTES: usize = 256;
/// Most bytes of one mapping that are searched for an instruction.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// Parts of a process that an injected call uses: an instruction, and memory for results.
#[derive(Debug, Clone, Copy)]
pub struct Loan {
    /// Address of a `syscall` instruction.
    pub instruction: u64,
    /// Address of `SCRATCH_BYTES` that may be written, aligned to a page.
    pub scratch: u64,
    /// Whether calls are to come from [`NOWHERE`], which filters of a guest let pass.
    pub from_nowhere: bool,
}

impl Loan {
    /// Finds an instruction and memory in process `pid`, whose mappings are `lines`.
    ///
    /// # Errors
    /// [`ImageError::Stays`] if the process has no such instruction or memory.
    pub fn of(pid: i32, lines: &[Line]) -> Result<Loan, ImageError> {
        let stays = |reason| ImageError::Stays { pid, reason };
        let executable = |line: &&Line| line.prot & libc::PROT_EXEC != 0;
        let vdso = lines.iter().filter(|line| line.name == "[vdso]");
        let others = lines.iter().filter(|line| line.name != "[vdso]");
        let instruction = vdso
            .chain(others)
            .filter(executable)
            .find_map(|line| syscall_instruction(pid, line.start, line.end));
        let writable = libc::PROT_READ | libc::PROT_WRITE;
        let own = |line: &&Line| line.prot & writable == writable && !line.shared;
        let scratch = lines
            .iter()
            .filter(own)
            .filter(|line| line.inode == 0 && !line.name.starts_with("[v"))
            .map(|line| line.start)
            .next();
        Ok(Loan {
            instruction: instruction.ok_or_else(|| stays(Reason::NoSyscallInstruction))?,
            scratch: scratch.ok_or_else(|| stays(Reason::NoWritableMemory))?,
            from_nowhere: has_own_filters(pid),
        })
    }
}

/// Whether process `pid` has more filters than the one of Homenode, and those that everybody has here.
fn has_own_filters(pid: i32) -> bool {
    let status = sys::proc_text::status(pid);
    confinement::filters_in(&status).is_some_and(|count| count > 1 + confinement::filters())
}

/// Address of a `syscall` instruction between two addresses of process `pid`.
pub(crate) fn syscall_instruction(pid: i32, start: u64, end: u64) -> Option<u64> {
    let bytes = ((end - start) as usize).min(SEARCHED_BYTES_MAX);
    let mut text = vec![0; bytes];
    let read = vm::read(pid, start, &mut text).ok()?;
    let at = text[..read]
        .windows(2)
        .position(|pair| pair == [0x0f, 0x05])?;
    Some(start + at as u64)
}

/// Whether a process has sent the signal at which thread `tid` is stopped. The SIGTRAP of a step comes from the kernel.
pub(crate) fn is_sent(tid: i32) -> io::Result<bool> {
    Ok(ptrace::signal_info(tid)?.code() <= libc::SI_USER)
}

/// Has the main thread of the stopped process `pid` make the calls of `ask`, and leaves it as it was.
///
/// # Errors
/// The process has ended, or `ask` fails.
pub fn ask_main_thread<T>(
    pid: i32,
    doing: &'static str,
    ask: impl FnOnce(&mut Injector) -> io::Result<T>,
) -> Result<T, ImageError> {
    let lines = crate::capture::maps::read(pid);
    let lines = lines.map_err(ImageError::step("read the mappings", pid))?;
    ask_thread(pid, pid, Loan::of(pid, &lines)?, doing, ask)
}

/// Has process `pid`, which is stopped at its execve, execute `file` instead. It stops there again, and then has no
/// more of its program. After an error it is as it was.
///
/// # Errors
/// The process has ended, or the kernel refuses the call.
pub fn execute(pid: i32, file: &[u8], call: &Invocation) -> Result<(), ImageError> {
    let step = || ImageError::step("execute mosexec", pid);
    let lines = crate::capture::maps::read(pid).map_err(step())?;
    let arguments = sys::invocation::lay_out(pid, file, call).map_err(step())?;
    let mut injector = Injector::begin(pid, Loan::of(pid, &lines)?).map_err(step())?;
    let result = injector.call(libc::SYS_execve, &arguments);
    injector.end_keeping_signals(pid)?;
    match result.map_err(step())? {
        0 => Ok(()),
        errno => Err(step()(io::Error::from_raw_os_error(-errno as i32))),
    }
}

/// The same as [`ask_main_thread`] for thread `tid`.
pub(crate) fn ask_thread<T>(
    pid: i32,
    tid: i32,
    loan: Loan,
    doing: &'static str,
    ask: impl FnOnce(&mut Injector) -> io::Result<T>,
) -> Result<T, ImageError> {
    let mut injector =
        Injector::begin(tid, loan).map_err(ImageError::step("take over a thread", tid))?;
    let asked = ask(&mut injector).map_err(ImageError::step(doing, tid));
    injector.end_keeping_signals(pid)?;
    asked
}

/// Lets thread `tid` make the call before which a filter has stopped it; the call must neither wait nor fork. Returns
/// its registers at the end of the call, where it is stopped.
///
/// # Errors
/// The thread has ended.
pub fn finish_call(tid: i32) -> io::Result<Registers> {
    ptrace::resume_to_call_end(tid, 0)?;
    ptrace::await_stop(tid)?;
    ptrace::registers(tid)
}

/// Waits until a filter stops running thread `tid` before a call. Returns the signals that it would have received meanwhile.
///
/// # Errors
/// The thread has ended.
fn await_filter(tid: i32) -> io::Result<Vec<i32>> {
    let mut taken = Vec::new();
    loop {
        match ptrace::await_stop(tid)? {
            Stop::Seccomp => return Ok(taken),
            Stop::Signal(signal) => taken.push(signal),
            _ => {}
        }
        ptrace::resume(tid, 0)?;
    }
}

/// As [`finish_call`], but the call comes from [`NOWHERE`], and nothing interrupts it.
///
/// # Errors
/// The thread has ended.
pub fn finish_from_nowhere(tid: i32) -> io::Result<Registers> {
    let (own, mask) = (ptrace::registers(tid)?, ptrace::signal_mask(tid)?);
    ptrace::set_signal_mask(tid, u64::MAX)?;
    let mut taken = Vec::new();
    loop {
        ptrace::set_registers(
            tid,
            &Registers {
                rip: NOWHERE,
                ..own
            },
        )?;
        let rax = finish_call(tid)?.rax;
        if rax as i64 != sys::errno::ERESTARTSYS {
            ptrace::set_signal_mask(tid, mask)?;
            resend(tid, &taken)?;
            return Ok(Registers { rax, ..own });
        }
        // SIGSTOP or an interruption was pending.
        ptrace::set_registers(
            tid,
            &Registers {
                rip: own.rip - 2,
                rax: own.orig_rax,
                orig_rax: u64::MAX,
                ..own
            },
        )?;
        ptrace::resume(tid, 0)?;
        taken.extend(await_filter(tid)?);
    }
}

/// A stopped thread that makes calls for the tracer. [`Injector::end`] restores its state.
#[must_use = "the thread keeps changed registers until `end`"]
pub struct Injector {
    tid: i32,
    loan: Loan,
    saved: Registers,
    mask: u64,
    /// Former contents of the scratch memory, if it is in use. Other threads may run, so it must
    /// not be written without need.
    scratch: Option<[u8; SCRATCH_BYTES]>,
    /// Signals that cannot be blocked: SIGSTOP, and a SIGTRAP that a process has sent.
    taken: Vec<i32>,
}

impl Injector {
    /// Takes over stopped thread `tid` and blocks its signals.
    pub fn begin(tid: i32, loan: Loan) -> io::Result<Injector> {
        let saved = ptrace::registers(tid)?;
        let mask = ptrace::signal_mask(tid)?;
        ptrace::set_signal_mask(tid, ALL_SIGNALS_BUT_TRAP)?;
        Ok(Injector {
            tid,
            loan,
            saved,
            mask,
            scratch: None,
            taken: Vec::new(),
        })
    }

    /// Makes one call. Returns its result, or -errno.
    ///
    /// # Errors
    /// The thread has ended, or cannot be traced any more.
    pub fn call(&mut self, nr: i64, args: &[u64]) -> io::Result<i64> {
        self.call_notified(nr, args, None)
    }

    /// As [`Injector::call`]. `listener`: the call is notified to it, and is let pass.
    pub(crate) fn call_notified(
        &mut self,
        nr: i64,
        args: &[u64],
        mut listener: Option<&Listener>,
    ) -> io::Result<i64> {
        let mut six = [0; 6];
        six[..args.len()].copy_from_slice(args);
        let mut regs = self.saved;
        regs.rip = self.loan.instruction;
        regs.rax = nr as u64;
        regs.orig_rax = u64::MAX;
        [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9] = six;
        ptrace::set_registers(self.tid, &regs)?;
        let mut behind = self.loan.instruction + 2;
        if self.loan.from_nowhere {
            let mut regs = loop {
                ptrace::resume_to_call_end(self.tid, 0)?;
                self.await_stop()?;
                let entered = ptrace::registers(self.tid)?;
                if entered.rip == behind {
                    break entered;
                }
                // The thread was stopped in an earlier call, whose result has now replaced the number.
                ptrace::set_registers(self.tid, &regs)?;
            };
            regs.rip = NOWHERE;
            ptrace::set_registers(self.tid, &regs)?;
            behind = NOWHERE;
        }
        loop {
            ptrace::step(self.tid)?;
            if let Some(listener) = listener.take().filter(|of| !of.is_traced) {
                listener.proceed(listener.receive()?.id)?;
            }
            recorder::event!("inject {} call {nr}", self.tid);
            let stop = self.await_stop()?;
            let after = ptrace::registers(self.tid)?;
            if stop == Stop::Exec {
                self.saved = after;
                return Ok(0);
            } else if stop != Stop::Seccomp && after.rip == behind {
                return Ok(after.rax as i64);
            }
            if after.rip == self.loan.instruction {
                // As above.
                ptrace::set_registers(self.tid, &regs)?;
            }
        }
    }

    /// Sets whether calls come from [`NOWHERE`], see [`Loan::from_nowhere`].
    pub(crate) fn call_from_nowhere(&mut self, yes: bool) {
        self.loan.from_nowhere = yes;
    }

    /// Waits until the thread stops.
    fn await_stop(&mut self) -> io::Result<Stop> {
        let stop = ptrace::await_stop(self.tid)?;
        if let Stop::Signal(signal) = stop
            && (signal != libc::SIGTRAP || is_sent(self.tid)?)
        {
            self.taken.push(signal);
        }
        Ok(stop)
    }

    /// Makes a call that writes `N` words to the scratch memory; argument `at` is replaced by its
    /// address.
    pub fn words<const N: usize>(
        &mut self,
        nr: i64,
        args: &[u64],
        at: usize,
    ) -> io::Result<[u64; N]> {
        const { assert!(N * 8 <= SCRATCH_BYTES) };
        let mut words = [0u64; N];
        self.bytes(nr, args, at, None, words.as_mut_bytes())?;
        Ok(words)
    }

    /// As [`Injector::words`] for bytes, which fill `into`. The call writes them to the scratch
    /// memory, or to `room`.
    pub(crate) fn bytes(
        &mut self,
        nr: i64,
        args: &[u64],
        at: usize,
        room: Option<u64>,
        into: &mut [u8],
    ) -> io::Result<()> {
        let mut six = [0; 6];
        six[..args.len()].copy_from_slice(args);
        six[at] = match room {
            Some(room) => room,
            None => self.scratch()?,
        };
        let result = self.call(nr, &six)?;
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result as i32));
        }
        vm::read_exact(self.tid, six[at], into)
    }

    /// Maps memory for results; `None`: the process has reached a limit.
    pub(crate) fn lend(&mut self, bytes: u64) -> io::Result<Option<u64>> {
        let prot = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let mapped = self.call(libc::SYS_mmap, &[0, bytes, prot, flags, u64::MAX, 0])?;
        Ok(u64::try_from(mapped).ok())
    }

    /// Unmaps memory of [`Injector::lend`].
    pub(crate) fn take_back(&mut self, room: u64, bytes: u64) -> io::Result<()> {
        self.call(libc::SYS_munmap, &[room, bytes, sys::stub::OWN_CALL])
            .map(drop)
    }

    /// Puts `bytes`, at most `SCRATCH_BYTES`, into the scratch memory.
    pub fn put(&mut self, bytes: &[u8]) -> io::Result<u64> {
        if bytes.len() > SCRATCH_BYTES {
            return Err(io::Error::from_raw_os_error(libc::E2BIG));
        }
        let at = self.scratch()?;
        vm::write(self.tid, at, bytes)?;
        Ok(at)
    }

    /// Address of the scratch memory, whose contents are restored at the end.
    fn scratch(&mut self) -> io::Result<u64> {
        let at = self.loan.scratch;
        if self.scratch.is_none() {
            let mut before = [0; SCRATCH_BYTES];
            vm::read_exact(self.tid, at, &mut before)?;
            self.scratch = Some(before);
        }
        Ok(at)
    }

    /// Id of the thread.
    pub(crate) fn tid(&self) -> i32 {
        self.tid
    }

    /// Registers as they were when the thread was taken over.
    pub fn registers(&self) -> &Registers {
        &self.saved
    }

    /// Signal mask before the thread was taken over.
    pub fn mask(&self) -> u64 {
        self.mask
    }

    /// Restores the thread. Returns the signals that arrived although they were blocked, to be sent
    /// again.
    pub fn end(self) -> io::Result<Vec<i32>> {
        if let Some(before) = &self.scratch {
            vm::write(self.tid, self.loan.scratch, before)?;
        }
        ptrace::set_registers(self.tid, &self.saved)?;
        ptrace::set_signal_mask(self.tid, self.mask)?;
        Ok(self.taken)
    }

    /// As [`Injector::end`] for a thread of process `pid`; sends those signals again.
    ///
    /// # Errors
    /// The thread has ended.
    pub(crate) fn end_keeping_signals(self, pid: i32) -> Result<(), ImageError> {
        let tid = self.tid;
        let taken = self
            .end()
            .map_err(ImageError::step("release a thread", tid))?;
        // SIGSTOP stops all threads, whichever one receives it.
        resend(pid, &taken).map_err(ImageError::step("send a signal again", tid))
    }
}
