//! Requests of other threads to the tracer.

use protocol::messages::control::ToHome;

use super::{Question, Result, Tracer};

use crate::inbox::Order;

impl Tracer {
    /// Does what another thread has ordered.
    pub(super) fn obey(&mut self, order: Order) {
        if !order.is_routine() {
            recorder::event!("obey {order:?}");
        }
        let subject = match &order {
            Order::End { pid, .. }
            | Order::Said {
                message: ToHome::StopSelf { pid, .. } | ToHome::Undelivered { pid, .. },
                ..
            } => *pid,
            Order::Said { message, .. } => message.body().map_or(0, |body| body.pid),
            // The others cannot fail.
            _ => 0,
        };
        self.attempt(subject, "do for it what its host has asked", |tracer| {
            tracer.carry_out(order)
        });
    }

    fn carry_out(&mut self, order: Order) -> Result<()> {
        match order {
            Order::End { pid, .. } if self.deputy(pid).is_none() => {
                tracing::debug!("an order about process {pid}, which has no body")
            }
            Order::Said { host, message } => self.handle_message(&host, message)?,
            Order::Interrupt { tid, request } => self.interrupt(tid, request),
            Order::Free { tid, request } => self.end_call(tid, request),
            Order::End { pid, wait_status } => self.end(pid, wait_status)?,
            Order::WritesFinished { pid } => self.writes_finished(pid),
            Order::FilesClosed => self.release_command(),
            Order::EndThread { tid } => self.end_thread(tid),
            Order::FileChanges { pid, why } if self.deputy(pid).is_some() => {
                self.recall_home(pid, why, false)
            }
            Order::FileChanges { pid, .. } => self.job.mapped.give_up(pid),
            Order::Recall { pid, why } => self.recall_home(pid, why, true),
            Order::Move { who, to, done } => self.move_asked(who, &to, &done),
            Order::Examine { pid, done } => self.examine(pid, done),
            Order::Feature(request) => self.ask(Question::Request(request)),
            Order::HoldSignals { pid, done: _done } => self.block_signals(pid),
            Order::SetMask { tid, program, done } => {
                self.set_mask(tid, program);
                let _ = done.send(());
            }
            Order::Return(returned) => self.image_arrived(*returned),
            Order::Arrived { arrival, result } => self.postcopy_in_over(&arrival, &result),
            Order::Preceded { copy, result } => self.precopy_out_over(&copy, result),
            Order::WatchCalls { done } => {
                self.watch_attachers();
                let _ = done.send(());
            }

            Order::HostLost { host, reason } => self.host_lost(host, reason),
        }
        Ok(())
    }
}
