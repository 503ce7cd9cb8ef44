//! Requests of this node's tools and jobs to its daemon: one JSON line in, one out, on a Unix
//! socket.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cluster::grants::Answer;
use cluster::learned::Entry;
use cluster::link::Measurement;
use cluster::load::{Features, JOBS_VERSION, Load};
use cluster::nodes::{Offer, Terms};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, setsockopt, socket, sockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use protocol::messages::supervisor_setup::RuntimeSetup;
use serde::{Deserialize, Serialize};

use crate::api::paths::sockets;
use crate::api::scheduling::{Asker, Claim, Report};
use crate::api::{job_daemon, json_line, slurm};
use crate::release::{self, NOT_UNDERSTOOD};

/// Variable that names the [daemon of its job](job_daemon) to a home proxy.
pub const JOB_DAEMON: &str = "HOMENODE_JOB_DAEMON";
/// Beginning of the [`Event`] that says why no configured peer lets this node in.
pub const NO_PEER_EVENT: &str = "no other node is known yet";
/// Longest request or reply in bytes.
pub const LINE_BYTES_MAX: u64 = 8 << 20;

/// Longest time for a daemon to take a connection; also for each part of a request.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A question to the daemon of this node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Asks for the state of the cluster.
    Status,
    /// Make an invitation.
    Invite {
        /// For how long, in seconds.
        seconds: u64,
    },
    /// Make an invitation for a node that only runs guests.
    InviteHost {
        /// For how long, in seconds.
        seconds: u64,
    },
    /// Start the runtime of a job on another node. After the reply come its log lines, until it
    /// has ended.
    Start {
        /// Name of the node.
        node: String,
        /// The beginning of the runtime. Its address is where the job listens; an unspecified one
        /// is filled in.
        setup: Box<RuntimeSetup>,
        /// Whether the job is confined.
        confined: bool,
    },
    /// Asks how many cores a job of this user can use.
    Cores {
        /// The nodes that the job may use; `None`: all.
        nodes: Option<Vec<String>>,
        /// Whether the job is confined.
        confined: bool,
        /// The job, if it runs.
        asker: Option<Asker>,
    },
    /// A job has chosen nodes for some of its processes, and asks for them.
    Claim {
        /// See [`Asker::job`].
        job: u64,
        /// The [`Cores::version`] on which its choice rests.
        version: u64,
        /// All or none are granted.
        claims: Vec<Claim>,
    },
    /// A job says what has happened.
    Report {
        /// See [`Asker::job`].
        job: u64,
        /// What has.
        report: Report,
    },
    /// The job needs the ssh hosts whose [logins are deferred](Logins::are_deferred).
    LogIn,
    /// The job of this daemon is about to end: save what is to be saved, and leave its directory.
    JobEnds,
    /// For how long has nothing come through the tunnel of an ssh host?
    Unheard {
        /// Its name.
        node: String,
    },
    /// Ask a node whether a runtime still lives there.
    FindRuntime {
        /// Its name.
        node: String,
        /// Pid of the runtime.
        pid: u32,
    },
    /// A process has outlived its host.
    Recovered {
        /// The process.
        pid: i32,
        /// Name of the host.
        node: String,
        /// Age of the snapshot from which it continues.
        lost_ms: u64,
    },
    /// Processes have ended with their host.
    Died {
        /// The processes.
        pids: Vec<i32>,
        /// Name of the host.
        node: String,
    },
    /// Take no guests any more, or take them again.
    Drain {
        /// Whether guests are refused.
        closed: bool,
    },
    /// Take no guests while the machine sleeps. Waking up does not end a drain.
    Sleep {
        /// `false`: it has woken up.
        asleep: bool,
    },
    /// Send all guests home. The reply is [`Reply::Done`] when the last page has left, else the guests that are still here.
    Expel {
        /// Longest wait.
        seconds: u64,
    },
    /// Asks for the latest events.
    Events,
    /// Asks what the cache of guests' files holds.
    Cache {
        /// Empty it first.
        clear: bool,
    },
    /// What the command of `--via` has said since the job began.
    LastWords,
    /// Test the connections with all other nodes.
    Examine,
    /// Asks for the guests of other nodes' jobs that run here.
    Guests,
    /// Asks for the address of this node's web page, which has its token.
    Web,
    /// Believe this node's key no more.
    Revoke {
        /// Name of the node.
        node: String,
        /// Also those of the nodes that have joined through it.
        with_admitted: bool,
    },
    /// Leave the cluster, and end.
    Leave,
    /// End; the node stays a member.
    Stop,
    /// Wait until the nodes of a job's own cluster are there, and go on as long as this connection lasts. Other daemons do so
    /// anyway.
    Hold,
    /// Hold the ssh logins of an earlier job. Refused unless the `awaited` hosts are up.
    Share {
        /// The hosts that the job cannot start without.
        awaited: job_daemon::Awaited,
        /// For how long the logins wait for the next job from now on.
        linger: Duration,
    },
}

