//! The command line.

use std::borrow::Cow;
use std::ffi::OsString;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::parser::ValueSource;
use clap::{ArgMatches, Parser};
use nix::sys::signal::Signal;
use node::api::daemon::{Client, Status};
use node::api::job::{HOME_NODE, Kept};
use node::api::job_setup::{COMMAND_BYTES_MAX, Cluster, JOBS_MAX};
use node::api::{job_daemon, slurm};
use node::defaults::{Defaults, Way};
use node::progress::Audience;
use node::resources::baseline::{self, Baseline, Features};

/// Most nodes of a private cluster.
const NODES_MAX: u32 = 64;
/// For tests, whose logs must not depend on the speed of their machine: no wait is logged.
const UNTIMED: &str = "HOMENODE_TEST_UNTIMED";

/// Headings of the help.
const WHERE: &str = "Where it runs";
const WHOLE: &str = "Options that imply --whole";
const DEFAULTS: &str = "Without a default of `mosctl config`";
const SAFETY: &str = "Safety";
const CHECKPOINTS: &str = "Checkpoints";
const DIAGNOSIS: &str = "Diagnosis";
const TUNING: &str = "Tuning";
const TESTING: &str = "Testing";

/// The options that are about single processes, or that a container cannot obey.
const NOT_FOR_CONTAINERS: [&str; 18] = [
    "best",
    "home",
    "lock",
    "processor",
    "no_write_behind",
    "survive",
    "checkpoint",
    "restart",
    "together",
    "apart",
    "pre_copy",
    "no_post_copy",
    "no_read_ahead",
    "path_cache",
    "memory_per_node",
    "shuffle",
    "move_at",
    "later_min",
];
/// The options that imply `--whole`.
const OF_WHOLE: [&str; 11] = [
    "there",
    "bring",
    "gpu",
    "host_network",
    "via",
    "detach",
    "attach",
    "cancel",
    "or_home",
    "fetch",
    "discard",
];
/// The options that choose a way. So does each option that the usual way refuses.
const OF_WAY: [&str; 5] = ["whole", "tasks", "jobs", "on", "embedded"];
/// Further ones for a whole job, which has one host.
const NOT_FOR_WHOLE: [&str; 4] = ["slurm", "spare_home", "allowed", "timeline"];
/// The same for tasks, whose job stays at home and chooses their hosts.
const NOT_FOR_TASKS: [&str; 2] = ["whole", "on"];
/// The same for a detached job, which has a container of its own and no mosexec at its end.
const NOT_FOR_DETACHED: [&str; 7] = [
    "confine", "or_home", "fetch", "discard", "linger", "report", "stats",
];
/// What has been settled at its start.
const OF_START: [&str; 8] = [
    "bring",
    "command",
    "detach",
    "jobs",
    "there",
    "gpu",
    "host_network",
    "via",
];

const EXAMPLES: &str = "\
Examples:
  mosexec make                        as `mosctl setup bigbox` has chosen
  mosexec --whole --ssh bigbox make   run it all on a machine that has sshd
  mosexec --tasks make                run its compilers on all machines
  mosexec -j python3 pool.py          spread its workers, and move them";

const STATUS_AND_ENVIRONMENT: &str = "\
Exit status:
  That of COMMAND; 125 if Homenode itself failed, 126 if COMMAND cannot be
  executed, 127 if it is not found. 74 instead of 0 if a buffered write has
  failed unreported; 137 also if the node on which it ran is lost.

Environment:
  HOMENODE_SSH names a command to use instead of ssh, with its options.
  HOMENODE_SSH_HOSTS, HOMENODE_WAY and others set the defaults that `mosctl config` shows.
  HOMENODE_HOST is set in a whole job, to the name of its host.
  HOMENODE_QUIET=1 is like --quiet.
  HOMENODE_LOG=call=debug logs every forwarded system call to standard error.";

