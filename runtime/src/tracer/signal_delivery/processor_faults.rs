//! Answers the CPUID of guests, and undoes what its fault has done to SIGSEGV.
//!
//! If a thread faults while it blocks or ignores SIGSEGV, the kernel resets the disposition and unblocks the signal before
//! the tracer hears of it.

use image::capture::maps;
use image::process_state::{fatal_signals, processor_faults, register_room};
use sys::ptrace::{self, Registers};
use sys::vm;
use zerocopy::IntoBytes;

use crate::guest::Thread;
use crate::host_tid::HostTid;
use crate::signals::{Disposition, bit};
use crate::tracer::injection::inject;
use crate::tracer::{Result, Tracer};

/// The leaves about caches, for Intel and AMD. glibc asks for them when it has stored its room for registers.
const CACHES: [u32; 5] = [2, 4, 0x8000_0005, 0x8000_0006, 0x8000_001d];
/// A program that blocks these is taken to block SIGSEGV too.
const OTHER_FAULTS: u64 = bit(libc::SIGBUS) | bit(libc::SIGILL) | bit(libc::SIGFPE);
/// Bytes below the stack pointer that a function may use, by the ABI.
const RED_ZONE: u64 = 128;

impl Tracer {
    /// Thread `outer` is about to receive SIGSEGV. Returns whether its fault was Homenode's, and is mended.
    pub(super) fn mend_fault(&mut self, outer: HostTid) -> Result<bool> {
        let Some(thread) = self.thread(outer) else {
            return Ok(false);
        };
        let processor = &self.supervisor.processor;
        let answer = |regs: &Registers| {
            // The C library asks before it sets the thread pointer.
            let (leaf, ecx, is_libc) = (regs.rax as u32, regs.rcx as u32, regs.fs_base == 0);
            if is_libc
                && CACHES.contains(&leaf)
                && let Some(body) = self.bodies.get_mut(&thread.process.pid)
                && !std::mem::replace(&mut body.has_register_room, true)
            {
                // It gets answers of two processors, so its sum is not relied on. An error: the thread has ended.
                let lines = maps::read(outer.raw()).unwrap_or_default();
                let _ = register_room::enlarge_stored(outer.raw(), std::iter::empty(), &lines);
            }
            processor.answer(outer, (leaf, ecx), is_libc)
        };
        let is_mended = processor_faults::mend(outer.raw(), processor.faults(), answer)?;
        if is_mended {
            restore_signal(&thread)?;
        }
        Ok(is_mended)
    }
}

/// Gives SIGSEGV the disposition that it had before the fault of `thread`, and blocks it again if it was.
fn restore_signal(thread: &Thread) -> Result<()> {
    let (tid, signals) = (thread.outer.raw(), &thread.process.signals);
    let (handler, mask) = (signals.fault_handler(), ptrace::signal_mask(tid)?);
    let disposition = Disposition::of(handler);
    let is_reset =
        disposition != Disposition::Default && fatal_signals::is_unhandled(tid, libc::SIGSEGV);
    let blocks_others = mask & OTHER_FAULTS == OTHER_FAULTS;
    let was_blocked = match disposition {
        // The faults of several threads may have caused one reset.
        Disposition::Handled
            if blocks_others
                && thread.process.has_threads()
                && signals.has_blocked_faults_under(mask) =>
        {
            true
        }
        Disposition::Handled => is_reset,
        // Without a handler the kernel leaves no trace of it.
        _ => blocks_others || signals.has_blocked_faults_under(mask),
    };
    if is_reset {
        set_handler(thread.outer, handler)?;
    }
    if was_blocked {
        if blocks_others {
            signals.note_blocked_faults(mask);
        }
        ptrace::set_signal_mask(tid, mask | bit(libc::SIGSEGV))?;
    }
    Ok(())
}

/// Sets the handler of SIGSEGV. Its flags and mask have outlasted the reset.
fn set_handler(outer: HostTid, handler: u64) -> Result<()> {
    inject(outer, true, |injector| {
        // On the thread's own stack, because others are running.
        let mut former = [0u64; 4];
        let (tid, signal) = (outer.raw(), libc::SIGSEGV as u64);
        let at = injector
            .registers()
            .rsp
            .wrapping_sub(RED_ZONE + size_of_val(&former) as u64);
        // If the stack does not reach so far yet, the first call grows it.
        let is_mapped = vm::read_exact(tid, at, former.as_mut_bytes()).is_ok();
        injector.call(libc::SYS_rt_sigaction, &[signal, 0, at, 8])?;
        vm::write(tid, at, handler.as_bytes())?;
        injector.call(libc::SYS_rt_sigaction, &[signal, at, 0, 8])?;
        if is_mapped {
            vm::write(tid, at, former.as_bytes())?;
        }
        Ok(())
    })
}
