//! Fetches a mapped file from home.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use node::cache::Claim;
use protocol::LaneError;
use protocol::messages::file_parts::{PART_BYTES_MAX, Part};

use crate::lanes::client::CallLane;

const PART_BYTES: u64 = PART_BYTES_MAX as u64;
/// Parts that are requested before they are needed. That is more than TCP's window, which therefore sets the pace,
/// and the requests fit the smallest socket buffer.
const PARTS_AHEAD: usize = 32;

/// A copy that is being made.
pub(super) struct Download<'a> {
    pub(super) wanted: &'a FileIdentity,
    pub(super) copy: &'a File,
    pub(super) claim: Option<&'a Claim>,
}

pub(super) fn failed(source: io::Error) -> LaneError {
    LaneError::Io {
        doing: "copy a file from home",
        source,
    }
}

impl Download<'_> {
    /// Fills the rest of the copy, checks all of it, and adds it to `files`.
    pub(super) fn run(
        self,
        home: &mut CallLane,
        files: &LocalFiles,
    ) -> Result<Arc<File>, LaneError> {
        let kept = self.copy.metadata().map_err(failed)?.len() / PART_BYTES * PART_BYTES;
        let adopt = || files.adopt(self.wanted, self.copy.try_clone()?);
        self.fetch(home, kept..self.wanted.bytes)?;
        match adopt() {
            // What an earlier job has left may be damaged.
            Err(_) if kept > 0 => self.fetch(home, 0..kept)?,
            adopted => return adopted.map_err(failed),
        }
        adopt().map_err(failed)
    }

    fn fetch(&self, home: &mut CallLane, range: Range<u64>) -> Result<(), LaneError> {
        let offsets = range.clone().step_by(PART_BYTES as usize);
        let mut unasked = offsets.clone().map(|offset| Part {
            digest: self.wanted.digest,
            offset,
            bytes: PART_BYTES_MAX,
        });
        // All answers are read even after a write has failed, because home's lane serves further calls.
        let mut written = Ok(());
        for offset in offsets {
            let count = if offset == range.start {
                PARTS_AHEAD
            } else {
                1
            };
            (unasked.by_ref().take(count)).try_for_each(|part| home.ask_for_part(part))?;
            let data = home.receive_part()?;
            // The digest shows a part that is short.
            let bytes = PART_BYTES.min(range.end - offset) as usize;
            written = written.and(
                self.copy
                    .write_all_at(data.get(..bytes).unwrap_or(data), offset),
            );
            self.claim.into_iter().for_each(Claim::renew);
        }
        written.map_err(failed)
    }
}
