//! Parts of mapped files, which hosts fetch for their copies.

use std::fs::File;
use std::sync::Arc;

use protocol::Fixed;
use protocol::messages::control;
use protocol::messages::file_parts::Part;
use protocol::{Frame, Kind, LaneError, Sender};

use super::distribution::Distribution;
use crate::hosts::Host;

/// Bytes of a file for each event. One for each part would displace all others from the flight recorder.
const RECORDED_BYTES: u64 = 8 << 20;

/// Answers `frame`, by which `host` asks for a part of a file that it was told of, or for a peer that has the file.
///
/// # Errors
/// The lane's, or `find` knows no file with that digest.
pub(crate) fn send(
    frame: &Frame<'_>,
    (distribution, host): (&Distribution, &Arc<Host>),
    find: impl FnOnce(&[u8; 32]) -> Option<Arc<File>>,
    sender: &mut Sender,
) -> Result<(), LaneError> {
    let asked = frame
        .payload
        .split_first_chunk()
        .filter(|_| frame.kind == Kind::FetchFile);
    let (digest, rest) = asked.ok_or(LaneError::Refused("another request than for a file"))?;
    let file = find(digest).ok_or(LaneError::Refused("a file that no guest has mapped"))?;
    if rest.is_empty() {
        control::encode(&distribution.peer_for(host, digest), sender.begin())?;
        return sender.send(Kind::FilePart, frame.request);
    }
    let part = Part::decode(frame.payload)?;
    let offset = part.offset;
    if offset > 0 && offset.is_multiple_of(RECORDED_BYTES) {
        recorder::event!("send a file from byte {offset}");
    }
    distribution.copies.add_part(&file, part.bytes);
    part.send(&file, sender, frame.request)
}
