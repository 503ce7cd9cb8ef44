//! Clusters of node daemons on this machine: each node has its own address of the loopback network,
//! or a host of its own ([`crate::hosts`]), its own state and its own socket.

use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::PATIENCE;
use crate::hardware;
use crate::hosts::{self, Network};
use crate::programs::{CleanEnvironment, PATH, mosexec};

/// In a node's directory, where the scripts of tests write files of their own, such as `log`.
const DAEMON_LOG: &str = "mosd.log";
/// Port of all nodes' daemons.
const PORT: u16 = 7746;

/// Some nodes, `n1` and so on. All of their processes that were started here end with it.
pub struct Cluster {
    /// The nodes' hosts, if they have hosts of their own. They go first, and all that runs on them.
    hosts: Option<Network>,
    nodes: Vec<Node>,
    /// Else: second and third byte of the nodes' addresses.
    network: (u8, u8),
    directory: TempDir,
}

/// One node.
pub struct Node {
    /// Name of the node.
    pub name: String,
    /// Address of the node.
    pub address: Ipv4Addr,
    directory: PathBuf,
    daemon: Option<Child>,
    /// The words that let a command run on its host; none if that is this machine.
    pub(crate) entrance: Vec<String>,
    /// The words after those, which show a command other [`hardware`]. They start no further process.
    disguise: Vec<String>,
    /// Directory of the build of Homenode that the node runs.
    pub programs: PathBuf,
}

