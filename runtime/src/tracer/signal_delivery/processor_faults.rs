//! Answers the CPUID of guests, and undoes what its fault has done to SIGSEGV.
//!
//! If a thread faults while it blocks or ignores SIGSEGV, the kernel resets the disposition and unblocks the signal before
//! the tracer hears of it. A fault of another thread that the program handles would be fatal meanwhile. So that is
//! repeated, and a process in which it can happen migrates home.

use std::sync::Arc;

use image::capture::maps;
use image::process_state::{fatal_signals, processor_faults, register_room};
use reasons::{HomeCall, Reason};
use sys::ptrace::{self, Registers, SignalFields};
use sys::vm;
use zerocopy::IntoBytes;

use crate::guest::Thread;
use crate::host_tid::HostTid;
use crate::signals::{Disposition, bit, sets};
use crate::tracer::injection::inject;
use crate::tracer::resume::Resume;
use crate::tracer::to_home::requests::Waiter;
use crate::tracer::{Result, Tracer};

/// The leaves about caches, for Intel and AMD. glibc asks for them when it has stored its room for registers.
const CACHES: [u32; 5] = [2, 4, 0x8000_0005, 0x8000_0006, 0x8000_001d];
/// A program that blocks these is taken to block SIGSEGV too.
const OTHER_FAULTS: u64 = bit(libc::SIGBUS) | bit(libc::SIGILL) | bit(libc::SIGFPE);
/// Bytes below the stack pointer that a function may use, by the ABI.
const RED_ZONE: u64 = 128;

impl Tracer {
    /// Thread `outer` is about to receive SIGSEGV. Returns whether it gets none, and is resumed: its fault was
    /// Homenode's, or is repeated.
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
        if !processor_faults::mend(outer.raw(), processor.faults(), answer)? {
            if !self.lacks_handler_for_now(&thread)? {
                return Ok(false);
            }
        } else if restore_signal(&thread)? && self.obstacle(&thread.process).is_none() {
            let what = "CPUID in a thread that blocks SIGSEGV, for which it has a handler";
            let reason = Reason::Called(HomeCall::described("cpu-features", what).for_good());
            self.request_return(&thread.process, reason, Waiter::Fault(outer));
            return Ok(true);
        }
        self.resume(outer, Resume::Run).map(|()| true)
    }

    /// Whether `thread` has a fault of its own, whose handler the fault of another thread may have removed.
    fn lacks_handler_for_now(&self, thread: &Thread) -> Result<bool> {
        let (process, outer) = (&thread.process, thread.outer);
        let has_fault = |other: &Arc<Thread>| {
            // In this order: the signal is pending until the thread stops for it.
            other.outer != outer
                && (sets(other.outer)
                    .is_some_and(|sets| sets.own & !sets.blocked & bit(libc::SIGSEGV) != 0)
                    || (other.outer.signal_info()).is_ok_and(|of| {
                        (of.signal(), of.code()) == (libc::SIGSEGV, libc::SI_KERNEL)
                    }))
        };
        Ok(self.supervisor.processor.intercepts()
            && process.has_threads()
            && process.signals.disposition(libc::SIGSEGV) == Disposition::Handled
            && outer.signal_info()?.code() > 0
            && fatal_signals::is_unhandled(outer.raw(), libc::SIGSEGV)
            && self
                .supervisor
                .threads
                .of(process.pid)
                .iter()
                .any(has_fault))
    }
}

/// Gives SIGSEGV the disposition that it had before the fault of `thread`, and blocks it again if it was. Returns
/// whether other threads have been without their handler.
fn restore_signal(thread: &Thread) -> Result<bool> {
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
    Ok(is_reset && disposition == Disposition::Handled && thread.process.has_threads())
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
