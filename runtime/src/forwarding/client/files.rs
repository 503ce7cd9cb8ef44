//! Requests about mapped files.

use image::process_state::mapped_files::{FileIdentity, Mappable};
use image::schema::IMAGE_BYTES_MAX;
use protocol::messages::control;
use protocol::messages::file_parts::{Part, Ticket};
use protocol::{DESCRIBES_APART, DESCRIBES_SEGMENT, Kind, LaneError};

use super::CallLane;

impl CallLane {
    /// Fetches descriptions of the files of a process that is about to arrive, under the number
    /// that home has given them.
    pub(crate) fn files_ahead(&mut self, number: u64) -> Result<Vec<FileIdentity>, LaneError> {
        self.begin_request();
        let sender = &mut self.sender;
        sender.begin().extend_from_slice(&number.to_le_bytes());
        sender.send(Kind::Files, self.request)?;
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

    /// Asks home what a mapping of descriptor `fd` with protection `prot` becomes; returns the
    /// errno of one that fails. `anyway`: the process cannot migrate home for it. `is_apart`: it can map
    /// paged objects.
    pub(crate) fn describe(
        &mut self,
        fd: i32,
        shared: bool,
        prot: i32,
        anyway: bool,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        let has = |access| u8::from(prot & access != 0);
        let (written, executed) = (has(libc::PROT_WRITE), has(libc::PROT_EXEC));
        let flags = u8::from(shared) | written << 1 | u8::from(anyway) << 2 | executed << 3;
        self.ask_how_to_map(fd, flags, is_apart)
    }

    /// As [`describe`](Self::describe), for System V segment `id`.
    pub(crate) fn describe_segment(
        &mut self,
        id: i32,
        is_read_only: bool,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        self.ask_how_to_map(
            id,
            DESCRIBES_SEGMENT | u8::from(!is_read_only) << 1,
            is_apart,
        )
    }

    fn ask_how_to_map(
        &mut self,
        number: i32,
        flags: u8,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        self.begin_request();
        let sender = &mut self.sender;
        let out = sender.begin();
        out.extend_from_slice(&number.to_le_bytes());
        out.push(flags | if is_apart { DESCRIBES_APART } else { 0 });
        sender.send(Kind::DescribeFile, self.request)?;
        let frame = self.receive()?;
        let (errno, rest) = frame
            .payload
            .split_first_chunk::<4>()
            .ok_or(LaneError::Refused("no errno"))?;
        match i32::from_le_bytes(*errno) {
            0 => Ok(Ok(control::decode(rest)?)),
            errno => Ok(Err(errno)),
        }
    }

    /// Asks home which other host has the file with this `digest`, or is receiving it.
    pub(crate) fn locate(&mut self, digest: &[u8; 32]) -> Result<Option<Ticket>, LaneError> {
        self.begin_request();
        self.sender.begin().extend_from_slice(digest);
        self.sender.send(Kind::FetchFile, self.request)?;
        control::decode(self.receive_part()?)
    }

    pub(crate) fn ask_for_part(&mut self, part: Part) -> Result<(), LaneError> {
        self.begin_request();
        part.encode(self.sender.begin());
        self.sender.send(Kind::FetchFile, self.request)
    }

    pub(crate) fn receive_part(&mut self) -> Result<&[u8], LaneError> {
        let frame = self.receive()?;
        (frame.kind == Kind::FilePart)
            .then_some(frame.payload)
            .ok_or(LaneError::Refused("an incomplete file"))
    }
}
