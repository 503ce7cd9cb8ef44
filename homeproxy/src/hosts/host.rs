//! One host of a job: its state at home, and messages to it.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Context;
use image::process_state::extended_registers;
use nix::sys::socket::{Shutdown, shutdown};
use node::api::job::HOME_NODE;
use node::api::lanes::Taker;
use node::listen;
use protocol::Secret;
use protocol::messages::control::ToHost;
use protocol::messages::cpus::HostCpus;
use protocol::messages::processor::HostProcessor;
use protocol::messages::shared_objects::FromHome;
use protocol::transport::key_bytes::{random_bytes, to_hex};
use reasons::Reason;
use sys::processor::Component;
use sys::thread::{Ranked, lock};

use super::body_queries::Inspector;
use super::body_usage::Bodies;
use super::nodes::Nodes;
use super::open_lanes::Lanes;
use crate::hosts::message_count::MessageCount;
use crate::hosts::outbox::Outbox;
use crate::lock_order::CONTROL;

/// The supervisor on another node. It has a listener and a secret of its own: so each lane belongs
/// to one host.
pub(crate) struct Host {
    /// Number of its node.
    pub(crate) node: u32,
    /// Name of its node, for users.
    pub(crate) name: String,
    /// Number among all hosts that the job has had: after this one is lost there may be another one
    /// on the same node.
    pub(crate) number: u64,
    /// Accepts its lanes.
    pub(crate) listener: TcpListener,
    /// Takes its lanes that come by the port of the node daemon, in a cluster.
    pub(crate) taker: Option<Taker>,
    /// Id of the host for these, in hexadecimal.
    pub(crate) id: String,
    /// Proves that a lane belongs to it.
    pub(crate) secret: Secret,
    /// Process id of its supervisor, if that is on this machine.
    pub(crate) runtime: OnceLock<u32>,
    /// Round-trip time of the ssh connection, if its lanes may pass through one.
    pub(crate) tunnel: OnceLock<Duration>,
    /// Open lanes.
    pub(crate) lanes: Lanes,
    /// The limit for which a guest has last left it.
    limit: Mutex<Option<Reason>>,
    /// Why home has given it up, if it has.
    pub(crate) given_up: OnceLock<String>,
    /// Whether it has not been heard for some seconds.
    pub(crate) is_silent: AtomicBool,
    /// Its guests that handle a key of the terminal, each with that signal, by its last report.
    pub(crate) key_handlers: Mutex<Vec<(i32, i32)>>,
    /// The lane on which home asks about bodies.
    pub(crate) inspector: Arc<Inspector>,
    /// CPU time and memory of its bodies.
    pub(crate) bodies: Arc<Bodies>,
    /// Messages about shared objects.
    pub(crate) objects: ObjectMessages,
    /// Updates for it, and how far its log has been applied.
    pub(crate) outbox: Arc<Outbox>,
    /// Whether one of its guests has had the rights of the home proxy, with which paths are resolved.
    pub(crate) may_resolve: AtomicBool,
    /// What its guests have found at paths.
    pub(crate) observations: Mutex<vfs::observations::Numbered>,
    /// When its start began.
    pub(crate) began: Instant,
    state: Mutex<State>,
    changed: Condvar,
    /// What the host has said of itself when it was ready.
    abilities: OnceLock<Abilities>,
    control: Ranked<Option<protocol::Sender>>,
}

/// What a host can do.
#[derive(Debug, Clone, Default)]
pub(crate) struct Abilities {
    /// Pid of its runtime on its node.
    pub(crate) pid: u32,
    /// Whether pages may follow a process that migrates there.
    pub(crate) post_copy: bool,
    /// Whether its guests can share memory with guests of other hosts.
    pub(crate) shares_pages: bool,
    pub(crate) processor: HostProcessor,
    pub(crate) cpus: HostCpus,
}

/// How many messages about shared objects home and one host have exchanged.
#[derive(Default)]
pub(crate) struct ObjectMessages {
    /// Sent to the host.
    told: AtomicU64,
    /// Received from it, and processed.
    pub(crate) heard: MessageCount,
}

