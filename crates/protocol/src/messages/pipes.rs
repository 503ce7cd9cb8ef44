//! Shortcuts of pipes: while only guests of one host have a pipe open, its content may be kept there.
//!
//! Each shortcut has a lane. Its first frame has the pipe's inode in eight bytes, and is answered with the [`End`]s
//! that guests of the host have. Then the host sends [`Step`]s. Home answers each with the pipe's capacity in bytes, or
//! with 0 to refuse. All frames but the first are [`with_data`](super::with_data).

use serde::{Deserialize, Serialize};

/// Largest pipe that gets a shortcut: the usual fs.pipe-max-size.
pub const CAPACITY_MAX: usize = 1 << 20;
const _: () = assert!(CAPACITY_MAX + 64 <= crate::PAYLOAD_BYTES_MAX);

/// A descriptor of a pipe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The process, by its id at home.
    pub pid: i32,
    /// The descriptor.
    pub fd: i32,
    /// Whether it is open for writing, and not for reading.
    pub writes: bool,
}

/// What a host asks of home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// To empty the pipe into the answer, if nobody has other ends of it. No guest is using it at home.
    Take,
    /// Whether it is still empty.
    Check,
    /// To put the data of this frame back into it.
    GiveBack,
}
