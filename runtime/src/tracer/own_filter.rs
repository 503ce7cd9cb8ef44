//! Seccomp filters that a guest installs itself: the body gets them beside Homenode's own, and the
//! kernel takes the strictest answer of all.

use std::io;

use image::capture::maps;
use image::inject::{Injector, Loan};
use image::process_state::memory_policy::Place;
use image::process_state::own_filters::{self, Filter};
use image::process_state::resend_signals::resend;
use sys::ptrace;
use sys::thread::lock;

use crate::guest::Thread;

/// Installs the filter for which thread `outer` has called seccomp(2) or prctl(2), and gives the thread
/// the result. It is stopped behind that call.
pub(crate) fn install(outer: i32, thread: &Thread, filter: Filter) -> io::Result<()> {
    let process = &thread.process;
    let lines = maps::read(process.outer)?;
    let loan = Loan::of(process.outer, &lines).map_err(io::Error::other)?;
    let mut injector = Injector::begin(outer, loan)?;
    // Workers let the call pass, which is notified.
    let only = std::slice::from_ref(&filter);
    let result = own_filters::install(&mut injector, only, |flags| flags, Place::Host, None)?;
    let signals = injector.end()?;
    resend(process.outer, &signals)?;
    let mut regs = ptrace::registers(outer)?;
    regs.rax = result as u64;
    ptrace::set_registers(outer, &regs)?;
    if result == 0 {
        lock(&process.filters).push(filter);
    }
    Ok(())
}
