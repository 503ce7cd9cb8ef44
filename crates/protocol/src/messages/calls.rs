//! Frames on the lane of a guest's thread. The calls themselves are encoded by the crate `syscalls`.

use bitflags::bitflags;
use serde::{Deserialize, Serialize};
use zerocopy::little_endian::{I32, I64, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::fixed::Fixed;

/// Number of an internal call that no kernel has: home notes a seccomp filter of the process.
pub const NOTES_FILTER: u32 = 0x3fff_0001;

// Results of calls that have not returned. They are lower than any errno.
/// The process has executed another program, whose image follows.
pub const EXECUTED: i64 = i64::MIN + 1;
/// The deputy's thread is gone.
pub const GONE: i64 = i64::MIN + 2;
/// The process has executed another program, which runs at home.
pub const STAYS: i64 = i64::MIN + 3;
/// The deputy has not made a vfork: the process makes that call at home, if it can migrate.
pub const VFORKS_AT_HOME: i64 = i64::MIN + 4;
/// The deputy has not forked, because no more guests can be served: the process forks at home.
pub const FORKS_AT_HOME: i64 = i64::MIN + 16;

/// Payload of [`Kind::Bind`](crate::Kind::Bind).
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Binding {
    /// The thread whose calls the lane carries from now on.
    pub tid: I32,
}

impl Fixed for Binding {
    const MALFORMED: &str = "a lane that names no thread";
}

/// Start of a [`Kind::Result`](crate::Kind::Result). The data that the call has written follow.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct ResultHeader {
    /// What the call returns, or a mark such as [`GONE`].
    pub result: I64,
    /// Number of the last signal that home has sent before. The guest must get that signal before the result.
    pub last_signal: U64,
    /// What else the host has to know before the guest continues.
    pub flags: ResultFlags,
}

impl Fixed for ResultHeader {
    const MALFORMED: &str = "an answer without a result";
}

/// See [`ResultHeader::flags`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(transparent)]
pub struct ResultFlags(u8);

bitflags! {
    impl ResultFlags: u8 {
        /// The process is being recalled, and home holds back a signal that natively would precede the result.
        const MORE_SIGNALS = 1;
        /// The process has high descriptors, or may soon have some.
        const HIGH_DESCRIPTORS = 1 << 1;
        /// A stop of the deputy has ended a read below the low-water mark of its descriptor.
        const BELOW_LOW_WATER = 1 << 2;
        /// The process has a stale copy of a mapped file, and is being recalled. It must not act on the result before.
        const STALE_MAPPING = 1 << 3;
    }
}

/// Payload of [`Kind::DescribeFile`](crate::Kind::DescribeFile): what does this mapping become?
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct MapRequest {
    /// A descriptor, or with [`MapFlags::SEGMENT`] the identifier of a System V segment.
    pub source: I32,
    /// The kind of mapping.
    pub flags: MapFlags,
}

impl Fixed for MapRequest {
    const MALFORMED: &str = "no descriptor to describe";
}

/// See [`MapRequest::flags`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(transparent)]
pub struct MapFlags(u8);

bitflags! {
    impl MapFlags: u8 {
        /// MAP_SHARED.
        const SHARED = 1;
        /// PROT_WRITE.
        const WRITTEN = 1 << 1;
        /// The process cannot migrate home, so a copy of the present content has to do.
        const ANYWAY = 1 << 2;
        /// PROT_EXEC.
        const EXECUTED = 1 << 3;
        /// The source is a System V segment.
        const SEGMENT = 1 << 4;
        /// The guest can map [paged objects](super::coherence).
        const APART = 1 << 5;
    }
}

/// Payload of [`Kind::FetchImage`](crate::Kind::FetchImage).
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ImageRequest {
    /// Whether pages may follow when the process runs already.
    pub takes_pages_later: bool,
}

/// The first [`Kind::ImagePart`](crate::Kind::ImagePart). The encoded image follows, and then the contents of its pages.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImageHeader {
    /// Length of the encoded image.
    pub image_bytes: u64,
    /// Number of the last signal that home has sent for the process. The host makes no body before it has that signal.
    pub last_signal: u64,
    /// Number of the program, if home wants to know which paths that uses.
    pub program: Option<u32>,
    /// Number of the template that has the pages which came before the image.
    pub template: Option<u64>,
    /// The process has high descriptors, or may soon have some.
    pub has_high_descriptors: bool,
    /// The process may map paged objects, even if it has none yet.
    pub runs_apart: bool,
    /// What its CLOCK_MONOTONIC has shown on its last host, in nanoseconds, if that is ahead of home's.
    pub monotonic_ahead_ns: Option<i64>,
    /// For each file of the image, whether it is private: the host keeps its copy only in memory.
    pub are_files_private: Vec<bool>,
}

/// The first [`Kind::Return`](crate::Kind::Return). The encoded image follows, and then the contents of its pages.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct ReturnHeader {
    /// Length of the encoded image.
    pub image_bytes: U64,
    /// Length of its pages.
    pub page_bytes: U64,
    /// What the clocks of the process showed when it stopped.
    pub clocks: [u8; 16],
}

impl Fixed for ReturnHeader {
    const MALFORMED: &str = "an image without its lengths";
}
