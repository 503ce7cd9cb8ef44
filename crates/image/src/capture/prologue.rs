//! The prologue of a program: all that it does before its first system call with an effect outside its own memory.
//!
//! There the C library asks the processor what it can do (CPUID), and it chooses functions and libraries by that answer
//! from then on. So a program whose prologue has run at home can return from a host with a better processor. Nobody can
//! tell that a prologue has run, and it writes only a few pages: the program is captured as if it had just been executed.

use std::io;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use sys::ptrace::{self, Registers, SignalFields, Stop};

use crate::ImageError;
use crate::capture::maps;
use crate::inject::finish_call;
use crate::process_state::resend_signals::resend;
use crate::process_state::{register_room, vdso};

/// CPU time after which a prologue is cut short. Only a program without a C library computes before its first call. Old
/// releases of glibc take some milliseconds in a virtual machine, where each CPUID is emulated.
const CPU_TIME_MAX: Duration = Duration::from_millis(50);
/// Interval at which a running prologue is checked.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Length of an instruction that makes a system call.
const SYSCALL_BYTES: u64 = 2;

/// Where the prologue of a program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prologue {
    /// On this node, before the capture.
    Here,
    /// Where the image is restored.
    There,
}

/// Runs the prologue of process `pid`, which is stopped at its execve, and leaves it stopped outside any call. Returns the
/// end of its heap, if it has used brk(2).
pub(super) fn run(pid: i32) -> Result<Option<u64>, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    let heap_end = run_without_signals(pid).map_err(step("run the prologue"))?;
    let lines = maps::read(pid).map_err(step("read the mappings"))?;
    if vdso::leave(pid, pid, &lines)?.is_inside {
        let reason = reasons::Reason::InVdso(pid);
        return Err(ImageError::Stays { pid, reason });
    }
    register_room::enlarge(pid, [pid].into_iter(), &lines)?;
    Ok(heap_end)
}

fn run_without_signals(pid: i32) -> io::Result<Option<u64>> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid))?;
    let limit = Duration::from(clock.now()?) + CPU_TIME_MAX;
    let has_time = || clock.now().is_ok_and(|used| Duration::from(used) < limit);
    let mut mask = ptrace::signal_mask(pid)?;
    ptrace::set_signal_mask(pid, u64::MAX)?;
    // The execve itself.
    finish_call(pid)?;
    let (mut heap_end, mut taken) = (None, Vec::new());
    while has_time() {
        match run_to_stop(pid, has_time)? {
            // `si_code` tells a stop before a call from a signal, ptrace(2).
            Stop::Signal(libc::SIGTRAP) if ptrace::signal_info(pid)?.code() == libc::SIGTRAP => {
                let call = ptrace::registers(pid)?;
                if !only_allocates(&call) {
                    put_before(pid, call)?;
                    break;
                }
                let result = finish_call(pid)?.rax;
                if call.orig_rax == libc::SYS_brk as u64 {
                    heap_end = Some(result);
                }
            }
            // A trap is reported behind its instruction, and no mask holds it back.
            Stop::Signal(libc::SIGTRAP) => {
                mask &= !(1 << (libc::SIGTRAP - 1));
                taken.push(libc::SIGTRAP);
                break;
            }
            Stop::Signal(libc::SIGSTOP) => taken.push(libc::SIGSTOP),
            // A fault, which occurs again when the program resumes.
            Stop::Signal(_) => break,
            _ => {}
        }
    }
    ptrace::set_signal_mask(pid, mask)?;
    resend(pid, &taken)?;
    match taken.contains(&libc::SIGTRAP) {
        // The process dies of that here. Injected calls would mistake the signal for their own.
        true => Err(io::Error::other("it has hit a breakpoint")),
        false => Ok(heap_end),
    }
}

/// Resumes process `pid` and returns its next stop: before a call at the latest, or when its time is up.
fn run_to_stop(pid: i32, has_time: impl Fn() -> bool) -> io::Result<Stop> {
    ptrace::resume_to_call_end(pid, 0)?;
    while has_time() {
        if let Some(stop) = ptrace::poll_stop(pid)? {
            return Ok(stop);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    ptrace::interrupt(pid)?;
    ptrace::await_stop(pid)
}

/// Whether a call does nothing but allocate plain memory.
fn only_allocates(call: &Registers) -> bool {
    const PLAIN: u64 = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
    is_64_bit(call)
        && match call.orig_rax as i64 {
            libc::SYS_brk => true,
            libc::SYS_mmap => call.r10 == PLAIN,
            _ => false,
        }
}

/// Whether a call is made by `syscall`, which leaves its return address in rcx. With `int 0x80` the numbers mean other calls.
fn is_64_bit(call: &Registers) -> bool {
    call.rcx == call.rip
}

/// Postpones the `call` that process `pid` is about to make until it resumes.
fn put_before(pid: i32, call: Registers) -> io::Result<()> {
    const GETPID_32_BIT: u64 = 20;
    // A harmless call instead of none: seccomp filters would see the number -1, and may punish that.
    let orig_rax = match is_64_bit(&call) {
        true => libc::SYS_getpid as u64,
        false => GETPID_32_BIT,
    };
    ptrace::set_registers(pid, &Registers { orig_rax, ..call })?;
    finish_call(pid)?;
    let before = Registers {
        rip: call.rip - SYSCALL_BYTES,
        rax: call.orig_rax,
        orig_rax: u64::MAX,
        ..call
    };
    ptrace::set_registers(pid, &before)
}
