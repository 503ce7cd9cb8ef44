//! A cluster of many slow nodes on one switch, so that a small machine has more nodes than cores.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;

use crate::node::{Node, Part, Site};
use crate::quota::Quota;

/// Links that a new daemon measures by itself.
const FIRST_LINKS: usize = 4;

/// Nodes `n1`, `n2` and so on, whose daemons run.
pub struct Rack {
    /// The home of jobs.
    pub home: Node,
    /// The other nodes.
    pub hosts: Vec<Node>,
    // Dropped after the nodes.
    _site: Site,
}

impl Rack {
    /// Starts `count` nodes that each have `share` of a core. `programs` is the directory of `mosexec`.
    ///
    /// # Errors
    /// Something is missing: root, the cgroup controller `cpu`, iproute2 or util-linux.
    pub fn start(programs: &Path, count: u8, share: f64) -> Result<Rack> {
        let site = Site::new(programs)?;
        let node = |number| {
            let part = Part::Share(Quota::fine(share)?);
            site.node(
                &format!("n{number}"),
                Ipv4Addr::new(10, 79, 0, number),
                part,
            )
        };
        let home = node(1)?;
        let hosts = (2..=count).map(node).collect::<Result<Vec<_>>>()?;
        home.sh("ip link add cable type bridge")?;
        home.connect()?;
        for (port, host) in hosts.iter().enumerate() {
            let mut plug = home.in_network(&[
                "ip",
                "link",
                "add",
                &format!("port{port}"),
                "up",
                "master",
                "cable",
            ]);
            plug.args([
                "type",
                "veth",
                "peer",
                "name",
                "cable",
                "netns",
                &host.pid().to_string(),
            ]);
            crate::node::output(&mut plug)?;
            host.connect()?;
        }
        home.found(&Vec::from_iter(&hosts))?;
        home.await_links(hosts.len().min(FIRST_LINKS))?;
        Ok(Rack {
            home,
            hosts,
            _site: site,
        })
    }
}
