//! Order of the locks that nest, outermost first. Locks that are not listed take no listed one.
//!
//! ```text
//! Twins::table         while a twin gets its file
//!   Deputy::batch      while home's files are changed
//!     Deputy::mirror   while updates are queued
//!       Deputy::state  while a job or a stream is added
//! ```

use sys::thread::Rank;

pub(super) static TWINS: Rank = Rank::new(10, "Twins::table");
pub(super) static BATCH: Rank = Rank::new(20, "Deputy::batch");
pub(super) static MIRROR: Rank = Rank::new(30, "Deputy::mirror");
pub(super) static STATE: Rank = Rank::new(40, "Deputy::state");
