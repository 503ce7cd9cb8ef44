//! Signals that stay pending in the deputy: while its process leaves its host, and while its body
//! does not run yet.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::restore::at_home::HELD_SIGNALS;
use protocol::messages::control::{Apart, Before, Follow, ToHost};
use sys::ptrace;

use crate::process::tracee::Signals;
use crate::tracer::{Result, Tracer};

/// Returns whether a mask is the one that defers signals, while a process migrates.
fn is_ours(mask: u64) -> bool {
    [HELD_SIGNALS, u64::MAX].contains(&(mask | UNBLOCKABLE))
}

/// SIGKILL and SIGSTOP are never in a mask.
const UNBLOCKABLE: u64 = 1 << (libc::SIGKILL - 1) | 1 << (libc::SIGSTOP - 1);

impl Tracer {
    /// Changes the signal mask of a stopped thread, if that is due.
    pub(crate) fn change_mask(&mut self, tid: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return Ok(());
        };
        let set = tracee.thread.as_ref().map_or(0, |t| t.deputy.waiting.set());
        match mem::replace(&mut tracee.signals, Signals::Leave) {
            Signals::Leave => {
                if let Some(mask) = &mut tracee.own_mask {
                    *mask |= set;
                } else if set != 0 {
                    let mask = ptrace::signal_mask(tid)?;
                    if mask & set != set {
                        ptrace::set_signal_mask(tid, mask | set)?;
                    }
                }
            }
            Signals::Hold => {
                if tracee.own_mask.is_none() {
                    tracee.own_mask = Some(ptrace::signal_mask(tid)?);
                }
                ptrace::set_signal_mask(tid, HELD_SIGNALS)?;
                let pid = tracee.pid;
                self.signals_deferred(pid, tid);
            }
            Signals::Release => {
                if let Some(mask) = tracee.own_mask.take() {
                    ptrace::set_signal_mask(tid, mask | set)?;
                }
                let pid = tracee.pid;
                self.signals_released(pid);
            }
        }
        Ok(())
    }

    /// Has thread `tid` of a deputy block the signals that stay pending at home, and those of the `program` that it is about
    /// to execute. Every other one stops it and is passed on, as soon as its signals are not deferred any more.
    pub(crate) fn set_mask(&mut self, tid: i32, program: Option<u64>) {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return;
        };
        let Some(thread) = &tracee.thread else {
            return;
        };
        let mask = thread.deputy.waiting.set() | program.unwrap_or(0);
        tracee.program_mask = program;
        if tracee.own_mask.replace(mask).is_none() && tracee.signals != Signals::Hold {
            tracee.signals = Signals::Release;
            ptrace::interrupt_if_alive(tid);
        }
    }

    /// Handles that the signals of one more thread are not deferred any more.
    fn signals_released(&self, pid: i32) {
        let mut own = self.tracees.values().filter(|t| t.pid == pid);
        let thread = self.deputy_thread(pid);
        if let Some(thread) = thread
            && own.all(|tracee| tracee.own_mask.is_none())
        {
            thread.deputy.is_withheld.store(false, Ordering::SeqCst);
            thread
                .deputy
                .is_leaving
                .store(self.processes.recall(pid).is_some(), Ordering::SeqCst);
        }
    }

    /// Makes the threads of a deputy block more signals, which they do at each stop.
    pub(crate) fn block_signals(&mut self, pid: i32) {
        if !self.is_deputy(pid) {
            return;
        }
        let threads = self.processes.threads_of(pid);
        // A single thread has called for it, and blocks them already.
        for tid in threads.iter().filter(|_| threads.len() > 1) {
            ptrace::interrupt_if_alive(*tid);
        }
    }

    /// Handles that one thread less of a recalled process receives signals: they are deferred, or
    /// it has ended. After the last one the host is asked for the image.
    pub(crate) fn signals_deferred(&mut self, pid: i32, tid: i32) {
        if let Some(recall) = self.processes.recall_mut(pid) {
            recall.open.remove(&tid);
            if recall.open.is_empty() && !recall.is_asked() {
                let number = self.job.next_placement();
                (recall.number, recall.asked) = (number, Some(Instant::now()));
                // Copy all memory before a process that has to stay at home: it may have come to
                // trace, to be traced, or to watch its memory. If the next host fails, home needs
                // the pages.
                let is_saved = recall.intake.is_some();
                let takes_later = match &recall.purpose.to {
                    _ if is_saved => false,
                    Some(host) => host.takes_pages_later(),
                    None => !recall.purpose.binds && !self.job.debuggers.checks_leaks(pid),
                };
                if let Some(leader) = self.tracees.get(&pid).and_then(|of| of.thread.as_ref()) {
                    let deputy = Arc::clone(&leader.deputy);
                    let arrivals = &self.job.arrivals;
                    // Pages that follow would be lost with their host.
                    if takes_later && !self.job.setup.survive && arrivals.are_possible() {
                        recall.offer = Some(Arc::new(arrivals.announce(&deputy.host)));
                    }
                    let later = recall.offer.as_ref().map(|offer| Follow {
                        number: offer.number,
                        bytes_min: self.job.later_bytes_min,
                    });
                    let before = match is_saved {
                        true => Before::None,
                        false => self.precopy_in_for(pid, &deputy),
                    };
                    let apart = Apart { later, before };
                    deputy.host.tell(&ToHost::CallHome {
                        body: deputy.body,
                        recall: number,
                        apart,
                    });
                }
            }
        }
    }

    /// Releases the signals of a process whose body runs, unless it has to leave already.
    pub(crate) fn release_signals(&mut self, pid: i32) {
        if self.processes.recall(pid).is_some() {
            return;
        }
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid)
                && tracee.own_mask.is_some()
            {
                tracee.signals = Signals::Release;
                ptrace::interrupt_if_alive(tid);
            }
        }
    }

    /// Sets the signal mask of a deputy's new child, which inherits one that may defer signals.
    pub(crate) fn newborn_signals(&mut self, child: i32, pid: i32) -> Result<()> {
        let is_recalled = self.processes.recall(pid).is_some();
        if !is_recalled && !is_ours(ptrace::signal_mask(child)?) {
            return Ok(());
        }
        let waiting = self.deputy_thread(child);
        let mask = waiting.map_or(0, |t| t.deputy.waiting.set());
        ptrace::set_signal_mask(child, mask)?;
        if is_recalled && let Some(tracee) = self.tracees.get_mut(&child) {
            tracee.signals = Signals::Hold;
            self.change_mask(child)?;
        }
        Ok(())
    }
}
