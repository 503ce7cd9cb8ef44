//! How long a guest's thread has waited for its lane: the payload of [`Kind::Waited`](crate::Kind::Waited).
//!
//! Only the host can measure that, and only home knows how much of it was the call itself.

use serde::{Deserialize, Serialize};

/// The waits of one lane since its last frame of this kind, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waited {
    /// Time from the last request to its answer.
    pub answer_us: Option<u64>,
    /// Time in which reads have waited for content that is read ahead, and lookups for the reply to another guest.
    pub content_us: u64,
    /// Descriptor of the last of these reads; -1 for a lookup.
    pub fd: i32,
}
