//! Requests of other threads and of home to the tracer.

use std::sync::atomic::Ordering;

use protocol::messages::control::ToHost;
use sys::ptrace;

use super::Tracer;
use super::inbox::Order;
use crate::guest::Sent;

impl Tracer {
    /// Does what another thread has ordered.
    pub(super) fn obey(&mut self, order: Order) {
        recorder::event!("obey {order:?}");
        match order {
            Order::Arrive(arrival) => self.arrive(arrival),
            Order::Born {
                outer,
                result,
                lane,
            } => {
                if let Err(error) = self.home_forked(outer, result, lane) {
                    tracing::debug!("fork of thread {outer}: {error}");
                }
            }
            Order::Checked {
                outer,
                checked,
                started,
            } => {
                if let Err(error) = self.home_has_checked(outer, checked, started) {
                    tracing::debug!("a call of thread {outer} that home has checked: {error}");
                }
            }
            Order::Taken {
                outer,
                received,
                info,
            } => {
                if let Err(error) = self.taken(outer, received, info) {
                    tracing::debug!("signal of thread {outer}: {error}");
                }
            }
            Order::Interrupt { outer, done } => {
                // ESRCH: it has ended. The sender continues in any case.
                let _ = ptrace::interrupt(outer);
                let _ = done.send(());
            }
            Order::Deliver { pid, done } => {
                if let Some(process) = self.process(pid) {
                    self.deliver_waiting(&process);
                }
                // Ignore the error: the waiting thread was killed.
                let _ = done.send(());
            }
            Order::Discard { pid } => {
                if let Some(process) = self.process(pid) {
                    self.return_signals(&process);
                    let _ = ptrace::kill(process.outer, libc::SIGKILL);
                }
            }
            Order::GoHome {
                pid,
                reason,
                decided,
            } => self.asked_to_return(pid, reason, decided),
            Order::Returned { outer, result } => self.returned(outer, result),
            Order::PagesHere { pid } => {
                if let Some(apart) = self.recall_later.remove(&pid) {
                    self.recall(pid, apart);
                }
            }
            Order::Prepare {
                pid,
                departure,
                areas,
                done,
            } => self.prepare(pid, departure, areas, &done),
            Order::Precede {
                pid,
                number,
                goes_on,
            } => self.precede(pid, number, goes_on),
            Order::Unprepare { pid, departure } => self.unprepare(pid, departure),
            Order::Home(message) => self.told_by_home(message),
            // ESRCH: it has been killed.
            Order::Resume { outer } => drop(ptrace::resume(outer, 0)),
            Order::Over => {}
        }
    }

    fn told_by_home(&mut self, message: ToHost) {
        match message {
            ToHost::Signal {
                pid,
                tid,
                seq,
                info,
            } => {
                self.sent_by_home(pid, tid, seq, Sent::Signal(info));
                self.hear(seq);
            }
            ToHost::Waits {
                pid,
                tid,
                seq,
                signal,
            } => {
                self.sent_by_home(pid, tid, seq, Sent::Word(signal));
                self.hear(seq);
            }
            ToHost::Kill { pid } => {
                self.waiting.remove(&pid);
                self.sent.remove(&pid);
                if let Some(process) = self.process(pid) {
                    process.silent.store(true, Ordering::SeqCst);
                    let _ = ptrace::kill(process.outer, libc::SIGKILL);
                }
            }
            ToHost::Freeze { pid } => self.freeze(pid),
            ToHost::Thaw { pid } => {
                for outer in self.frozen.remove(&pid).unwrap_or_default() {
                    self.remind(outer);
                    let _ = self.shortenings.go_on(outer);
                }
            }
            ToHost::CallHome { pid, apart } => self.recall(pid, apart),
            ToHost::Withdraw { departure } => self.withdraw(departure),
            ToHost::Remain { pid, reason } => self.give_up(pid, &reason),
            ToHost::Place { .. }
            | ToHost::Files { .. }
            | ToHost::Prepare { .. }
            | ToHost::Object { .. }
            | ToHost::Heartbeat
            | ToHost::Shutdown => {}
        }
    }

    fn freeze(&mut self, pid: i32) {
        // Whoever is to continue it may be waiting for it.
        self.leave_not_with(pid);
        self.frozen.entry(pid).or_default();
        for thread in self.supervisor.threads.of(pid) {
            thread.process.shortcuts.disturb();
            // A thread that waits at home stops when its call returns.
            let _ = ptrace::interrupt(thread.outer);
        }
    }
}
