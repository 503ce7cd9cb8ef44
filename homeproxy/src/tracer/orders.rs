//! Requests of other threads to the tracer.

use super::{Result, Tracer};
use crate::accounting::idle_time::Cause;
use crate::process::inbox::Order;

impl Tracer {
    /// Does what another thread has ordered.
    pub(crate) fn handle_order(&mut self, order: Order) {
        if !order.is_routine() {
            recorder::event!("obey {order:?}");
        }
        if let Err(error) = self.carry_out(order) {
            tracing::debug!("order not carried out, its process is gone: {error}");
        }
    }

    fn carry_out(&mut self, order: Order) -> Result<()> {
        match order {
            Order::End { pid, .. } if !self.is_deputy(pid) => {
                tracing::debug!("an order about process {pid}, which has no body")
            }
            Order::Said { host, message } => self.handle_message(&host, message)?,
            Order::Interrupt { tid, request } => self.interrupt(tid, request)?,
            Order::Free { tid, request } => self.end_call(tid, request)?,
            Order::End { pid, wait_status } => self.end(pid, wait_status)?,
            Order::EndThread { tid } => self.end_thread(tid)?,
            Order::FileChanges { pid, why } if self.is_deputy(pid) => {
                self.recall_home(pid, why, false)?
            }
            Order::FileChanges { pid, .. } => self.job.mapped.give_up(pid),
            Order::Move { who, to, done } => self.move_asked(who, &to, &done),
            Order::Tokens => self.parallelism.iter_mut().for_each(|all| all.distribute()),
            Order::Offers {
                offers,
                terms,
                cores,
                expected,
            } => {
                let few = self.parallelism.as_mut().map_or(Cause::CountsHome, |all| {
                    all.offered(cores, expected);
                    all.restraint()
                });
                self.tell_placer(|placer| {
                    placer.offered(&offers, terms);
                    placer.sample_idle_time(expected, few);
                })
            }
            Order::Prepared { node, executable } => {
                self.tell_placer(|placer| placer.prepared(node, executable))
            }
            Order::SplitPool { worker, done } => self.split_pool(worker, &done),
            Order::Snapshot { tid, request } => self.snapshot_for(tid, request)?,
            Order::PagesStaged => self.settle_stages(),
            Order::Save {
                pid,
                file,
                done,
                kill,
            } => self.save(pid, file, done, kill),
            Order::List { done } => {
                // Fails if the tool is gone.
                let _ = done.send(self.seen());
            }
            Order::HoldSignals { pid } => self.block_signals(pid),
            Order::SetMask { tid, program, done } => {
                self.set_mask(tid, program);
                let _ = done.send(());
            }
            Order::Return(returned) => self.image_arrived(*returned)?,
            Order::Arrived { arrival, result } => self.postcopy_in_over(&arrival, &result),
            Order::Preceded { copy, result } => self.precopy_out_over(&copy, result),
            Order::WatchAttachers { done } => {
                self.watch_attachers();
                let _ = done.send(());
            }
            Order::Replacement { host } => self.replaced(&host),
            Order::HostLost { host, reason } => self.host_lost(&host, &reason),
        }
        Ok(())
    }
}
