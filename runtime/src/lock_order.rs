//! Order of the locks that nest, outermost first. Locks that are not listed are held for a few
//! statements that take no other one.
//!
//! ```text
//! Turn::state                     until home has done what a thread owes
//!   Thread::link                  by a worker, during a call
//!     Descriptors::private
//!       Stream::state             until home has been notified
//!     Streams::debts
//!       Debt::owed                until home has been notified
//!         Link::sender            while a frame is sent, never while an answer is awaited
//!     SharedObjects::state        while home is sent what was written
//! ```

use sys::thread::Rank;

pub(crate) static TURN: Rank = Rank::new(5, "Turn::state");
pub(crate) static LINK: Rank = Rank::new(10, "Thread::link");
pub(crate) static PRIVATE: Rank = Rank::new(20, "Descriptors::private");
pub(crate) static STREAM: Rank = Rank::new(21, "Stream::state");
pub(crate) static DEBTS: Rank = Rank::new(30, "Streams::debts");
pub(crate) static OWED: Rank = Rank::new(31, "Debt::owed");
pub(crate) static SENDER: Rank = Rank::new(40, "Link::sender");
pub(crate) static OBJECTS: Rank = Rank::new(50, "SharedObjects::state");
