//! Calls of a deputy that a stop has cut short. The guest does not see the stop, so they continue.

use std::sync::atomic::Ordering;

use image::interrupted_calls::{
    arguments, copies, low_water, memory_of, mmsg, of_transfer, set_arguments, short_reads,
};
use sys::ptrace::{self, Registers};
use sys::stub;

use super::Result;
use crate::process::deputy::DeputyThread;

/// Has the stopped thread of a deputy make its call again, or the rest of it, if the stop has cut it short.
pub(super) fn resume(tid: i32, thread: &DeputyThread) -> Result<()> {
    let mut regs = ptrace::registers(tid)?;
    let offset = regs.rip.wrapping_sub(thread.place.address);
    if offset != stub::calling_offset() || regs.rax as i64 <= 0 {
        return Ok(());
    }
    note_low_water(tid, thread, &regs);
    if let Some(rest) = rest_of_copy(tid, &regs).or_else(|| rest_of_messages(tid, &regs)) {
        thread.copied.fetch_add(regs.rax, Ordering::SeqCst);
        set_arguments(&mut regs, &rest);
    } else if !is_cut_read(tid, &regs) {
        return Ok(());
    }
    regs.rip -= 2;
    regs.rax = regs.orig_rax;
    regs.orig_rax = u64::MAX;
    ptrace::set_registers(tid, &regs)
}

/// Has the host continue a read that the stop has ended below its low-water mark.
pub(super) fn note_low_water(tid: i32, thread: &DeputyThread, regs: &Registers) {
    if low_water::was_cut(tid, regs.orig_rax as u32, &arguments(regs), regs.rax as i64) {
        thread.is_below_low_water.store(true, Ordering::SeqCst);
    }
}

/// Whether the call of a stopped thread may be interrupted. Unless its host has asked for that, one that has
/// transferred a part may not: the host would return that part to the guest.
pub(super) fn may_end(tid: i32, thread: &DeputyThread, request: u64) -> Result<bool> {
    if thread.interrupt.load(Ordering::SeqCst) == request {
        return Ok(true);
    }
    let regs = ptrace::registers(tid)?;
    let is_cut =
        regs.rax as i64 > 0 && (rest_of_copy(tid, &regs).is_some() || lacks_messages(tid, &regs));
    Ok(!is_cut && thread.copied.load(Ordering::SeqCst) == 0)
}

/// Whether the thread was stopped in a read that can be made again from its start.
pub(super) fn is_cut_read(tid: i32, regs: &Registers) -> bool {
    short_reads::was_cut(tid, regs.orig_rax as i64, &arguments(regs), regs.rax as i64)
}

fn rest_of_copy(tid: i32, regs: &Registers) -> Option<[u64; 6]> {
    let (nr, args) = (u32::try_from(regs.orig_rax).ok()?, arguments(regs));
    let output = copies::output(nr, &args)?;
    copies::rest(nr, args, regs.rax).filter(|_| copies::goes_on(tid, output))
}

/// Whether the thread was stopped behind a recvmmsg that waits for more messages than it has returned.
fn lacks_messages(tid: i32, regs: &Registers) -> bool {
    let nr = libc::SYS_recvmmsg as u32;
    regs.orig_rax == u64::from(nr)
        && of_transfer(nr, &arguments(regs), regs.rax as i64, &memory_of(tid)).is_some()
}

fn rest_of_messages(tid: i32, regs: &Registers) -> Option<[u64; 6]> {
    lacks_messages(tid, regs).then_some(())?;
    let (nr, mut args) = (regs.orig_rax as u32, arguments(regs));
    let was_interrupted = mmsg::take_interruption(tid, nr, &args);
    mmsg::skip(&mut args, regs.rax);
    was_interrupted.then_some(args)
}
