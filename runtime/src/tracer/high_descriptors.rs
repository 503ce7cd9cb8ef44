//! Calls about high descriptors ([`syscalls::descriptors`]) of a process that may have some.
//!
//! The filter of a body lets such calls pass, unless the process had high descriptors when the body
//! was made. No filter can take that back, but the kernel follows the strictest of all. So another
//! one stops the thread before the call, and home executes it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc;

use image::process_state::own_filters;
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::seccomp::stopping;
use syscalls::{descriptors, row};

use super::filters::HIGH_DESCRIPTORS;
use super::injection::inject;
use super::stopped_call::arguments;
use super::{Result, Tracer};
use crate::answers;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::host_tid::HostTid;
use crate::inbox::Checked;

/// Whether the second filter stops threads before call `nr`.
pub(crate) fn is_about_them(nr: u64) -> bool {
    let calls = descriptors::CALLS.iter();
    calls.map(|(nr, _)| u64::from(*nr)).any(|other| other == nr)
}

/// Executes the call at which a thread is stopped. `None`: the thread is gone.
fn execute(worker: &mut Worker, thread: &Thread, nr: u64, args: &[u64; 6]) -> Option<Checked> {
    let row = row(nr as u32)?;
    let miss = match answers::answer(worker, thread, row, args) {
        Ok(result) => return Some(Checked::Answer(result)),
        Err(miss) => miss,
    };
    let forward = |worker: &mut Worker| worker.forward(thread, row, args);
    let verdict = answers::around_forwarded(worker, thread, (row, args), miss, forward);
    Some(Checked::Answer(match verdict.result()? {
        // The process is about to migrate.
        result if RESTARTS.contains(&result) => ERESTARTNOINTR,
        result => result,
    }))
}

impl Tracer {
    /// A thread is stopped before a call about a high descriptor.
    pub(crate) fn asked_about_descriptor(&mut self, thread: &Arc<Thread>) -> Result<()> {
        let regs = thread.outer.registers()?;
        match self
            .supervisor
            .files
            .answer_closed(thread, arguments(&regs)[0] as i32)
        {
            Some(errno) => self.finish_checked_call(thread.outer, Checked::Answer(errno), None),
            None => self.ask_home(thread, execute),
        }
    }

    /// Installs the second filter, if the process of a stopped thread needs it and does not
    /// have it yet.
    pub(crate) fn guard(&mut self, thread: &Arc<Thread>) -> Result<()> {
        let process = &thread.process;
        if !process.files.begin_guard() {
            return Ok(());
        }
        if let Err(error) = install(thread.outer) {
            if error.raw_os_error() == Some(libc::ESRCH) {
                // The thread has ended.
                return Err(error);
            }
            // Mostly because the program's own filters are as long as the kernel allows.
            let reason = reasons::Reason::NoRoomForFilter(error.to_string());
            // The process migrates home, or continues here: nobody waits for the decision.
            let (decided, _) = mpsc::channel();
            self.request_for_worker(process, reason, decided);
        }
        Ok(())
    }
}

fn install(outer: HostTid) -> io::Result<()> {
    let filter = stopping(&HIGH_DESCRIPTORS);
    match inject(outer, false, |thread| {
        own_filters::install_internal(thread, &filter)
    })? {
        0 => Ok(()),
        errno => Err(io::Error::other(format!("errno {}", -errno))),
    }
}