/// Output of a command.
#[derive(Debug)]
pub struct Said {
    /// Exit status; for a signal 128 more than its number, as in a shell.
    pub status: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Said {
    /// What a command has said that has ended.
    #[must_use]
    pub fn of(output: Output) -> Said {
        Said {
            status: (output.status.code())
                .or_else(|| output.status.signal().map(|signal| 128 + signal))
                .unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Waits until `job` has ended and nothing holds its outputs any more.
    ///
    /// # Panics
    /// It takes too long.
    #[must_use]
    pub fn at_end_of(job: Child) -> Said {
        let (end, ended) = mpsc::channel();
        let pid = job.id();
        std::thread::spawn(move || end.send(job.wait_with_output()));
        let output = ended.recv_timeout(PATIENCE);
        let output = output.unwrap_or_else(|_| panic!("job {pid} does not end"));
        Said::of(output.expect("a child of ours"))
    }

    /// Standard output of the command.
    ///
    /// # Panics
    /// The command has failed.
    #[must_use]
    pub fn ok(self) -> String {
        assert_eq!(self.status, 0, "{self:?}");
        self.stdout
    }
}

impl Cluster {
    /// So many nodes that have joined and know each other. `more` goes into their configurations.
    ///
    /// # Panics
    /// They do not, in time.
    #[must_use]
    pub fn of(count: u8, more: &str) -> Cluster {
        let mut cluster = Cluster::empty();
        for _ in 0..count {
            cluster.add(more);
        }
        cluster.await_up(usize::from(count));
        cluster
    }

    /// As [`of`](Self::of), with nodes of one core on which only their own guests count as load: [`hardware::CORES`].
    #[must_use]
    pub fn of_idle(count: u8, more: &str) -> Cluster {
        let mut cluster = Cluster::empty();
        for number in 1..=usize::from(count) {
            cluster.prepare(more).offer_cores(1);
            cluster.join(number);
        }
        cluster.await_up(usize::from(count));
        cluster
    }

    /// A cluster whose nodes are hosts of their own. `None` where that is impossible: see
    /// [`Network::of`].
    ///
    /// # Panics
    /// The nodes do not form a cluster in time.
    #[must_use]
    pub fn of_hosts(count: u8, more: &str) -> Option<Cluster> {
        let mut cluster = Cluster::empty();
        cluster.hosts = Some(Network::of(usize::from(count))?);
        for _ in 0..count {
            cluster.add(more);
        }
        cluster.await_up(usize::from(count));
        Some(cluster)
    }

    /// Two nodes on loopback that offer so many `cores`; `n2` has a better processor than `n1`. `None` without root, which is said.
    ///
    /// # Panics
    /// The nodes do not form a cluster in time.
    #[must_use]
    pub fn laptop_and_server(cores: [u16; 2], more: &str) -> Option<Cluster> {
        let mut cluster = Cluster::empty();
        let laptop = cluster.prepare(more).offer_cores(cores[0]);
        laptop.lessen_processor()?;
        cluster.prepare(more).offer_cores(cores[1]);
        cluster.join(1);
        cluster.join(2);
        cluster.await_up(2);
        Some(cluster)
    }

    /// Hosts for so many nodes, which are to be prepared. `None` where that is impossible.
    #[must_use]
    pub fn empty_hosts(count: usize) -> Option<Cluster> {
        let mut cluster = Cluster::empty();
        cluster.hosts = Some(Network::of(count)?);
        Some(cluster)
    }

    /// The hosts of the nodes, to do things to their links.
    ///
    /// # Panics
    /// They have none of their own.
    #[must_use]
    pub fn hosts(&self) -> &Network {
        self.hosts.as_ref().expect("hosts of their own")
    }

    /// Switches off the host of the node `n{number}`.
    ///
    /// # Panics
    /// It is off, or the nodes have no hosts of their own.
    pub fn power_off(&mut self, number: usize) {
        let hosts = self.hosts.as_mut().expect("hosts of their own");
        hosts.power_off(number);
        if let Some(mut daemon) = self.nodes[number - 1].daemon.take() {
            daemon.wait().expect("a child of ours");
        }
    }

    /// Switches it on again, and starts its daemon, which has the state that it had.
    ///
    /// # Panics
    /// It is on, or the daemon does not start.
    pub fn power_on(&mut self, number: usize) {
        let hosts = self.hosts.as_mut().expect("hosts of their own");
        hosts.power_on(number);
        let node = &mut self.nodes[number - 1];
        node.entrance = hosts.entrance(number);
        node.start();
    }

    /// The address of the node `n{number}`, also of one that is still to come.
    #[must_use]
    pub fn address(&self, number: u8) -> Ipv4Addr {
        if self.hosts.is_some() {
            return Network::address(number);
        }
        Ipv4Addr::new(127, self.network.0, self.network.1, number)
    }

    /// The directory in which those of the nodes are.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// No node.
    ///
    /// # Panics
    /// There is no directory to be had.
    #[must_use]
    pub fn empty() -> Cluster {
        let [a, b, ..] = std::process::id()
            .to_be_bytes()
            .map(|byte| byte.wrapping_mul(7));
        let [.., c, d] = std::process::id().to_be_bytes();
        Cluster {
            hosts: None,
            nodes: Vec::new(),
            network: (c ^ a ^ 0x40, d ^ b),
            directory: TempDir::with_prefix("homenode-cluster-").expect("a directory"),
        }
    }

    /// One more node, that is not a member yet.
    ///
    /// # Panics
    /// Its configuration cannot be written.
    pub fn prepare(&mut self, more: &str) -> &mut Node {
        let name = format!("n{}", self.nodes.len() + 1);
        self.prepare_named(&name, more)
    }

    /// Prepares a node with this name.
    ///
    /// # Panics
    /// Its configuration cannot be written.
    pub fn prepare_named(&mut self, name: &str, more: &str) -> &mut Node {
        let number = self.nodes.len() as u8 + 1;
        let address = self.address(number);
        let directory = self.directory.path().join(name);
        std::fs::create_dir(&directory).expect("a directory of our own");
        let shown = directory.display();
        let config = format!(
            "name = \"{name}\"\nlisten = \"{address}:{PORT}\"\nstate = \"{shown}/state\"\n\
             socket = \"{shown}/socket\"\n{more}\n"
        );
        std::fs::write(directory.join("mosd.toml"), config).expect("a file of our own");
        let number = usize::from(number);
        let entrance = self.hosts.as_ref().map(|hosts| hosts.entrance(number));
        self.nodes.push(Node {
            name: name.to_owned(),
            address,
            directory,
            daemon: None,
            entrance: entrance.unwrap_or_default(),
            disguise: Vec::new(),
            programs: mosexec().with_file_name(""),
        });
        let last = self.nodes.len() - 1;
        &mut self.nodes[last]
    }

    /// One more node, that has joined by the first.
    ///
    /// # Panics
    /// It has not.
    pub fn add(&mut self, more: &str) {
        self.prepare(more);
        self.join(self.nodes.len());
    }

    /// Makes a prepared node a member, and starts its daemon. The first node founds the cluster, and invites the others.
    ///
    /// # Panics
    /// mosctl fails.
    pub fn join(&mut self, number: usize) {
        let join = (number > 1).then(|| self.node(1).invitation());
        let node = self.node_mut(number);
        match join {
            None => node.mosctl(&["init", "--no-start"]).ok(),
            Some(join) => {
                let words: Vec<&str> = join.iter().map(String::as_str).collect();
                node.mosctl(&[&words[..], &["--no-start"]].concat()).ok()
            }
        };
        node.start();
    }

    /// The node `n{number}`.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number - 1]
    }

    /// The node with this name.
    ///
    /// # Panics
    /// There is none.
    #[must_use]
    pub fn named(&self, name: &str) -> &Node {
        let found = self.nodes.iter().find(|node| node.name == name);
        found.expect("a node that was prepared")
    }

    /// The node `n{number}`, to start or kill its daemon.
    pub fn node_mut(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number - 1]
    }

    /// Waits until each node whose daemon runs sees so many nodes up, itself included, and has heard
    /// of their load.
    ///
    /// # Panics
    /// It takes too long.
    pub fn await_up(&self, count: usize) {
        for node in self.nodes.iter().filter(|node| node.daemon.is_some()) {
            node.await_nodes(|nodes| {
                let up = nodes.lines().filter(|line| line.contains(" up "));
                up.filter(|line| line.contains(" MiB")).count() == count
            });
        }
    }
}

impl Node {
    /// Makes the node offer so many cores, from the next start of its daemon: see [`hardware::CORES`].
    pub fn offer_cores(&mut self, cores: u16) -> &mut Node {
        let variable = format!("{}={cores}", hardware::CORES);
        self.disguise.extend(["env".to_owned(), variable]);
        self
    }

