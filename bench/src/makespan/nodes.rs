//! Nodes of the cluster that is measured: this machine's cores, or parts of them.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bench::placement::inherited;
use bench::quota::Quota;

/// Port of the daemons.
const PORT: u16 = 7747;
/// Longest time until the nodes know each other.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running job, which ends with this.
pub(crate) struct Job(Child);

impl Job {
    /// Waits until it is done.
    pub(crate) fn finish(mut self) -> Result<()> {
        let status = self.0.wait()?;
        ensure!(status.success(), "a job has failed: {status}");
        Ok(())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // The node has ended, or the bench has failed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Where a node is to be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place {
    pub(crate) core: usize,
    /// Part of its time, at most 1.
    pub(crate) share: f64,
}

/// A node of the cluster.
pub(crate) struct Node {
    mosexec: PathBuf,
    directory: PathBuf,
    core: usize,
    /// The control group that limits the node to its share.
    quota: Option<Quota>,
}

impl Node {
    /// Writes the configuration of node `number` of a cluster in `parent`.
    pub(crate) fn prepare(mosexec: &Path, parent: &Path, number: u8, place: Place) -> Result<Node> {
        let directory = parent.join(format!("n{number}"));
        fs::create_dir(&directory)?;
        let shown = directory.display();
        // An address of this run's own.
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high ^ 0x60, low, number);
        fs::write(
            directory.join("mosd.toml"),
            format!(
                "name = \"n{number}\"\nlisten = \"{address}:{PORT}\"\nstate = \"{shown}/state\"\n\
                 socket = \"{shown}/socket\"\nspeed = 1.0\n"
            ),
        )?;
        let is_limited = place.share < 1.0;
        Ok(Node {
            mosexec: mosexec.to_owned(),
            directory,
            core: place.core,
            quota: is_limited.then(|| Quota::new(place.share)).transpose()?,
        })
    }

    /// A command that runs a program there.
    fn command(&self, program: &Path) -> Command {
        match &self.quota {
            Some(quota) => quota.command(program),
            None => Command::new(program),
        }
    }

    fn tool(&self, name: &str) -> Command {
        let mut command = self.command(&self.mosexec.with_file_name(name));
        command
            .arg("--config")
            .arg(self.directory.join("mosd.toml"));
        command
    }

    /// Starts a job there, with mosexec's `options`.
    pub(crate) fn run(&self, options: &[&str], job: &[String], directory: &Path) -> Result<Job> {
        let mut command = self.command(&self.mosexec);
        command
            .args(options)
            .arg("--")
            .args(job)
            .env("HOMENODE_SOCKET", self.directory.join("socket"))
            .current_dir(directory)
            .stdout(Stdio::null());
        let job = inherited(Some(self.core), || command.spawn())?;
        Ok(Job(job.context("start mosexec")?))
    }

    /// Runs mosctl there, and returns what it says.
    pub(crate) fn mosctl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.tool("mosctl");
        let said = command.args(arguments).output().context("run mosctl")?;
        let errors = String::from_utf8_lossy(&said.stderr);
        ensure!(
            said.status.success(),
            "mosctl {}: {errors}",
            arguments.join(" ")
        );
        Ok(String::from_utf8_lossy(&said.stdout).into_owned())
    }

    /// Starts its daemon.
    pub(crate) fn start(self) -> Result<Daemon> {
        let mut command = self.tool("mosd");
        let quiet = Stdio::null;
        command.stdin(quiet()).stdout(quiet()).stderr(quiet());
        let process = inherited(Some(self.core), || command.spawn())?.context("start mosd")?;
        let daemon = Daemon {
            process,
            node: self,
        };
        daemon.node.await_up(1)?;
        Ok(daemon)
    }

    /// Waits until so many nodes are up, as far as this one knows, and it has heard of their load.
    pub(crate) fn await_up(&self, count: usize) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            let nodes = self.mosctl(&["nodes"]).unwrap_or_default();
            let up = nodes.lines().filter(|line| line.contains(" up "));
            if up.filter(|line| line.contains(" MiB")).count() >= count {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(50));
        }
        bail!("the nodes do not find each other");
    }
}

/// A node whose daemon runs, until this ends.
pub(crate) struct Daemon {
    process: Child,
    pub(crate) node: Node,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Fails if it has ended; then there is nothing to stop.
        let _ = self.node.mosctl(&["stop"]);
        let _ = self.process.wait();
    }
}
