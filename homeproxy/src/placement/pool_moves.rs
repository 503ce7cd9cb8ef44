//! Running processes that have got slots on other nodes. They go on computing where they are until those nodes have their
//! [templates](crate::migration::to_host::templates).

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::load::NodeId;
use node::api::job::HOME_NODE;
use sys::thread::SMALL_STACK_BYTES;

use crate::inbox::Inbox;
use crate::inbox::Request;
use crate::job::Job;
use crate::launch::Launcher;
use crate::tracer::Core;

/// Most guests of the near host that move at once: all of their memory passes through the home proxy.
const PACED_MAX: usize = 4;

type Move = (i32, NodeId);

/// The moves that the slots have decided, and that have not begun.
pub(super) struct PoolMoves {
    launcher: Launcher,
    inbox: Arc<Inbox>,
    /// Number of the last pool.
    pools: u64,
    /// Pools whose templates are being sent, by a number.
    preparing: BTreeMap<u64, Vec<Move>>,
    ready: Vec<Move>,
    /// Guests that are leaving the near host.
    paced: Vec<i32>,
}

impl PoolMoves {
    pub(super) fn of(job: &Arc<Job>) -> PoolMoves {
        PoolMoves {
            launcher: Launcher::of(job),
            inbox: Arc::clone(&job.inbox),
            pools: 0,
            preparing: BTreeMap::new(),
            ready: Vec::new(),
            paced: Vec::new(),
        }
    }

    /// Sends the templates for the `moves` of one pool. [`Request::TemplatesSent`] follows.
    pub(super) fn prepare(&mut self, moves: Vec<Move>) {
        let mut readers = BTreeMap::from_iter(moves.iter().map(|(pid, to)| (to.0 as u32, *pid)));
        readers.remove(&HOME_NODE);
        self.pools += 1;
        let (launcher, inbox, pool) = (self.launcher.clone(), Arc::clone(&self.inbox), self.pools);
        self.preparing.insert(pool, moves);
        let send = move || {
            let send = |(node, pid)| launcher.send_template(pid, node);
            // The first host has to keep its template until the last one has got its own.
            let _kept = Vec::from_iter(readers.into_iter().map(send));
            inbox.request(Request::TemplatesSent { pool });
        };
        if sys::thread::spawn("templates", SMALL_STACK_BYTES, send).is_err() {
            self.prepared(pool);
        }
    }

    pub(super) fn prepared(&mut self, pool: u64) {
        self.ready
            .extend(self.preparing.remove(&pool).into_iter().flatten());
    }

    /// Returns the moves that begin now. Those of one pool begin together, since its workers may share memory; but guests
    /// of the near host run apart already.
    pub(super) fn take_due(&mut self, core: &Core) -> Vec<Move> {
        let is_in_transit = |pid| core.deputy(pid).is_some_and(|of| of.is_in_transit());
        self.paced
            .retain(|pid| core.is_busy(*pid) || is_in_transit(*pid));
        let mut due = Vec::new();
        self.ready.retain(|&(pid, to)| {
            if core.deputy(pid).is_some_and(|of| of.host.is_near()) {
                if self.paced.len() == PACED_MAX {
                    return true;
                }
                self.paced.push(pid);
            }
            due.push((pid, to));
            false
        });
        due
    }

    pub(super) fn has(&self, pid: i32) -> bool {
        let mut all = self.preparing.values().flatten().chain(&self.ready);
        all.any(|(of, _)| *of == pid)
    }

    /// Drops the move of a process that has ended, or has executed another program.
    pub(super) fn forget(&mut self, pid: i32) {
        self.ready.retain(|(of, _)| *of != pid);
        for moves in self.preparing.values_mut() {
            moves.retain(|(of, _)| *of != pid);
        }
    }
}
