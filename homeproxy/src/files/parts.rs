//! Parts of mapped files, which hosts fetch: all parts for a copy, and of a large file those that
//! guests touch.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use protocol::messages::file_parts::Part;
use protocol::{Frame, Kind, LaneError, Receiver, Sender};

/// Answers `frame`, which asks for a part of a file that its host was told of.
///
/// # Errors
/// The lane's, or `find` knows no file with that digest.
pub(crate) fn send(
    frame: &Frame<'_>,
    find: impl FnOnce(&[u8; 32]) -> Option<Arc<File>>,
    sender: &mut Sender,
) -> Result<(), LaneError> {
    if frame.kind != Kind::FetchFile {
        return Err(LaneError::Refused("another request than for a file"));
    }
    let part = Part::decode(frame.payload)?;
    let file = find(&part.digest).ok_or(LaneError::Refused("a file that no guest has mapped"))?;
    let out = sender.begin();
    let from = out.len();
    out.resize(from + part.bytes as usize, 0);
    // A failed read is an empty part: the host sees that the file is short.
    let n = file.read_at(&mut out[from..], part.offset);
    out.truncate(from + n.unwrap_or(0));
    sender.send_packed(Kind::FilePart, frame.request)
}

/// Answers the request that a lane has just received, and all that follow. Returns why it has ended.
pub(crate) fn serve(
    (mut sender, mut receiver): (Sender, Receiver),
    find: impl Fn(&[u8; 32]) -> Option<Arc<File>>,
) -> LaneError {
    let mut next = receiver.last().ok_or(LaneError::Closed);
    loop {
        if let Err(error) = next.and_then(|frame| send(&frame, &find, &mut sender)) {
            return error;
        }
        next = receiver.recv();
    }
}
