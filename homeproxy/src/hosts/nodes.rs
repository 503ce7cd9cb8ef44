//! The nodes of a job: by number in a private cluster, by name in a cluster of node daemons.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;

use node::api::daemon::Client;
use node::api::job::HOME_NODE;
use node::api::job_setup::Setup;
use sys::thread::lock;

use super::logins;

/// The nodes of a job.
pub(crate) enum Nodes {
    /// Number of private nodes on this machine, [`HOME_NODE`] included.
    Private(u32),
    /// The nodes of a cluster; within the job each has a number, too.
    Named {
        /// Name of this node.
        home: String,
        /// Address on which this node listens for hosts.
        lanes: IpAddr,
        /// Names of the others, from number [`HOME_NODE`] + 1 on.
        others: Mutex<Vec<String>>,
    },
}

impl Nodes {
    pub(crate) fn of(setup: &Setup) -> Nodes {
        match &setup.cluster {
            None => Nodes::Private(setup.nodes),
            Some(cluster) => Nodes::Named {
                home: cluster.home.clone(),
                lanes: cluster.lanes,
                others: Mutex::new(cluster.others.clone()),
            },
        }
    }

    /// Returns the address on which to listen for hosts.
    pub(crate) fn lanes(&self) -> IpAddr {
        match self {
            Nodes::Private(_) => Ipv4Addr::LOCALHOST.into(),
            Nodes::Named { lanes, .. } => *lanes,
        }
    }

    /// Returns the numbers of all nodes but home.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u32> + use<> {
        let count = match self {
            Nodes::Private(count) => count - HOME_NODE,
            Nodes::Named { others, .. } => lock(others).len() as u32,
        };
        (HOME_NODE + 1)..=(HOME_NODE + count)
    }

    /// Returns the number of the node with this name.
    ///
    /// # Errors
    /// There is none; with the names of all nodes.
    pub(crate) fn find(&self, name: &str) -> Result<u32, String> {
        let unknown = || format!("there is no node {name}; {}", self.names());
        let (home, others) = match self {
            Nodes::Private(count) => {
                let number = name.parse().ok();
                return number
                    .filter(|number| (HOME_NODE..=*count).contains(number))
                    .ok_or_else(unknown);
            }
            Nodes::Named { home, others, .. } => (home, others),
        };
        if name == home {
            return Ok(HOME_NODE);
        }
        if !lock(others).iter().any(|other| other == name) {
            // The node may have joined since, or be about to.
            logins::await_while(|logins| logins.expected.contains_key(name));
            let status = Client::connect().and_then(Client::status);
            let status = status.map_err(|error| format!("{error:#}"))?;
            if !status.nodes.iter().any(|node| node.name == name) {
                return Err(unknown());
            }
        }
        let mut others = lock(others);
        let at = others.iter().position(|other| other == name);
        let at = at.unwrap_or_else(|| {
            others.push(name.to_owned());
            others.len() - 1
        });
        Ok(HOME_NODE + 1 + at as u32)
    }

    /// Returns the name of a node.
    pub(crate) fn name(&self, number: u32) -> String {
        match self {
            Nodes::Private(_) => number.to_string(),
            Nodes::Named { home, .. } if number == HOME_NODE => home.clone(),
            Nodes::Named { others, .. } => {
                let name = lock(others).get((number - HOME_NODE - 1) as usize).cloned();
                name.unwrap_or_else(|| number.to_string())
            }
        }
    }

    /// Lists all nodes in words.
    pub(crate) fn names(&self) -> String {
        let home = self.name(HOME_NODE);
        let others: String = self
            .numbers()
            .map(|number| format!(", {}", self.name(number)))
            .collect();
        format!("nodes: {home} (home){others}")
    }
}
