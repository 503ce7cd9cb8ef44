//! The simulated network: racks at one site, and a far site.

use cluster::distance::Distance;
use cluster::link::{Link, Links};
use cluster::load::NodeId;

/// Links between nodes, by their numbers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Topology {
    /// Nodes in a rack.
    pub rack_nodes: u64,
    /// Number of the first node of the far site.
    pub far_from: u64,
    /// Link within a rack.
    pub rack: Link,
    /// Link between two racks of a site.
    pub site: Link,
    /// Link between the two sites.
    pub far: Link,
}

impl Topology {
    /// Racks of 20 nodes, of which the last `far_nodes` of `nodes` are at the far site.
    pub fn new(nodes: usize, far_nodes: usize) -> Topology {
        Topology {
            rack_nodes: 20,
            far_from: nodes.saturating_sub(far_nodes) as u64,
            rack: Link::new(0.1, 10_000.0),
            site: Link::new(0.3, 1000.0),
            far: Link::new(20.0, 100.0),
        }
    }

    /// The slowest link that does not leave the first site.
    pub(crate) fn slowest_near(&self) -> Link {
        self.between(NodeId(0), NodeId(self.far_from.saturating_sub(1)))
    }

    /// The distance of a process of `home` that runs on `node`; `None` at home.
    pub(crate) fn distance(&self, home: u32, node: u32) -> Option<Distance> {
        let [home, node] = [home, node].map(|number| NodeId(number.into()));
        (home != node).then(|| Distance::new(self.between(home, node)))
    }
}

impl Links for Topology {
    fn between(&self, NodeId(home): NodeId, NodeId(host): NodeId) -> Link {
        if (home < self.far_from) != (host < self.far_from) {
            self.far
        } else if home / self.rack_nodes == host / self.rack_nodes {
            self.rack
        } else {
            self.site
        }
    }
}
