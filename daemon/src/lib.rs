//! The node daemon, `mosd`: one on each node. It knows the other nodes, runs guests of their jobs,
//! and decides where this node's processes run.
//!
//! | module | concept |
//! |---|---|
//! | `mosd` | the command line |
//! | `config`, `state` | the configuration file; everything that survives a restart |
//! | `api` | requests of this node's tools and jobs |
//! | `membership` | keys, invitations, the list of members; letting nodes in, and shutting them out |
//! | `network` | messages, connections and datagrams between daemons; probes of the links |
//! | `balancing` | this node's load; where a program starts, and which process moves |
//! | `hosting` | runtimes for jobs of other nodes, and their guests |
//! | `ssh`, `slurm`, `holders` | clusters that last as long as a job uses them |
//! | `processes` | the processes of all jobs on this machine, for the web page and the tools |
//! | `observability` | figures for monitoring systems; the web page |
//!
//! A daemon that ends takes no job with it: runtimes and home proxies have connections of their
//! own. Only SIGTERM, which may announce the end of the machine, sends guests home first.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod api;
mod balancing;
pub mod config;
#[doc(hidden)]
pub mod fuzzing;
mod holders;
mod hosting;
pub mod init;
pub mod membership;
pub mod mosd;
mod network;
mod observability;
pub mod processes;
pub mod slurm;
pub mod ssh;
pub mod state;

use std::collections::{HashMap, VecDeque};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use cluster::learned::Learned;
use cluster::link_table::LinkTable;
use cluster::load::NodeId;
use cluster::random::Random;
use node::api::daemon::Event;
use protocol::Secret;
use rand::Rng;
use sys::thread::lock;
use tokio::sync::Notify;

use crate::balancing::processes::Looked;
use crate::balancing::program_profiles::ProfileFile;
use crate::config::Config;
use crate::holders::Holders;
use crate::hosting::runtimes::Running;
use crate::membership::identity::{NodeKey, PublicKey};
use crate::membership::members::proof::Entry;
use crate::membership::members::{Member, Members};
use crate::membership::shared_secret::SharedSecret;
use crate::membership::token::Invitations;
pub use crate::network::examine::version;
use crate::network::fast_clocks::FastClocks;
use crate::network::gossip::View;
pub use crate::network::port::listen;
use crate::observability::http;
use crate::observability::metrics::Counters;
use crate::slurm::home::JobCluster;
use crate::state::State;

/// Stack of a thread in bytes.
const STACK_BYTES: usize = 256 * 1024;
/// Longest time for which a start waits for the node that this one may be a copy of.
const ORIGINAL_WITHIN: Duration = Duration::from_millis(300);
/// Limit of open files that the daemon asks for.
const DESCRIPTORS: u64 = 1 << 16;
/// Events that are kept: more than the moves of one job's processes, which may all come at once.
const EVENTS_MAX: usize = 10_000;

/// Seconds since 1970.
pub fn unix_seconds() -> u64 {
    unix_milliseconds() / 1000
}

/// Milliseconds since 1970.
fn unix_milliseconds() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

/// Runs `work` to its end on this thread.
fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

/// A generator of random numbers that differ between daemons.
fn random() -> anyhow::Result<Random> {
    let mut seed = [0; 8];
    seed.copy_from_slice(&protocol::transport::key_bytes::random_bytes()?[..8]);
    Ok(Random::new(u64::from_le_bytes(seed)))
}

/// State shared by the threads of a daemon.
struct Daemon {
    config: Config,
    state: State,
    key: NodeKey,
    me: PublicKey,
    /// Directory of Homenode's programs.
    programs: PathBuf,
    members: Mutex<Members>,
    invitations: Mutex<Invitations>,
    /// Nodes that prove this secret may join without an invitation.
    shared: Option<SharedSecret>,
    secrets: Mutex<HashMap<PublicKey, Secret>>,
    view: Mutex<View>,
    runtimes: Mutex<Vec<Running>>,
    events: Mutex<VecDeque<Event>>,
    fast_clocks: Mutex<FastClocks>,
    /// Another number for each start.
    instance: u64,
    /// Nodes that are to receive datagrams until then.
    knocks: Mutex<HashMap<NodeId, Instant>>,
    closed: AtomicBool,
    /// Between `mosctl sleep` and `mosctl wake`, which leave `closed` as its owner has set it.
    asleep: AtomicBool,
    /// Why no guest can run on this machine; `None`: guests can.
    unable: Option<String>,
    unable_nodes: crate::network::unable_nodes::UnableNodes,
    /// Set when this node leaves its cluster and must not join again.
    leaves: AtomicBool,
    /// Needs of programs, learned from their runs.
    learned: Mutex<Learned>,
    /// Storage of `learned`.
    keeper: Mutex<ProfileFile>,
    random: Mutex<Random>,
    /// Counters since the daemon's start.
    counters: Counters,
    /// The web page, if there is one.
    web: Option<crate::observability::web::Page>,
    /// Of users of this node.
    names: crate::balancing::node_permissions::Names,
    /// Latest samples of this node's processes.
    looked: Mutex<HashMap<i32, Looked>>,
    /// The cores that this node's jobs hold, here and on other nodes.
    ledger: Mutex<cluster::grants::Ledger>,
    other_moves: Mutex<crate::balancing::other_moves::OtherMoves>,
    /// Measurements of the links to other nodes.
    links: Mutex<LinkTable>,
    /// Notified when one of them can be probed for the first time.
    has_new_link: Condvar,
    /// The beginning of time for decisions.
    began: Instant,
    /// The list of members is another one.
    list_changed: Notify,
    purpose: Purpose,
    holders: Holders,
}