/// Runs COMMAND on other machines, with the files and the terminal of this one.
#[derive(Debug, Parser)]
#[command(name = "mosexec", version, long_about = None)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{STATUS_AND_ENVIRONMENT}"))]
#[command(group = clap::ArgGroup::new("checkpoint_when").multiple(true))]
#[command(group = clap::ArgGroup::new("of_whole").args(OF_WHOLE).multiple(true).conflicts_with("tasks")
    .conflicts_with_all(NOT_FOR_CONTAINERS).conflicts_with_all(NOT_FOR_WHOLE))]
pub(crate) struct Args {
    /// Spread builds and pools over all cores, or N
    #[arg(short, long, value_name = "N", require_equals = true, conflicts_with_all = ["home", "restart"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(JOBS_MAX)), help_heading = WHERE)]
    pub(crate) jobs: Option<Option<u32>>,
    /// Run the whole job on one host, with your files
    #[arg(long, conflicts_with_all = NOT_FOR_CONTAINERS, conflicts_with_all = NOT_FOR_WHOLE, help_heading = WHERE)]
    pub(crate) whole: bool,
    /// Run its compilers and tests on all machines
    #[arg(long, conflicts_with_all = NOT_FOR_CONTAINERS, conflicts_with_all = NOT_FOR_TASKS, help_heading = WHERE)]
    pub(crate) tasks: bool,
    /// How long an ssh login of -j, or a container of --whole or --tasks, waits for the next job, such as 0, 90s or 2h
    /// [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = node::linger::parse)]
    #[arg(help_heading = WHERE, hide_short_help = true)]
    pub(crate) linger: Option<std::time::Duration>,
    /// Show a directory of the host at PATH; a relative PATH alone gets a lasting one
    #[arg(long, value_name = "PATH[=HOST_PATH]", conflicts_with_all = ["fetch", "discard"])]
    #[arg(value_hint = clap::ValueHint::DirPath, help_heading = WHOLE, hide_short_help = true)]
    pub(crate) there: Vec<String>,
    /// At the job's end, copy these files of such a directory to this machine
    #[arg(long, value_name = "PATTERN", conflicts_with_all = ["fetch", "discard"])]
    #[arg(value_hint = clap::ValueHint::AnyPath, help_heading = WHOLE, hide_short_help = true)]
    pub(crate) bring: Vec<String>,
    /// Give the job the host's GPUs
    #[arg(long, help_heading = WHOLE, hide_short_help = true)]
    pub(crate) gpu: bool,
    /// Use the host's network instead of this machine's
    #[arg(long, conflicts_with = "confine", help_heading = WHOLE, hide_short_help = true)]
    pub(crate) host_network: bool,
    /// Start behind this command of the host, such as 'srun -c8'
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    #[arg(help_heading = WHOLE, hide_short_help = true)]
    pub(crate) via: Option<String>,
    /// Return at once, and let the job run on under this name, whatever becomes of this machine
    #[arg(long, value_name = "NAME", value_parser = whole::check_name)]
    #[arg(conflicts_with_all = NOT_FOR_DETACHED, help_heading = WHOLE, hide_short_help = true)]
    pub(crate) detach: Option<String>,
    /// Show the output of that job, bring its files, and end with its status; Ctrl-C leaves it running
    #[arg(long, value_name = "NAME", value_parser = whole::check_name)]
    #[arg(conflicts_with_all = NOT_FOR_DETACHED, conflicts_with_all = OF_START)]
    #[arg(help_heading = WHOLE, hide_short_help = true)]
    pub(crate) attach: Option<String>,
    /// The same, after ending the job
    #[arg(long, value_name = "NAME", value_parser = whole::check_name, conflicts_with = "attach")]
    #[arg(conflicts_with_all = NOT_FOR_DETACHED, conflicts_with_all = OF_START)]
    #[arg(help_heading = WHOLE, hide_short_help = true)]
    pub(crate) cancel: Option<String>,
    /// Run here if no host takes the job
    #[arg(long, conflicts_with_all = ["confine", "fetch", "discard"])]
    #[arg(help_heading = WHOLE, hide_short_help = true)]
    pub(crate) or_home: bool,
    /// Get the changes of files that the host has kept after a failure
    #[arg(long, conflicts_with_all = ["command", "discard"])]
    #[arg(help_heading = WHOLE, hide_short_help = true)]
    fetch: bool,
    /// Drop those changes instead
    #[arg(long, conflicts_with = "command", help_heading = WHOLE, hide_short_help = true)]
    discard: bool,
    /// Add no -j
    #[arg(long, conflicts_with = "jobs", help_heading = DEFAULTS, hide_short_help = true)]
    no_jobs: bool,
    /// Fail if no host takes the job
    #[arg(long, conflicts_with = "or_home", help_heading = DEFAULTS, hide_short_help = true)]
    pub(crate) no_or_home: bool,
    /// Show only the directories of --there
    #[arg(long, help_heading = DEFAULTS, hide_short_help = true)]
    pub(crate) no_there: bool,
    /// Copy only the files of --bring
    #[arg(long, help_heading = DEFAULTS, hide_short_help = true)]
    pub(crate) no_bring: bool,
    /// Start each program on the node where it finishes soonest
    #[arg(long, help_heading = WHERE, hide_short_help = true)]
    best: bool,
    /// Like --best, but compute only on other nodes; also with -j
    #[arg(long, conflicts_with_all = ["on", "home"], help_heading = WHERE, hide_short_help = true)]
    pub(crate) spare_home: bool,
    /// Start on this node; with -j, use all its cores
    #[arg(long, value_name = "NODE", conflicts_with_all = ["home", "best"])]
    #[arg(help_heading = WHERE, hide_short_help = true)]
    on: Option<String>,
    /// Start here; only migrate moves its processes away
    #[arg(long, conflicts_with = "best", help_heading = WHERE, hide_short_help = true)]
    pub(crate) home: bool,
    /// Use all nodes of the enclosing Slurm job, as with --best
    #[arg(long, conflicts_with = "embedded", help_heading = WHERE, hide_short_help = true)]
    pub(crate) slurm: bool,
    /// Use these machines; they need nothing but sshd
    #[arg(long, value_name = "[USER@]HOST,...", value_delimiter = ',', value_parser = node::ssh_hosts::check)]
    #[arg(value_hint = clap::ValueHint::Hostname, conflicts_with_all = ["slurm", "embedded"], help_heading = WHERE)]
    pub(crate) ssh: Vec<String>,
    /// Make N private nodes here; node 1 is home
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    #[arg(help_heading = WHERE, hide_short_help = true)]
    embedded: Option<u32>,
    /// Limit the job and its hosts to this directory and the system's
    #[arg(long, conflicts_with_all = ["restart", "checkpoint"], help_heading = SAFETY)]
    pub(crate) confine: bool,
    /// Let a confined job read and write this file or directory, too
    #[arg(long, value_name = "PATH", requires = "confine", help_heading = SAFETY, hide_short_help = true)]
    pub(crate) allow: Vec<PathBuf>,
    /// Let a confined job read and execute this file or directory, too
    #[arg(long, value_name = "PATH", requires = "confine", help_heading = SAFETY, hide_short_help = true)]
    pub(crate) allow_read: Vec<PathBuf>,
    /// Let a confined job use the network
    #[arg(long, requires = "confine", help_heading = SAFETY, hide_short_help = true)]
    pub(crate) allow_net: bool,
    /// Let the balancer move none of its processes; migrate still can
    #[arg(long, help_heading = WHERE, hide_short_help = true)]
    lock: bool,
    /// Let the balancer use only these nodes and home; --on and migrate are not restricted
    #[arg(
        long = "nodes",
        value_name = "NODE,...",
        value_delimiter = ',',
        conflicts_with = "embedded"
    )]
    #[arg(help_heading = WHERE, hide_short_help = true)]
    allowed: Option<Vec<String>>,
    /// CPU features that programs may use instead of this machine's: all (those of their host), common (those of all nodes), a level
    /// such as x86-64-v3, or names from /proc/cpuinfo
    #[arg(long, value_name = "WHAT,...", value_parser = Baseline::parse)]
    #[arg(help_heading = WHERE, hide_short_help = true)]
    processor: Option<Baseline>,
    /// Make every write wait until it has reached home
    #[arg(long, help_heading = SAFETY, hide_short_help = true)]
    pub(crate) no_write_behind: bool,
    /// Keep snapshots at home, so that the job outlives a host
    #[arg(long, help_heading = SAFETY, hide_short_help = true)]
    pub(crate) survive: bool,
    /// Wait for a silent host whose guests would be lost or start again, such as 90s, 2h or forever [default: 15m]
    #[arg(long, value_name = "TIME", value_parser = node::host_timeout::parse)]
    #[arg(help_heading = SAFETY, hide_short_help = true)]
    pub(crate) host_timeout: Option<u64>,
    /// Write checkpoints of the whole job to FILE: from time to time, or at a signal
    #[arg(long, value_name = "FILE", requires = "checkpoint_when")]
    #[arg(help_heading = CHECKPOINTS, hide_short_help = true)]
    pub(crate) checkpoint: Option<PathBuf>,
    /// Interval of checkpoints, in seconds
    #[arg(long, value_name = "SECONDS", requires = "checkpoint", group = "checkpoint_when", value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    #[arg(help_heading = CHECKPOINTS, hide_short_help = true)]
    pub(crate) checkpoint_every: Option<u64>,
    /// When this signal comes from outside, save the job and kill it: TERM, INT, HUP, QUIT, USR1, USR2 or XCPU
    #[arg(long, value_name = "SIGNAL", requires = "checkpoint", group = "checkpoint_when", value_parser = warning)]
    #[arg(help_heading = CHECKPOINTS, hide_short_help = true)]
    pub(crate) checkpoint_on: Option<Signal>,
    /// Continue from the checkpoint FILE, of your own: it runs what is in the
    /// file
    #[arg(long, value_name = "FILE", conflicts_with = "command")]
    #[arg(help_heading = CHECKPOINTS, hide_short_help = true)]
    pub(crate) restart: Option<PathBuf>,
    /// Print placements and moves; -vv adds the figures
    #[arg(short, long, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Show neither long waits nor why hosts were not used
    #[arg(short, long, help_heading = DIAGNOSIS, hide_short_help = true)]
    quiet: bool,
    /// At exit, print where the time went and what would help
    #[arg(long)]
    pub(crate) report: bool,
    /// At exit, write programs, moves and waits to FILE as a Chrome trace, for Perfetto (-: standard error)
    #[arg(long, value_name = "FILE", help_heading = DIAGNOSIS, hide_short_help = true)]
    pub(crate) timeline: Option<PathBuf>,
    /// At exit, write statistics as JSON to FILE (-: standard error)
    #[arg(long, value_name = "FILE", help_heading = DIAGNOSIS, hide_short_help = true)]
    pub(crate) stats: Option<PathBuf>,
    /// Keep processes that share memory on one node
    #[arg(long, help_heading = TUNING, hide_short_help = true)]
    pub(crate) together: bool,
    /// Move processes that share memory separately, even if that slows them down
    #[arg(long, conflicts_with = "together", help_heading = TUNING, hide_short_help = true)]
    pub(crate) apart: bool,
    /// Copy most of a process's memory before it moves, while it still runs
    #[arg(long, help_heading = TUNING, hide_short_help = true)]
    pub(crate) pre_copy: bool,
    /// Resume a migrating process only when all of its memory has been copied
    #[arg(long, help_heading = TUNING, hide_short_help = true)]
    pub(crate) no_post_copy: bool,
    /// Turn off read-ahead and file caching on hosts: forward every file call home
    #[arg(long, help_heading = TUNING, hide_short_help = true)]
    pub(crate) no_read_ahead: bool,
    /// Where path lookups are cached: host, or off
    #[arg(long, value_name = "WHERE", default_value = "host", value_parser = is_host, action = clap::ArgAction::Set)]
    #[arg(help_heading = TUNING, hide_short_help = true)]
    pub(crate) path_cache: bool,
    /// Memory limit of each private node, such as 512M or 2G (at least 16M); processes leave a node that runs out
    #[arg(long, value_name = "SIZE", requires = "embedded", value_parser = node::resources::memory::limit)]
    #[arg(help_heading = TESTING, hide_short_help = true)]
    pub(crate) memory_per_node: Option<u64>,
    /// Move every process to another private node, MS milliseconds after its last move
    #[arg(long, value_name = "MS", requires = "embedded", value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(help_heading = TESTING, hide_short_help = true)]
    pub(crate) shuffle: Option<u64>,
    /// Seed for --shuffle (default: random, shown by --stats)
    #[arg(long, value_name = "N", requires = "shuffle", help_heading = TESTING, hide_short_help = true)]
    pub(crate) seed: Option<u64>,
    /// Move the process that makes the job's Nth forwarded call: to the next private host, and every second time home and back
    #[arg(
        long,
        value_name = "N,...",
        value_delimiter = ',',
        requires = "embedded"
    )]
    #[arg(help_heading = TESTING, hide_short_help = true)]
    pub(crate) move_at: Vec<u64>,
    /// Size from which memory may follow a process that moves: for tests
    #[arg(long, value_name = "BYTES", hide = true)]
    pub(crate) later_min: Option<u64>,
    /// The command and its arguments
    #[arg(
        required_unless_present_any = ["restart", "fetch", "discard", "attach", "cancel"],
        trailing_var_arg = true,
        value_name = "COMMAND",
        value_hint = clap::ValueHint::CommandWithArguments,
        hide_short_help = true
    )]
    pub(crate) command: Vec<OsString>,
    #[arg(skip)]
    pub(crate) defaults: Defaults,
}

