//! Slurm jobs: the names of their nodes, and clusters that exist only as long as a job uses them.
//!
//! `mosexec --slurm` starts a daemon at home (`home.rs`), which has srun start one on each other node
//! (`srun.rs`). Those join home with a secret that they read from their standard input (`member.rs`), and
//! end when that ends. So the cluster is gone however home's daemon ends. Nothing of it is in a file.

pub mod home;
pub mod member;
mod node_list;
mod srun;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context, bail};

use crate::config::Config;

/// Variables in which Slurm lists the nodes of a job.
const NODE_LISTS: [&str; 2] = ["SLURM_JOB_NODELIST", "SLURM_NODELIST"];
/// Variable in which Slurm tells the processes of a job on which of its nodes they run.
const OWN_NAME: &str = "SLURMD_NODENAME";
/// Attempts to find a port that is free for TCP and UDP.
const PORT_ATTEMPTS: u32 = 100;

/// Names of the nodes of the Slurm job that this process belongs to.
///
/// # Errors
/// It belongs to none, or the list cannot be read.
pub(crate) fn nodes() -> anyhow::Result<Vec<String>> {
    let found = NODE_LISTS.iter().find_map(|name| {
        let list = std::env::var(name).ok()?;
        Some((name, list))
    });
    let Some((name, list)) = found else {
        bail!("{} is not set: this is not a Slurm job", NODE_LISTS[0]);
    };
    node_list::expand(&list).with_context(|| format!("the variable {name}"))
}

/// Takes a port that is free for TCP and UDP on all addresses: several jobs may share a node.
fn free_port() -> anyhow::Result<(TcpListener, UdpSocket)> {
    let all = |port: u16| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    for _ in 0..PORT_ATTEMPTS {
        let connections = node::listen::connections(all(0)).context("listen to other nodes")?;
        let port = connections.local_addr()?.port();
        if let Ok(datagrams) = node::listen::datagrams(all(port)) {
            return Ok((connections, datagrams));
        }
    }
    bail!("there is no port that is free for TCP and UDP")
}

/// Configuration of a node that listens on this port. No file is read: it would be one for all nodes
/// where they share the home directories. No cache is kept: it would fill the user's quota there.
fn config(name: &str, port: u16) -> Config {
    let mut config = Config {
        name: Some(name.to_owned()),
        listen: (Ipv4Addr::UNSPECIFIED, port).into(),
        ..Config::default()
    };
    config.guests.cache_mib = 0;
    config
}
