//! The daemon's end of [`node::api::daemon`](node::api::daemon): who may ask what, and the answers.

use std::fmt::Display;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use node::api::daemon::{LINE_BYTES_MAX, Node, Reply, Request, Status};
use node::api::json_line;
use node::api::server::{Serving, serve_each};
use node::release::NOT_UNDERSTOOD;
use sys::thread::lock;

use crate::balancing::{grants, node_permissions, offers, program_profiles};
use crate::hosting::expel;
use crate::hosting::guests;
use crate::membership::members::Membership;
use crate::membership::revocation;
use crate::network::wire::{self, Answer};
use crate::network::{examine, peers};
use crate::{Daemon, Purpose, STACK_BYTES, config, holders};

/// Longest time that a tool may take to say what it wants.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Questions that are answered at once: a job asks one for each of its hosts as long as that runs.
const CLIENTS: Serving = Serving {
    name: "tool",
    stack_bytes: STACK_BYTES,
    at_once: 4096,
    of_one_address: 4096,
};
/// Most events in a reply, so that it fits [`LINE_BYTES_MAX`].
const EVENTS_TOLD_MAX: usize = 1000;
/// Longest time for which an invitation is good.
const INVITATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Time for other nodes to receive that this node leaves.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// The socket, removed when this is dropped.
pub(crate) struct Listener {
    socket: UnixListener,
    /// `None`: its name is abstract.
    path: Option<PathBuf>,
}

impl Listener {
    /// Takes the place of a daemon that has ended, never of one that runs.
    pub(crate) fn bind(path: &Path) -> anyhow::Result<Listener> {
        config::check_socket(path)?;
        let doing = || {
            let path = path.display();
            format!("make the socket {path}; socket in the configuration sets another")
        };
        if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
            fs::create_dir_all(directory).with_context(doing)?;
            // Whatever umask root has: other users are served, too.
            let open = fs::Permissions::from_mode(0o755);
            fs::set_permissions(directory, open).with_context(doing)?;
        }
        if UnixStream::connect(path).is_ok() {
            bail!("a daemon runs already: it answers at {}", path.display());
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(doing);
            }
            _ => {}
        }
        let socket = UnixListener::bind(path).with_context(doing)?;
        // Everybody may connect: the kernel names the caller, who is checked for each request.
        fs::set_permissions(path, fs::Permissions::from_mode(0o666)).with_context(doing)?;
        Ok(Listener {
            socket,
            path: Some(path.to_owned()),
        })
    }

    /// A socket with this abstract name, which is no file: see unix(7).
    pub(crate) fn abstract_name(name: &str) -> std::io::Result<Listener> {
        let socket = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
        Ok(Listener { socket, path: None })
    }

    /// Answers until the daemon is to end: by a request, a signal, or whoever else has `end`.
    pub(crate) fn serve(
        self,
        daemon: &Arc<Daemon>,
        end: End,
        ended: &mpsc::Receiver<()>,
    ) -> anyhow::Result<()> {
        let socket = self.socket.try_clone().context("listen for tools")?;
        let serving = Arc::clone(daemon);
        let (signalled, own) = (end.clone(), Arc::clone(daemon));
        sys::thread::spawn("api", sys::thread::STACK_BYTES, move || {
            listen(&serving, &socket, &end)
        })?;
        sys::thread::spawn("signals", sys::thread::STACK_BYTES, move || {
            await_signal(&own, &signalled)
        })?;
        // A listener that fails has dropped its end: so has the daemon ended.
        let _ = ended.recv();
        Ok(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            let _ = fs::remove_file(path);
        }
    }
}

/// Signals that end a daemon.
fn ending() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT | Signal::SIGHUP
}

/// Signals by which batch systems warn a job. They are not meant for the daemon, and stay pending.
fn warnings() -> SigSet {
    use Signal::{SIGALRM, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU};
    SigSet::from_iter([
        SIGUSR1, SIGUSR2, SIGXCPU, SIGALRM, SIGQUIT, SIGVTALRM, SIGPROF, SIGIO, SIGPWR,
    ])
}

/// Keeps signals that end a daemon for the thread that waits for them. To be called before there
/// are threads. Programs that are started get no such mask.
pub(crate) fn hold_signals() -> anyhow::Result<()> {
    (ending() | warnings())
        .thread_block()
        .context("block signals")
}

pub(crate) fn await_signal(daemon: &Daemon, end: &End) {
    if let Ok(signal) = ending().wait() {
        tracing::info!("the daemon ends, by {signal}");
        // Slurm kills all processes of a step when its task has ended.
        if signal == Signal::SIGTERM || matches!(daemon.purpose, Purpose::SlurmStep) {
            daemon.closed.store(true, Ordering::SeqCst);
            if let Err(left) = expel::all(daemon, expel::AT_END_WITHIN) {
                tracing::warn!("guests that have not left: {}", left.len());
            }
        }
        // Fails if the daemon is ending already.
        let _ = end.send(());
    }
}