    /// Shows a [lesser processor](hardware::lesser_processor) to all that starts on this node from now on. Each command then
    /// has a mount namespace of its own. `None` without root, which is said.
    ///
    /// # Panics
    /// This machine's processor has nothing to hide.
    #[must_use]
    pub fn lessen_processor(&mut self) -> Option<&mut Node> {
        if !nix::unistd::geteuid().is_root() {
            eprintln!("NOT RUN: a lesser processor needs root, to mount over /proc/cpuinfo");
            return None;
        }
        let mount = hardware::lesser_processor(&self.directory).expect("a lesser processor");
        let script = format!(r#"{mount} && exec "$@""#);
        let words = ["unshare", "--mount", "sh", "-c", &script, "sh"];
        self.disguise.extend(words.map(str::to_owned));
        Some(self)
    }

    fn command(&self, program: &str) -> Command {
        self.command_of(&self.programs.join(program))
    }

    /// A value for `PATH` that has Homenode's programs.
    pub(crate) fn search_path(&self) -> String {
        format!("{}:{PATH}", self.programs.display())
    }

    pub(crate) fn command_of(&self, program: &Path) -> Command {
        let mut words = self.entrance.iter().chain(&self.disguise);
        let mut command = match words.next() {
            None => Command::new(program),
            Some(enter) => {
                let mut command = Command::new(enter);
                // A process that enters a namespace begins in the root directory.
                let env = command.args(words).args(["env", "-C"]);
                env.arg(&self.directory).arg(program);
                command
            }
        };
        command
            .clean_env()
            .env("HOMENODE_SOCKET", self.directory.join("socket"))
            .env("HOMENODE_CACHE", self.directory.join("cache"))
            .current_dir(&self.directory);
        command
    }

    /// Runs `mosctl` with this node's configuration.
    ///
    /// # Panics
    /// It cannot be started.
    #[must_use]
    pub fn mosctl(&self, args: &[&str]) -> Said {
        let mut command = self.command("mosctl");
        let config = self.directory.join("mosd.toml");
        let command = command.arg("--config").arg(config).args(args);
        Said::of(command.output().expect("mosctl"))
    }

    /// Runs one of Homenode's programs for a user of this node.
    ///
    /// # Panics
    /// It cannot be started.
    #[must_use]
    pub fn run(&self, program: &str, args: &[&str]) -> Said {
        Said::of(self.command(program).args(args).output().expect(program))
    }

    /// Runs a script of sh that begins in the node's directory and finds Homenode's programs. It may mount
    /// file systems, if the user may: nobody else sees them.
    ///
    /// # Panics
    /// It cannot be started.
    #[must_use]
    pub fn script(&self, text: &str) -> Said {
        let (program, option) = match nix::unistd::geteuid().is_root() {
            true => ("unshare", "--mount"),
            false => ("env", "--"),
        };
        let mut command = self.command_of(Path::new(program));
        command
            .args([option, "sh", "-ec", text])
            .env("PATH", self.search_path());
        Said::of(command.output().expect("sh"))
    }

    /// Starts one of Homenode's programs for a user of this node.
    ///
    /// # Panics
    /// It cannot be started.
    #[must_use]
    pub fn spawn(&self, program: &str, args: &[&str]) -> Child {
        let mut command = self.command(program);
        let piped = command
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        piped.stderr(Stdio::piped()).spawn().expect(program)
    }

    /// The pid of a process that [`Self::spawn`] has started, as the node's users see it. `None`: it has
    /// ended.
    ///
    /// # Panics
    /// It is not there and has not ended, for too long.
    #[must_use]
    pub fn pid(&self, job: &Child) -> Option<u32> {
        let mut pid = None;
        let has_ended = || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", job.id()));
            status
                .ok()
                .is_none_or(|status| status.contains("\nState:\tZ"))
        };
        wait_for(
            || {
                pid = self.pid_now(job);
                pid.is_some() || has_ended()
            },
            || "it is not there".to_owned(),
        );
        pid
    }

