//! The tracer's part of the list of processes, for tools. It reads its own memory only: the tracer
//! waits for no tool.

use std::sync::Arc;

use crate::inbox::Seen;
use crate::tracer::Tracer;
use crate::tracer::migration::bound::Bound;

impl Tracer {
    /// Returns all processes of the job, by pid.
    pub(super) fn seen(&self) -> Vec<Seen> {
        let processes = self.processes.pids();
        let mut seen: Vec<Seen> = processes
            .filter_map(|pid| {
                let (process, leader) = (self.processes.get(pid)?, self.tracees.get(&pid)?);
                let deputy = leader.thread.as_ref().map(|t| Arc::clone(&t.deputy));
                let arrives = deputy
                    .as_ref()
                    .is_some_and(|deputy| deputy.is_in_transit() || deputy.kept().is_needed());
                let holds = |bound: &&Bound| leader.thread.is_none() && bound.holds();
                let bound = process.bound.as_ref().filter(holds);
                Some(Seen {
                    pid,
                    bound: bound.map(|bound| bound.reason.clone()),
                    sharing: None,
                    is_tied: false,
                    cores: 0.0,
                    better: None,
                    rests: bound.and_then(Bound::rests),
                    refused: process
                        .stranded
                        .clone()
                        .or_else(|| self.refusing_nodes(process)),
                    is_stopped: leader.stopped,
                    is_moving: arrives || process.is_busy() && !process.is_in_snapshot(),
                    deputy,
                })
            })
            .collect();
        seen.sort_unstable_by_key(|process| process.pid);
        seen
    }
}
