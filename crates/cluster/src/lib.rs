//! The cluster: load, gossip of loads, membership, and what runs where.
//!
//! Nothing here does I/O, reads a clock or starts a thread: everything is a function of state,
//! time and seed. Time is a [`std::time::Duration`] since any moment the caller likes. Jobs, the node
//! daemon and the simulator (`bench/simulator/`) use the same code. Begin with [`choice`].

mod backoff;
pub mod choice;
mod cost;
pub mod distance;
pub mod evictions;
pub mod explanation;
pub mod grants;
pub mod learned;
pub mod link;
pub mod link_table;
pub mod load;
pub mod load_gossip;
pub mod membership;
pub mod memory_in_transit;
pub mod moves;
pub mod nodes;
pub mod program;
pub mod random;
pub mod slots;
pub mod tuning;
mod ushering;
pub mod wire;