/// What a daemon was started for.
enum Purpose {
    /// A member of a cluster.
    Node,
    /// Home in the cluster of a Slurm job.
    Slurm(JobCluster),
    /// Another node of that cluster, the task of a job step.
    SlurmStep,
    /// Home of a job with `--ssh`, and one of its hosts.
    SshHome(ssh::home::Hosts),
    SshHost(ssh::host::Home),
}

impl Daemon {
    fn new(
        config: Config,
        state: State,
        (key, members): (NodeKey, Members),
        shared: Option<SharedSecret>,
        purpose: Purpose,
    ) -> anyhow::Result<Arc<Daemon>> {
        // Each job with guests costs descriptors, and systemd's default is 1024. With fewer, fewer are served.
        let _ = sys::limits::raise(0, sys::limits::RLIMIT_NOFILE, DESCRIPTORS);
        let programs = std::env::current_exe().context("find our own program")?;
        let programs = programs
            .parent()
            .context("our own program has no directory")?;
        let (learned, said) = crate::balancing::program_profiles::load(&state);
        let page = |address| crate::observability::web::Page::new(address, &state);
        let web = config.web.map(page).transpose()?;
        let daemon = Arc::new(Daemon {
            state,
            me: key.public(),
            key,
            programs: programs.to_owned(),
            members: Mutex::new(members),
            invitations: Mutex::default(),
            shared,
            secrets: Mutex::default(),
            view: Mutex::new(View::default()),
            runtimes: Mutex::default(),
            events: Mutex::default(),
            fast_clocks: Mutex::default(),
            instance: random()?.next_u64(),
            knocks: Mutex::default(),
            closed: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
            unable: match purpose {
                Purpose::SshHome(_) => None,
                _ => unable(programs),
            },
            unable_nodes: Default::default(),
            leaves: AtomicBool::new(false),
            keeper: Mutex::new(ProfileFile::new(&learned)),
            learned: Mutex::new(learned),
            random: Mutex::new(random()?),
            counters: Counters::default(),
            web,
            names: Mutex::default(),
            looked: Mutex::default(),
            ledger: Mutex::default(),
            other_moves: Mutex::default(),
            links: Mutex::default(),
            has_new_link: Condvar::new(),
            began: Instant::now(),
            list_changed: Notify::new(),
            purpose,
            holders: Holders::default(),
            config,
        });
        daemon.take_in(None, Vec::new());
        daemon.event("the daemon has started");
        said.iter().for_each(|said| daemon.event(said));
        Ok(daemon)
    }