/// The daemon's reply.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// To [`Request::Status`].
    Status(Box<Status>),
    /// To [`Request::Invite`]: the invitation.
    Invitation(String),
    /// To [`Request::Cores`].
    Cores(Cores),
    /// To [`Request::Claim`].
    Claimed(Answer),
    /// To [`Request::Events`], oldest first.
    Events(Vec<Event>),
    /// To [`Request::Cache`].
    Cache(Vec<Cached>),
    /// To [`Request::LastWords`].
    LastWords(Vec<String>),
    /// A line for the user, before the reply to [`Request::Hold`].
    Notice(String),
    /// To [`Request::Examine`]: each other node.
    Examined(Vec<Link>),
    /// To [`Request::Web`].
    Web(String),
    /// To [`Request::Guests`].
    Guests(Vec<Guest>),
    /// To [`Request::Revoke`].
    Revoked(Revoked),
    /// To [`Request::Start`], if the node is reached through ssh: the round-trip time of that.
    Tunnel(Duration),
    /// To [`Request::Unheard`].
    Unheard {
        /// The silence.
        time: Duration,
        /// What ssh says while a new login waits for the user's approval.
        approval: Option<String>,
    },
    /// To [`Request::FindRuntime`].
    Found(protocol::contact::Answer),
    /// To [`Request::Hold`]: a line for each node that cannot be used.
    Held(Vec<String>),
    /// The request was carried out.
    Done,
}

/// The cores that a job can use at present.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Cores {
    /// Those of its home.
    pub home: u32,
    /// Those of each node that takes its guests, by name.
    pub hosts: BTreeMap<String, u32>,
    /// What those nodes and home offer, by name.
    pub offers: BTreeMap<String, Offer>,
    /// Names these offers in a [claim](Request::Claim).
    pub version: u64,
    /// What earlier jobs have learned, for a [new](Asker::is_new) one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learned: Vec<Entry>,
    /// What home's configuration allows.
    pub terms: Terms,
    /// The ssh hosts that are not among those.
    pub logins: Logins,
    /// What each member lacks that cannot run guests, by name.
    pub unable: BTreeMap<String, String>,
    /// See [`Status::spares_home`].
    pub spares_home: bool,
}

/// The logins that a job has not waited for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Logins {
    /// The hosts that are about to join, and the cores that each has had the last time.
    pub expected: BTreeMap<String, u32>,
    /// Whether some of them wait for [`Request::LogIn`].
    pub are_deferred: bool,
    /// How far they are, in words.
    pub progress: Option<String>,
    /// A line for each that has failed.
    pub failures: Vec<String>,
}

impl Cores {
    /// Returns those of this machine, where no daemon knows of others.
    pub fn alone() -> Cores {
        Cores {
            home: crate::resources::cpus::workers(),
            ..Cores::default()
        }
    }

    /// Returns the sum of those that compute.
    pub fn total(&self) -> u32 {
        let is_spared = self.spares_home && !self.hosts.is_empty();
        let home = if is_spared { 0 } else { self.home };
        self.hosts.values().copied().fold(home, u32::saturating_add)
    }
}

/// Outcome of a revocation.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revoked {
    /// Names of the nodes that were revoked.
    pub nodes: Vec<String>,
    /// Members that have joined through those, and stay.
    pub kept: Vec<String>,
}

