//! Calls that a host has answered itself, and that home makes afterwards: before the thread's next call, or within
//! some milliseconds. Frames are [`with_data`](super::with_data).

use serde::{Deserialize, Serialize};

/// Most bytes of deferred writes in one message: so many reach a pipe in one piece, pipe(7).
pub const WRITE_BYTES_MAX: usize = 4096;

/// A deferred call. Files have the numbers of the [path cache](super::path_cache).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deferred {
    /// The guest has opened a file for reading, and still has it open.
    Open {
        /// The file.
        file: u64,
        /// Flags of open(2).
        flags: i32,
        /// The descriptor, which is the lowest free one.
        fd: i32,
        /// How far the guest has read.
        position: u64,
    },
    /// The guest has mapped these files.
    Map(Vec<u64>),
    /// The guest has no mapping of this file any more.
    Unmap {
        /// Major and minor number of its device, as `/proc/PID/maps` shows them at home.
        device: (u32, u32),
        /// Its inode, likewise.
        inode: u64,
    },
    /// The guest has written the data to this descriptor, which had room for them.
    Write(i32),
    /// The guest has changed which signals it ignores. Sets have bit n-1 for signal n.
    Ignore {
        /// The signals that it has begun or ceased to ignore.
        changed: u64,
        /// Those of them that it ignores now.
        ignored: u64,
    },
}