impl Args {
    /// Completes the options that were `typed` by those that they imply, and by the defaults.
    ///
    /// # Errors
    /// A variable or a file is wrong, or an option needs another way.
    pub(crate) fn complete(
        &mut self,
        typed: &ArgMatches,
        is_within_job: bool,
    ) -> anyhow::Result<()> {
        let has_any = |ids: &[&str]| {
            ids.iter()
                .any(|id| typed.value_source(id) == Some(ValueSource::CommandLine))
        };
        self.whole |= has_any(&OF_WHOLE);
        let has_way = self.whole || has_any(&OF_WAY) || has_any(&NOT_FOR_CONTAINERS);
        if !is_within_job && (!has_way || self.whole || self.tasks || self.jobs.is_some()) {
            let directory = std::env::current_dir()
                .ok()
                .filter(|_| !self.command.is_empty());
            self.defaults = match Defaults::read(directory.as_deref()) {
                // A job of -j says what is wrong when it looks for hosts, and does without.
                Err(_) if has_way && !self.whole && !self.tasks => Defaults::default(),
                read => read?,
            };
        }
        if !has_way && !is_within_job {
            // A misspelt key would leave the command at home.
            node::config_file::read_if_visible(daemon::config::Config::parse)?;
            match self.defaults.way() {
                Way::Whole => self.whole = !has_any(&NOT_FOR_WHOLE),
                Way::Tasks => self.tasks = true,
                Way::Jobs => self.jobs = (!self.no_jobs).then(|| self.defaults.jobs().flatten()),
                Way::Home => {}
            }
        }
        if (self.whole || self.tasks) && !self.no_jobs {
            self.jobs = self.jobs.or(self.defaults.jobs());
        }
        if self.tasks {
            self.jobs.get_or_insert(None);
        }
        ensure!(
            self.linger.is_none() || self.whole || self.jobs.is_some() || is_within_job,
            "--linger needs --whole, --tasks or -j: add one of them"
        );
        Ok(())
    }

