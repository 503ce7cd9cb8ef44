//! Fetches a mapped file: from the peer that home names, or else from home. A slow, lost or lying peer costs only time.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use node::cache::Claim;
use protocol::LaneError;
use protocol::messages::file_parts::{PART_BYTES_MAX, Part, Ticket};

use super::peers::{Offer, Peer, Peers};
use crate::lanes::client::CallLane;

const PART_BYTES: u64 = PART_BYTES_MAX as u64;
/// Parts that are requested before they are needed. That is more than TCP's window, which therefore sets the pace,
/// and the requests fit the smallest socket buffer.
const PARTS_AHEAD: usize = 32;
/// A shorter file is not worth a question and a connection.
const PEER_BYTES_MIN: u64 = 2 * PART_BYTES;
/// Bytes after which the source is chosen again.
const SEGMENT_BYTES: u64 = 16 * PART_BYTES;
/// Home gets the next segment if the peer's last one has taken longer than this, and twice as long as home's last one.
const SEGMENT_SLOW: Duration = Duration::from_secs(2);

enum Source<'a> {
    Home(&'a mut CallLane),
    Peer(&'a mut Peer),
}

/// A copy that is being made.
pub(super) struct Download<'a> {
    wanted: &'a FileIdentity,
    copy: &'a File,
    claim: Option<&'a Claim>,
    offer: Option<Arc<Offer>>,
    /// The first failure of a write. All answers are read even then, because home's lane serves further calls.
    failure: Option<io::Error>,
}

pub(super) fn failed(source: io::Error) -> LaneError {
    LaneError::Io {
        doing: "copy a file from home",
        source,
    }
}

impl<'a> Download<'a> {
    pub(super) fn new(
        wanted: &'a FileIdentity,
        copy: &'a File,
        claim: Option<&'a Claim>,
    ) -> Download<'a> {
        Download {
            wanted,
            copy,
            claim,
            offer: None,
            failure: None,
        }
    }

    /// Fills the rest of the copy, checks all of it, and adds it to `files`.
    pub(super) fn run(
        mut self,
        home: &mut CallLane,
        peers: Option<&Arc<Peers>>,
        files: &LocalFiles,
    ) -> Result<Arc<File>, LaneError> {
        let FileIdentity { digest, bytes, .. } = *self.wanted;
        let kept = self.copy.metadata().map_err(failed)?.len() / PART_BYTES * PART_BYTES;
        if let Some(peers) = peers.filter(|_| bytes >= PEER_BYTES_MIN) {
            // Before the question: home may name this host to the next one at once.
            self.offer = peers.offer(self.copy, &digest, bytes);
            self.offer.iter().for_each(|offer| offer.set_arrived(kept));
            if self.offer.is_some()
                && let Some(ticket) = home.locate(&digest)?
            {
                self.fetch_from_both(home, peers, &ticket, kept)?;
                match self.adopt(files) {
                    Ok(file) => return Ok(file),
                    Err(error) => peers.note_failure(&ticket, error),
                }
            }
        }
        self.fetch(Source::Home(home), kept..bytes)?;
        match self.adopt(files) {
            // What an earlier job has left may be damaged.
            Err(_) if kept > 0 => self.fetch(Source::Home(home), 0..kept)?,
            adopted => return adopted.map_err(failed),
        }
        self.adopt(files).map_err(failed)
    }

    fn adopt(&mut self, files: &LocalFiles) -> io::Result<Arc<File>> {
        self.failure.take().map_or(Ok(()), Err)?;
        files.adopt(self.wanted, self.copy.try_clone()?)
    }

    fn fetch_from_both(
        &mut self,
        home: &mut CallLane,
        peers: &Peers,
        ticket: &Ticket,
        mut at: u64,
    ) -> Result<(), LaneError> {
        let peer = peers
            .connect(ticket)
            .inspect_err(|error| peers.note_failure(ticket, error));
        let end = self.wanted.bytes;
        let (mut peer_took, mut home_took) = (Duration::ZERO, Duration::ZERO);
        if let Ok(Some(mut peer)) = peer {
            while at < end {
                let (segment, since) = (at..end.min(at + SEGMENT_BYTES), Instant::now());
                if peer_took > SEGMENT_SLOW.max(2 * home_took) {
                    self.fetch(Source::Home(home), segment)?;
                    home_took = since.elapsed();
                } else if let Err(error) = self.fetch(Source::Peer(&mut peer), segment) {
                    peers.note_failure(ticket, error);
                    break;
                } else {
                    peer_took = since.elapsed();
                    // Shows home, which may be waiting for this host, that the transfer goes on.
                    home.locate(&self.wanted.digest)?;
                }
                at += SEGMENT_BYTES;
            }
        }
        self.fetch(Source::Home(home), at..end)
    }

    fn fetch(&mut self, mut source: Source<'_>, range: Range<u64>) -> Result<(), LaneError> {
        let (digest, offsets) = (
            self.wanted.digest,
            range.clone().step_by(PART_BYTES as usize),
        );
        let mut unasked = offsets.clone().map(|offset| Part {
            digest,
            offset,
            bytes: PART_BYTES_MAX,
        });
        for offset in offsets {
            let mut next = unasked.by_ref().take(if offset == range.start {
                PARTS_AHEAD
            } else {
                1
            });
            let data = match &mut source {
                Source::Home(home) => next
                    .try_for_each(|part| home.ask_for_part(part))
                    .and_then(|()| home.receive_part())?,
                Source::Peer(peer) => next
                    .try_for_each(|part| peer.ask_for_part(part))
                    .and_then(|()| peer.receive_part())?,
            };
            // The digest shows a part that is short.
            let bytes = PART_BYTES.min(range.end - offset);
            let written = self
                .copy
                .write_all_at(data.get(..bytes as usize).unwrap_or(data), offset);
            self.failure = self.failure.take().or(written.err());
            self.claim.into_iter().for_each(Claim::renew);
            self.offer
                .iter()
                .for_each(|offer| offer.set_arrived(offset + bytes));
        }
        Ok(())
    }
}
