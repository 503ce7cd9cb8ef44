//! What mosexec and mosctl ask of a container's deputy. Its socket has an abstract name, so nothing is left of it.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use anyhow::Context;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use node::api::door;
use serde::{Deserialize, Serialize};

use crate::shared::detached::{self, DetachedJob};
use crate::shared::job::{Exit, Spec};
use crate::shared::local;
use crate::shared::wire::Progress;

/// The beginning of the sockets' names.
pub(crate) const NAME: &str = node::api::task::CONTAINER;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The first two and their answers never change: mosctl asks the deputies of other releases, too.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// The answer is a [`Description`]. The container's [`Purpose`] may follow.
    Describe,
    /// The deputy closes the connection when the container has ended.
    End,
    /// The answer is the deputy's [`View`](crate::shared::view::View) with its [`Use`], and another request may follow.
    View,
    /// Comes with the files of the job's [streams](Spec::streams). [`Reply`]s follow, unless the container has more
    /// than `jobs_max` jobs by now. Without a time to `linger` it keeps the last one.
    Run {
        spec: Box<Spec>,
        linger: Option<Duration>,
        jobs_max: u32,
    },
    /// Has the next [`View`](Self::View) answered only if the host answers, too.
    Doubt,
}

/// How busy a container is.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Use {
    /// Its jobs and tasks.
    pub(crate) jobs: u32,
    pub(crate) cores: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The first one. Without it the job has not begun, and may be given to another container. Comes with the
    /// [dirty list](crate::shared::dirty_list).
    Started(Started),
    Progress(Progress, Transfer),
    /// The host has been silent for the first time, and is waited for the second in all. If the client shuts its socket down now,
    /// the job is given up.
    Silent(Duration, Duration),
    /// A line for the user: a new login waits for approval.
    Approval(String),
    /// It is heard again.
    Back,
    Ended(Box<Outcome>),
    /// The command has not begun, and never will.
    Failed(String),
    /// The job has ended with its host. A line for each thing that the user has to know.
    Lost(Vec<String>),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Started {
    pub(crate) host: String,
    pub(crate) cores: u32,
    /// The container's earlier jobs.
    pub(crate) earlier_jobs: u64,
    /// Whether the host's processor has features that home's lacks.
    pub(crate) exceeds_home: bool,
    /// Changes of earlier jobs' daemons that home could not make.
    pub(crate) problems: Vec<String>,
    /// The changes of earlier jobs that the host keeps.
    pub(crate) saved: Vec<crate::shared::saved::Summary>,
    /// The advice for such changes.
    pub(crate) how_to_fetch: String,
    /// The directories that the host has made for `--there`.
    pub(crate) made: Vec<String>,
    /// Whether systemd kills a detached job when its login ends.
    pub(crate) ends_at_logout: bool,
}

/// What crosses the link.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Transfer {
    /// Since the job's start.
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    /// The file that a call has last waited for, and its bytes behind that place.
    pub(crate) file: Option<(String, u64)>,
}

/// The end of a job. Figures include the container's other jobs of that time.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) exit: Exit,
    /// Changes and output that home could not take as they were.
    pub(crate) problems: Vec<String>,
    /// What `--confine` has denied.
    pub(crate) hints: Vec<String>,
    /// The processes at home that have done the job's work.
    pub(crate) remarks: Vec<String>,
    /// Whether the host could not keep files in its cache.
    pub(crate) has_full_cache: bool,
    /// See [`Ending`](crate::shared::wire::Ending).
    pub(crate) waited: Duration,
    pub(crate) misses: u64,
    pub(crate) locked: Duration,
    pub(crate) busy: Duration,
    /// The time from the end of the command until its changes were at home.
    pub(crate) draining: Duration,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) deputy_cpu: Duration,
    /// The time for which the mirror's lock has been held.
    pub(crate) deputy_locked: Duration,
}

/// The state of a container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Description {
    /// Name of its host.
    pub host: String,
    /// Pid of its deputy.
    pub deputy: u32,
    /// The jobs that run in it.
    pub jobs: u32,
    /// Seconds since its start.
    pub age_s: u64,
    /// Seconds until it ends unless a job comes. `None`: it has processes.
    pub ends_in_s: Option<u64>,
}

/// What a container is used for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Purpose {
    /// Whether its host is an ssh host.
    pub is_over_ssh: bool,
    /// The working directories of its latest jobs.
    pub directories: Vec<std::path::PathBuf>,
    /// The pid of the mosexec of each whole job that runs in it.
    pub commands: Vec<i32>,
}

/// One of this user's containers.
#[derive(Debug, Serialize)]
pub struct Container {
    #[serde(skip)]
    name: String,
    /// Its state.
    #[serde(flatten)]
    pub description: Description,
    /// Its use.
    #[serde(flatten)]
    pub work: Purpose,
}

pub(crate) fn address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{NAME}{name}"))
}

/// Checks that the other end of a socket is this user's.
pub(crate) fn check_peer(socket: &UnixStream) -> io::Result<()> {
    let is_own = getsockopt(socket, PeerCredentials)?.uid() == sys::process::ids().uid;
    is_own
        .then_some(())
        .ok_or(ErrorKind::PermissionDenied.into())
}

/// Connects to this user's deputy with this name.
pub(crate) fn connect(name: &str) -> io::Result<UnixStream> {
    let attempt = UnixStream::connect_addr(&address(name)?);
    let socket = door::or_door(attempt, &format!("{NAME}{name}"))?;
    check_peer(&socket).map(|()| socket)
}

/// Returns this user's containers that have started, but for those of detached jobs.
///
/// # Errors
/// `/proc` cannot be read.
pub fn containers() -> anyhow::Result<Vec<Container>> {
    let names = sys::proc_text::abstract_listeners(NAME)
        .context("look for containers in /proc/net/unix")?;
    let describe = |name: &str| -> io::Result<Container> {
        let socket = connect(name)?;
        socket.set_read_timeout(Some(ANSWER_WITHIN))?;
        local::send(&socket, &Request::Describe, &[])?;
        Ok(Container {
            name: name.to_owned(),
            description: local::receive(&socket)?.0,
            work: local::receive(&socket)
                .map(|(work, _)| work)
                .unwrap_or_default(),
        })
    };
    Ok(names
        .into_iter()
        .filter(|name| !name.starts_with(detached::SOCKET))
        .filter_map(|name| describe(&name).ok())
        .collect())
}

impl DetachedJob {
    /// Returns the beginning of the names of its deputies' sockets.
    pub(crate) fn socket(&self) -> String {
        format!("{}{}", detached::SOCKET, self.runtime.id)
    }

    /// Whether it has a deputy.
    pub fn is_connected(&self) -> bool {
        sys::proc_text::abstract_listeners(&format!("{NAME}{}", self.socket()))
            .is_ok_and(|names| !names.is_empty())
    }
}

impl Container {
    /// Kills its processes. Returns when their changes are at home, and it has ended.
    pub fn end(&self) {
        // After an error it has ended by itself.
        let _ = connect(&self.name).and_then(|socket| {
            local::send(&socket, &Request::End, &[]).and_then(|()| local::receive::<()>(&socket))
        });
    }
}
