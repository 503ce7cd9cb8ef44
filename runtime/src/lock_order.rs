//! Order of the locks that nest, outermost first. Locks that are not listed are held for a few
//! statements that take no other one.
//!
//! ```text
//! Thread::link                  by a worker, during a call
//!   Delegations::log            while the log is sent
//!     Delegations::client       while the log is taken, or updates are applied
//!       CacheWriter::queue      while a file that has arrived is queued
//!   SharedObjects::state        while home is sent what was written
//! ```

use sys::thread::Rank;

pub(crate) static LINK: Rank = Rank::new(10, "Thread::link");
pub(crate) static LOG: Rank = Rank::new(40, "Delegations::log");
pub(crate) static OBJECTS: Rank = Rank::new(50, "SharedObjects::state");