    /// Runs `work` on a thread of its own.
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Arc<Daemon>) + Send + 'static,
    ) -> anyhow::Result<()> {
        let daemon = Arc::clone(self);
        let started = sys::thread::spawn(name, sys::thread::STACK_BYTES, move || work(&daemon));
        started.map(drop).context("start a thread")
    }

    /// Starts the threads that watch this node's processes and links.
    fn start_balancing(self: &Arc<Self>) -> anyhow::Result<()> {
        let config = &self.config;
        // Sample the processes even if none may be moved: for metrics, the web page, and because their memory counts
        // towards a limit.
        if config.balance.migrate
            || config.metrics.is_some()
            || config.web.is_some()
            || config.memory.is_some()
        {
            self.spawn("moving", crate::balancing::evictor::run)?;
        }
        self.spawn("link-probes", crate::network::link_probes::run)?;
        self.spawn("learning", crate::balancing::program_profiles::run)
    }

    /// Returns this node's entry; `None`: it has left its cluster.
    fn own_entry(&self) -> Option<Member> {
        lock(&self.members).by_key(&self.me).cloned()
    }

    /// Returns all members but this node.
    fn others(&self) -> Vec<Member> {
        let members = lock(&self.members);
        let others = members.present().filter(|member| member.key != self.me);
        others.cloned().collect()
    }

    /// Returns the name of a member as users know it.
    fn name_of(&self, id: NodeId) -> Option<String> {
        Some(lock(&self.members).by_id(id)?.name.clone())
    }

    /// Returns the id in gossip of the member with this name.
    fn id_of(&self, name: &str) -> Option<NodeId> {
        Some(lock(&self.members).by_name(name)?.key.node_id())
    }

    /// The secret that this node shares with the owner of `key`.
    fn secret_with(&self, key: &PublicKey) -> anyhow::Result<Secret> {
        let mut secrets = lock(&self.secrets);
        if let Some(secret) = secrets.get(key) {
            return Ok(secret.clone());
        }
        let secret = self.key.shared_with(key)?;
        secrets.insert(*key, secret.clone());
        Ok(secret)
    }

    /// Node `name` has just told what its clock shows, in milliseconds since 1970.
    fn compare_clock(&self, name: &str, told_ms: u64) {
        let warning = lock(&self.fast_clocks).compare(name, told_ms, unix_milliseconds());
        if let Some(warning) = warning {
            self.event(&warning);
        }
    }

    /// Learns what another node knows of members; `sender`: its key, or `None` if it has proved the shared secret.
    fn take_in(&self, sender: Option<&PublicKey>, entries: Vec<Entry>) {
        let mut members = lock(&self.members);
        let before = members.clone();
        let is_new = match sender {
            Some(sender) => members.merge(sender, entries),
            None => members.merge_trusted(entries),
        };
        if !(members.sign_own(&self.key) || is_new) {
            return;
        }
        crate::membership::revocation::enforce(self, &before, &members);
        for gone in before
            .present()
            .filter(|it| members.by_key(&it.key).is_none())
        {
            self.event(&format!("node {} is no longer a member", gone.name));
        }
        if let Err(error) = self.state.save(&members) {
            tracing::error!("the list of members is not saved: {error:#}");
        }
        drop(members);
        self.list_changed.notify_one();
    }

    /// Changes this or another node's own entry, on disk first.
    fn change_member(
        &self,
        key: &PublicKey,
        change: impl FnOnce(&mut Member),
    ) -> anyhow::Result<()> {
        let mut members = lock(&self.members);
        let mut changed = members.clone();
        changed.change(&self.key, key, change);
        self.state.save(&changed)?;
        crate::membership::revocation::enforce(self, &members, &changed);
        *members = changed;
        drop(members);
        self.list_changed.notify_one();
        Ok(())
    }

    /// Refuses what a host-only node may not do. The other nodes would ignore it.
    fn check_is_full_member(&self) -> anyhow::Result<()> {
        ensure!(
            !lock(&self.members).is_host_only(&self.me),
            "this node has joined as host-only: it runs guests, and can neither invite, revoke nor send guests; use another node"
        );
        Ok(())
    }

    /// Whether this node's jobs must leave its cores alone.
    fn spares_home(&self) -> bool {
        matches!(&self.purpose, Purpose::Slurm(job) if !job.is_home_allocated)
    }

    /// Whether this node takes no guests.
    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst) || self.asleep.load(Ordering::SeqCst)
    }

    fn event(&self, what: &str) {
        self.event_of(None, what);
    }

    /// Records an event that only `user` and root may see; `None`: everybody.
    fn event_of(&self, user: Option<u32>, what: &str) {
        tracing::info!("{what}");
        let mut events = lock(&self.events);
        if events.len() >= EVENTS_MAX {
            events.pop_front();
        }
        let number = events.back().map_or(1, |last| last.number + 1);
        events.push_back(Event {
            number,
            at: unix_seconds(),
            what: what.to_owned(),
            user,
        });
    }
}

/// Runs the daemon of this node until it is told to end.
///
/// # Errors
/// The daemon cannot start: no state, an address or socket in use; the message says what to do.
pub fn run(mut config: Config) -> anyhow::Result<()> {
    api::hold_signals()?;
    let state = State::at(&config.state);
    let shared = config
        .secret
        .as_deref()
        .map(SharedSecret::read)
        .transpose()?;
    if !config.peers.is_empty() && !state.exists() {
        State::found(&config, &config.own_name()?, None)?;
    }
    let identity = state.load()?;
    let _lock = state.lock()?;
    // The address named by `mosctl init` or `join` counts before the configured one.
    config.address = state.advertised()?.or(config.address);
    let beginning = Beginning {
        port: listen(config.listen)?,
        local: api::Listener::bind(&config.socket)?,
        config,
        state,
        identity,
        shared,
        purpose: Purpose::Node,
        needed: None,
    };
    begin(beginning)
}