/// A process of another node that runs on this one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Guest {
    /// Name of its home node.
    pub home: String,
    /// Pid on this node.
    pub pid: i32,
    /// Pid at home.
    pub home_pid: i32,
    /// Pid of the parent on this node.
    pub parent: i32,
    /// Uid on this node.
    pub uid: u32,
    /// Arguments, or the name in brackets if there are none.
    pub command: String,
    /// See [`compilers::title`](crate::compilers::title).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The name that the process has itself.
    #[serde(default)]
    pub name: String,
    /// Start time on this node, in clock ticks since the kernel's start.
    pub began: u64,
    /// CPU time on this node, in seconds.
    pub cpu: f64,
    /// Memory in bytes.
    pub memory: u64,
    /// Nice value on this node.
    pub nice: i32,
    /// Letter of its state, as in proc_pid_stat(5): `R` if it runs.
    pub state: Option<char>,
    /// Number of its threads.
    pub threads: u64,
}

/// State of the cluster, as one node knows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    /// Name of this node.
    pub name: String,
    /// Process of the daemon.
    pub pid: u32,
    /// Address on which jobs of this node listen for hosts.
    pub lanes: IpAddr,
    /// What programs of this node may use of processors, by its configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processor: Option<String>,
    /// Whether jobs of this node run as with `--survive`, by its configuration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub survive: bool,
    /// Seconds for which they wait for a silent host, by its configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_timeout_s: Option<u64>,
    /// Whether they run as with `--spare-home`: this node is outside of the allocation of their Slurm job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_home: bool,
    /// All members, this node first.
    pub nodes: Vec<Node>,
}

impl Status {
    /// Returns the names of the other nodes that take guests, those with most idle cores first.
    pub fn idlest_first(&self) -> Vec<String> {
        let idle = |node: &Node| {
            node.load
                .map_or(0.0, |load| f32::from(load.cores) - load.runnable)
        };
        let takes_guests = |node: &&Node| {
            node.name != self.name
                && node.state() == "up"
                && node.load.is_none_or(|load| load.guests_max > 0)
        };
        let mut nodes = Vec::from_iter(self.nodes.iter().filter(takes_guests));
        nodes.sort_by(|one, other| idle(other).total_cmp(&idle(one)));
        nodes.into_iter().map(|node| node.name.clone()).collect()
    }

    /// Returns what the processors of these nodes have, as far as programs may run there.
    pub fn processors(&self, may_be_used: impl Fn(&String) -> bool) -> Vec<Features> {
        let nodes = self.nodes.iter().filter(|node| may_be_used(&node.name));
        let loads = nodes.filter_map(|node| node.load);
        let loads = loads.filter(|load| load.version == JOBS_VERSION);
        loads.map(|load| load.features).collect()
    }
}

/// One member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Node {
    /// Name of the node.
    pub name: String,
    /// Public key of the node.
    pub key: String,
    /// Address of its daemon, if known.
    pub address: Option<SocketAddr>,
    /// When the node joined, in seconds since 1970 by the clock of the node that invited it.
    pub joined: u64,
    /// Whether the node is alive, as far as is known.
    pub alive: bool,
    /// Latest load vector of the node.
    pub load: Option<Load>,
    /// Age of that in seconds.
    pub age: Option<f64>,
    /// Nodes whose guests run there; known of this node only.
    pub guests_of: Vec<String>,
    /// The link from this node to there.
    pub link: Measurement,
    /// Whether it only runs guests.
    pub host_only: bool,
    /// Whether its release signs entries of the list of members.
    pub signs: bool,
    /// Name of the node that has admitted it; `None` for a founder, and for nodes that joined under an earlier release.
    pub admitted_by: Option<String>,
    /// Whether that node has been revoked since.
    pub admitter_revoked: bool,
}

impl Node {
    /// As far as is known: `up`, `drains` (it takes no guests), `silent`, or `older` or `newer`: its
    /// release exchanges no processes with this one.
    pub fn state(&self) -> &'static str {
        match (self.alive, &self.load) {
            (false, _) => "silent",
            (true, Some(load)) if load.closed => "drains",
            (true, Some(load)) if load.version < JOBS_VERSION => "older",
            (true, Some(load)) if load.version > JOBS_VERSION => "newer",
            (true, _) => "up",
        }
    }
}

