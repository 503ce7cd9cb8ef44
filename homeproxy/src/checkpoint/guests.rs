//! Guests in a checkpoint: the image that a host has sent, and what the deputy has besides.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use image::Image;
use image::checkpoint::schema::{Extent, Timers};
use image::process_state::mapped_files::{self, Digests, FileIdentity};
use image::process_state::pending_signals;
use image::schema::FIRST_AT_HOME;

use crate::process::deputy::DeputyThread;

/// Lowest number that a checkpoint gives to shared memory of guests: above all inodes, which number that at home.
const FIRST_NUMBER: u64 = 1 << 59;

/// A guest that is stopped on its host.
pub(crate) struct Guest {
    pub(crate) image: Image,
    /// Place of its pages in the checkpoint.
    pub(crate) pages: Extent,
    /// The threads of its deputy, in the order of the image.
    pub(crate) threads: Vec<Arc<DeputyThread>>,
}

/// Numbers in a checkpoint of the shared memory of guests, by host and number there.
#[derive(Default)]
pub(super) struct Numbers(HashMap<(u64, u64), u64>);

/// Whether a restart finds all that an image refers to. If not, the guest has to be captured at home.
pub(crate) fn is_self_contained(image: &Image, digests: &Digests) -> bool {
    let is_there = |wanted: &FileIdentity| {
        mapped_files::open(&wanted.path).is_ok_and(|file| digests.is_as_saved(&file, wanted))
    };
    image.later.is_empty()
        && image.before.is_empty()
        && image.paged_objects().next().is_none()
        && image.files.iter().all(is_there)
}

impl Guest {
    /// Returns its image as if it had been captured at home, but for the numbers of shared objects; and its timers.
    ///
    /// # Errors
    /// The state that a restart could not restore, in words.
    pub(super) fn complete(
        &self,
        is_saved: impl Fn(i32) -> bool,
        numbers: &mut Numbers,
    ) -> anyhow::Result<(Image, Timers)> {
        let mut image = self.image.clone();
        let leader = self.threads.first().context("it has no thread")?;
        if let Some(other) = image.group.iter().find(|pid| !is_saved(**pid)) {
            bail!("it shares memory with process {other}, which is not saved");
        }
        ensure!(
            image.filters.is_empty(),
            "it runs under a seccomp filter of its own"
        );
        for number in image.shared.iter_mut().filter(|of| **of < FIRST_AT_HOME) {
            let next = FIRST_NUMBER + numbers.0.len() as u64;
            let key = (leader.deputy.host.number, *number);
            *number = *numbers.0.entry(key).or_insert(next);
        }
        let mut mailbox = leader
            .mailbox
            .try_lock()
            .context("its main thread is in a call")?;
        // Timers before signals: otherwise one that expires in between would be in neither.
        let timers = Timers::of_deputy(&image, leader.place.address, &mut mailbox)?;
        let pending = pending_signals::peek(image.pid, self.threads.iter().map(|own| own.tid))?;
        image.pending.extend(pending);
        Ok((image, timers))
    }
}
