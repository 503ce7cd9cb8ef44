//! A cluster of two nodes with a [`Cable`] between them.
//!
//! Each node has network, pid and mount namespaces. Their first process reads a pipe of this process, so all that runs on
//! a node ends with this process, however that ends.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::cable::{self, Cable, Shape};
use crate::placement::{Cores, Placement};
use crate::temporary::Temporary;

/// Longest time until the nodes have met and measured their link.
const MEET_WITHIN: Duration = Duration::from_secs(60);

/// What a pair is made with.
#[derive(Debug, Clone, Copy)]
pub struct Setup<'a> {
    /// Directory of `mosexec` and the other programs.
    pub programs: &'a Path,
    /// The cable, from `near` to `far`.
    pub shape: Shape,
    /// Whether each node has one core of its own.
    pub is_pinned: bool,
    /// Whether the far node has to copy the programs of gcc.
    pub lacks_compiler: bool,
}

/// The nodes `near` and `far`, whose daemons run.
pub struct Pair {
    /// The home of jobs.
    pub near: Node,
    /// Their host.
    pub far: Node,
    /// The link.
    pub cable: Cable,
    directory: Temporary,
}

/// One node of a pair.
pub struct Node {
    /// IP address, in the pair's namespaces only.
    pub address: &'static str,
    /// Parent of the node's first process.
    holder: Child,
    core: Option<usize>,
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

impl Pair {
    /// Starts both nodes. Returns when `near` has measured its link to `far`.
    ///
    /// # Errors
    /// Something is missing: root, `/dev/net/tun`, iproute2 or util-linux.
    pub fn start(setup: Setup<'_>) -> Result<Pair> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a cable needs network namespaces: run this as root"
        );
        let directory = Temporary::new("homenode-pair-")?;
        fs::create_dir(directory.path().join("work"))?;
        let (first, second) = match setup.is_pinned {
            true => Cores::available()?.of_raw_tcp(Placement::Across),
            false => (None, None),
        };
        let node = |name, address, core| Node::new(name, address, core, &setup, directory.path());
        let (near, far) = (
            node("near", "10.79.0.1", first)?,
            node("far", "10.79.0.2", second)?,
        );
        let ends = [&near, &far].map(|node| (node.holder.id(), "cable"));
        let cable = Cable::between(ends, setup.shape)?;
        for node in [&near, &far] {
            node.sh(&format!(
                "ip address add {}/24 dev cable && ip link set cable up && ip link set lo up",
                node.address
            ))?;
            if setup.shape.loss > 0.0 {
                // Otherwise 64 KiB would be lost at a time.
                node.sh("ip link set cable gso_max_segs 1")?;
            }
        }
        output(&mut near.mosctl(&["init"]))?;
        let invitation = output(&mut near.mosctl(&["invite"]))?;
        let words: Vec<&str> = invitation.split_whitespace().skip(1).take(3).collect();
        output(&mut far.mosctl(&words))?;
        if setup.lacks_compiler {
            far.sh("mount -t tmpfs none /usr/lib/gcc")?;
        }
        let pair = Pair {
            near,
            far,
            cable,
            directory,
        };
        pair.await_link()?;
        Ok(pair)
    }

    /// The working directory of commands, on both nodes.
    pub fn work(&self) -> PathBuf {
        self.directory.path().join("work")
    }

    /// The cores of both nodes, as a list for taskset(1); empty unless they are pinned.
    pub fn cores(&self) -> String {
        let cores = [self.near.core, self.far.core].into_iter().flatten();
        cores
            .map(|core| core.to_string())
            .collect::<Vec<_>>()
            .join(",")
    }

    fn await_link(&self) -> Result<()> {
        let since = Instant::now();
        loop {
            let nodes = output(&mut self.near.mosctl(&["nodes", "--json"]))?;
            let parsed: serde_json::Value = serde_json::from_str(&nodes)?;
            let far = &parsed[1];
            if far["load"].is_object() && far["link"]["inbound"].is_number() {
                return Ok(());
            }
            if since.elapsed() > MEET_WITHIN {
                bail!("the nodes have not measured their link: {nodes}");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Node {
    fn new(
        name: &str,
        address: &'static str,
        core: Option<usize>,
        setup: &Setup<'_>,
        top: &Path,
    ) -> Result<Node> {
        let directory = top.join(name);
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
            core,
            programs: setup.programs.to_owned(),
            directory,
            work: top.join("work"),
        };
        ensure!(is_ready, "unshare cannot make namespaces here");
        Ok(node)
    }

    /// Returns a command that runs on this node, with Homenode's programs in its `PATH`.
    pub fn command(&self, words: &[&str]) -> Command {
        let namespaces = format!("/proc/{}/ns", self.holder.id());
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={namespaces}/net"));
        command.arg(format!("--mount={namespaces}/mnt"));
        command.arg(format!("--pid={namespaces}/pid_for_children"));
        if let Some(core) = self.core {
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
            crate::placement::inherited(self.core, work)?
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Closes the pipe first. Returns when all processes of the node have ended.
        let _ = self.holder.wait();
    }
}
