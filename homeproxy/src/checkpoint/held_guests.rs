//! Guests that stay on their hosts for a checkpoint. As for a snapshot they are recalled, and home refuses their
//! images in the end. Their pages go straight into the [file](super::spool).
//!
//! Under `--survive` they come from a snapshot instead: that releases the output and the descriptors that home holds.

use std::sync::Arc;

use reasons::Reason;

use super::guests::{Guest, is_self_contained};
use super::spool::Spool;
use super::{Checkpoints, Sources};
use crate::inbox::Returned;
use crate::process::deputy::{Deputy, take_mailboxes};
use crate::recovery::snapshot::Snapshot;
use crate::tracer::Core;

impl Checkpoints {
    /// Recalls guest `pid` if the guest `with`, whose memory it shares, is recalled for a checkpoint. Returns whether that is.
    pub(crate) fn recall_along(&self, core: &mut Core, pid: i32, with: &Deputy) -> bool {
        let intake = with.intake();
        intake
            .map(|intake| recall(core, &self.sources, pid, &intake.spool))
            .is_some()
    }

    /// Takes the images of a group if a checkpoint has asked for one, or pages have gone into one. Otherwise returns them.
    pub(crate) fn claim_images(
        &mut self,
        core: &mut Core,
        all: Vec<Returned>,
    ) -> Option<Vec<Returned>> {
        let is_ours = |of: &Returned| {
            of.deputy.intake().is_some() || of.pages.len() as u64 != of.image.page_bytes()
        };
        if !all.iter().any(is_ours) {
            return Some(all);
        }
        self.hold(core, all);
        None
    }

    /// Takes a group that has been stopped for snapshots, if the checkpoint waits for it and they `are_stored`: they are copied as
    /// if its host had sent whole images. Otherwise returns it.
    pub(crate) fn claim_snapshots(
        &mut self,
        core: &mut Core,
        mut all: Vec<Returned>,
        are_stored: bool,
    ) -> Option<Vec<Returned>> {
        let waits = |saving: &&mut super::Saving| {
            all.iter()
                .any(|of| saving.waits_for(core, &self.sources, of.pid))
        };
        let Some(saving) = self.saving.as_mut().filter(waits) else {
            return Some(all);
        };
        if !are_stored {
            saving.bring_home(&all);
            return Some(all);
        }
        for returned in &mut all {
            let intake = saving.spool().intake();
            let copy = |snapshot: &Snapshot| {
                intake.reserve(snapshot.image().page_bytes());
                snapshot
                    .stored()?
                    .each_piece(|at, piece| intake.write(at, piece))
                    .ok()?;
                Some(snapshot.image().clone())
            };
            if let Some(image) = returned.deputy.recovery().with_snapshot(copy).flatten() {
                (returned.image, returned.pages) = (image, Vec::new());
                returned.deputy.replace_intake(Some(intake));
            }
        }
        self.hold(core, all);
        None
    }

    /// Keeps a group stopped until the checkpoint is over, if that can use all of its images.
    fn hold(&mut self, core: &mut Core, all: Vec<Returned>) {
        let is_stored = |of: &Returned, spool: &Arc<Spool>| {
            of.pages.is_empty()
                && of
                    .deputy
                    .intake()
                    .is_some_and(|intake| intake.stored_in(spool).is_some())
        };
        let saving = self
            .saving
            .as_mut()
            .filter(|saving| all.iter().all(|of| is_stored(of, saving.spool())));
        match saving {
            Some(_)
                if all
                    .iter()
                    .all(|of| is_self_contained(&of.image, &self.sources.digests)) =>
            {
                return all
                    .into_iter()
                    .for_each(|returned| core.hold_image(returned));
            }
            Some(saving) => saving.bring_home(&all),
            None => {}
        }
        all.into_iter()
            .for_each(|returned| core.refuse_image(returned));
    }
}

/// Has the host of guest `pid` stop it, and send its pages into `spool`; unless it is recalled already.
pub(super) fn recall(core: &mut Core, sources: &Sources, pid: i32, spool: &Arc<Spool>) {
    if core.begin_snapshot(pid, u64::MAX)
        && let Some(deputy) = core.deputy(pid)
        && (!sources.survives || deputy.host.is_near())
    {
        deputy.replace_intake(Some(spool.intake()));
    }
}

/// Returns the image of guest `pid`, if it is stopped for a checkpoint.
pub(super) fn image(core: &Core, pid: i32) -> Option<&Returned> {
    core.held_image(pid)
        .filter(|of| of.deputy.intake().is_some())
}

/// Whether home has written the output of a held guest, has ended the threads that its image lacks, and makes no call for it.
pub(super) fn has_caught_up(core: &Core, held: &Returned) -> bool {
    !held.deputy.recovery().is_writing()
        && !core.has_other_threads(held)
        // Other threads than the image's are an error of [`describe`].
        && core.image_threads(held).map_or(true, |threads| take_mailboxes(&threads).is_some())
}

/// Describes a held guest.
///
/// # Errors
/// In words, why it cannot be saved.
pub(super) fn describe(core: &Core, held: &Returned, spool: &Arc<Spool>) -> Result<Guest, String> {
    let intake = held.deputy.intake();
    let pages = intake.as_ref().and_then(|intake| intake.stored_in(spool));
    let pages = pages.ok_or_else(|| Reason::InTransit.to_string())?;
    // The image is untrusted input.
    let threads = core
        .image_threads(held)
        .ok()
        .filter(|_| held.image.pid == held.pid);
    Ok(Guest {
        pages: pages.map_err(|error| format!("write its memory: {error}"))?,
        threads: threads.ok_or("its threads are not those of the process")?,
        image: held.image.clone(),
    })
}
