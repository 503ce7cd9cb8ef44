//! What a replica asks for: listings, content, locks, and the files of sockets.

pub(super) mod content;
pub(crate) mod listing;
pub(super) mod locks;
pub(super) mod reads;
pub(super) mod scans;
mod sockets;
