//! Requests of other threads and of home to the tracer.

use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::ptrace;

use super::body::Recall;
use super::resume::Resume;
use super::{Result, Tracer};
use crate::host_tid::HostTid;
use crate::inbox::Order;
use crate::signals::Sent;

impl Tracer {
    /// Does what another thread has ordered.
    pub(crate) fn obey(&mut self, order: Order) {
        recorder::event!("obey {order:?}");
        let subject = match order {
            Order::Born { outer, .. }
            | Order::Checked { outer, .. }
            | Order::Taken { outer, .. }
            | Order::Resume { outer }
            | Order::Respond { outer, .. } => outer,
            // The others cannot fail.
            _ => HostTid::from_kernel(self.init.pid),
        };
        let result = self.carry_out(order);
        self.check(subject, "finish its call", result);
    }

    fn carry_out(&mut self, order: Order) -> Result<()> {
        if let Some(body) = order.body()
            && self
                .process(body.pid)
                .is_none_or(|process| process.body != body)
        {
            // Whoever waits for another order sees its channel close.
            if let Order::Home(ToHost::CallHome { recall, .. }) = order {
                self.refuse_recall(body, recall, &Reason::NoBody);
            }
            return Ok(());
        }
        match order {
            Order::Arrive(arrival) => self.arrive(arrival),
            Order::Start { body, made } => self.start(body, *made),
            Order::Born {
                outer,
                result,
                lane,
            } => self.home_forked(outer, result, lane)?,
            Order::Checked {
                outer,
                checked,
                started,
            } => self.finish_checked_call(outer, checked, started)?,
            Order::Taken {
                outer,
                received,
                info,
            } => self.taken(outer, received, info)?,
            Order::Interrupt { outer, done } => {
                // The sender continues even if the thread has ended.
                self.request_stop(outer);
                let _ = done.send(());
            }
            Order::Deliver { body, done } => {
                if let Some(process) = self.process(body.pid) {
                    self.deliver_waiting(&process);
                }
                // Ignore the error: the waiting thread was killed.
                let _ = done.send(());
            }
            Order::Discard { body } => {
                if let Some(process) = self.process(body.pid) {
                    self.return_signals(&process);
                    process.outer.kill_if_alive();
                }
            }
            Order::GoHome {
                body,
                reason,
                decided,
            } => {
                if let Some(process) = self.process(body.pid) {
                    self.request_for_worker(&process, reason, decided);
                }
            }
            Order::Returned { body, result } => self.returned(body.pid, result),
            Order::PagesHere { body } => self.continue_recall(body.pid),
            Order::Prepare {
                pid,
                departure,
                areas,
                done,
            } => self.prepare(pid, departure, areas, &done),
            Order::Precede {
                body,
                number,
                goes_on,
            } => self.precede(body.pid, number, goes_on),
            Order::Unprepare { pid, departure } => self.arrivals.cancel_precopy(pid, departure),
            Order::StartZygote {
                number,
                pid,
                areas,
                done,
            } => {
                // The lane's thread waits for this.
                let _ = done.send(self.zygotes.start(&mut self.init, number, pid, &areas));
            }
            Order::EndZygote { number } => self.zygotes.end(number),
            Order::Home(message) => self.told_by_home(message),
            Order::Resume { outer } => self.resume(outer, Resume::Run)?,
            Order::Respond { outer, result } => self.respond(outer, result)?,
            Order::Over => {}
        }
        Ok(())
    }

    fn told_by_home(&mut self, message: ToHost) {
        match message {
            ToHost::Signal {
                pid,
                tid,
                seq,
                info,
            } => self.signalled_by_home(pid, tid, seq, Sent::Signal(info)),
            ToHost::Waits {
                pid,
                tid,
                seq,
                signal,
            } => self.signalled_by_home(pid, tid, seq, Sent::Notice(signal)),
            ToHost::Kill { pid } => {
                self.from_home.forget(pid);
                self.frozen.forget(pid);
                if let Some(process) = self.process(pid) {
                    process.migration.supersede();
                    process.outer.kill_if_alive();
                }
            }
            ToHost::KillAndFlush { pid } => self.kill_and_flush(pid),
            ToHost::Freeze { body } => self.freeze(body),
            ToHost::Thaw { body } => {
                for outer in self.frozen.thaw(body) {
                    let resumed = self.resume(outer, Resume::Run);
                    self.check(outer, "resume it", resumed);
                }
            }
            ToHost::CallHome {
                body,
                recall,
                apart,
                intent,
            } => self.recall(
                body.pid,
                Recall {
                    number: recall,
                    apart,
                    intent,
                },
            ),
            ToHost::Withdraw { departure } => {
                let admission = self.arrivals.withdraw(departure);
                self.settle(admission);
            }
            ToHost::Remain {
                body,
                recall,
                refusal,
            } => self.cancelled(body.pid, recall, &refusal),
            ToHost::Place { .. }
            | ToHost::Files { .. }
            | ToHost::Template { .. }
            | ToHost::Prepare { .. }
            | ToHost::Object { .. }
            | ToHost::Shutdown => {}
        }
    }

    /// Handles a signal of home, and then starts the processes that have waited for it.
    fn signalled_by_home(&mut self, pid: i32, tid: i32, seq: u64, sent: Sent) {
        self.sent_by_home(pid, tid, seq, sent);
        for admission in self.arrivals.signal_sent(seq) {
            self.settle(admission);
        }
    }

    /// Stops a body. One that is still in transit stops before its first instruction.
    fn freeze(&mut self, body: BodyId) {
        let pid = body.pid;
        self.frozen.freeze(body);
        if self.process(pid).is_none_or(|process| process.body != body) {
            return;
        }
        // Whoever is to continue it may be waiting for it.
        self.leave_not_with(pid);
        for thread in self.supervisor.threads.of(pid) {
            // A thread that waits at home stops when its call returns.
            #[expect(
                clippy::disallowed_methods,
                reason = "a frozen thread may stop before its body's fork, which it repeats after the thaw"
            )]
            ptrace::interrupt_if_alive(thread.outer.raw());
        }
    }
}
