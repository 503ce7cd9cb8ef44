//! Guests that run apart: their mappings of paged objects are watched before they run, and their robust futexes
//! are released when they end.

use std::sync::Arc;

use image::ImageError;
use image::precopy::dirty_tracker;
use sys::userfault::Userfault;

use super::resume::Resume;
use super::{Result, Tracer, injection, robust_futexes};
use crate::coherence::spaces::{Apart, Change};
use crate::guest::Process;
use crate::guest::phase::Phase;
use crate::host_tid::HostTid;
use crate::inbox::Order;

impl Tracer {
    /// Watches the paged objects that `process` has mapped now, after a `change` or before it first runs. Its
    /// thread `outer` is stopped. Returns whether that thread may continue.
    pub(crate) fn watch_paged(
        &mut self,
        outer: HostTid,
        process: &Process,
        change: Option<Change>,
    ) -> bool {
        let Some(apart) = process.memory.apart() else {
            return true;
        };
        match watch(
            outer,
            process,
            apart,
            change.unwrap_or_else(|| apart.begin_change()),
        ) {
            Ok(()) => return true,
            // It has been killed.
            Err(error) if error.has_ended() || outer.registers().is_err() => {}
            Err(error) => {
                // Home ends the body, and takes a process back that has not run yet.
                if let Some(body) = self.bodies.get_mut(&process.pid) {
                    body.enter(Phase::Retired);
                }
                self.supervisor
                    .home
                    .tell_cannot(process.body, error.reason());
            }
        }
        false
    }

    /// A thread of a guest that runs apart is about to end.
    pub(crate) fn exiting(&mut self, outer: HostTid) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return self.resume(outer, Resume::Run);
        };
        // Home has killed its process, so no image of it will run.
        let is_killed = (self.bodies.get(&thread.process.pid)).is_some_and(|body| body.owes_flush);
        let supervisor = Arc::clone(&self.supervisor);
        self.supervisor.helpers.run(Box::new(move || {
            if let Some(apart) = thread.process.memory.apart() {
                let waits = thread.call.last_futex_wait();
                waits.inspect(|id| apart.coherence.cancel(*id));
                match thread.process.migration.is_captured() && !is_killed {
                    true => image::process_state::robust_futexes::empty(outer.raw()),
                    false => robust_futexes::release(&thread, apart),
                }
                apart.coherence.write_back();
            }
            supervisor.inbox.send(Order::Resume { outer });
        }));
        Ok(())
    }
}

fn watch(
    outer: HostTid,
    process: &Process,
    apart: &Apart,
    change: Change,
) -> Result<(), ImageError> {
    let step = || ImageError::step("watch its shared memory", process.pid);
    let areas = apart.list(outer).map_err(step())?;
    if !areas.is_empty() && !apart.is_watched() {
        let loan = injection::loan(outer, true)?;
        let faults = dirty_tracker::userfault(process.outer.raw(), outer.raw(), loan)?;
        Userfault::enable_shared(faults)
            .and_then(|faults| apart.watch(faults))
            .map_err(step())?;
    }
    apart.settle(process.pid, areas, change).map_err(step())
}