/// What the cache of a node holds for one user of one home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cached {
    /// Name of the ssh host that has it; `None`: this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Name of the home node.
    pub home: String,
    /// The user's id there.
    pub user: u32,
    /// Number of files.
    pub files: u64,
    /// Bytes that they take on disk.
    pub bytes: u64,
}

/// Something the cluster has done, as this node has seen it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Event {
    /// Number among the events since the daemon's start.
    pub number: u64,
    /// Time of the event, in seconds since 1970.
    pub at: u64,
    /// Event and reason, in words.
    pub what: String,
    /// The only user but root who may see it; `None`: everybody may.
    #[serde(skip)]
    pub user: Option<u32>,
}

/// The connection with another node, as it was tested.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Link {
    /// Name of the other node.
    pub node: String,
    /// Address of its daemon.
    pub address: Option<SocketAddr>,
    /// TCP from here to there: why there is no connection.
    pub tcp_to: Result<(), String>,
    /// TCP from there to here; `None`: the other node could not be asked.
    pub tcp_from: Option<Result<(), String>>,
    /// Whether datagrams from here arrive there.
    pub udp_to: Option<bool>,
    /// Whether datagrams from there arrive here.
    pub udp_from: bool,
    /// Milliseconds by which its clock is ahead of this node's.
    pub clock_ahead_ms: Option<i64>,
    /// Version of Homenode there.
    pub version: Option<String>,
    /// Round-trip time and throughput.
    pub measured: Measurement,
}

/// A connection to the daemon of this node.
#[derive(Debug)]
pub struct Client(pub(super) UnixStream);