    fn pid_now(&self, job: &Child) -> Option<u32> {
        match self.entrance.is_empty() {
            true => Some(job.id()),
            false => hosts::pid_inside(job.id()),
        }
    }

    /// Where these jobs' commands run: `-` at home, `>NODE` elsewhere, nothing if they have not begun.
    #[must_use]
    pub fn places(&self, jobs: &[Child]) -> Vec<String> {
        let shown = self.run("mosps", &["-o", "pid,migr"]).stdout;
        let of = |job: &Child| {
            let start = format!("{} ", self.pid_now(job)?);
            let mut lines = shown.lines().map(str::trim_start);
            lines.find_map(|line| Some(line.strip_prefix(&start)?.trim().to_owned()))
        };
        let found = jobs.iter().map(of);
        found.map(Option::unwrap_or_default).collect()
    }

    /// Waits until they run where they should.
    ///
    /// # Panics
    /// It takes too long.
    pub fn await_places(&self, jobs: &[Child], are_right: impl Fn(&[String]) -> bool) {
        wait_for(
            || are_right(&self.places(jobs)),
            || {
                let events = self.mosctl(&["events"]).stdout;
                format!("{:?}\n{events}\n{}", self.places(jobs), self.log())
            },
        );
    }

    /// The words with which another node joins by this one.
    ///
    /// # Panics
    /// There are none.
    #[must_use]
    pub fn invitation(&self) -> Vec<String> {
        let said = self.mosctl(&["invite"]).ok();
        let words = said.split_whitespace().skip(1).map(str::to_owned);
        words.collect()
    }

    /// Starts its daemon, and waits until it answers.
    ///
    /// # Panics
    /// It does not.
    pub fn start(&mut self) {
        self.launch(&[], &[]);
        wait_for(|| self.mosctl(&["status"]).status == 0, || self.log());
    }

    /// Starts its daemon with these options and variables, and does not wait for it.
    ///
    /// # Panics
    /// It cannot be started.
    pub fn launch(&mut self, options: &[&str], variables: &[(&str, &str)]) {
        let log = std::fs::File::options()
            .append(true)
            .create(true)
            .open(self.directory.join(DAEMON_LOG))
            .expect("a file of our own");
        let mut command = self.command("mosd");
        command
            .arg("--config")
            .arg(self.directory.join("mosd.toml"))
            .args(options)
            .envs(variables.iter().copied());
        let started = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.daemon = Some(started.expect("mosd"));
    }

    /// Kills its daemon with SIGKILL, as if it had crashed.
    ///
    /// # Panics
    /// There is none.
    pub fn kill(&mut self) {
        assert!(self.entrance.is_empty(), "that is not the daemon");
        let mut daemon = self.daemon.take().expect("a daemon that runs");
        daemon.kill().expect("a child of ours");
        daemon.wait().expect("a child of ours");
    }

    /// Waits until its daemon has ended by itself.
    ///
    /// # Panics
    /// It has failed, or does not end.
    pub fn await_end(&mut self) {
        let mut daemon = self.daemon.take().expect("a daemon that runs");
        let mut status = None;
        wait_for(
            || {
                status = daemon.try_wait().expect("a child of ours");
                status.is_some()
            },
            || "the daemon goes on".to_owned(),
        );
        assert!(status.is_some_and(|status| status.success()), "{status:?}");
    }

    /// Waits until `mosctl nodes` shows what it should.
    ///
    /// # Panics
    /// It takes too long.
    pub fn await_nodes(&self, is_right: impl Fn(&str) -> bool) {
        let shown = || self.mosctl(&["nodes"]);
        wait_for(
            || is_right(&shown().stdout),
            || format!("{} sees {:?}", self.name, shown()),
        );
    }

    /// CPU time of the daemon, without its children. `None`: the daemon does not run.
    #[must_use]
    pub fn daemon_cpu_time(&self) -> Option<Duration> {
        let started = self.daemon.as_ref()?.id();
        let pid = match self.entrance.is_empty() {
            true => started.cast_signed(),
            false => hosts::child_of(started)?,
        };
        let time = clock_getcpuclockid(Pid::from_raw(pid)).and_then(ClockId::now);
        time.ok().map(Duration::from)
    }

    /// Log of the node's daemon.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join(DAEMON_LOG)).unwrap_or_default()
    }

    /// Directory of the node. A test may use names in it that the node does not: not `mosd.toml`,
    /// `state`, `socket`, `mosd.log`.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            // The daemon may have ended.
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

/// Waits until something is true.
///
/// # Panics
/// It takes too long: says what `otherwise` has to say.
pub fn wait_for(mut is_true: impl FnMut() -> bool, otherwise: impl Fn() -> String) {
    let deadline = Instant::now() + PATIENCE;
    while !is_true() {
        assert!(
            Instant::now() < deadline,
            "it takes too long: {}",
            otherwise()
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
