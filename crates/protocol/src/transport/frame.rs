//! Frames: a fixed header and a bounded payload.

use std::fmt;

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, TryFromBytes};

use crate::error::LaneError;

#[cfg(target_endian = "big")]
compile_error!("headers are laid out as they are in memory, which must be little-endian");

/// First four bytes of each hello and header: `HNLA`.
pub const MAGIC: u32 = u32::from_le_bytes(*b"HNLA");

/// Version of records, headers and datagrams. Node daemons of different releases need the same.
pub const VERSION: u16 = 5;

/// Largest payload of one frame in bytes: 2 MiB of data and 256 KiB for what describes it.
pub const PAYLOAD_BYTES_MAX: usize = (2 << 20) + 256 * 1024;

/// Bytes of the length field before each sealed part.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Bytes of the authentication tag after each sealed part.
pub(crate) const TAG_BYTES: usize = 16;
/// Bytes of [`FrameHeader`].
pub(crate) const HEADER_BYTES: usize = size_of::<FrameHeader>();

/// Offset of the payload in the buffer that [`Lane::begin`](crate::Lane::begin) returns, in bytes.
/// The bytes before it are reserved and overwritten by `send`.
pub const PAYLOAD_START: usize = LENGTH_BYTES + HEADER_BYTES;

/// Smallest value of a record's length field: an empty frame.
pub(crate) const SEALED_BYTES_MIN: usize = HEADER_BYTES + TAG_BYTES;
/// Largest value of a record's length field.
pub(crate) const SEALED_BYTES_MAX: usize = SEALED_BYTES_MIN + PAYLOAD_BYTES_MAX;
/// Largest record with its length field, hence the largest buffer.
pub(crate) const RECORD_BYTES_MAX: usize = LENGTH_BYTES + SEALED_BYTES_MAX;

const _: () = assert!(size_of::<FrameHeader>() == 24);
const _: () = assert!(SEALED_BYTES_MAX <= u32::MAX as usize);

/// Header of each payload, inside the sealed part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct FrameHeader {
    /// [`MAGIC`].
    pub magic: u32,
    /// [`VERSION`] of the sender.
    pub version: u16,
    /// Number of a [`Kind`]; with its highest bit: the payload is packed.
    pub kind: u16,
    /// Bytes that follow the header, at most [`PAYLOAD_BYTES_MAX`].
    pub payload_bytes: u32,
    /// Number of bytes that the sender has received on this lane, its lower half.
    pub received: u32,
    /// Number that pairs an answer with its request.
    pub request: u64,
}

/// Kinds of frames. Numbers are part of the protocol and never reused; 0 is the proof that ends the
/// handshake and is never seen outside it. Earlier versions defined the numbers that are missing.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, TryFromBytes, IntoBytes, Immutable, KnownLayout,
)]
#[repr(u16)]
pub enum Kind {
    /// Host to home: this lane is to serve that thread.
    Bind = 1,
    /// Host to home: execute a system call.
    Call = 3,
    /// Answer to [`Call`](Self::Call).
    Result = 4,
    /// Host to home: create a process or thread.
    Fork = 5,
    /// Host to home: execute a program. If it is to run on this host, its image follows the result.
    Exec = 7,
    /// Ask for an image.
    FetchImage = 9,
    /// Part of an image, answer to [`FetchImage`](Self::FetchImage).
    ImagePart = 10,
    /// Ask what a file is: size, attributes, digest.
    DescribeFile = 11,
    /// Answer to [`DescribeFile`](Self::DescribeFile).
    FileDescribed = 12,
    /// Ask for a [part of a file](crate::messages::file_parts::Part).
    FetchFile = 13,
    /// Content of a file, answer to [`FetchFile`](Self::FetchFile).
    FilePart = 14,
    /// A [control message](crate::messages::control), either way. Its number means what that of
    /// [`After`](Self::After) does.
    Control = 15,
    /// Answer to any request that could not be served.
    Error = 16,
    /// Front part of a request that is longer than a frame; the next frames of the lane are its
    /// other parts, the last of them of the request's own kind.
    Part = 17,
    /// Host to home: on this lane home may ask about bodies.
    Inspect = 18,
    /// Home to host: a [question](crate::messages::procfs) about a body.
    AskBody = 19,
    /// Answer to [`AskBody`](Self::AskBody).
    BodyAnswer = 20,
    /// Host to home: part of the image of the bound process, which is to continue at home. The
    /// first is a [header](crate::messages::calls::ReturnHeader).
    Return = 24,
    /// Answer to [`Return`](Self::Return): the reason why the process cannot continue at home, in
    /// words; empty if it does.
    Returned = 25,
    /// Host to home: this lane is about [pages that follow](crate::messages::pages) an image.
    Pages = 26,
    /// Pages of a process; without any: these were all.
    Parcel = 27,
    /// Host to home: the process misses [these pages](crate::messages::pages::Wanted); answered by a
    /// [`Parcel`](Self::Parcel).
    Wanted = 28,
    /// The host has all pages; answered by the same, when home has dropped them.
    Complete = 29,
    /// Home to host: where the [pages](crate::messages::pages::Areas) lie that come before the image; answered by
    /// [`Complete`](Self::Complete) when there is room for them, or [`Error`](Self::Error). Then
    /// [`Parcel`](Self::Parcel)s, each empty one answered by [`Complete`](Self::Complete).
    Areas = 32,
    /// Host to home: this lane is about the [files](crate::messages::control::ToHost::Files) with this number. Answered by a
    /// [`FileDescribed`](Self::FileDescribed) for each, and an empty one; then they may be [fetched](Self::FetchFile).
    Files = 34,
    /// Host to home: this connection is to carry on a lane whose own is lost:
    /// id, and bytes received. Answered by the bytes that home has.
    Resume = 37,
    /// Host to home: what do your clocks show? Answered by the same with
    /// CLOCK_MONOTONIC and CLOCK_BOOTTIME in nanoseconds.
    Clocks = 35,
    /// Either way: the next frame on this lane follows this number of [messages about shared
    /// objects](crate::messages::shared_objects) in the same direction.
    Objects = 36,
    /// A message about [paged objects](crate::messages::coherence), on a lane for these alone.
    Coherence = 38,
    /// Host to home: how long the lane's thread has [waited](crate::messages::waited). No answer.
    Waited = 46,
    /// Host to home: a [batch](crate::messages::batch) of entries of its log. A lane that begins with this frame is for
    /// these, and for [`Updates`](Self::Updates).
    Log = 47,
    /// Home to host: a batch of grants, recalls and content. Its last frame has its number.
    Updates = 48,
    /// Either way, without a payload: the next frame follows the entry of the log, or the batch of updates, that has this
    /// frame's number. At home the deputy also catches up with the log.
    After = 49,
    /// Host to home: the delegations that are to come with the answer to the next call.
    Ask = 50,
    /// Home to host, before an answer or an image: those delegations.
    Granted = 51,
    /// Home to host, in the place of [`AskBody`](Self::AskBody): what has the flight recorder? The bytes of the answer are JSON.
    AskRecording = 52,
    /// Home to host, likewise: a [question about CPUs](crate::messages::cpus::CpuQuestion).
    AskCpus = 53,
    /// Either way: messages between home and the container of whole jobs.
    Whole = 54,
}

