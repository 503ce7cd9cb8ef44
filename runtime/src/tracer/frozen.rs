//! Bodies whose processes are stopped at home, as by SIGSTOP. Such a body may still be in transit.

use std::collections::HashMap;

use protocol::messages::control::BodyId;

use crate::host_tid::HostTid;

/// The bodies, each with its threads that have stopped so far.
#[derive(Default)]
pub(super) struct Frozen(HashMap<BodyId, Vec<HostTid>>);

impl Frozen {
    pub(super) fn freeze(&mut self, body: BodyId) {
        self.0.entry(body).or_default();
    }

    pub(super) fn has(&self, body: BodyId) -> bool {
        self.0.contains_key(&body)
    }

    /// Keeps the stopped thread `outer` of `body`, if that is frozen. Returns whether it is.
    pub(super) fn hold(&mut self, body: BodyId, outer: HostTid) -> bool {
        self.0.get_mut(&body).map(|held| held.push(outer)).is_some()
    }

    /// Returns the threads that are to resume.
    pub(super) fn thaw(&mut self, body: BodyId) -> Vec<HostTid> {
        self.0.remove(&body).unwrap_or_default()
    }

    /// Forgets all bodies of a process that has ended at home.
    pub(super) fn forget(&mut self, pid: i32) {
        self.0.retain(|body, _| body.pid != pid);
    }
}
