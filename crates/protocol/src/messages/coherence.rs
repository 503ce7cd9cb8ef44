//! Paged objects: memory that guests on several hosts share. Each page is writable on one host, or
//! readable on many; home knows which, and queues the threads that wait on futexes.
//!
//! Each host has one lane for these messages, so they arrive in order. Frames are [`with_data`](super::with_data).

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Most pages whose contents one message has.
pub const RUN_PAGES_MAX: u64 = 64;

/// Pages of an object, by their index in it.
pub type Pages = Range<u64>;

/// What a host may do with a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    /// Read it, as other hosts may.
    Read,
    /// Read and write it: no other host has it.
    Write,
}

/// A place in a paged object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Spot {
    /// Number of the object.
    pub object: u64,
    /// Offset in bytes.
    pub offset: u64,
}

/// A paged object as hosts know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Length in bytes.
    pub bytes: u64,
    /// Path that maps shows at home.
    pub path: String,
    /// Device that maps shows at home, major and minor.
    pub device: (u32, u32),
    /// Inode that maps shows at home.
    pub inode: u64,
    /// Processes at home can open it: written pages go home before each call.
    pub is_named: bool,
    /// All pages are at home for good, and its users are about to follow.
    pub is_closed: bool,
}

/// From a host to home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromHost {
    /// A guest waits for the first of these pages, and will probably need the others.
    Want {
        /// Number of the object.
        object: u64,
        /// At most [`RUN_PAGES_MAX`].
        pages: Pages,
        /// What the guest does.
        access: Access,
    },
    /// The host gives pages back. The data are their contents, if it could write them.
    Give {
        /// Number of the object.
        object: u64,
        /// Pages that the host had, all with the same access.
        pages: Pages,
        /// Whether it continues to read them.
        keeps: bool,
    },
    /// A question, to which there is one [`FromHome::Answer`].
    Ask {
        /// Number of the question.
        id: u64,
        /// The question.
        question: Question,
    },
    /// Answer this [`Question::Wait`] with `EINTR`, unless it is answered already.
    Cancel {
        /// Number of the question.
        id: u64,
    },
    /// The host has applied one more [`FromHome::Describe`].
    Described,
    /// A call waits for a page and cannot be interrupted, so its guest can have no snapshot before that page comes.
    Blocked,
    /// A guest has exactly these objects mapped.
    Maps {
        /// Its pid at home.
        pid: i32,
        /// Numbers of the objects.
        objects: Vec<u64>,
    },
}

/// A question of a host. The answer is a count, or -errno.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Send the description of this object, now and whenever it changes.
    Describe(u64),
    /// Answer at once: so the host knows that all earlier messages have had their effect.
    Barrier,
    /// Write this object to its disk, as msync(2) does.
    Sync(u64),
    /// Read so many bytes of a closed object.
    Read(Spot, u16),
    /// Write the data into a closed object.
    Write(Spot),
    /// Answer when a waker of this futex has one of these bits.
    Wait(Spot, u32),
    /// Wake threads that wait on a futex.
    Wake {
        /// The futex.
        word: Spot,
        /// Only waiters that have one of these bits are meant.
        bits: u32,
        /// Most threads that are woken.
        count: u32,
        /// Another futex, and the most threads that wait there from now on.
        requeue: Option<(Spot, u32)>,
    },
}

/// From home to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromHome {
    /// Answer to [`FromHost::Want`]. The data are the contents; there are none for zeros, and for pages
    /// that the host can read already and that nobody at home can have written.
    Grant {
        /// Number of the object.
        object: u64,
        /// The first ones of the wanted pages; none if there is nothing to do.
        pages: Pages,
        /// What the host may do with them.
        access: Access,
    },
    /// Give these pages back, as far as the host has them.
    Revoke {
        /// Number of the object.
        object: u64,
        /// The pages.
        pages: Pages,
        /// Whether the host may continue to read them.
        keeps: bool,
    },
    /// The object with this number is so from now on.
    Describe(u64, Description),
    /// The object with this number is not needed any more.
    Discard(u64),
    /// Answer to [`FromHost::Ask`], with the data that were read.
    Answer {
        /// Number of the question.
        id: u64,
        /// A count, or -errno.
        result: i64,
    },
}