    /// Nodes there are.
    pub(crate) fn nodes(&self) -> u32 {
        self.embedded.unwrap_or(1)
    }

    /// Name of the node on which the command is to begin, if the user has named one.
    fn on(&self) -> Option<&String> {
        let is_only = self.ssh.iter().all(|host| Some(host) == self.ssh.first());
        self.on.as_ref().or(self
            .ssh
            .first()
            .filter(|_| is_only && (self.jobs.is_some() || !self.best()) && !self.home))
    }

    /// Nodes to which the cluster may move the processes, each once.
    pub(crate) fn allowed(&self) -> Option<Vec<String>> {
        let mut allowed = self.allowed.clone()?;
        allowed.sort_unstable();
        allowed.dedup();
        Some(allowed)
    }

    /// Restriction of the cluster by the user.
    pub(crate) fn kept(&self) -> Kept {
        match (self.lock || self.tasks, self.home) {
            (true, _) => Kept::Locked,
            (false, true) => Kept::Home,
            (false, false) => Kept::Free,
        }
    }

    /// Whether each program begins where it is best.
    pub(crate) fn best(&self) -> bool {
        self.best
            || self.spare_home
            || self.jobs.is_some()
            || (self.slurm && !self.home && self.on.is_none())
    }

    /// Whether the user wants other nodes, and has not said which.
    pub(crate) fn seeks_nodes(&self) -> bool {
        self.best()
            && self.on.is_none()
            && self.ssh.is_empty()
            && !self.slurm
            && self.embedded.is_none()
    }

