//! The parts of a container that takes jobs, and what needs several of them.

use std::sync::Arc;

use super::detached::job::DetachedJob;
use super::fifos::Fifos;
use super::files::Files;
use super::files::opens::Opens;
use super::files::saver::Saver;
use super::files::shared_memory::Pass;
use super::handlers::locks::Locks;
use super::handlers::output_locks::OutputLocks;
use super::network::Network;
use super::questions::Questions;
use super::siblings::Siblings;
use super::terminator::Terminator;
use crate::shared::clock;
use crate::shared::wire::ToHome;

/// What the container's processes get from this one.
pub(super) struct Services {
    pub(super) files: Arc<Files>,
    pub(super) fifos: Arc<Fifos>,
    pub(super) questions: Arc<Questions>,
    pub(super) locks: Arc<Locks>,
    pub(super) output_locks: Arc<OutputLocks>,
    pub(super) network: Arc<Network>,
    pub(super) terminator: Arc<Terminator>,
    pub(super) saver: Arc<Saver>,
    pub(super) opens: Opens,
    /// The container that runs a detached job has none: it does not end for lack of home.
    pub(super) siblings: Option<Siblings>,
    pub(super) detached: Option<Arc<DetachedJob>>,
}

impl Services {
    /// Tells home of all that processes have sent and given up. Returns the last entry of their changes.
    pub(super) fn conclude(&self) -> replica::Seq {
        self.locks.release_unused();
        self.network.catch_up();
        self.fifos.catch_up();
        let connections = self.network.connections.all();
        connections.iter().for_each(|stream| stream.flush());
        self.opens.report();
        self.files.report_exits();
        self.files.reconcile_shared_memory(Pass::Contents);
        self.files.barrier()
    }

    /// Tells home that the container takes jobs. It lives for as long as the process `pid` does.
    pub(super) fn report_ready(&self, pid: u32) {
        self.saver.tell(None);
        self.files.home.send(&ToHome::Ready {
            now: clock::now(),
            cores: node::resources::cpus::workers(),
            pid,
            processor: sys::processor::features(),
        });
        self.report_detached_end();
    }

    /// Tells home if the container's detached job has ended.
    pub(super) fn report_detached_end(&self) {
        if let Some(status) = self.detached.as_ref().and_then(|job| job.life().status()) {
            self.files.home.send(&ToHome::Finished(status));
        }
    }
}
