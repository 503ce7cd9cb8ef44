//! The order in which the home proxy takes locks, outermost first. Locks that are not listed are held
//! for a few statements that take no other one.
//!
//! ```text
//! Saver::turn               while a checkpoint is taken and written
//!   DeputyThread::mailbox      by a lane's thread, during a call; the tracer only tries it
//!     Deputy::births        by a lane's thread, during a fork or while a window is made
//!       Deputy::places      never over calls of the deputy: the tracer waits for it
//!     Inspector::lane       while a host is asked about a body
//!     SharedFiles::adding   while processes are checked for other users of a file
//!       SharedFiles::telling  while the host is notified of changes
//!         Host::control
//!     Waiting::told         while the host is notified of signals
//!       Deputies::last_signal
//!         Host::control
//! ```

use sys::thread::Rank;

pub(crate) static SAVING: Rank = Rank::new(10, "Saver::turn");
pub(crate) static MAILBOX: Rank = Rank::new(20, "DeputyThread::mailbox");
pub(crate) static BIRTHS: Rank = Rank::new(30, "Deputy::births");
pub(crate) static PLACES: Rank = Rank::new(31, "Deputy::places");
pub(crate) static INSPECTOR: Rank = Rank::new(40, "Inspector::lane");
pub(crate) static ADDING: Rank = Rank::new(55, "SharedFiles::adding");
pub(crate) static TELLING: Rank = Rank::new(56, "SharedFiles::telling");
pub(crate) static TOLD: Rank = Rank::new(60, "Waiting::told");
pub(crate) static SIGNALS: Rank = Rank::new(61, "Deputies::last_signal");
pub(crate) static CONTROL: Rank = Rank::new(62, "Host::control");