pub(crate) type End = mpsc::Sender<()>;

fn listen(daemon: &Arc<Daemon>, socket: &UnixListener, end: &End) {
    let (daemon, end) = (Arc::clone(daemon), end.clone());
    serve_each(
        socket.incoming(),
        CLIENTS,
        || true,
        move |stream, _place| {
            if let Err(error) = serve(&daemon, stream, &end) {
                tracing::debug!("a tool: {error:#}");
            }
        },
    );
}

fn serve(daemon: &Arc<Daemon>, mut stream: UnixStream, end: &End) -> anyhow::Result<()> {
    let peer = getsockopt(&stream, PeerCredentials).context("see who asks")?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let line = json_line::read(&stream, LINE_BYTES_MAX)?;
    let request = serde_json::from_str::<Request>(&line).context(NOT_UNDERSTOOD);
    let request = request.and_then(|request| {
        check(&request, peer.uid())?;
        Ok(request)
    });
    match request {
        Ok(Request::Start {
            node,
            setup,
            confined,
        }) => {
            let started = node_permissions::check(daemon, peer.uid(), confined, &node)
                .and_then(|()| start(daemon, &node, *setup, peer.uid()));
            let reply = started.as_ref().map(|_| match &daemon.purpose {
                Purpose::SshHome(hosts) => Reply::Tunnel(hosts.reach(&node).round_trip),
                _ => Reply::Done,
            });
            tell(&stream, reply)?;
            match started {
                Ok(receiver) => pass_log_on(receiver, &mut stream),
                Err(_) => Ok(()),
            }
        }
        Ok(Request::Hold) => holders::serve(daemon, &mut stream),
        Ok(Request::Share { awaited, linger }) => {
            holders::share(daemon, &mut stream, awaited, linger)
        }
        Ok(request) => {
            let ends = matches!(request, Request::Leave | Request::Stop);
            let reply = answer(daemon, request, peer.uid());
            let ends = ends && reply.is_ok();
            let told = tell(&stream, reply);
            if ends {
                // Others may want it too.
                let _ = end.send(());
            }
            told
        }
        Err(error) => tell(&stream, Err(error)),
    }
}

pub(crate) fn tell(stream: &UnixStream, reply: Result<Reply, impl Display>) -> anyhow::Result<()> {
    let reply = reply.map_err(|error| format!("{error:#}"));
    Ok(json_line::write(stream, &reply)?)
}

/// Users may run jobs and read the state; only the daemon's user and root may change the node.
fn check(request: &Request, user: u32) -> anyhow::Result<()> {
    let own = nix::unistd::geteuid().as_raw();
    if user == own || user == 0 {
        return Ok(());
    }
    ensure!(
        own == 0,
        "this daemon is for user {own} only, not for user {user}"
    );
    match request {
        Request::Status
        | Request::Events
        | Request::Examine
        | Request::Guests
        | Request::Start { .. }
        | Request::Claim { .. }
        | Request::Cores { .. }
        | Request::FindRuntime { .. }
        | Request::Recovered { .. }
        | Request::Died { .. }
        | Request::Report { .. } => Ok(()),
        _ => bail!("user {user} may not do this: ask root"),
    }
}

fn start(
    daemon: &Daemon,
    node: &str,
    mut setup: protocol::messages::supervisor_setup::RuntimeSetup,
    user: u32,
) -> anyhow::Result<protocol::Receiver> {
    (setup.user, setup.storage) = (Some(user), Default::default());
    setup.hosting = None;
    let address = match &daemon.purpose {
        Purpose::SshHome(hosts) => hosts.reach(node).direct,
        _ => daemon.config.address,
    };
    if let Some(address) = address {
        setup.home.set_ip(address);
    }
    if let Some(by_daemon) = &mut setup.by_daemon {
        by_daemon.port = daemon.config.listen.port();
    }
    peers::start(daemon, node, setup)
}

fn pass_log_on(mut receiver: protocol::Receiver, stream: &mut UnixStream) -> anyhow::Result<()> {
    loop {
        match wire::recv(&mut receiver)? {
            Answer::Log(line) => stream.write_all(line.as_bytes())?,
            _ => return Ok(()),
        }
    }
}