impl ObjectMessages {
    /// How many the host was sent.
    pub(crate) fn told(&self) -> u64 {
        self.told.load(Ordering::SeqCst)
    }
}

/// Readiness of a host for guests.
#[derive(Debug, Clone)]
enum State {
    /// The host is not ready yet.
    Starting,
    Ready,
    /// It is about to end, and its guests leave.
    Closing,
    /// The host is lost, for this reason.
    Lost(Reason),
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host {} on node {}", self.number, self.name)
    }
}

impl Host {
    /// Creates a host that is to be started on `node`.
    pub(crate) fn new(node: u32, nodes: &Nodes, number: u64) -> anyhow::Result<Host> {
        let is_near = node == HOME_NODE;
        let address = if is_near {
            Ipv4Addr::LOCALHOST.into()
        } else {
            nodes.lanes()
        };
        let listener = listen::connections((address, 0).into()).context("listen for hosts")?;
        let id = to_hex(&random_bytes().context("make the id of a host")?);
        let taker = match nodes {
            Nodes::Named { .. } if !is_near => {
                Some(Taker::listen(&id).context("accept connections through the daemon")?)
            }
            _ => None,
        };
        Ok(Host {
            node,
            name: nodes.name(node),
            number,
            listener,
            taker,
            id,
            secret: Secret::random().context("make the secret of a host")?,
            runtime: OnceLock::new(),
            tunnel: OnceLock::new(),
            lanes: Lanes::default(),
            limit: Mutex::default(),
            given_up: OnceLock::new(),
            is_silent: false.into(),
            key_handlers: Mutex::default(),
            inspector: Arc::default(),
            bodies: Arc::default(),
            objects: ObjectMessages::default(),
            outbox: Arc::default(),
            observations: Mutex::default(),
            may_resolve: false.into(),
            began: Instant::now(),
            state: Mutex::new(State::Starting),
            changed: Condvar::new(),
            control: Ranked::new(&CONTROL, None),
            abilities: OnceLock::new(),
        })
    }

    /// Returns the address for its lanes.
    pub(crate) fn address(&self) -> anyhow::Result<SocketAddr> {
        self.listener.local_addr().context("address for hosts")
    }

    /// Takes its control lane: from now on it takes guests. Returns `false` if it had one before,
    /// or is lost.
    pub(crate) fn take_control(&self, control: protocol::Sender, abilities: Abilities) -> bool {
        let mut state = lock(&self.state);
        let first = matches!(*state, State::Starting);
        if first {
            // The first call: nothing is set yet.
            let _ = self.abilities.set(abilities);
            *lock(&self.control) = Some(control);
            *state = State::Ready;
        }
        drop(state);
        self.changed.notify_all();
        first
    }

    /// What the host can do, as far as it has said so.
    pub(crate) fn abilities(&self) -> Option<&Abilities> {
        self.abilities.get()
    }

    /// Whether the host supports post-copy.
    pub(crate) fn takes_pages_later(&self) -> bool {
        self.abilities().is_some_and(|can| can.post_copy)
    }

    /// The extended registers of its processor.
    pub(crate) fn registers(&self) -> &[Component] {
        self.abilities().map_or(&[], |can| &can.processor.registers)
    }

    /// Whether home's processor lacks some of those.
    pub(crate) fn has_further_registers(&self) -> bool {
        extended_registers::exceed(self.registers(), super::processor::registers_at_home())
    }

    /// Whether this is the *near host*: a runtime on the home node, for processes that share memory with guests
    /// of other nodes.
    pub(crate) fn is_near(&self) -> bool {
        self.node == HOME_NODE
    }

    /// Checks that its guests can share memory with guests of other hosts.
    ///
    /// # Errors
    /// Why they cannot.
    pub(crate) fn check_shares_pages(&self) -> Result<(), Reason> {
        match self.abilities().is_some_and(|can| can.shares_pages) {
            true => self.check(),
            false => Err(Reason::SharesNoPages(self.name.clone())),
        }
    }

