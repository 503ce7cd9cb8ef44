//! What home's end of a stream does besides relaying: it keeps bytes behind the changes of files, on both sides.

use std::sync::Arc;

use replica::Seq;
use sys::thread::lock;

use super::mirror::Mirror;
use super::parts::Deputy;
use crate::shared::stream::Side;
use crate::shared::wire::{Flow, StreamId, ToHost};

pub(super) struct HomeSide {
    pub(super) deputy: Arc<Deputy>,
    /// Whether its bytes come from a process at home, which may have changed files.
    pub(super) is_local: bool,
}

impl Side for HomeSide {
    fn send(&self, id: StreamId, flow: Flow) {
        let state = lock(&self.deputy.state);
        // A detached job outlives this deputy, and must not take that for the end of its input.
        let is_cut_off = state.jobs.record.is_some() && state.is_lost();
        drop(state);
        if !is_cut_off {
            self.deputy.host.send(&ToHost::Stream(id, flow));
        }
    }

    fn note_unpassed(&self) {
        lock(&self.deputy.state).streams.has_unpassed = true;
    }

    fn mark(&self) -> Seq {
        if self.is_local {
            self.deputy.with_mirror(Mirror::catch_up_fully);
        }
        0
    }

    fn await_mark(&self, mark: Seq) -> bool {
        self.deputy
            .wait(|state| state.log.applied >= mark)
            .log
            .applied
            >= mark
    }
}