    /// The node of `--on`, unless it is a private one.
    pub(crate) fn named_host(&self) -> Option<&String> {
        self.on.as_ref().filter(|_| self.embedded.is_none())
    }

    /// Returns what a whole job does.
    pub(crate) fn work(&self) -> whole::Work {
        match (self.fetch, self.discard) {
            (true, _) => whole::Work::Fetch,
            (_, true) => whole::Work::Discard,
            _ => whole::Work::Command,
        }
    }

    /// Returns the host that a whole job is to run on.
    pub(crate) fn host_of_whole(&self) -> anyhow::Result<whole::Wanted> {
        Ok(match (&self.on, self.embedded) {
            (_, Some(nodes)) => {
                match self.on.as_ref().map_or(Ok(nodes.min(HOME_NODE + 1)), |_| {
                    self.private_place().map(|place| place.node)
                })? {
                    HOME_NODE => bail!(
                        "--whole needs another node than home, which is node 1: use --embedded 2"
                    ),
                    node => whole::Wanted::Embedded(node),
                }
            }
            (Some(name), None) if self.ssh.is_empty() => whole::Wanted::Named(name.clone()),
            (Some(name), None) if self.ssh.contains(name) => whole::Wanted::Ssh(vec![name.clone()]),
            (Some(name), None) => bail!("there is no node {name}; nodes: {}", self.ssh.join(", ")),
            (None, None) if self.ssh.is_empty() => whole::Wanted::Usual,
            (None, None) => whole::Wanted::Ssh(self.ssh.clone()),
        })
    }