    /// Checks that it takes guests.
    ///
    /// # Errors
    /// Why it does not.
    pub(crate) fn check(&self) -> Result<(), Reason> {
        match &*lock(&self.state) {
            State::Starting => Err(Reason::NodeStarting(self.name.clone())),
            State::Ready if self.is_silent.load(Ordering::SeqCst) => {
                Err(Reason::NodeSilent(self.name.clone()))
            }
            State::Ready => Ok(()),
            State::Closing => Err(Reason::NodeClosing(self.name.clone())),
            State::Lost(why) => Err(why.clone()),
        }
    }

    /// Lets it take no more guests. Returns `false` if it has taken none before.
    pub(crate) fn close(&self) -> bool {
        let mut state = lock(&self.state);
        let is_ready = matches!(*state, State::Ready);
        if is_ready {
            *state = State::Closing;
        }
        is_ready
    }

    /// Records that a guest has left for this `limit`. Returns whether the last one had another.
    pub(crate) fn is_new_limit(&self, limit: &Reason) -> bool {
        lock(&self.limit).replace(limit.clone()).as_ref() != Some(limit)
    }

    /// Gives the host up, because its node is no member any more.
    pub(crate) fn revoke(&self) {
        self.give_up("it was revoked");
        self.lose(Reason::NodeRevoked(self.name.clone()));
    }

    /// Whether the host is lost: it never takes guests again.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(*lock(&self.state), State::Lost(_))
    }

    /// Waits until it has started, but not longer than `longest`. [`Self::check`] returns the
    /// outcome.
    pub(crate) fn await_start(&self, longest: Duration) {
        let state = lock(&self.state);
        let starting = |state: &mut State| matches!(state, State::Starting);
        drop(self.changed.wait_timeout_while(state, longest, starting));
    }

    /// Marks it as lost for the reason `why`, unless it is lost already: it takes no guests any
    /// more.
    pub(crate) fn lose(&self, why: Reason) {
        let mut state = lock(&self.state);
        if !matches!(*state, State::Lost(_)) {
            *state = State::Lost(why);
        }
        drop(state);
        self.changed.notify_all();
        // Close the lanes: if the node is gone, threads would wait on them for ever.
        self.lanes.close();
        *lock(&self.control) = None;
        self.outbox.close();
        // Shut the listeners down: that ends the threads which accept lanes.
        let _ = shutdown(self.listener.as_raw_fd(), Shutdown::Both);
        if let Some(taker) = &self.taker {
            taker.close();
        }
    }

    /// Whether its guests have snapshots, in a job that `survives` or not. The near host is lost only with home.
    pub(crate) fn has_snapshots(&self, survives: bool) -> bool {
        survives && !self.is_near()
    }

    /// Closes its lanes, whereupon the reader of its messages reports the loss.
    pub(crate) fn give_up(&self, why: &str) {
        self.given_up.get_or_init(|| why.to_owned());
        self.lanes.close();
        self.outbox.close();
    }

    /// Sends a message about a shared object. The caller sees to the order of these.
    pub(crate) fn tell_of_object(&self, object: u64, news: FromHome) {
        self.objects.told.fetch_add(1, Ordering::SeqCst);
        self.tell(&ToHost::Object { object, news });
    }

    /// Sends a message, which follows all recalls so far. Failures are not reported: the reader of the control lane notices a lost
    /// host.
    pub(crate) fn tell(&self, message: &ToHost) {
        recorder::event!("tell node {} {message:?}", self.node);
        if let Some(sender) = lock(&self.control).as_mut() {
            let result = protocol::messages::control::encode(message, sender.begin())
                .and_then(|()| sender.send_packed(protocol::Kind::Control, self.outbox.recalled()));
            if let Err(error) = result {
                tracing::debug!("tell node {} {message:?}: {error}", self.name);
            }
        }
    }
}
