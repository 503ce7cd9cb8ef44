//! Parts of mapped files, which hosts fetch for their copies.

use std::fs::File;
use std::sync::Arc;

use protocol::Fixed;
use protocol::messages::file_parts::Part;
use protocol::{Frame, Kind, LaneError, Sender};

use super::copies::Copies;

/// Bytes of a file for each event. One for each part would displace all others from the flight recorder.
const RECORDED_BYTES: u64 = 8 << 20;

/// Answers `frame`, by which a host asks for a part of a file that it was told of.
///
/// # Errors
/// The lane's, or `find` knows no file with that digest.
pub(crate) fn send(
    frame: &Frame<'_>,
    copies: &Copies,
    find: impl FnOnce(&[u8; 32]) -> Option<Arc<File>>,
    sender: &mut Sender,
) -> Result<(), LaneError> {
    if frame.kind != Kind::FetchFile {
        return Err(LaneError::Refused("another request than for a file"));
    }
    let part = Part::decode(frame.payload)?;
    let file = find(&part.digest).ok_or(LaneError::Refused("a file that no guest has mapped"))?;
    let offset = part.offset;
    if offset > 0 && offset.is_multiple_of(RECORDED_BYTES) {
        recorder::event!("send a file from byte {offset}");
    }
    copies.add_part(&file, part.bytes);
    part.send(&file, sender, frame.request)
}
