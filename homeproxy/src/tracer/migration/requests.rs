//! Migrations on request: of one process, or of all.

use std::sync::Arc;

use node::api::job::Sharers;
use reasons::Reason;

use crate::accounting::fact::Fact;
use crate::inbox::{Destination, Done, Movers};
use crate::tracer::Tracer;
use crate::tracer::phases::Purpose;
use crate::tracer::table::{Phase, Process};

impl Tracer {
    /// Migrates a process for a tool, or all of the job that are not there already.
    pub(in crate::tracer) fn move_asked(&mut self, who: Movers, to: &Destination, done: &Done) {
        let Movers {
            pid, all, sharers, ..
        } = who;
        let pids = match all {
            true => self.processes.pids().collect(),
            false => vec![pid],
        };
        for pid in pids {
            let near = matches!(to, Destination::Home).then(|| self.home_for_clock(pid));
            let to = near.as_ref().and_then(Option::as_ref).unwrap_or(to);
            if all && self.is_there(pid, to) {
                continue;
            }
            let started = match all {
                true => self.start_move(pid, to),
                false => self.start_move_with(pid, sharers, to),
            };
            match started {
                Ok(()) => {
                    if who.stops_at_once {
                        self.skip_precopy_out(pid);
                    }
                    if let Some(process) = self.processes.get_mut(pid) {
                        process.movers.push(done.clone());
                    }
                }
                // Fails if the tool is gone.
                Err(why) => drop(done.send((pid, Err(why)))),
            }
        }
    }

    /// Returns the near host, if guest `pid` would have a [clock lead](crate::tracer::clock_lead) at home. A checkpoint needs it at
    /// home.
    pub(in crate::tracer) fn home_for_clock(&self, pid: i32) -> Option<Destination> {
        let is_ahead = self.deputy(pid)?.clock.check().is_err() && self.curfew.is_none();
        let near = is_ahead.then(|| crate::launch::near_host(&self.job))?;
        near.ok().map(Destination::Host)
    }

    pub(in crate::tracer) fn start_move(
        &mut self,
        pid: i32,
        to: &Destination,
    ) -> Result<(), Reason> {
        let leader = self.tracees.get(&pid);
        if leader.is_none_or(|leader| leader.pid != pid) {
            return Err(Reason::NoSuchProcess);
        }
        if let Some(to) = self.processes.get(pid).and_then(Process::leaves_for) {
            return Err(match to {
                None => Reason::MigratingHome,
                Some(host) => Reason::MigratingTo(host.name.clone()),
            });
        }
        if self.is_there(pid, to) {
            return Err(Reason::ThereAlready);
        }
        self.check_processor(pid, to)?;
        let to = match to {
            Destination::Host(host) if self.deputy(pid).is_none() => {
                return self.migrate_out(pid, host);
            }
            Destination::Host(host) => {
                host.check()?;
                Some(Arc::clone(host))
            }
            Destination::Home => None,
        };
        if self.has_image(pid) {
            return Err(Reason::InTransitAlready);
        }
        if self.tracees.get(&pid).is_some_and(|leader| leader.stopped) {
            return Err(Reason::Stopped);
        }
        let is_ahead = self.deputy(pid).is_some_and(|of| of.clock.check().is_err());
        self.recall_to(pid, Purpose::new(Reason::Asked, to));
        if let Some(recall) = self.processes.recall_mut(pid) {
            // Memory that is copied ahead goes by way of home, where paged objects would be closed, and a clock set
            // back.
            recall.can_wait = !self.job.mapped.shared.is_apart(pid) && !is_ahead;
        }
        Ok(())
    }

    /// Returns whether a process is at its destination.
    fn is_there(&self, pid: i32, to: &Destination) -> bool {
        to.is_place_of(self.deputy(pid))
    }

    /// Notifies the callers that wait for the migration of a process that it has arrived.
    pub(in crate::tracer) fn moved(&mut self, pid: i32) {
        self.job.narrator.set_reason(Some(pid), None);
        self.answer_movers(pid, &Ok(()));
    }

    /// Notifies them that it stays where it is.
    pub(in crate::tracer) fn stayed(&mut self, pid: i32, why: Reason) {
        self.end_if_owed_registers(pid, &why);
        self.job.ledger.record(pid, Fact::Refused { reason: &why });
        self.answer_movers(pid, &Err(why));
    }

    fn answer_movers(&mut self, pid: i32, result: &Result<(), Reason>) {
        let Some(process) = self.processes.get_mut(pid) else {
            return;
        };
        process.split.sharers = Sharers::Together;
        for done in std::mem::take(&mut process.movers) {
            // Fails if the tool is gone.
            let _ = done.send((pid, result.clone()));
        }
    }

    /// Cancels whatever is being done with process `pid`, because it has ended, executed another
    /// program, or lost its host. Returns whether it was to migrate.
    pub(in crate::tracer) fn cancel(&mut self, pid: i32, reason: &Reason) -> bool {
        self.job.precopies.end(pid);
        match self.processes.settle(pid, reason) {
            Some(Phase::Stopping(stopping)) => stopping.host().is_some(),
            Some(Phase::PrecopyOut(_)) => true,
            Some(Phase::PostcopyIn(postcopy)) => {
                postcopy.arrival.forget(pid);
                postcopy.next.is_some()
            }
            Some(Phase::PrecopyIn(copy)) => {
                self.cancel_precopy_in(pid, copy);
                true
            }
            Some(Phase::Recalled(recall)) => {
                self.cancel_recall(pid, recall, &Reason::RecallOver);
                true
            }
            _ => false,
        }
    }

    /// Returns whether a process of the job is migrating, or its memory is in transit.
    pub(in crate::tracer) fn is_moving(&self) -> bool {
        let threads = || self.tracees.values().filter_map(|t| t.thread.as_ref());
        self.processes.busy().next().is_some()
            || self.curfew.is_some()
            || threads().any(|thread| thread.deputy.kept().is_needed())
            || threads().any(|thread| thread.deputy.is_in_transit())
    }
}
