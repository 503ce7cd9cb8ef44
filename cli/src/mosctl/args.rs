//! The command line of `mosctl`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

/// Creates, joins and shows a cluster.
#[derive(Debug, Parser)]
#[command(name = "mosctl", version, long_about = None)]
pub(crate) struct Cli {
    /// The node daemon's configuration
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
    /// Make a cluster of this node alone, start its daemon, and print the command with which another joins
    Init(New),
    /// Print the command with which one other node joins
    Invite {
        /// For how many minutes it is good
        #[arg(long, value_name = "MINUTES", default_value_t = INVITATION_MINUTES)]
        valid: u64,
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
        /// The nodes of the Slurm job that this is run by are peers, too
        #[arg(long)]
        slurm: bool,
        #[command(flatten)]
        new: New,
    },
    /// Make a file with a new secret, to be given to all nodes of a cluster (secret in the configuration)
    Secret {
        /// The file, which must not exist
        file: PathBuf,
    },
    /// Start this node's daemon
    Start,
    /// End this node's daemon; the node stays a member
    Stop,
    /// Show this node, and how many others there are
    Status,
    /// Show all nodes and their load
    Nodes,
    /// Show the cache of guests' files on this node
    Cache {
        /// Empty it
        #[arg(long)]
        clear: bool,
    },
    /// Show what has happened lately
    Events {
        /// Go on with what happens from now on
        #[arg(short, long)]
        follow: bool,
        /// Show only the last N
        #[arg(short = 'n', long, value_name = "N")]
        lines: Option<usize>,
    },
    /// Try all that a cluster needs, and say what to do about what fails
    ///
    /// Exit status: 0 if nothing fails, else 1.
    Doctor,
    /// Print the address of this node's web page (web in the configuration)
    ///
    /// It has a token: whoever has that can move the processes of this node's jobs.
    Web,
    /// Let this node take no guests any more
    Drain {
        /// Also do what expel does
        #[arg(long)]
        wait: bool,
        /// Wait no longer than this
        #[arg(long, value_name = "SECONDS", requires = "wait")]
        within: Option<u64>,
    },
    /// Send all guests home, also those of --lock, and wait until their last page has left
    ///
    /// Exit status: 0 if none is left, else 1.
    Expel {
        /// Wait no longer than this
        #[arg(long, value_name = "SECONDS")]
        within: Option<u64>,
    },
    /// Let this node take guests again
    Undrain,
    /// Call all of your processes home, for root everybody's of this node
    ///
    /// The node daemon may move them away again, unless it is configured otherwise (`[balance] migrate`).
    Bring,
    /// Leave the cluster: the daemon ends, and its state is removed
    Leave,
    /// Never accept this node's key again
    Revoke {
        /// Name of the node
        node: String,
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
