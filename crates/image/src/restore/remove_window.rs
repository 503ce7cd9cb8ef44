//! The last step of a restoration: threads leave the stub, and its window is unmapped from outside.

use std::io;

use sys::ptrace::{self, Stop};

use super::at_home::HELD_SIGNALS;
use crate::ImageError;
use crate::inject::syscall_instruction;
use crate::schema::{Backing, Image};

/// Interrupts thread `tid` and waits until it has stopped.
pub fn stop(tid: i32, stops: &mut Vec<i32>) -> Result<(), ImageError> {
    stop_until(tid, |stop| stands(tid, stop, stops))
}

/// As [`stop`], and has the thread block [`HELD_SIGNALS`]. One that it was about to receive is pending again, with its
/// details: the kernel requeues a signal that has been blocked at its stop.
pub fn stop_and_hold(tid: i32, stops: &mut Vec<i32>) -> Result<(), ImageError> {
    let step = |doing| ImageError::step(doing, tid);
    let hold = || ptrace::set_signal_mask(tid, HELD_SIGNALS).map_err(step("block the signals"));
    let can_wait = |signal| {
        ![libc::SIGSTOP, libc::SIGTRAP].contains(&signal) && HELD_SIGNALS >> (signal - 1) & 1 == 1
    };
    stop_until(tid, |stop| match stop {
        Stop::Signal(signal @ 1..=64) if can_wait(signal) => {
            hold()?;
            ptrace::resume(tid, signal).map_err(step("keep a signal"))?;
            Ok(false)
        }
        other => stands(tid, other, stops),
    })?;
    hold()
}

fn stop_until(
    tid: i32,
    mut is_stopped: impl FnMut(Stop) -> Result<bool, ImageError>,
) -> Result<(), ImageError> {
    let step = |doing| ImageError::step(doing, tid);
    loop {
        // Do not interrupt a stopped thread: it would stop again as soon as it is resumed.
        let stop = match ptrace::poll_stop(tid) {
            Ok(None) => ptrace::interrupt(tid).and_then(|()| ptrace::await_stop(tid)),
            Ok(Some(stop)) => Ok(stop),
            Err(error) => Err(error),
        };
        if is_stopped(stop.map_err(step("stop a thread"))?)? {
            return Ok(());
        }
    }
}

/// Whether a thread has made the stop that was requested. If not, resumes it, and adds a signal
/// that it was about to receive to `stops`.
pub(crate) fn stands(tid: i32, stop: Stop, stops: &mut Vec<i32>) -> Result<bool, ImageError> {
    match stop {
        Stop::Trap(signal) => {
            if signal != libc::SIGTRAP {
                stops.push(signal);
            }
            return Ok(true);
        }
        Stop::Signal(signal) => stops.push(signal),
        _ => {}
    }
    ptrace::resume(tid, 0).map_err(ImageError::step("stop a thread", tid))?;
    Ok(false)
}

/// Finds a `syscall` instruction in the image, in the vDSO if it has one.
pub(crate) fn borrowed_instruction(pid: i32, image: &Image) -> Option<u64> {
    let vdso = image.mappings.iter().filter(|m| m.backing == Backing::Vdso);
    let others = image
        .mappings
        .iter()
        .filter(|m| m.backing != Backing::Vdso && m.prot & libc::PROT_EXEC != 0);
    vdso.chain(others)
        .find_map(|m| syscall_instruction(pid, m.start, m.end))
}

/// Makes a stopped thread unmap a range, by the `syscall` instruction at `at`. Signals that it was
/// about to receive are added to `stops`, to be sent again.
pub(crate) fn unmap_from_outside(
    tid: i32,
    at: u64,
    start: u64,
    bytes: u64,
    stops: &mut Vec<i32>,
) -> Result<(), ImageError> {
    let step = |source| ImageError::step("remove the window", tid)(source);
    let mut regs = ptrace::registers(tid).map_err(step)?;
    regs.rip = at;
    regs.rax = libc::SYS_munmap as u64;
    regs.orig_rax = u64::MAX;
    regs.rdi = start;
    regs.rsi = bytes;
    regs.rdx = sys::stub::OWN_CALL;
    ptrace::set_registers(tid, &regs).map_err(step)?;
    // Resume to the start of the call. A single step would end by a SIGTRAP; if the program blocks
    // SIGTRAP, that would reset its disposition.
    loop {
        ptrace::resume_to_call_end(tid, 0).map_err(step)?;
        match ptrace::await_stop(tid).map_err(step)? {
            Stop::Signal(libc::SIGTRAP) => break,
            Stop::Signal(signal) => stops.push(signal),
            _ => {}
        }
    }
    // The call is not interruptible, so the thread stops behind it. Only from a stop of this kind
    // can a thread repeat the call in its registers.
    ptrace::interrupt(tid).map_err(step)?;
    ptrace::resume(tid, 0).map_err(step)?;
    while !stands(tid, ptrace::await_stop(tid).map_err(step)?, stops)? {}
    let after = ptrace::registers(tid).map_err(step)?;
    if after.rip == at + 2 && after.rax == 0 {
        return Ok(());
    }
    Err(step(io::Error::other(format!(
        "result {}",
        after.rax as i64
    ))))
}