    /// Whether the command can start before anything is known of other nodes.
    pub(crate) fn can_start_alone(&self) -> bool {
        self.jobs.is_some()
            && !self.spare_home
            && self.allowed.is_none()
            && self.processor.is_none()
    }

    /// Returns for how long a container waits for the next job.
    pub(crate) fn linger(&self) -> std::time::Duration {
        let of_allocation = self.via.as_ref().map(|_| std::time::Duration::ZERO);
        (self.linger.or(of_allocation)).unwrap_or(self.defaults.linger())
    }

    /// Returns who is told of long waits.
    pub(crate) fn audience(&self) -> Audience {
        match std::io::stderr().is_terminal() {
            _ if self.is_quiet() => Audience::Nobody,
            true => Audience::Terminal,
            false if std::env::var_os(UNTIMED).is_some() => Audience::Nobody,
            false => Audience::Log,
        }
    }

    /// Whether the user wants no hints.
    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet || std::env::var_os("HOMENODE_QUIET").is_some_and(|value| !value.is_empty())
    }

    /// Whether a report or a timeline is wanted.
    pub(crate) fn is_profiled(&self) -> bool {
        self.report || self.timeline.is_some()
    }

    /// Seed of a shuffle; a random one is short enough to be typed.
    pub(crate) fn seed(&self) -> u64 {
        self.seed
            .unwrap_or_else(|| RandomState::new().build_hasher().finish() >> 40)
    }

    /// The command for the statistics, cut to a bounded length.
    pub(crate) fn shown_command(&self) -> Vec<String> {
        let mut left = COMMAND_BYTES_MAX;
        let words = self.command.iter().map(|word| word.to_string_lossy());
        let fitting = words.take_while(|word| {
            let fits = word.len() <= left;
            left = left.saturating_sub(word.len() + 1);
            fits
        });
        fitting.map(Cow::into_owned).collect()
    }

    /// Node on which the command runs. `daemon`: the name of the job's own, if it has one.
    ///
    /// # Errors
    /// There is no such node (the message lists them), or no daemon to ask.
    pub(crate) fn place(&self, daemon: Option<String>) -> anyhow::Result<Place> {
        if self.embedded.is_some() {
            return self.private_place();
        }
        // Any job within a Slurm job uses the cluster that another one has made there.
        let is_running = |name: &String| {
            std::env::var_os("HOMENODE_SOCKET").is_none()
                && matches!(job_daemon::connect(name), Ok(Some(_)))
        };
        let daemon = daemon.or_else(|| Some(slurm::job()?.socket).filter(is_running));
        let status = Client::of_job(daemon.as_deref()).and_then(Client::status);
        let status = match (status, self.on()) {
            (Ok(status), _) => status,
            (Err(error), Some(name)) => {
                return Err(error.context(format!(
                    "run on node {name} (--ssh {name} reaches it through ssh; --home runs the command here; \
                     --embedded N makes nodes on this machine)"
                )));
            }
            // Without a cluster all is as if this were all of it.
            (Err(_), None) => {
                self.hint_at_ways();
                return self.private_place();
            }
        };
        let withheld = self.withheld(Some(&status));
        let exceeds_home = self.exceeds_home(Some(&status));
        let others = status.nodes.iter().map(|node| node.name.clone());
        let others: Vec<String> = others.filter(|name| *name != status.name).collect();
        let node = match self.on() {
            None => HOME_NODE,
            Some(name) if *name == status.name => HOME_NODE,
            Some(name) => match others.iter().position(|other| other == name) {
                Some(at) => HOME_NODE + 1 + at as u32,
                None => {
                    let all = [&[format!("{} (home)", status.name)][..], &others].concat();
                    bail!("there is no node {name}; nodes: {}", all.join(", "))
                }
            },
        };
        let own = status
            .nodes
            .into_iter()
            .find(|node| node.name == status.name);
        Ok(Place {
            node,
            cluster: Some(Cluster {
                home: status.name,
                key: own.map(|own| own.key).unwrap_or_default(),
                lanes: status.lanes,
                others,
                daemon,
            }),
            withheld,
            exceeds_home,
            survive: self.survive || status.survive,
            host_timeout_s: self.host_timeout.or(status.host_timeout_s),
            spares_home: self.spare_home || status.spares_home && self.best(),
        })
    }

    /// Tells a user who has ssh hosts, or asks by `-v`, that a job without options stays here.
    fn hint_at_ways(&self) {
        let has_reason = self.best() || self.tasks || self.home || self.confine || self.survive;
        let saves = self.checkpoint.is_some() || self.restart.is_some();
        let has_hosts = || node::ssh_hosts::listed().is_ok_and(|hosts| !hosts.is_empty());
        let is_due = self.verbose > 0 || self.audience() == Audience::Terminal && has_hosts();
        if is_due && !has_reason && !saves {
            sys::say!(
                "mosexec: the command runs here: `mosctl setup HOST` chooses a way to use your server"
            );
        }
    }

    /// What the option or else the configuration allows of processors, in a cluster with this state.
    fn baseline(&self, status: Option<&Status>) -> Option<Baseline> {
        // The daemon has checked the configuration.
        self.processor
            .or_else(|| Baseline::parse(status?.processor.as_deref()?).ok())
    }

    /// Whether that includes features which this processor lacks.
    fn exceeds_home(&self, status: Option<&Status>) -> bool {
        let own = || baseline::features(&sys::processor::features());
        self.baseline(status)
            .is_some_and(|allowed| allowed.exceeds(own()))
    }

    /// Features of processors that programs are to do without, in a cluster with this state.
    pub(crate) fn withheld(&self, status: Option<&Status>) -> Features {
        let Some(baseline) = self.baseline(status) else {
            return Features::default();
        };
        let own = baseline::features(&sys::processor::features());
        let may_be_used = |name: &String| match &self.allowed {
            Some(allowed) => allowed.contains(name) || self.on() == Some(name),
            None => true,
        };
        let mut nodes = status.map_or_else(Vec::new, |status| status.processors(may_be_used));
        nodes.push(own);
        let withheld = baseline.withheld(&nodes);
        let names = baseline::names(Features(withheld.0 & own.0)).join(", ");
        if self.verbose > 0 && !names.is_empty() {
            sys::say!("mosexec: CPU features hidden from programs: {names}");
        }
        withheld
    }

    /// Features that programs may use if those are `withheld`; `None`: all.
    pub(crate) fn level(&self, withheld: Features) -> Option<Vec<String>> {
        match self.restart {
            Some(_) => self.level_of_restart(),
            None => level_without(withheld),
        }
    }

    /// The same for the programs of a checkpoint, for which neither the configuration nor other nodes can speak.
    pub(crate) fn level_of_restart(&self) -> Option<Vec<String>> {
        level_without(self.processor?.withheld(&[]))
    }

    fn private_place(&self) -> anyhow::Result<Place> {
        let node = match self.on.as_ref().map(|name| name.parse::<u32>()) {
            None => HOME_NODE,
            Some(Ok(node)) if (1..=self.nodes()).contains(&node) => node,
            Some(_) => {
                let nodes: Vec<String> = (1..=self.nodes()).map(|n| n.to_string()).collect();
                bail!(
                    "there is no node {}; nodes: {} (1 is home)",
                    self.on.as_deref().unwrap_or_default(),
                    nodes.join(", ")
                )
            }
        };
        Ok(Place {
            node,
            cluster: None,
            withheld: self.withheld(None),
            exceeds_home: self.exceeds_home(None),
            survive: self.survive,
            host_timeout_s: self.host_timeout,
            spares_home: self.spare_home,
        })
    }
}

