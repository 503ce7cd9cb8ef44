//! Requests about mapped files.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use image::process_state::mapped_files::{FileIdentity, LocalFiles, Mappable};
use image::schema::IMAGE_BYTES_MAX;
use protocol::messages::control;
use protocol::messages::file_parts::{PART_BYTES_MAX, Part};
use protocol::{DESCRIBES_APART, DESCRIBES_SEGMENT, Kind, LaneError};

use super::CallLane;

/// Parts of a file that are requested before they are needed. That is more than TCP's window, which therefore sets the pace,
/// and the requests fit the smallest socket buffer.
const PARTS_AHEAD: u64 = 32;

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

    /// Fetches a copy of the file `wanted`, and adds it to `files`.
    pub(crate) fn copy_file(
        &mut self,
        files: &LocalFiles,
        wanted: &FileIdentity,
        progress: &dyn Fn(),
    ) -> Result<Arc<File>, LaneError> {
        let io = |source| LaneError::Io {
            doing: "copy a file from home",
            source,
        };
        let mut copy = sys::memfd::create(c"homenode-file").map_err(io)?;
        let (mut offset, mut asked, mut written) = (0u64, 0u64, Ok(()));
        while offset < wanted.bytes {
            while asked
                < wanted
                    .bytes
                    .min(offset + PARTS_AHEAD * u64::from(PART_BYTES_MAX))
            {
                self.begin_request();
                let sender = &mut self.sender;
                let part = Part {
                    digest: wanted.digest,
                    offset: asked,
                    bytes: PART_BYTES_MAX,
                };
                part.encode(sender.begin());
                sender.send(Kind::FetchFile, self.request)?;
                asked += u64::from(PART_BYTES_MAX);
            }
            let frame = self.receive()?;
            if frame.kind != Kind::FilePart {
                return Err(LaneError::Refused("an incomplete file"));
            }
            // Read all answers even after a failure: the lane serves further calls. `adopt` notices a short part.
            written = written.and_then(|()| copy.write_all(frame.payload));
            offset += u64::from(PART_BYTES_MAX);
            progress();
        }
        written.map_err(io)?;
        files.adopt(wanted, copy).map_err(io)
    }
}
