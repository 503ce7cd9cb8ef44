//! Both ends of post-copy: pages that follow a process which runs already.
//!
//! The process is stopped on its old node, which serves two lanes (`send`): one on which all
//! pages travel in order, one for those that are asked for. The new node receives both until
//! nothing is missing ([`take`]); from host to host the pages pass through home ([`relay_all`]). It
//! is the same in either direction: for a process that leaves home, and for one that comes home.
//!
//! And both ends of pre-copy ([`precopy`]) and of a [`template`], and both copies of a [shared object](shared_objects), with what
//! [comparing](comparison_budget) them may cost.

pub mod coherence;
pub mod comparison_budget;
pub mod precopy;
mod receive;
mod relay;
mod send;
pub mod shared_objects;
pub mod template;

use image::ImageError;
use image::schema::PageRun;
use protocol::LaneError;

pub use receive::take;
pub use relay::{relay_all, relay_wanted};
pub use send::{send_all, send_wanted};

/// The two halves of a lane.
pub type Halves = (protocol::Sender, protocol::Receiver);

/// Error while pages are sent or received.
#[derive(Debug, thiserror::Error)]
pub enum PagesError {
    /// The lane.
    #[error(transparent)]
    Lane(#[from] LaneError),
    /// The pages cannot be put in place.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The process that they are read from has ended, mostly.
    #[error("read the pages of process {pid}: {source}")]
    Read {
        /// The process.
        pid: i32,
        /// Error of the read.
        source: std::io::Error,
    },
    /// The other side asked for nonsense.
    #[error("{0}")]
    Malformed(&'static str),
    /// Something of this node's.
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

/// Pages that follow process `pid`, which is stopped on this node.
#[derive(Debug, Clone, Copy)]
pub struct From<'a> {
    /// The process.
    pub pid: i32,
    /// Which, by address.
    pub later: &'a [PageRun],
}
