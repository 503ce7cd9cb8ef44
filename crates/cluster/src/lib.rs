//! The cluster: load, gossip of loads, membership, and what runs where.
//!
//! Nothing here does I/O, reads a clock or starts a thread: everything is a function of state,
//! time and seed. Time is a [`std::time::Duration`] since any moment the caller likes. The node
//! daemon and the simulator ([`sim`]) use the same code.

pub mod candidates;
pub mod cost;
pub mod distance;
pub mod explanation;
pub mod link;
pub mod link_table;
pub mod load;
pub mod load_gossip;
pub mod membership;
pub mod memory_in_transit;
pub mod migration;
pub mod move_budget;
pub mod moves;
pub mod placement;
pub mod program;
pub mod random;
pub mod settings;
pub mod sim;
pub mod slots;
mod ushering;
pub mod wire;
