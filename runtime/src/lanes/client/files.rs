//! Requests about mapped files.

use image::process_state::mapped_files::{FileIdentity, Mappable};
use image::schema::IMAGE_BYTES_MAX;
use protocol::Fixed;
use protocol::messages::calls::MapRequest;
use protocol::messages::control;
use protocol::messages::file_parts::Part;
use protocol::messages::fixed::Number;
use protocol::{Kind, LaneError};

use super::CallLane;

/// What a mapping becomes, or the errno with which it fails.
pub(crate) type Described = Result<Mappable, i32>;

impl CallLane {
    /// Fetches descriptions of the files of a process that is about to arrive, under the number
    /// that home has given them. Each comes with whether it is private.
    pub(crate) fn files_ahead(
        &mut self,
        number: u64,
    ) -> Result<Vec<(FileIdentity, bool)>, LaneError> {
        self.begin_request();
        Number::new(number).encode(self.sender.begin());
        self.sender.send(Kind::Files, self.request)?;
        let (mut files, mut left_bytes) = (Vec::new(), IMAGE_BYTES_MAX);
        loop {
            let frame = self.receive()?;
            // Same limit as for files that come with the image.
            let left = left_bytes.checked_sub(frame.payload.len());
            let Some(left) = left.filter(|_| frame.kind == Kind::FileDescribed) else {
                return Err(LaneError::Refused("no list of files"));
            };
            left_bytes = left;
            if frame.payload.is_empty() {
                return Ok(files);
            }
            files.push(control::decode(frame.payload)?);
        }
    }

    /// Asks home what a mapping becomes.
    pub(crate) fn describe(&mut self, request: MapRequest) -> Result<Described, LaneError> {
        self.begin_request();
        request.encode(self.sender.begin());
        self.sender.send(Kind::DescribeFile, self.request)?;
        let frame = self.receive()?;
        match frame.kind {
            Kind::FileDescribed => control::decode(frame.payload),
            _ => Err(LaneError::Refused("no description of a file")),
        }
    }

    pub(crate) fn ask_for_part(&mut self, part: Part) -> Result<(), LaneError> {
        self.begin_request();
        part.encode(self.sender.begin());
        self.sender.send(Kind::FetchFile, self.request)
    }

    pub(crate) fn receive_part(&mut self) -> Result<&[u8], LaneError> {
        let frame = self.receive()?;
        match frame.kind {
            Kind::FilePart => Ok(frame.payload),
            _ => Err(LaneError::Refused("an incomplete file")),
        }
    }
}