/// What a daemon begins with.
struct Beginning {
    config: Config,
    state: State,
    identity: (NodeKey, Members),
    shared: Option<SharedSecret>,
    /// For other nodes.
    port: (TcpListener, UdpSocket),
    /// For tools of this node.
    local: api::Listener,
    purpose: Purpose,
    /// Returns when the daemon is no longer needed; `None`: it goes on until it is told to end.
    needed: Option<Needed>,
}

type Needed = Box<dyn FnOnce(&Daemon) + Send>;

/// Returns what this machine lacks to run guests.
fn unable(programs: &std::path::Path) -> Option<String> {
    let wanted = protocol::fault_injection::point("kernel").map_err(|fault| fault.to_string());
    wanted
        .and_then(|()| node::supervisor_process::check(programs))
        .err()
}

/// Runs a daemon to its end.
fn begin(beginning: Beginning) -> anyhow::Result<()> {
    let Beginning {
        config,
        port: (listener, datagrams),
        ..
    } = beginning;
    let bind = |address: Option<SocketAddr>, what| address.map(|address| http::bind(address, what));
    let metrics = bind(config.metrics, "metrics").transpose()?;
    let web = bind(config.web, "the web page").transpose()?;
    let daemon = Daemon::new(
        config,
        beginning.state,
        beginning.identity,
        beginning.shared,
        beginning.purpose,
    )?;
    if let Some(why) = &daemon.unable {
        daemon.event(&format!("this node takes no guests: {why}"));
    }
    let nodes: Vec<String> = {
        let members = lock(&daemon.members);
        // Peers that are still to answer bring further ones.
        let are_known = daemon.config.peers.is_empty();
        let present = members.present().filter(|_| are_known);
        present.map(|member| member.name.clone()).collect()
    };
    for complaint in daemon.config.complaints(&nodes) {
        daemon.event(&format!("the configuration: {complaint}"));
    }
    daemon.spawn("peers", move |daemon| {
        crate::network::peers::listen(daemon, &listener)
    })?;
    daemon.spawn("gossip", move |daemon| {
        crate::network::gossip::run(daemon, datagrams)
    })?;
    if let Some(secret) = daemon
        .shared
        .clone()
        .filter(|_| !daemon.config.peers.is_empty())
    {
        daemon.spawn("seeking", move |daemon| {
            crate::membership::discovery::run(daemon, &secret)
        })?;
    }
    if let Some(listener) = metrics {
        daemon.spawn("metrics", move |daemon| {
            crate::observability::metrics::serve::run(daemon, listener)
        })?;
    }
    if let Some(listener) = web {
        daemon.spawn("web", move |daemon| {
            crate::observability::web::run(daemon, listener)
        })?;
    }
    if nix::unistd::geteuid().is_root() {
        daemon.spawn("cache", |daemon| crate::hosting::cache::watch(daemon))?;
    }
    daemon.spawn("memory", |daemon| crate::hosting::oom_guard::run(daemon))?;
    daemon.start_balancing()?;
    let (end, ended) = mpsc::channel();
    let (found, original) = mpsc::channel();
    if let Some(needed) = beginning.needed {
        let ends = end.clone();
        daemon.spawn("needed", move |daemon| {
            needed(daemon);
            // Fails if the daemon is ending already.
            let _ = ends.send(());
        })?;
    }
    let ends = end.clone();
    daemon.spawn("original", move |daemon| {
        let address = crate::network::peers::original(daemon);
        // Both fail if the daemon is ending already.
        let _ = found.send(address);
        if address.is_some() {
            let _ = ends.send(());
        }
    })?;
    let copied = |address: Option<SocketAddr>| match address {
        None => Ok(()),
        Some(address) => bail!(
            "the state in {} is a copy of that of the node at {address}, which runs: `mosctl leave` here \
             removes the copy only; then `mosctl join` makes this machine a node of its own",
            daemon.config.state.display()
        ),
    };
    // Mostly the answer comes at once: from this daemon.
    copied(original.recv_timeout(ORIGINAL_WITHIN).unwrap_or_default())?;
    let served = beginning.local.serve(&daemon, end, &ended);
    crate::balancing::program_profiles::keep(&daemon);
    copied(original.try_recv().unwrap_or_default())?;
    served
}
