//! Clusters on one machine, for tests and benchmarks.
//!
//! | module | concept |
//! |---|---|
//! | [`cluster`] | node daemons, on loopback or on hosts |
//! | [`hosts`] | hosts in namespaces, with links that can be cut |
//! | [`rack`] | a cluster of hosts that divide this machine's cores among them |
//! | [`server`] | two such hosts with an ordinary user, and sshd in place of daemons |
//! | [`hardware`] | nodes with any number of cores, or a lesser processor |
//! | [`cable`] | a link with latency, bandwidth and loss |
//! | [`cgroup`] | limits and counts a node's CPU time |
//! | [`programs`] | where Homenode's programs and other tools are, and how they are run |
//! | [`temporary`] | directories that do not outlive this process |

pub mod cable;
pub mod cgroup;
pub mod cluster;
pub mod hardware;
pub mod hosts;
pub mod programs;
pub mod rack;
pub mod server;
pub mod temporary;

/// How long a test waits for an event. Only a hang may take this long, also on a slow and busy machine.
pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(180);
