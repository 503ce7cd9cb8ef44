//! The files of a detached job while home is away, and their handover to its next deputy.

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use protocol::{Kind, Sender};
use replica::{NodeId, Request, Seq};
use sys::thread::lock;

use super::Files;
use crate::shared::saved::{self, Piece};
use crate::shared::wire::{self, Handover, ToHome};

/// Most names in one message. Each has up to 1 KiB.
const ITEMS_MAX: usize = 512;
/// The size from which a frame is sent.
const FRAME_BYTES: usize = 256 << 10;

/// Sends the messages of a handover, in frames of a good size.
pub(crate) struct Handing<'a> {
    lane: &'a mut Sender,
    frame: Vec<u8>,
}

impl<'a> Handing<'a> {
    pub(crate) fn on(lane: &'a mut Sender) -> Handing<'a> {
        let frame = Vec::new();
        Handing { lane, frame }
    }

    pub(crate) fn send(&mut self, message: Handover) -> io::Result<()> {
        let is_last = matches!(message, Handover::End { .. });
        wire::encode(&ToHome::Handover(message), &mut self.frame);
        if is_last || self.frame.len() >= FRAME_BYTES {
            self.lane.begin().append(&mut self.frame);
            (self.lane.send_packed(Kind::Whole, 0)).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn send_bytes(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut parts = (at..).step_by(FRAME_BYTES).zip(bytes.chunks(FRAME_BYTES));
        parts.try_for_each(|(at, part)| self.send(Handover::Bytes(at, part.to_vec().into())))
    }
}

/// Whether a call can do without the answer.
fn is_dispensable(request: &Request) -> bool {
    matches!(request, Request::Check(_) | Request::Volume(_))
}

impl Files {
    /// Whether a call waits for home that would not if home were away.
    pub(crate) fn waits_needlessly(&self) -> bool {
        let state = lock(&self.state);
        state.wanted > state.acknowledged
            || state.shadows.is_asking
            || state.parked.keys().any(is_dispensable)
    }

    /// Lets all calls go on that lack no file.
    pub(crate) fn leave_home(self: &Arc<Self>) {
        self.home.disconnect();
        let syncs = self.with(|state| {
            state.replica.leave_home();
            std::mem::take(&mut state.syncs)
        });
        self.acknowledged.notify_all();
        self.upload_due.notify_all();
        syncs.into_iter().for_each(|(_, call)| call(self, Ok(())));
        self.resume(is_dispensable, Ok(()));
    }

    /// Sends all changes that home may lack, and the inventory. Returns the entry that they reach. The `incomplete`
    /// files are dated back, and home has emptied the `temporary` directories if there are any.
    pub(crate) fn hand_over(
        &self,
        to: &mut Handing<'_>,
        incomplete: &[NodeId],
        temporary: Option<&[PathBuf]>,
    ) -> anyhow::Result<Seq> {
        let taken = self.with(|state| {
            (temporary.iter()).for_each(|directories| state.replica.restore_temporary(directories));
            let handover = state.replica.hand_over(incomplete)?;
            Some((state.spools_of(&handover.salvage), handover))
        });
        let (spools, handover) = taken.context("the replica has no root")?;
        let (to, mut buffer) = (RefCell::new(to), Vec::new());
        let write_at = |bytes: &[u8], at| to.borrow_mut().send_bytes(bytes, at);
        saved::write(write_at, &handover.salvage, &[], |piece: Piece| {
            sys::buffer::resize(&mut buffer, piece.bytes);
            let spool = spools.get(&piece.spool).ok_or(io::ErrorKind::NotFound)?;
            spool.read(&mut buffer, piece.offset)?;
            write_at(&buffer, piece.at)
        })?;
        let (to, inventory) = (to.into_inner(), handover.inventory);
        to.send(Handover::Root(inventory.root, inventory.last_node))?;
        for items in inventory.items.chunks(ITEMS_MAX) {
            to.send(Handover::Items(items.to_vec()))?;
        }
        Ok(handover.reached)
    }

    /// Continues on a new `lane`, behind the entry that a handover has `reached`. See [`replica::Replica::rejoin`].
    pub(crate) fn rejoin(
        &self,
        lane: Sender,
        reached: Seq,
        mounts: &[(u64, u64)],
    ) -> io::Result<()> {
        self.home.connect(lane)?;
        self.with(|state| {
            state.replica.rejoin(reached, mounts);
            (state.acknowledged, state.returns) = (reached, state.returns + 1);
            (state.batches, state.window, state.measured) = Default::default();
            let requests = state.parked.keys().cloned();
            requests.for_each(|request| self.home.send(&ToHome::Request(request)));
        });
        self.acknowledged.notify_all();
        self.chunks.ask_again(self);
        Ok(())
    }
}