/// Answers `user`, by number.
fn answer(daemon: &Arc<Daemon>, request: Request, user: u32) -> anyhow::Result<Reply> {
    let sees_all = user == 0 || user == nix::unistd::geteuid().as_raw();
    let may_see = |owner: u32| sees_all || owner == user;
    match request {
        Request::Status => Ok(Reply::Status(Box::new(status(daemon)?))),
        Request::Cache { clear } => Ok(Reply::Cache(crate::hosting::cache::show(daemon, clear))),
        Request::LastWords => Ok(Reply::LastWords(match &daemon.purpose {
            Purpose::SshHome(hosts) => hosts.last_words(),
            _ => Vec::new(),
        })),
        Request::Examine => Ok(Reply::Examined(examine::all(daemon))),
        Request::Invite { seconds } => invite(daemon, seconds, false),
        Request::InviteHost { seconds } => invite(daemon, seconds, true),
        Request::Cores {
            nodes,
            confined,
            asker,
        } => {
            let allowed = node_permissions::nodes(daemon, user, confined, nodes.as_deref());
            Ok(Reply::Cores(match asker {
                Some(asker) => offers::to_job(daemon, user, &asker, allowed.as_deref()),
                None => offers::cores(daemon, None, allowed.as_deref()),
            }))
        }
        Request::Claim {
            job,
            version,
            claims,
        } => grants::grant(daemon, (user, job), version, &claims).map(Reply::Claimed),
        Request::LogIn => {
            if let Purpose::SshHome(hosts) = &daemon.purpose {
                hosts.log_in();
            }
            Ok(Reply::Done)
        }
        Request::JobEnds => {
            program_profiles::keep(daemon);
            if let Purpose::SshHome(hosts) = &daemon.purpose {
                hosts.leave_directory();
            }
            Ok(Reply::Done)
        }
        Request::Unheard { node } => match &daemon.purpose {
            Purpose::SshHome(hosts) => Ok(Reply::Unheard {
                time: hosts.unheard_for(&node),
                approval: hosts.approval(&node),
            }),
            _ => bail!("node {node} has no tunnel"),
        },
        Request::FindRuntime { node, pid } => {
            Ok(Reply::Found(peers::find_runtime(daemon, &node, pid)))
        }
        Request::Report { job, report } => {
            grants::hear(daemon, (user, job), &report);
            Ok(Reply::Done)
        }
        Request::Recovered { pid, node, lost_ms } => {
            daemon.id_of(&node).context("there is no such node")?;
            // That is no move.
            lock(&daemon.other_moves).set_ordered(pid, Some(daemon.me.node_id()));
            let lost = lost_ms as f64 / 1e3;
            daemon.counters.recoveries.add(1);
            daemon.counters.lost_ms.add(lost_ms);
            daemon.event_of(
                Some(user),
                &format!("process {pid} has outlived node {node}, and repeats {lost:.1} s of work"),
            );
            Ok(Reply::Done)
        }
        Request::Died { pids, node } => {
            daemon.id_of(&node).context("there is no such node")?;
            for pid in pids.iter().take(node::api::job::PROCESSES_MAX) {
                daemon.event_of(
                    Some(user),
                    &format!("process {pid} has ended with node {node}"),
                );
            }
            Ok(Reply::Done)
        }
        Request::Drain { closed } => {
            daemon.closed.store(closed, Ordering::SeqCst);
            daemon.event(if closed {
                "this node takes no more guests"
            } else {
                "this node takes guests again"
            });
            Ok(Reply::Done)
        }
        Request::Sleep { asleep } => {
            daemon.asleep.store(asleep, Ordering::SeqCst);
            daemon.event(if asleep {
                "this node is about to sleep, and takes no guests"
            } else {
                "this node is awake"
            });
            Ok(Reply::Done)
        }
        Request::Expel { seconds } => {
            daemon.event("this node sends its guests home");
            let left = expel::all(daemon, Duration::from_secs(seconds)).err();
            Ok(left.map_or(Reply::Done, Reply::Guests))
        }
        Request::Events => {
            let events = lock(&daemon.events);
            let shown = events.iter().filter(|event| event.user.is_none_or(may_see));
            let older = shown.clone().count().saturating_sub(EVENTS_TOLD_MAX);
            Ok(Reply::Events(shown.skip(older).cloned().collect()))
        }
        Request::Web => {
            let page = daemon.web.as_ref().context(
                "this node has no web page: set web = \"127.0.0.1:9747\" in its configuration, and start mosd again",
            )?;
            Ok(Reply::Web(page.url(daemon.config.own_address())))
        }
        Request::Guests => {
            let mut guests = guests::list(daemon);
            // They belong to users of other nodes.
            for guest in guests.iter_mut().filter(|_| !sees_all) {
                (guest.command, guest.title) = ("[guest]".to_owned(), None);
                guest.name.clear();
            }
            Ok(Reply::Guests(guests))
        }
        Request::Revoke {
            node,
            with_admitted,
        } => {
            let revoked = revocation::revoke(daemon, &node, with_admitted)?;
            tell_others(daemon);
            Ok(Reply::Revoked(revoked))
        }
        Request::Leave if let Some(original) = peers::original(daemon) => {
            // Its membership is that of the node there.
            daemon.event(&format!(
                "this copy of the node at {original} ends, which stays a member"
            ));
            program_profiles::stop(daemon);
            daemon.state.remove()?;
            Ok(Reply::Done)
        }
        Request::Leave => {
            // Peers would let it in again.
            daemon.leaves.store(true, Ordering::SeqCst);
            let left = daemon.change_member(&daemon.me, |me| me.membership = Membership::Left);
            left.inspect_err(|_| daemon.leaves.store(false, Ordering::SeqCst))?;
            tell_others(daemon);
            program_profiles::stop(daemon);
            daemon.state.remove()?;
            Ok(Reply::Done)
        }
        Request::Stop => Ok(Reply::Done),
        Request::Start { .. } | Request::Hold | Request::Share { .. } => {
            bail!("this is answered elsewhere")
        }
    }
}

