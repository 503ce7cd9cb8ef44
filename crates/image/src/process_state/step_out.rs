//! Code that a thread has to have left before its process moves.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use sys::ptrace::SignalFields;
use sys::ptrace::{self, Registers, Stop};

use crate::ImageError;
use crate::process_state::resend_signals::resend;

/// No function takes so many steps, but the kernel or another thread may make it repeat a loop.
const STEPS_MAX: u32 = 10_000;
/// Longest time that a thread runs to its breakpoint: another thread may have changed its stack.
const RUN_MAX: Duration = Duration::from_secs(2);
/// Signals of bad pointers. The kernel removes their handlers if they occur while they are blocked.
const FAULTS: [i32; 2] = [libc::SIGSEGV, libc::SIGBUS];
/// All signals but those, and the one that ends a step.
const BLOCKED: u64 = !(1 << (libc::SIGTRAP - 1) | 1 << (FAULTS[0] - 1) | 1 << (FAULTS[1] - 1));

/// Result of [`step_out`].
#[derive(Default)]
pub(crate) struct Stepped {
    /// The thread was told to stop meanwhile, which has to be repeated.
    pub(crate) is_told: bool,
    /// The thread has not left the code.
    pub(crate) is_inside: bool,
}

/// Lets stopped thread `tid` of process `pid` execute instructions, no signal handlers, as long as
/// `is_inside` its instruction pointer. `doing` names that in errors.
///
/// The thread takes single steps. A loop may never end at that speed: the vDSO reads a clock again
/// if a tick has passed meanwhile. So a thread in a loop runs to its `way_out`, where that is known.
///
/// # Errors
/// The thread has ended.
pub(crate) fn step_out(
    pid: i32,
    tid: i32,
    doing: &'static str,
    is_inside: impl Fn(u64) -> bool,
    way_out: impl Fn(&Registers) -> Option<u64>,
) -> Result<Stepped, ImageError> {
    let step = |source| ImageError::step(doing, tid)(source);
    let mut stepped = Stepped::default();
    if !is_inside(ptrace::registers(tid).map_err(step)?.rip) {
        return Ok(stepped);
    }
    stepped.is_inside = true;
    let mask = ptrace::signal_mask(tid).map_err(step)?;
    ptrace::set_signal_mask(tid, BLOCKED).map_err(step)?;
    let (mut taken, mut passed, mut runs_until) = (Vec::new(), HashSet::new(), None);
    for _ in 0..STEPS_MAX {
        let stop = match runs_until.filter(|until| Instant::now() < *until) {
            Some(until) => run(tid, until),
            None => ptrace::step(tid).and_then(|()| ptrace::await_stop(tid)),
        };
        match stop.map_err(step)? {
            // Only this stop ends the loop: after another one it would still come.
            Stop::Signal(libc::SIGTRAP) if !crate::inject::is_sent(tid).map_err(step)? => {
                let regs = ptrace::registers(tid).map_err(step)?;
                if !is_inside(regs.rip) {
                    stepped.is_inside = false;
                    break;
                }
                if runs_until.is_none() && !passed.insert(regs.rip) {
                    let stops = |at| ptrace::stop_at(tid, at).is_ok();
                    runs_until = way_out(&regs)
                        .is_some_and(stops)
                        .then(|| Instant::now() + RUN_MAX);
                }
            }
            // The fault occurs again when the thread resumes.
            Stop::Signal(signal) if is_fault(tid, signal) => break,
            Stop::Signal(signal) => taken.push(signal),
            other => stepped.is_told |= matches!(other, Stop::Trap(_)),
        }
    }
    if runs_until.is_some() {
        ptrace::stop_nowhere(tid).map_err(step)?;
    }
    ptrace::set_signal_mask(tid, mask).map_err(step)?;
    // SIGSTOP cannot be blocked.
    resend(pid, &taken).map_err(ImageError::step("send a signal again", tid))?;
    Ok(stepped)
}

/// Resumes thread `tid` and returns its next stop, which is forced at `until`.
fn run(tid: i32, until: Instant) -> io::Result<Stop> {
    ptrace::resume(tid, 0)?;
    while Instant::now() < until {
        if let Some(stop) = ptrace::poll_stop(tid)? {
            return Ok(stop);
        }
        std::thread::sleep(Duration::from_micros(50));
    }
    ptrace::interrupt(tid)?;
    ptrace::await_stop(tid)
}

/// Whether thread `tid` has itself caused `signal`, which it is about to receive: `si_code` is positive.
fn is_fault(tid: i32, signal: i32) -> bool {
    FAULTS.contains(&signal) && ptrace::signal_info(tid).is_ok_and(|info| info.code() > 0)
}
