//! Nodes of a cluster on this machine.
//!
//! Each node has network, pid and mount namespaces. Their first process reads a pipe of this process, so all that runs on
//! a node ends with this process, however that ends.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::cable;
use crate::quota::Quota;
use crate::temporary::Temporary;

/// Longest time until the nodes have met and measured their links.
const MEET_WITHIN: Duration = Duration::from_secs(60);

/// What the nodes of a cluster have in common: Homenode's programs, and a directory.
pub struct Site {
    programs: PathBuf,
    directory: Temporary,
}

/// The part of this machine's processors that a node has.
pub enum Part {
    /// All of them.
    All,
    /// One core.
    Core(usize),
    /// A share of a core's time.
    Share(Quota),
}

/// One node.
pub struct Node {
    /// IP address, in the cluster's namespaces only.
    pub address: Ipv4Addr,
    /// Parent of the node's first process.
    holder: Child,
    part: Part,
    programs: PathBuf,
    /// Directory of its configuration, state and socket.
    directory: PathBuf,
    /// Working directory of commands.
    work: PathBuf,
}

/// Runs a command to its end, and returns its output.
///
/// # Errors
/// It cannot be started, or fails.
pub fn output(command: &mut Command) -> Result<String> {
    outputs(command).map(|[standard, _]| standard)
}

/// As [`output`], and returns the standard error, too.
///
/// # Errors
/// Those of [`output`].
pub fn outputs(command: &mut Command) -> Result<[String; 2]> {
    let done = command.stdin(Stdio::null()).output();
    let done = done.with_context(|| format!("start {command:?}"))?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "{command:?}: {}: {said}",
        done.status
    );
    Ok([
        String::from_utf8_lossy(&done.stdout).into_owned(),
        said.into_owned(),
    ])
}

impl Site {
    /// Makes the directory. `programs` is that of `mosexec`.
    ///
    /// # Errors
    /// This is not root, or there is no temporary directory.
    pub fn new(programs: &Path) -> Result<Site> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "nodes need network namespaces: run this as root"
        );
        let site = Site {
            programs: programs.to_owned(),
            directory: Temporary::new("homenode-nodes-")?,
        };
        fs::create_dir(site.work())?;
        Ok(site)
    }

    /// The working directory of commands, on all nodes.
    pub fn work(&self) -> PathBuf {
        self.directory.path().join("work")
    }

    /// Makes the namespaces of a node, which has no network device yet.
    ///
    /// # Errors
    /// util-linux is missing, or namespaces are not allowed.
    pub fn node(&self, name: &str, address: Ipv4Addr, part: Part) -> Result<Node> {
        let directory = self.directory.path().join(name);
        fs::create_dir(&directory)?;
        let own = directory.display();
        let config = format!(
            "name = \"{name}\"\nstate = \"{own}/state\"\nsocket = \"{own}/socket\"\nspeed = 1.0\n"
        );
        fs::write(directory.join("mosd.toml"), config)?;
        let mut holder = Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(["bash", "-c", "echo && read -r _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start unshare, of util-linux")?;
        let said = holder.stdout.take().map(BufReader::new);
        let is_ready = said.is_some_and(|said| said.lines().next().is_some());
        let node = Node {
            address,
            holder,
            part,
            programs: self.programs.clone(),
            directory,
            work: self.work(),
        };
        ensure!(is_ready, "unshare cannot make namespaces here");
        Ok(node)
    }
}

impl Node {
    /// A process in the node's network namespace.
    pub fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Its core, if it has one.
    pub fn core(&self) -> Option<usize> {
        match self.part {
            Part::Core(core) => Some(core),
            _ => None,
        }
    }

    /// Gives the node its address on the device `cable`.
    ///
    /// # Errors
    /// There is no such device, or iproute2 is missing.
    pub fn connect(&self) -> Result<()> {
        let address = self.address;
        let script = format!(
            "ip address add {address}/24 dev cable; ip link set cable up; ip link set lo up"
        );
        self.sh(&script).map(drop)
    }