fn invite(daemon: &Daemon, seconds: u64, host_only: bool) -> anyhow::Result<Reply> {
    daemon.check_is_full_member()?;
    let valid = Duration::from_secs(seconds);
    ensure!(
        !valid.is_zero() && valid <= INVITATION_MAX,
        "an invitation is good for 1 second to {} days",
        INVITATION_MAX.as_secs() / (24 * 3600)
    );
    let token = lock(&daemon.invitations).invite(valid, host_only, Instant::now())?;
    Ok(Reply::Invitation(token.to_string()))
}

/// Notifies as many nodes as possible within [`LEAVE_TIME`]; they spread the news.
fn tell_others(daemon: &Daemon) {
    let until = Instant::now() + LEAVE_TIME;
    for member in daemon.others() {
        if Instant::now() > until {
            return;
        }
        if let Err(error) = peers::exchange(daemon, &member) {
            tracing::debug!("tell {}: {error:#}", member.name);
        }
    }
}

/// The state of the cluster, as this node knows it.
pub(crate) fn status(daemon: &Daemon) -> anyhow::Result<Status> {
    let view = lock(&daemon.view).clone();
    let links = lock(&daemon.links).clone();
    let members = lock(&daemon.members).clone();
    let own = members
        .by_key(&daemon.me)
        .context("this node has left its cluster")?;
    let mut nodes: Vec<Node> = members
        .present()
        .map(|member| {
            let (id, is_own) = (member.key.node_id(), member.key == daemon.me);
            let known = view.loads.get(&id);
            let age = known.map(|(_, taken)| taken.elapsed().as_secs_f64());
            let runtimes = lock(&daemon.runtimes);
            let guests_of = runtimes.iter().filter(|_| is_own);
            let proven = members.proven(&member.key);
            let admitter = proven.and_then(|entry| members.entry(&entry.admitted_by()?));
            Node {
                host_only: members.is_host_only(&member.key),
                signs: proven.is_some_and(|entry| entry.signs()),
                admitted_by: admitter.map(|admitter| admitter.name.clone()),
                admitter_revoked: admitter
                    .is_some_and(|admitter| admitter.membership == Membership::Revoked),
                name: member.name.clone(),
                key: member.key.to_string(),
                // That of an ssh host is only the entrance of its tunnel.
                address: member
                    .address
                    .filter(|_| !matches!(daemon.purpose, Purpose::SshHome(_))),
                joined: member.joined,
                alive: is_own || view.alive.contains(&id),
                load: if is_own {
                    view.own
                } else {
                    known.map(|(load, _)| *load)
                },
                age: if is_own { Some(0.0) } else { age },
                link: links.measurement(id),
                guests_of: guests_of.map(|running| running.home.clone()).collect(),
            }
        })
        .collect();
    nodes.sort_by_key(|node| (node.name != own.name, node.name.clone()));
    Ok(Status {
        name: own.name.clone(),
        pid: std::process::id(),
        lanes: daemon.config.listen.ip(),
        processor: daemon.config.processor.clone(),
        survive: daemon.config.survive,
        host_timeout_s: daemon.config.host_timeout,
        spares_home: daemon.spares_home(),
        nodes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_reach_the_socket_whatever_the_umask() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().join("homenode");
        let before = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        let socket = own.join("mosd.sock");
        let listener = Listener::bind(&socket);
        nix::sys::stat::umask(before);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&own), mode(&socket)), (0o755, 0o666));
        drop(listener.unwrap());
    }
}
