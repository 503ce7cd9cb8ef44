//! A cluster of hosts that divide this machine's cores among them. Node 1 is the home of jobs.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use serde_json::Value;

use crate::cable::{Cable, Shape};
use crate::cgroup::{Cgroup, QUOTA_MIN};
use crate::cluster::{Cluster, Node, wait_for};
use crate::hosts::Network;
use crate::programs::output;
use crate::temporary::Remover;

/// Number of the home node.
pub const HOME: usize = 1;
/// Number of the node behind the cable.
pub const FAR: usize = 2;
/// Links that a new daemon measures by itself.
const FIRST_LINKS: usize = 4;

/// The part of this machine's processors that a node has.
pub struct Cpu {
    /// The core to which the node is pinned.
    pub core: Option<usize>,
    /// The group of all its processes.
    pub group: Option<Cgroup>,
}

impl Cpu {
    /// Two cores. On a machine with only one, the second node is not pinned.
    ///
    /// # Errors
    /// The allowed cores cannot be read.
    pub fn two_cores() -> Result<Vec<Cpu>> {
        let allowed = sched_getaffinity(Pid::from_raw(0)).context("read the allowed cores")?;
        let mut cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true));
        let cpus = [cores.next(), cores.next()].map(|core| Cpu { core, group: None });
        Ok(cpus.into())
    }

    /// A share of a core's time, in the shortest slices.
    ///
    /// # Errors
    /// No cgroup can be made.
    pub fn share(share: f64) -> Result<Cpu> {
        let group = Some(Cgroup::limited(share, QUOTA_MIN)?);
        Ok(Cpu { core: None, group })
    }

    /// The words before a command that confine it to this part.
    fn entrance(&self) -> Vec<String> {
        let mut words = Vec::new();
        if let Some(group) = &self.group {
            words.extend(["sh".into(), "-c".into(), group.script(), "sh".into()]);
        }
        if let Some(core) = self.core {
            words.extend(["taskset".into(), "--cpu-list".into(), core.to_string()]);
        }
        words
    }
}

/// Nodes with their processors and links. Nothing of them outlives this process, however that ends.
pub struct Rack {
    /// The nodes `n1`, `n2` and so on. Dropped before their cgroups, which must be empty by then.
    pub cluster: Cluster,
    /// The processors of each node.
    pub cpus: Vec<Cpu>,
    cable: Option<Cable>,
    _removers: Vec<Remover>,
}

impl Rack {
    /// Starts two nodes of one core each, with a cable between them.
    ///
    /// # Errors
    /// Those of [`Rack::start`].
    pub fn pair(cable: Shape) -> Result<Rack> {
        Rack::start(Cpu::two_cores()?, Some(cable))
    }

    /// Starts a node on each of `cpus`; the `cable` leads from the switch to [`FAR`]. Returns when home has measured its links.
    ///
    /// # Errors
    /// Something is missing: root, `/dev/net/tun`, or a tool.
    pub fn start(cpus: Vec<Cpu>, cable: Option<Shape>) -> Result<Rack> {
        let mut rack = Rack::without_daemons(cpus, cable)?;
        for number in HOME..=rack.cpus.len() {
            rack.cluster.join(number);
        }
        rack.await_links();
        Ok(rack)
    }

    /// Makes the same machines, but no cluster of them.
    ///
    /// # Errors
    /// Those of [`Rack::start`].
    pub fn without_daemons(cpus: Vec<Cpu>, cable: Option<Shape>) -> Result<Rack> {
        if let Some(lacking) = Network::lacking() {
            bail!("emulated nodes need {lacking}");
        }
        let groups = cpus.iter().flat_map(|cpu| &cpu.group);
        let directories = groups.flat_map(|group| &group.directories);
        let removers = directories.map(|path| Remover::new("rmdir", path));
        let mut removers = removers.collect::<Result<Vec<_>>>()?;
        let cluster = Cluster::empty_hosts(cpus.len()).context("make hosts")?;
        removers.push(Remover::new("rm -rf", cluster.directory())?);
        let plug = |shape| {
            cluster
                .hosts()
                .splice(FAR, |[far, switch]| Cable::between([switch, far], shape))
        };
        let mut rack = Rack {
            cable: cable.map(plug).transpose()?,
            cluster,
            cpus,
            _removers: removers,
        };
        fs::create_dir(rack.work())?;
        for number in HOME..=rack.cpus.len() {
            let entrance = rack.cpus[number - 1].entrance();
            rack.cluster
                .prepare("speed = 1.0")
                .entrance
                .splice(0..0, entrance);
            if cable.is_some_and(|shape| shape.loss > 0.0) {
                // Otherwise 64 KiB would be lost at a time.
                rack.sh(number, "ip link set eth0 gso_max_segs 1")?;
            }
        }
        Ok(rack)
    }

    /// Waits until home knows the loads of all nodes, and has measured the links that it measures unasked.
    fn await_links(&self) {
        let shown = || self.home().mosctl(&["nodes", "--json"]).stdout;
        let are_measured = || {
            let nodes: Vec<Value> = serde_json::from_str(&shown()).unwrap_or_default();
            let count = |path| {
                nodes
                    .iter()
                    .filter_map(|node| node.pointer(path))
                    .filter(|value| !value.is_null())
                    .count()
            };
            count("/load") == self.cpus.len()
                && count("/link/inbound") >= self.hosts().count().min(FIRST_LINKS)
        };
        wait_for(are_measured, shown);
    }

    /// The home node.
    pub fn home(&self) -> &Node {
        self.cluster.node(HOME)
    }

    /// The numbers of all other nodes.
    pub fn hosts(&self) -> RangeInclusive<usize> {
        HOME + 1..=self.cpus.len()
    }

    /// The working directory of commands, on all nodes.
    pub fn work(&self) -> PathBuf {
        self.cluster.directory().join("work")
    }

    /// Gives the cable another shape.
    pub fn reshape(&self, shape: Shape) {
        self.cable.iter().for_each(|cable| cable.reshape(shape));
    }

    /// Hides a directory from all nodes but home, so that they have to copy its files.
    ///
    /// # Errors
    /// There is no such directory.
    pub fn hide(&self, directory: &Path) -> Result<()> {
        for host in self.hosts() {
            output(
                self.command(host, &["mount", "-t", "tmpfs", "none"])
                    .arg(directory),
            )?;
        }
        Ok(())
    }

    /// Returns a command that runs on a node, with Homenode's programs in its `PATH`.
    pub fn command(&self, number: usize, words: &[&str]) -> Command {
        let node = self.cluster.node(number);
        let mut command = node.command_of(Path::new("env"));
        command.arg("--chdir").arg(self.work()).args(words);
        command
            .env("PATH", node.search_path())
            .env("HOME", self.work());
        command
    }

    /// Runs a script of bash on a node, and returns its output.
    ///
    /// # Errors
    /// The script fails.
    pub fn sh(&self, number: usize, script: &str) -> Result<String> {
        output(&mut self.command(number, &["bash", "-ec", script]))
    }

    /// Bytes that home's interface has sent, and received.
    ///
    /// # Errors
    /// The kernel does not say.
    pub fn carried(&self) -> Result<[u64; 2]> {
        let path = format!("/proc/{}/net/dev", self.cluster.hosts().first_process(HOME));
        let text = fs::read_to_string(path)?;
        let (_, counts) = text.split_once("eth0:").context("home has no interface")?;
        let column = |index| {
            counts
                .split_whitespace()
                .nth(index)
                .unwrap_or_default()
                .parse()
        };
        Ok([column(8)?, column(0)?])
    }
}