impl Client {
    /// Connects to the daemon of the Slurm job that this is in, else to the user's own, else to root's.
    ///
    /// # Errors
    /// No daemon runs; the message says what to do.
    pub fn connect() -> anyhow::Result<Client> {
        if let Some(name) = std::env::var_os(JOB_DAEMON) {
            return Client::of_job(Some(&name.to_string_lossy()));
        }
        let paths = sockets()?;
        // Another user who has taken the job's name keeps nobody from the other daemons.
        if std::env::var_os("HOMENODE_SOCKET").is_none()
            && let Some(job) = slurm::job()
            && let Ok(Some(client)) = job_daemon::connect(&job.socket)
        {
            return Ok(client);
        }
        let mut closed = None;
        for path in &paths {
            match connect(path) {
                Ok(stream) => return Ok(Client(stream)),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => closed = Some(path),
                Err(error) if is_absent(&error) => {}
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("ask the node daemon at {}", path.display()));
                }
            }
        }
        if let Some(path) = closed {
            bail!(
                "this user may not open the socket of the node daemon, {}: its owner allows that with \
                 `chmod a+x` of the directory and `chmod 666` of the socket",
                path.display()
            );
        }
        let hosts = crate::ssh_hosts::configured().unwrap_or_default();
        ensure!(
            hosts.is_empty(),
            "no node daemon runs here, and your ssh hosts need none: they are {}, and `mosctl status` shows them",
            hosts.join(", ")
        );
        let paths: Vec<String> = paths
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        bail!(
            "no node daemon runs here (tried {}): `mosctl start` starts it; `mosctl init` makes a cluster, \
             `mosctl join` joins one. A server that you can ssh to needs none: `mosctl setup HOST`",
            paths.join(" and ")
        )
    }

    /// Connects to the [daemon of a job](job_daemon) that has its own, else as [`connect`](Self::connect) does.
    ///
    /// # Errors
    /// It does not run.
    pub fn of_job(own: Option<&str>) -> anyhow::Result<Client> {
        match own {
            Some(name) => job_daemon::connect(name)?.context("the daemon of this job has ended"),
            None => Client::connect(),
        }
    }

    /// Connects to the daemon with this socket.
    ///
    /// # Errors
    /// It does not answer.
    pub fn at(path: &Path) -> std::io::Result<Client> {
        connect(path).map(Client)
    }

    /// Limits the time for an answer: a longer one is an error.
    ///
    /// # Errors
    /// The limit is zero.
    pub fn within(self, limit: Duration) -> anyhow::Result<Client> {
        self.0
            .set_read_timeout(Some(limit))
            .and_then(|()| self.0.set_write_timeout(Some(limit)))
            .context("set the reply timeout")?;
        Ok(self)
    }

    /// Sends a request whose reply does not matter.
    ///
    /// # Errors
    /// The daemon has ended.
    pub fn tell(self, request: &Request) -> anyhow::Result<()> {
        json_line::write(&self.0, request).context("send a request to the node daemon")
    }

    /// Asks one question.
    ///
    /// # Errors
    /// The daemon refuses, with the reason; or has ended.
    pub fn ask(self, request: &Request) -> anyhow::Result<Reply> {
        self.ask_and_listen(request).map(|(reply, _)| reply)
    }

    /// Asks one question; what follows the reply can be read.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn ask_and_listen(
        self,
        request: &Request,
    ) -> anyhow::Result<(Reply, BufReader<UnixStream>)> {
        json_line::write(&self.0, request).context("ask the node daemon")?;
        let mut reader = BufReader::new(self.0);
        loop {
            let mut reply = String::new();
            Read::take(&mut reader, LINE_BYTES_MAX)
                .read_line(&mut reply)
                .context("read the reply of the node daemon")?;
            ensure!(!reply.is_empty(), "the node daemon has ended");
            let reply = serde_json::from_str::<Result<Reply, String>>(&reply)
                .unwrap_or_else(|_| Err(NOT_UNDERSTOOD.to_owned()));
            match reply.map_err(release::explained)? {
                Reply::Notice(line) => sys::say!("{line}"),
                reply => return Ok((reply, reader)),
            }
        }
    }

    /// Asks for the cores of a job that may use these `nodes`, or all.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn cores(self, nodes: Option<Vec<String>>, confined: bool) -> anyhow::Result<Cores> {
        self.offers(nodes, confined, None)
    }

    /// The same for a job that runs, with its offers.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn offers(
        self,
        nodes: Option<Vec<String>>,
        confined: bool,
        asker: Option<Asker>,
    ) -> anyhow::Result<Cores> {
        match self.ask(&Request::Cores {
            nodes,
            confined,
            asker,
        })? {
            Reply::Cores(cores) => Ok(cores),
            _ => bail!("unexpected reply from the node daemon"),
        }
    }

    /// Asks for the guests of other nodes that run here.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn guests(self) -> anyhow::Result<Vec<Guest>> {
        match self.ask(&Request::Guests)? {
            Reply::Guests(guests) => Ok(guests),
            _ => bail!("unexpected reply from the node daemon"),
        }
    }

    /// Asks for the latest events, oldest first.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn events(self) -> anyhow::Result<Vec<Event>> {
        match self.ask(&Request::Events)? {
            Reply::Events(events) => Ok(events),
            _ => bail!("unexpected reply from the node daemon"),
        }
    }

    /// Asks for the state of the cluster.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn status(self) -> anyhow::Result<Status> {
        match self.ask(&Request::Status)? {
            Reply::Status(status) => Ok(*status),
            _ => bail!("unexpected reply from the node daemon"),
        }
    }
}

/// Connects without waiting for ever for a stopped daemon: the time limit for sending holds for
/// connecting too (unix(7), SO_SNDTIMEO).
fn connect(path: &Path) -> std::io::Result<UnixStream> {
    connect_to(&UnixAddr::new(path)?)
}

/// Connects to any address, with the same limit.
pub(crate) fn connect_to(address: &UnixAddr) -> std::io::Result<UnixStream> {
    let kind = SockFlag::SOCK_CLOEXEC;
    let socket = socket(AddressFamily::Unix, SockType::Stream, kind, None)?;
    let limit = TimeVal::milliseconds(CONNECT_TIMEOUT.as_millis() as i64);
    setsockopt(&socket, sockopt::SendTimeout, &limit)?;
    nix::sys::socket::connect(socket.as_raw_fd(), address)?;
    Ok(UnixStream::from(socket))
}

fn is_absent(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::ConnectionRefused
    )
}
