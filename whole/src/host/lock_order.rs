//! Order of the locks that nest, outermost first. Locks that are not listed take no listed one.
//!
//! ```text
//! Files::translating            during a change of a pid file
//! Saver::provisional            while changes are saved
//! Opens::next                   during a search for open files
//! Locks::table, Network::table  while home is told of a lock or a socket
//!   Files::shared_memory        while /dev/shm is compared through the kernel
//!     Files::state              the replica
//!       Chunks::fetches         while chunks are asked for
//!         Packs::state          the cache
//! ```

use sys::thread::Rank;

pub(super) static TRANSLATING: Rank = Rank::new(10, "Files::translating");
pub(super) static SAVING: Rank = Rank::new(20, "Saver::provisional");
pub(super) static SEARCH: Rank = Rank::new(30, "Opens::next");
pub(super) static TABLE: Rank = Rank::new(40, "Locks::table or Network::table");
pub(super) static SHARED_MEMORY: Rank = Rank::new(50, "Files::shared_memory");
pub(super) static REPLICA: Rank = Rank::new(60, "Files::state");
pub(super) static FETCHES: Rank = Rank::new(70, "Chunks::fetches");
pub(super) static CACHE: Rank = Rank::new(80, "Packs::state");
