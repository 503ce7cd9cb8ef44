//! Requests that fetch the image of a process, or send it home.

use image::Image;
use image::postcopy::source::Source;
use image::process_state::clocks::Clocks;
use image::schema::IMAGE_BYTES_MAX;
use protocol::fault_injection::crash_point;
use protocol::messages::calls::{ImageHeader, ImageRequest, ReturnHeader};
use protocol::messages::control;
use protocol::{Fixed, Kind, LaneError};
use reasons::Reason;

use super::CallLane;
use crate::host_tid::HostTid;

/// Most bytes for which memory is reserved before they arrive.
const RESERVED_BYTES_MAX: u64 = 1 << 30;
/// Bytes of an image in one frame.
const PART_BYTES: usize = 512 * 1024;

impl CallLane {
    /// Asks for the image of the bound process.
    pub(crate) fn ask_for_image(&mut self, takes_pages_later: bool) -> Result<(), LaneError> {
        self.begin_request();
        control::encode(&ImageRequest { takes_pages_later }, self.sender.begin())?;
        self.sender.send(Kind::FetchImage, self.request)
    }

    /// Receives that image, and the contents of its pages.
    pub(crate) fn receive_image(&mut self) -> Result<(ImageHeader, Image, Vec<u8>), LaneError> {
        let frame = self.receive()?;
        if frame.kind != Kind::ImagePart {
            return Err(LaneError::Refused("no image to fetch"));
        }
        let header: ImageHeader = control::decode(frame.payload)?;
        if header.image_bytes > IMAGE_BYTES_MAX as u64 {
            return Err(LaneError::Refused("an image larger than allowed"));
        }
        let encoded = self.receive_parts(header.image_bytes)?;
        let image = Image::decode(&encoded).map_err(|_| LaneError::Refused("a malformed image"))?;
        let pages = self.receive_parts(image.page_bytes())?;
        Ok((header, image, pages))
    }

    /// Receives so many bytes, in parts.
    fn receive_parts(&mut self, length: u64) -> Result<Vec<u8>, LaneError> {
        // Reserves only address space until it is filled.
        let mut bytes = Vec::with_capacity(length.min(RESERVED_BYTES_MAX) as usize);
        while (bytes.len() as u64) < length {
            let frame = self.receive()?;
            if frame.kind != Kind::ImagePart || frame.payload.is_empty() {
                return Err(LaneError::Refused("an incomplete image"));
            }
            bytes.extend_from_slice(frame.payload);
        }
        Ok(bytes)
    }

    /// Sends home the image of the bound process, with the pages of its stopped body `outer`, and
    /// waits for the answer: the reason if the process does not resume at home. `seen`: the time that
    /// the process has seen.
    pub(crate) fn send_home(
        &mut self,
        image: &Image,
        outer: HostTid,
        seen: Clocks,
    ) -> Result<Result<(), Reason>, LaneError> {
        let encoded = match image.encode() {
            Ok(encoded) => encoded,
            Err(error) => return Ok(Err(Reason::failed(error))),
        };
        self.begin_request();
        let request = self.request;
        let header = ReturnHeader {
            image_bytes: (encoded.len() as u64).into(),
            page_bytes: image.page_bytes().into(),
            clocks: seen.to_bytes(),
        };
        let sender = &mut self.sender;
        header.encode(sender.begin());
        sender.send_packed(Kind::Return, request)?;
        for part in encoded.chunks(PART_BYTES) {
            sender.begin().extend_from_slice(part);
            sender.send_packed(Kind::Return, request)?;
        }
        crash_point("amid-image");
        recorder::event!("send the pages of {}", image.pid);
        let mut source = Source::new(outer.raw(), &image.pages);
        let io = |source| LaneError::Io {
            doing: "read the pages of a process",
            source,
        };
        while source.contents(sender.begin()).map_err(io)? {
            sender.send_packed(Kind::Return, request)?;
        }
        crash_point("sent");
        let frame = self.receive()?;
        crash_point("answered");
        if frame.kind != Kind::Returned || frame.request != request {
            return Err(LaneError::Refused("no answer to an image"));
        }
        control::decode(frame.payload)
    }
}