    /// Starts the daemons: this node founds a cluster, which the `others` join.
    ///
    /// # Errors
    /// mosctl fails.
    pub fn found(&self, others: &[&Node]) -> Result<()> {
        output(&mut self.mosctl(&["init"]))?;
        for other in others {
            let invitation = output(&mut self.mosctl(&["invite"]))?;
            let words: Vec<&str> = invitation.split_whitespace().skip(1).take(3).collect();
            output(&mut other.mosctl(&words))?;
        }
        Ok(())
    }

    /// Waits until this node knows the loads of all others, and has measured `count` links.
    ///
    /// # Errors
    /// That takes a minute.
    pub fn await_links(&self, count: usize) -> Result<()> {
        let since = Instant::now();
        loop {
            let text = output(&mut self.mosctl(&["nodes", "--json"]))?;
            let nodes: Vec<serde_json::Value> = serde_json::from_str(&text)?;
            let measured = nodes
                .iter()
                .filter(|node| node["link"]["inbound"].is_number());
            if measured.count() >= count && nodes.iter().all(|node| node["load"].is_object()) {
                return Ok(());
            }
            ensure!(
                since.elapsed() < MEET_WITHIN,
                "the nodes have not measured their links: {text}"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Starts distcc's daemon for `client`, with so many `jobs`. Returns this node's entry in the client's list of hosts.
    ///
    /// # Errors
    /// distcc is missing.
    pub fn distccd(&self, client: &Node, jobs: u32) -> Result<String> {
        let (client, own) = (client.address, self.address);
        self.sh(&format!(
            "distccd --daemon --allow {client} --listen {own} --jobs {jobs} --enable-tcp-insecure"
        ))?;
        Ok(format!("{own}/{jobs}"))
    }

    /// Returns a command that runs on this node, with Homenode's programs in its `PATH`.
    pub fn command(&self, words: &[&str]) -> Command {
        let namespaces = format!("/proc/{}/ns", self.holder.id());
        let mut command = match &self.part {
            Part::Share(quota) => quota.command(Path::new("nsenter")),
            _ => Command::new("nsenter"),
        };
        command.arg(format!("--net={namespaces}/net"));
        command.arg(format!("--mount={namespaces}/mnt"));
        command.arg(format!("--pid={namespaces}/pid_for_children"));
        if let Some(core) = self.core() {
            command.args(["taskset", "--cpu-list", &core.to_string()]);
        }
        command.args(["env", "--chdir"]).arg(&self.work).args(words);
        let programs = self.programs.display();
        let path = format!("{programs}:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin");
        command
            .env_clear()
            .env("PATH", path)
            .env("HOME", &self.work);
        command.env("HOMENODE_CACHE", self.directory.join("cache"));
        command.env("HOMENODE_SOCKET", self.directory.join("socket"));
        command
    }

    /// Returns a command that runs in this node's network, but sees the processes of all nodes.
    pub fn in_network(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", self.pid()))
            .args(words);
        command
    }

    /// Returns a command of `mosctl` for this node.
    pub fn mosctl(&self, words: &[&str]) -> Command {
        let mut command = self.command(&["mosctl", "--config"]);
        command.arg(self.directory.join("mosd.toml")).args(words);
        command
    }

    /// Runs a script on this node, and returns its output.
    ///
    /// # Errors
    /// It fails.
    pub fn sh(&self, script: &str) -> Result<String> {
        output(&mut self.command(&["bash", "-ec", script]))
    }

    /// Runs `work` in this node's network and on its core.
    ///
    /// # Errors
    /// That of `work`.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        cable::in_namespace(self.holder.id(), || {
            crate::placement::inherited(self.core(), work)?
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Closes the pipe first. Returns when all processes of the node have ended.
        let _ = self.holder.wait();
    }
}
