//! The decisions behind paged objects (`protocol::messages::coherence`). Pure: no I/O, clock or thread.

pub mod directory;
pub mod futex_queues;
pub mod holdings;

use protocol::messages::coherence::Pages;

/// All pages of any object.
pub const ALL_PAGES: Pages = 0..u64::MAX;

/// Returns the pages that are in both ranges; the result is empty if there are none.
pub fn common(one: &Pages, other: &Pages) -> Pages {
    one.start.max(other.start)..one.end.min(other.end)
}
