//! The count of forwarded calls.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

/// Progress of a job through the numbers of `--move-at`.
#[derive(Default)]
pub(crate) struct CountedMoves {
    pub(super) calls: AtomicU64,
    /// The highest that count has been.
    pub(super) reached: AtomicU64,
    /// Held during a move, so that none is refused because of the one before.
    pub(super) turn: Mutex<()>,
}