impl Kind {
    /// The kind with this number, if there is one.
    pub fn from_number(number: u16) -> Option<Kind> {
        Kind::try_read_from_bytes(number.as_bytes()).ok()
    }

    /// The kind's number in a header.
    pub fn number(self) -> u16 {
        self as u16
    }
}

/// A received frame, valid until the lane is used again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Kind of the frame.
    pub kind: Kind,
    /// Number that pairs an answer with its request.
    pub request: u64,
    /// At most [`PAYLOAD_BYTES_MAX`] bytes: authentic, yet to be validated like all input.
    pub payload: &'a [u8],
}

/// Shows the payload's size, not its bytes: they are the user's.
impl fmt::Debug for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frame")
            .field("kind", &self.kind)
            .field("request", &self.request)
            .field("payload_bytes", &self.payload.len())
            .finish()
    }
}

/// Takes the opened part of a record apart and validates the header, apart from its kind.
///
/// # Errors
/// [`LaneError::Refused`]: the header is malformed.
pub fn parse(opened: &[u8]) -> Result<(FrameHeader, &[u8]), LaneError> {
    let Ok((header, payload)) = FrameHeader::read_from_prefix(opened) else {
        return Err(LaneError::Refused("frame shorter than its header"));
    };
    if header.magic != MAGIC {
        return Err(LaneError::Refused("frame without the magic number"));
    }
    if header.version != VERSION {
        return Err(LaneError::Version {
            ours: VERSION,
            theirs: header.version,
        });
    }
    if header.payload_bytes as usize != payload.len() {
        return Err(LaneError::Refused("payload size differs from the header"));
    }
    Ok((header, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_have_the_numbers_of_the_protocol() {
        let known: Vec<u16> = (0..=u16::MAX)
            .filter(|n| Kind::from_number(*n).is_some())
            .collect();
        let reserved = [2, 6, 8, 21, 22, 23, 30, 31, 33, 39, 40, 41, 42, 43, 44, 45];
        let expected = (1..=54).filter(|number| !reserved.contains(number));
        assert_eq!(known, expected.collect::<Vec<u16>>());
        assert!(
            known
                .iter()
                .all(|n| Kind::from_number(*n).map(Kind::number) == Some(*n))
        );
    }

    #[test]
    fn header_is_validated_field_by_field() {
        let good = FrameHeader {
            magic: MAGIC,
            version: VERSION,
            kind: 3,
            payload_bytes: 2,
            received: 7,
            request: 9,
        };
        let bytes = |header: FrameHeader| [header.as_bytes(), b"ab"].concat();
        assert!(matches!(parse(&bytes(good)), Ok((h, b"ab")) if h == good));
        assert!(matches!(
            parse(&bytes(good)[..23]),
            Err(LaneError::Refused(_))
        ));
        let magic = FrameHeader { magic: 1, ..good };
        assert!(matches!(parse(&bytes(magic)), Err(LaneError::Refused(_))));
        let version = FrameHeader {
            version: VERSION + 1,
            ..good
        };
        assert!(matches!(
            parse(&bytes(version)),
            Err(LaneError::Version { ours: VERSION, theirs }) if theirs == VERSION + 1
        ));
        for payload_bytes in [0, 1, 3, u32::MAX] {
            let size = FrameHeader {
                payload_bytes,
                ..good
            };
            assert!(matches!(parse(&bytes(size)), Err(LaneError::Refused(_))));
        }
    }
}
