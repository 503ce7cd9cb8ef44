//! The command line of `mosctl`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

/// Sets up your hosts, shows and frees them, and manages a cluster.
#[derive(Debug, Parser)]
#[command(name = "mosctl", version, long_about = None)]
pub(crate) struct Cli {
    /// Configuration file of the daemon
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Try ssh hosts, and have plain mosexec use them in the best way
    Setup {
        /// As you name them to ssh (default: your usual hosts)
        #[arg(value_name = "[USER@]HOST", value_delimiter = ',', value_parser = node::ssh_hosts::check)]
        #[arg(conflicts_with = "config")]
        hosts: Vec<String>,
    },
    /// Show your hosts, jobs and containers, and what the hosts keep
    Status {
        /// Only these ssh hosts
        #[arg(value_name = "[USER@]HOST", value_delimiter = ',', value_parser = node::ssh_hosts::check)]
        hosts: Vec<String>,
    },
    /// Free your ssh hosts of idle containers, the cache and Homenode's programs
    Clean {
        /// Only these
        #[arg(value_name = "[USER@]HOST", value_delimiter = ',', value_parser = node::ssh_hosts::check)]
        hosts: Vec<String>,
        /// Also remove the lasting directories of --there, with all their files
        #[arg(long)]
        lasting: bool,
        /// Also remove the saved changes that --fetch would bring
        #[arg(long)]
        saved: bool,
    },
    /// Show the defaults of mosexec in this directory, each with its source
    Config,
    /// Print the completions for a shell
    Completions {
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
        /// Only those of this program
        program: Option<String>,
    },
    /// Show the man page of a program
    Man {
        /// The program (default: mosexec, or all with --to)
        program: Option<String>,
        /// Write pages into this directory instead
        #[arg(long, value_name = "DIRECTORY")]
        to: Option<PathBuf>,
    },
    /// Create a cluster, start the daemon, and print a join command
    Init(New),
    /// Print a join command for one more node
    Invite {
        /// Minutes until the invitation expires
        #[arg(long, value_name = "MINUTES", default_value_t = INVITATION_MINUTES)]
        valid: u64,
        /// The node runs guests, and can neither invite, revoke nor send guests
        #[arg(long)]
        host_only: bool,
    },
    /// Join a cluster, and start this node's daemon
    ///
    /// Without an invitation: become one cluster with the configured peers.
    Join {
        /// Invitation, as printed by mosctl init or invite on a member
        #[arg(conflicts_with = "slurm")]
        token: Option<String>,
        /// Address of that member's daemon
        #[arg(value_name = "ADDRESS[:PORT]")]
        address: Option<String>,
        /// Use the nodes of the enclosing Slurm job as peers, too
        #[arg(long)]
        slurm: bool,
        #[command(flatten)]
        new: New,
    },
    /// Generate a shared secret, for `secret` in the configuration
    Secret {
        /// The file, which must not exist
        file: PathBuf,
    },
    /// Start this node's daemon
    Start,
    /// Stop this node's daemon; the node stays a member
    Stop,
    /// Show all nodes and their load
    Nodes {
        /// Print only their names, without logging in to ssh hosts
        #[arg(long)]
        names: bool,
    },
    /// Print the number of cores that mosexec -j would use
    Cores,
    /// Show the cache of guests' files on this node
    Cache {
        /// Empty it
        #[arg(long)]
        clear: bool,
    },
    /// Show your containers of mosexec --whole
    Containers {
        /// End them, with all their processes
        #[arg(long)]
        end: bool,
        /// Only those on this host, or the one with this number under DEPUTY
        host: Option<String>,
    },
    /// Show the lasting directories of mosexec --there on your ssh hosts
    There {
        /// Remove the directory with this PATH or DIRECTORY, with all its files
        #[arg(long, value_name = "PATH")]
        remove: Vec<PathBuf>,
        /// Ask these hosts instead of the usual ones
        #[arg(long, value_name = "[USER@]HOST,...", value_delimiter = ',', value_parser = node::ssh_hosts::check)]
        ssh: Vec<String>,
    },
    /// Show recent events: joins, moves, errors
    Events {
        /// Keep printing new events
        #[arg(short, long)]
        follow: bool,
        /// Show only the last N
        #[arg(short = 'n', long, value_name = "N")]
        lines: Option<usize>,
        /// Add the figures behind each move
        #[arg(long)]
        why: bool,
    },
    /// Check kernel, configuration and network, and suggest fixes
    ///
    /// Exit status: 0 if nothing fails, else 1.
    Doctor,
    /// Show the last events of a job on all of its nodes, for a bug report
    ///
    /// It also shows what each thread waits for, and has no data of the programs.
    Dump {
        /// Any process of the job
        #[arg(required_unless_present = "from")]
        pid: Option<i32>,
        /// Read the recordings that HOMENODE_RECORD has kept in this directory instead
        #[arg(long, value_name = "DIRECTORY", conflicts_with = "pid")]
        from: Option<PathBuf>,
        /// Show the last N events, and as many calls
        #[arg(short = 'n', long, value_name = "N", default_value_t = 1000)]
        #[arg(value_parser = clap::value_parser!(u16).range(..=node::api::job::DUMP_EVENTS_MAX as i64))]
        lines: u16,
    },
    /// Print the URL of this node's web page
    ///
    /// Needs `web` in the configuration. Whoever has the token in the URL can move the processes of this node's jobs.
    Web,
    /// Stop accepting guests, and let those here move away
    Drain {
        /// Also do what expel does
        #[arg(long)]
        wait: bool,
        /// Timeout of the wait
        #[arg(long, value_name = "SECONDS", requires = "wait")]
        within: Option<u64>,
    },
    /// Send all guests home now, and wait until they have left
    ///
    /// That includes guests started with --lock. Exit status: 0 if none is left, else 1.
    Expel {
        /// Timeout of the wait
        #[arg(long, value_name = "SECONDS")]
        within: Option<u64>,
    },
    /// Accept guests again
    Undrain,
    /// Before a suspend: accept no guests until wake, and do what expel does
    Sleep {
        /// Timeout of the wait
        #[arg(long, value_name = "SECONDS")]
        within: Option<u64>,
    },
    /// After a suspend: accept guests again, unless the node is drained
    Wake,
    /// Move all your processes home (root: everybody's)
    ///
    /// The node daemon may move them away again, unless it is configured otherwise (`[balance] migrate`).
    Bring,
    /// Leave the cluster: stop the daemon, and remove its state
    Leave,
    /// Make all nodes refuse the key of a node for ever
    Revoke {
        /// Name of the node
        node: String,
        /// Also revoke the nodes that have joined through it
        #[arg(long)]
        with_admitted: bool,
    },
}

/// Properties of a new node.
#[derive(Debug, Args)]
pub(crate) struct New {
    /// Name of this node (default: as configured, else the host's name)
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Address under which others reach this node (default: as configured, else as they see it)
    #[arg(long)]
    pub(crate) advertise: Option<IpAddr>,
    /// Do not start the daemon
    #[arg(long)]
    pub(crate) no_start: bool,
}

/// Minutes for which an invitation is good, unless the user says otherwise.
pub(crate) const INVITATION_MINUTES: u64 = 15;
