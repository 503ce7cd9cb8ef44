//! Orders the frames of a thread's lane against those of other lanes: the log, recalls, and changes of shared objects.

use std::sync::Arc;

use protocol::messages::fixed::Number;
use protocol::{Fixed, Frame, Kind, LaneError, Sender};
use vfs::client::{Fence, Scope, TableId};

use crate::delegations::Delegations;
use crate::shared_objects::SharedObjects;

/// What one lane has told home to wait for.
pub(super) struct Fences {
    objects: Arc<SharedObjects>,
    /// After how many messages about shared objects the next frame follows.
    objects_told: u64,
    delegations: Arc<Delegations>,
    /// The descriptor table of the lane's thread.
    pub(super) table: TableId,
    /// After which entry of the log the next frame follows. `None`: the lane is bound to no thread.
    log_told: Option<u64>,
    /// What the last request has followed.
    followed: Fence,
}

impl Fences {
    pub(super) fn new(objects: &Arc<SharedObjects>, delegations: &Arc<Delegations>) -> Fences {
        Fences {
            objects: Arc::clone(objects),
            objects_told: 0,
            delegations: Arc::clone(delegations),
            table: 0,
            log_told: None,
            followed: Fence::default(),
        }
    }

    /// The lane gets another thread.
    pub(super) fn bind(&mut self) {
        (self.table, self.log_told, self.followed) = (0, Some(0), Fence::default());
    }

    /// Sends the log with the changes of the thread's table, and has home apply it before the next frame of `sender`.
    pub(super) fn put_after_log(&mut self, sender: &mut Sender, scope: Scope) {
        let (table, Some(told)) = (self.table, self.log_told) else {
            return;
        };
        self.followed = self.delegations.with(|client| client.sync(table, scope));
        let Fence {
            entry, is_unsent, ..
        } = self.followed;
        if is_unsent {
            self.delegations.flush();
        }
        if entry > told {
            self.log_told = Some(entry);
            // The next frame fails, too.
            let _ = sender.queue(Kind::After, entry);
        }
    }

    /// Has home receive `told` messages about shared objects before the next frame of `sender`.
    pub(super) fn put_after_changes(
        &mut self,
        told: u64,
        sender: &mut Sender,
    ) -> Result<(), LaneError> {
        if told == std::mem::replace(&mut self.objects_told, told) {
            return Ok(());
        }
        Number::new(told).encode(sender.begin());
        sender.queue(Kind::Objects, 0)
    }

    /// Waits for what `fence`, a frame of home, puts before the next answer.
    pub(super) fn wait(&self, fence: &Frame<'_>) -> Result<(), LaneError> {
        match fence.kind {
            Kind::After => self.delegations.await_updates(fence.request),
            _ => self
                .objects
                .await_changes(Number::decode(fence.payload)?.get()),
        }
        Ok(())
    }

    /// An answer has arrived.
    pub(super) fn answered(&self) {
        self.delegations
            .with(|client| client.confirm(self.table, self.followed));
    }
}
