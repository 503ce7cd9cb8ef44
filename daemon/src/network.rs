//! Connections and datagrams between daemons, and probes of the links.

pub(crate) mod examine;
pub(crate) mod fast_clocks;
pub(crate) mod gossip;
pub(crate) mod link_probes;
pub(crate) mod peers;
pub(crate) mod port;
pub(crate) mod unable_nodes;
pub(crate) mod wire;