/// Names the features that are not `withheld`; `None`: none is.
fn level_without(withheld: Features) -> Option<Vec<String>> {
    let allowed = baseline::names(Features(!withheld.0)).into_iter();
    (withheld != Features::default()).then(|| allowed.map(str::to_owned).collect())
}

/// Node on which the command runs.
pub(crate) struct Place {
    /// Number of the node in this job.
    pub(crate) node: u32,
    /// The cluster, if there is one.
    pub(crate) cluster: Option<Cluster>,
    /// Features of processors that programs are to do without.
    pub(crate) withheld: Features,
    /// Whether they may use features that home's processor lacks.
    pub(crate) exceeds_home: bool,
    /// Whether the job keeps snapshots, by its options or the node's configuration.
    pub(crate) survive: bool,
    /// Seconds for which it waits for a silent host, by the same.
    pub(crate) host_timeout_s: Option<u64>,
    /// Whether only other nodes compute, by its options or because home is outside of its Slurm job.
    pub(crate) spares_home: bool,
}

/// Parses a signal by which users and batch systems end a job, or warn it.
fn warning(word: &str) -> Result<Signal, String> {
    use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXCPU};
    let word = word.to_uppercase();
    let is_it = |signal: &Signal| {
        [
            signal.as_str(),
            &signal.as_str()[3..],
            &(*signal as i32).to_string(),
        ]
        .contains(&word.as_str())
    };
    let all = [SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGXCPU];
    let found = all.into_iter().find(is_it);
    found.ok_or_else(|| "expected TERM, INT, HUP, QUIT, USR1, USR2 or XCPU".to_owned())
}

fn is_host(word: &str) -> Result<bool, String> {
    match word.to_lowercase().as_str() {
        "off" => Ok(false),
        "host" => Ok(true),
        _ => Err("expected host or off".to_owned()),
    }
}
