//! The first words of a detached job's container: the changes that home may lack, and all that its replica knows.

use std::os::unix::fs::FileExt;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::stat::{Mode, umask};
use protocol::{Closer, Receiver};
use replica::inventory::Inventory;

use super::network;
use super::parts::Deputy;
use crate::shared::detached::{CUT_SHORT, NOT_TAKEN, Record};
use crate::shared::saved::{self, Replayed};
use crate::shared::threads;
use crate::shared::wire::{self, Handover, ToHome, ToHost};

/// Longest time between two frames.
const FRAME_WITHIN: Duration = Duration::from_secs(60);

/// Takes the job with this `record` over. Nothing is lost if it fails: the host hands the same over again.
/// Returns `false` if the container is new.
pub(super) fn take_over(
    deputy: &Deputy,
    record: &Record,
    (receiver, lane): (&mut Receiver, Closer),
) -> anyhow::Result<bool> {
    let (progress, frames) = mpsc::channel();
    threads::spawn("handover", move || {
        let silence =
            std::iter::repeat_with(|| frames.recv_timeout(FRAME_WITHIN)).find_map(Result::err);
        (silence == Some(RecvTimeoutError::Timeout)).then(|| lane.close());
    })?;
    let no_room = || format!("{NOT_TAKEN}, since they need room in ~/.local/state for a moment");
    let (salvage, mut inventory) = (record.temporary_file().with_context(no_room)?, None);
    let (last_job, reached, ends_at_logout) = 'all: loop {
        for message in wire::receive(receiver).context(CUT_SHORT)? {
            match (message, &mut inventory) {
                (ToHome::Handover(Handover::Bytes(at, bytes)), None) => {
                    salvage.write_all_at(&bytes, at).with_context(no_room)?
                }
                (ToHome::Handover(Handover::Root(root, last_node)), None) => {
                    inventory = Some(Inventory {
                        root,
                        items: Vec::new(),
                        last_node,
                    })
                }
                (ToHome::Handover(Handover::Items(items)), Some(inventory)) => {
                    inventory.items.extend(items)
                }
                (
                    ToHome::Handover(Handover::End {
                        last_job,
                        reached,
                        ends_at_logout,
                    }),
                    _,
                ) => break 'all (last_job, reached, ends_at_logout),
                _ => bail!("its runtime has sent an unexpected message"),
            }
        }
        // It fails after a silence, when the lane is closed.
        let _ = progress.send(());
    };
    drop(progress);
    deputy.change(|state| {
        (state.jobs.last, state.container.ends_at_logout) = (last_job, ends_at_logout)
    });
    let Some(inventory) = inventory else {
        return Ok(false);
    };
    let (owner, mut told) = (record.job()?.runtime.id, Replayed::default());
    // Directories that home has removed are made again as a shell would.
    let own = umask(Mode::from_bits_truncate(0o022));
    saved::replay(
        &salvage,
        "/".as_ref(),
        (&deputy.setup.host, &owner),
        &mut told,
    );
    umask(own);
    deputy.change(|state| state.jobs.add_problems(&told.conflicts));
    if let Some(error) = told.errors.first() {
        bail!("{error}; {NOT_TAKEN}");
    }
    deputy.between_batches(|mirror| {
        deputy
            .host
            .send(&ToHost::Adopted(mirror.adopt(inventory, &told.diverted)))
    });
    // The log continues behind the handover, and may have no further entry.
    deputy.change(|state| state.log.applied = reached);
    network::announce_addresses(deputy);
    Ok(true)
}
