//! The tracer's part of the list of processes, for tools. It reads its own memory only: the tracer
//! waits for no tool.

use std::sync::Arc;
use std::time::Instant;

use crate::placement::bound::Bound;
use crate::process::inbox::Seen;
use crate::tracer::Tracer;

impl Tracer {
    /// Returns all processes of the job, by pid.
    pub(crate) fn seen(&self) -> Vec<Seen> {
        let better = self
            .placer
            .as_ref()
            .map(|placer| placer.slots().better_nodes(self.job.began.elapsed()))
            .unwrap_or_default();
        let processes = self.processes.pids();
        let mut seen: Vec<Seen> = processes
            .filter_map(|pid| {
                let (process, leader) = (self.processes.get(pid)?, self.tracees.get(&pid)?);
                let deputy = leader.thread.as_ref().map(|t| Arc::clone(&t.deputy));
                let arrives = deputy
                    .as_ref()
                    .is_some_and(|deputy| deputy.is_on_its_way() || deputy.kept.is_needed());
                let holds = |bound: &&Bound| leader.thread.is_none() && bound.holds();
                let bound = process.bound.as_ref().filter(holds);
                Some(Seen {
                    pid,
                    bound: bound.map(|bound| bound.reason.clone()),
                    sharing: process.sharing.in_words(),
                    is_tied: process.sharing.time_together(Instant::now()).is_some(),
                    better: better.get(&pid).map(|node| node.0 as u32),
                    rests: bound.and_then(Bound::rests),
                    refused: self.refusing_nodes(process),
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
