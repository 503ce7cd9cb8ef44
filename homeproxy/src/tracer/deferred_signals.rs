//! Signals that stay pending in the deputy: while its process leaves its host, and while its body
//! does not run yet.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::restore::at_home::HELD_SIGNALS;

use sys::ptrace;

use crate::signals::pending::set::bit;
use crate::tracer::tracee::Signals;
use crate::tracer::{Question, Result, Tracer};

/// Returns whether a mask is the one that defers signals, while a process migrates.
fn is_ours(mask: u64) -> bool {
    [HELD_SIGNALS, u64::MAX].contains(&(mask | UNBLOCKABLE))
}

/// SIGKILL and SIGSTOP are never in a mask.
const UNBLOCKABLE: u64 = 1 << (libc::SIGKILL - 1) | 1 << (libc::SIGSTOP - 1);

impl Tracer {
    /// Changes the signal mask of a stopped thread, if that is due.
    pub(super) fn change_mask(&mut self, tid: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return Ok(());
        };
        let set = tracee
            .thread
            .as_ref()
            .map_or(0, |t| t.deputy.waiting().set());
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
            Signals::Admit(signal) => {
                ptrace::set_signal_mask(tid, ptrace::signal_mask(tid)? & !bit(signal))?;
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
    pub(super) fn set_mask(&mut self, tid: i32, program: Option<u64>) {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return;
        };
        let Some(thread) = &tracee.thread else {
            return;
        };
        let mask = thread.deputy.waiting().set() | program.unwrap_or(0);
        tracee.program_mask = program;
        if tracee.own_mask.replace(mask).is_none() && tracee.signals != Signals::Hold {
            tracee.signals = Signals::Release;
            self.ask_to_stop(tid);
        }
    }

    /// Handles that the signals of one more thread are not deferred any more.
    pub(super) fn signals_released(&self, pid: i32) {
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
    pub(super) fn block_signals(&mut self, pid: i32) {
        if self.deputy(pid).is_none() {
            return;
        }
        let threads = self.processes.threads_of(pid);
        // A single thread has called for it, and blocks them already.
        for tid in threads.iter().filter(|_| threads.len() > 1) {
            self.ask_to_stop(*tid);
        }
    }

    /// Handles that one thread less of a recalled process receives signals: they are deferred, or
    /// it has ended. After the last one the host is asked for the image.
    pub(super) fn signals_deferred(&mut self, pid: i32, tid: i32) {
        if let Some(recall) = self.processes.recall_mut(pid) {
            recall.open.remove(&tid);
            if recall.is_ready_to_ask()
                && let Some(deputy) = self.deputy(pid)
            {
                self.ask(Question::Pages(Arc::clone(deputy)));
            }
        }
    }

    /// Releases the signals of a process whose body runs, unless it has to leave already.
    pub(super) fn release_signals(&mut self, pid: i32) {
        if self.processes.recall(pid).is_some() {
            return;
        }
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid)
                && tracee.own_mask.is_some()
            {
                tracee.signals = Signals::Release;
                self.ask_to_stop(tid);
            }
        }
    }

    /// Sets the signal mask of a deputy's new child, which inherits one that may defer signals.
    pub(super) fn newborn_signals(&mut self, child: i32, pid: i32) -> Result<()> {
        let is_recalled = self.processes.recall(pid).is_some();
        if !is_recalled && !is_ours(ptrace::signal_mask(child)?) {
            return Ok(());
        }
        let waiting = self.deputy_thread(child);
        let mask = waiting.map_or(0, |t| t.deputy.waiting().set());
        ptrace::set_signal_mask(child, mask)?;
        if is_recalled && let Some(tracee) = self.tracees.get_mut(&child) {
            tracee.signals = Signals::Hold;
            self.change_mask(child)?;
        }
        Ok(())
    }
}
