//! Setup of a runtime: one line of JSON on standard input.
//!
//! Nodes of other releases read it, too, to say why they take no guests of the job. So fields are only
//! added, with a default that is not sent, and unknown ones are ignored.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The beginning of a runtime.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RuntimeSetup {
    /// Version of what the job exchanges with its hosts.
    pub version: u16,
    /// Address on which the home proxy listens for lanes.
    pub home: SocketAddr,
    /// Another way to the home proxy, for where a firewall lets nobody connect to that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_daemon: Option<ByDaemon>,
    /// The job's secret, in hexadecimal.
    pub secret: String,
    /// Number of the node that the runtime is on.
    pub node: u32,
    /// User id that guests see.
    pub uid: u32,
    /// Group id that guests see.
    pub gid: u32,
    /// Filter of the log; `None`: no log.
    pub log: Option<String>,
    /// Features of home's processors, by the names of `/proc/cpuinfo`.
    pub processor: Vec<String>,
    /// What guests are shown of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub home_processor: super::processor::HomeProcessor,
    /// Code of home's vDSO.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vdso: Vec<u8>,
    /// Whether home's kernel has guard pages, madvise(2) MADV_GUARD_INSTALL.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guard_pages: bool,
    /// The number above home's possible CPUs, if home knows them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub home_cpus: Option<u16>,
    /// Whether the job has asked for all cores of its hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uses_all_cpus: bool,
    /// Whether statistics are kept and reported to home.
    pub stats: bool,
    /// Whether lanes report how long their threads have [waited](super::waited).
    #[serde(default, skip_serializing_if = "is_default")]
    pub times_waits: bool,
    /// Whether files may be delegated.
    pub read_ahead: bool,
    /// Whether paths may be, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resolves_paths: bool,
    /// Whether writes may return before home has made them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub write_behind: bool,
    /// Whether home takes snapshots: then guests tell each other nothing without it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub survive: bool,
    /// Seconds for which home waits for a silent host, if its user has set that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout_s: Option<u64>,
    /// The job's hard resource limits, by the numbers of getrlimit(2).
    #[serde(default, skip_serializing_if = "is_default")]
    pub hard_limits: Vec<u64>,
    /// Whether a process may continue before all of its memory has arrived.
    pub post_copy: bool,
    /// The user who has started the job, as home's daemon has found.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: Option<u32>,
    /// Set by whoever starts the runtime, on its node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub storage: Storage,
    /// Set by the daemon that starts the runtime.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hosting: Option<Hosting>,
    /// If the runtime is to be a container for whole jobs, the version of what that exchanges with home.
    #[serde(default, skip_serializing_if = "is_default")]
    pub whole: Option<u16>,
    /// What that container is to have of its host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub borrowed: Borrowed,
    /// The detached job that it is for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detached: Option<Detached>,
}

impl RuntimeSetup {
    /// Returns a setup that turns nothing on. The user has these `ids` at home.
    pub fn new(
        home: SocketAddr,
        secret: String,
        node: u32,
        (uid, gid): (u32, u32),
    ) -> RuntimeSetup {
        RuntimeSetup {
            version: 0,
            home,
            by_daemon: None,
            secret,
            node,
            uid,
            gid,
            log: None,
            processor: Vec::new(),
            home_processor: Default::default(),
            vdso: Vec::new(),
            guard_pages: false,
            home_cpus: None,
            uses_all_cpus: false,
            stats: false,
            times_waits: false,
            read_ahead: false,
            resolves_paths: false,
            write_behind: false,
            survive: false,
            timeout_s: None,
            hard_limits: Vec::new(),
            post_copy: false,
            user: None,
            storage: Storage::default(),
            hosting: None,
            whole: None,
            borrowed: Borrowed::default(),
            detached: None,
        }
    }
}

/// The daemon of a runtime's node, and what that knows of home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosting {
    /// Public key of this node.
    pub node: String,
    /// The daemon's socket.
    pub socket: PathBuf,
    /// Name of the home node.
    pub home: String,
    /// Its address in the list of members.
    pub listed: Option<IpAddr>,
    /// Seconds for which guests are kept while home does not answer.
    pub keep_s: u64,
    /// The way to home's daemon, if that is through ssh.
    pub tunnel: Option<Tunnel>,
}

/// A host's end of a tunnel to home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// Address on loopback that stands for the port of home's daemon.
    pub entrance: SocketAddr,
    /// Its round-trip time, which the kernel does not know of such connections.
    pub round_trip: std::time::Duration,
}

/// What a runtime may use of its node's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// Directory of its cache.
    pub directory: Option<PathBuf>,
    /// Size limit of that cache and those beside it; 0: only digests are kept.
    pub bytes_max: u64,
    /// Whether only files that everybody may read stand for those at home.
    pub only_public: bool,
    /// Directory for the changes of whole jobs that did not reach home. `None`: the one in its user's state directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsent: Option<PathBuf>,
    /// What whole jobs may borrow. `None`: all that the runtime's user has, who is theirs, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lent: Option<Lent>,
}

/// What a member of a cluster lends to whole jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lent {
    /// These directories, and those below them.
    pub directories: Vec<PathBuf>,
    /// Whether it lends its GPUs.
    pub gpu: bool,
}

/// What a container shows of its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Borrowed {
    /// The directories of `--there`.
    pub directories: Vec<There>,
    /// Whether it has the host's GPUs.
    pub gpu: bool,
    /// Whether it has the host's network in place of home's.
    pub network: bool,
}

/// A job that outlives its connections with home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detached {
    /// Tells it from all others, in hexadecimal.
    pub id: String,
    /// The secret of the lanes to its runtime, in hexadecimal.
    pub secret: String,
    /// Whether it starts behind a command, and so maybe on another machine than the one that logins reach.
    pub is_queued: bool,
    /// Where its runtime listens. `None`: the runtime with this setup is to be that one.
    pub address: Option<JobAddress>,
}

/// Where the runtime of a detached job listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAddress {
    /// The host name of its machine.
    pub machine: String,
    /// The addresses of that machine, if the job is queued. Not every cluster can look the name up.
    pub ips: Vec<IpAddr>,
    /// Its TCP port.
    pub port: u16,
    /// The version of what it exchanges with home.
    pub version: u16,
}

/// A directory of the host in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct There {
    /// Where jobs see it: an absolute path without links.
    pub path: PathBuf,
    /// The first directory along that path that is not home's.
    pub anchor: PathBuf,
    /// What they see.
    pub origin: Origin,
}

/// Which directory of a host is meant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The directory with this path. A relative path begins in the home directory there.
    Existing(PathBuf),
    /// The same, and it is made if only its last name is missing.
    Made(PathBuf),
    /// The lasting directory with this name.
    Lasting(String),
}

/// Lanes by the port of home's node daemon, which hands them to the home proxy.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ByDaemon {
    /// Port of the daemon; 0 until the daemon fills it in.
    pub port: u16,
    /// Id of the host for [`Id::Lane`](super::hello::Id::Lane), in hexadecimal.
    pub id: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[test]
fn a_job_of_a_later_release_is_understood_as_far_as_its_version() {
    let later = r#"{"version":99,"more":[1],"home":"10.0.0.1:4711","secret":"5e","node":2,"uid":1000,"gid":100,
        "log":null,"processor":["sse2"],"stats":false,"read_ahead":true,"post_copy":true}"#;
    let setup: RuntimeSetup = serde_json::from_str(later).unwrap();
    assert_eq!(setup.version, 99);
}
