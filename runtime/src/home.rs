//! The connection to the home proxy: the control lane, and lanes that are opened to it.

mod ahead;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use node::api::daemon::Client;
use protocol::messages::control::{self, BodyId, ToHome};
use protocol::messages::hello::{HELLO_BYTES, Id};
use protocol::messages::supervisor_setup::{ByDaemon, Hosting, RuntimeSetup};
use protocol::transport::key_bytes::from_hex;
use protocol::{HANDSHAKE_TIMEOUT, Kind, Lane, LaneError, Receiver, SILENCE_MAX, Secret, Sender};
use reasons::Reason;
use sys::thread::lock;

use crate::files::delegations::Delegations;
use crate::forwarding::round_trip;
use ahead::Ahead;

/// How long opening a lane is retried: until home counts as lost if it cannot be reached, but
/// less than home waits for a lane with pages.
const CONNECT_PATIENCE: Duration = Duration::from_secs(SILENCE_MAX.as_secs() + 1);
/// Time between two attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// Longest time for the direct way to be connected, where there is another one.
const DIRECT_WITHIN: Duration = Duration::from_millis(300);

/// The same beside a tunnel, in addition to two of its round trips: a short job is not to wait for a firewall.
const DIRECT_MARGIN: Duration = Duration::from_millis(5);

/// The home proxy, as this host reaches it.
pub(crate) struct Home {
    ways: Arc<Ways>,
    ahead: Arc<Ahead<Lane>>,
    control: Mutex<Sender>,
    /// Each message follows what is in their log.
    delegations: Arc<Delegations>,
    /// A message may wait in it for the next one.
    has_queued: AtomicBool,
    /// The control lane has failed.
    is_lost: AtomicBool,
}

/// Ways to the home proxy: its own port, which needs no daemon, and the port of home's node daemon,
/// which is open where a firewall lets only that pass, or is reached through ssh.
pub(crate) struct Ways {
    address: Mutex<Address>,
    port: u16,
    /// The daemon's port, with the hello for it.
    by_daemon: Option<(u16, [u8; HELLO_BYTES])>,
    hosting: Option<Hosting>,
    /// The way that was open last.
    is_direct: AtomicBool,
    /// The direct way has failed even with [`DIRECT_WITHIN`], since it was last open.
    is_direct_closed: AtomicBool,
    secret: Secret,
}

/// Where home is.
#[derive(Clone, Copy)]
struct Address {
    used: IpAddr,
    /// What this node's daemon has said last. Home may have asked for lanes at another address.
    listed: IpAddr,
}

impl Ways {
    pub(crate) fn of(setup: &RuntimeSetup) -> anyhow::Result<Ways> {
        let by_daemon = match &setup.by_daemon {
            None => None,
            Some(ByDaemon { port, id }) => {
                let id = from_hex(id).context("the setup's id of this host")?;
                Some((*port, Id::Lane(id).encode()))
            }
        };
        let used = setup.home.ip();
        let listed = setup
            .hosting
            .as_ref()
            .and_then(|of| of.listed)
            .unwrap_or(used);
        Ok(Ways {
            address: Mutex::new(Address { used, listed }),
            port: setup.home.port(),
            hosting: setup.hosting.clone(),
            by_daemon,
            is_direct: true.into(),
            is_direct_closed: false.into(),
            secret: Secret::from_hex(&setup.secret).context("the setup's secret")?,
        })
    }

    fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(lock(&self.address).used, port)
    }

    /// How long home may be silent: it may be a laptop that sleeps.
    fn keep(&self) -> Duration {
        Duration::from_secs(self.hosting.as_ref().map_or(0, |of| of.keep_s))
    }

    /// Asks this node's daemon whether home has got another address.
    fn follow_home(&self) -> Option<()> {
        let hosting = self.hosting.as_ref()?;
        let status = Client::at(&hosting.socket)
            .ok()?
            .within(HANDSHAKE_TIMEOUT)
            .ok()?
            .status()
            .ok()?;
        let listed = status
            .nodes
            .iter()
            .find(|node| node.name == hosting.home)?
            .address?
            .ip();
        let mut address = lock(&self.address);
        (address.listed != listed).then(|| {
            *address = Address {
                used: listed,
                listed,
            }
        })
    }

    /// Opens a lane that lasts: on the way to another machine a connection can be lost though home is
    /// not.
    fn lane(self: &Arc<Self>) -> Result<Lane, LaneError> {
        self.lasting(self.open()?)
    }

    /// The same for a lane that nobody waits for. It gives the direct way a second chance: one slow connect does not prove a firewall.
    fn lane_ahead(self: &Arc<Self>) -> Result<Lane, LaneError> {
        let home = self.at(self.port);
        if !self.is_direct.load(Ordering::SeqCst)
            && !home.ip().is_unspecified()
            && !self.is_direct_closed.swap(true, Ordering::SeqCst)
            && let Ok(lane) = Lane::connect_saying(&[], home, DIRECT_WITHIN, &self.secret)
        {
            self.is_direct.store(true, Ordering::SeqCst);
            self.is_direct_closed.store(false, Ordering::SeqCst);
            return self.lasting(lane);
        }
        self.lane()
    }

    fn lasting(self: &Arc<Self>, lane: Lane) -> Result<Lane, LaneError> {
        if lane.is_loopback() {
            return Ok(lane);
        }
        let ways = Arc::clone(self);
        lane.last_by(Arc::new(move || ways.open()), self.keep())
    }

    /// Opens a lane, and retries for [`CONNECT_PATIENCE`] unless home `is_lost`: home limits the
    /// connections that one host may have under way, and may be out of reach for a moment.
    pub(crate) fn lane_patiently(
        self: &Arc<Self>,
        is_lost: impl Fn() -> bool,
    ) -> Result<Lane, LaneError> {
        let since = Instant::now();
        let patience = |error: &LaneError| match error.is_silence() {
            true => CONNECT_PATIENCE.max(self.keep()),
            false => CONNECT_PATIENCE,
        };
        loop {
            match self.lane() {
                Err(error) if since.elapsed() < patience(&error) && !is_lost() => {
                    tracing::debug!("open a lane: {error}");
                    std::thread::sleep(CONNECT_INTERVAL);
                }
                connected => return connected,
            }
        }
    }

    /// Opens a lane by the way that was open last, else by the other one.
    fn open(&self) -> Result<Lane, LaneError> {
        let Some((daemon, hello)) = &self.by_daemon else {
            return Lane::connect(self.at(self.port), &self.secret);
        };
        let (daemon, within) = match self.hosting.as_ref().and_then(|hosting| hosting.tunnel) {
            Some(tunnel) => (tunnel.entrance, 2 * tunnel.round_trip + DIRECT_MARGIN),
            None => (self.at(*daemon), DIRECT_WITHIN),
        };
        let open = |direct: bool| match direct {
            true => Lane::connect_saying(&[], self.at(self.port), within, &self.secret),
            false => Lane::connect_saying(hello, daemon, HANDSHAKE_TIMEOUT, &self.secret),
        };
        if self.at(0).ip().is_unspecified() {
            // Home is behind a jump host or a NAT.
            return open(false);
        }
        let is_direct = self.is_direct.load(Ordering::SeqCst);
        open(is_direct).or_else(|_| {
            let lane = open(!is_direct).inspect_err(|_| _ = self.follow_home())?;
            self.is_direct.store(!is_direct, Ordering::SeqCst);
            Ok(lane)
        })
    }
}

impl fmt::Display for Ways {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.by_daemon {
            None => write!(f, "{}", self.at(self.port)),
            Some((daemon, _)) => write!(
                f,
                "{}: home blocks connections from this node; open its TCP port {daemon}, or run \
                 mosctl doctor there",
                self.at(*daemon)
            ),
        }
    }
}

impl Home {
    /// Opens the control lane.
    pub(crate) fn connect(
        setup: &RuntimeSetup,
        delegations: &Arc<Delegations>,
    ) -> anyhow::Result<(Home, Receiver)> {
        let ways = Arc::new(Ways::of(setup)?);
        let lane = ways.lane().map(minding_tunnel).and_then(Lane::split);
        let (sender, receiver) =
            lane.with_context(|| format!("connect to the home proxy at {ways}"))?;
        receiver.limit_silence().context("watch the home proxy")?;
        round_trip::measure(sender.stream());
        let home = Home {
            ways,
            ahead: Ahead::new(),
            control: Mutex::new(sender),
            delegations: Arc::clone(delegations),
            has_queued: false.into(),
            is_lost: false.into(),
        };
        Ok((home, receiver))
    }

    /// Sends a message on the control lane. The large ones carry what guests have written to shared objects.
    pub(crate) fn send(&self, message: &ToHome) -> Result<(), LaneError> {
        recorder::event!("tell home {message:?}");
        let mut control = lock(&self.control);
        control::encode(message, control.begin())?;
        control.send_packed(Kind::Control, self.delegations.flush_soon())
    }

    /// Sends a message on the control lane. An error is only logged: it means that home is lost,
    /// which ends the runtime.
    pub(crate) fn tell(&self, message: &ToHome) {
        if let Err(error) = self.send(message) {
            tracing::debug!("send {message:?} to home: {error}");
        }
    }

    /// Reports that `body` cannot be made, or cannot continue.
    pub(crate) fn tell_cannot(&self, body: BodyId, reason: Reason) {
        self.tell(&ToHome::Cannot { body, reason });
    }

    /// As [`tell`](Self::tell), for a message that another one follows soon: both wake home once. The caller
    /// has to [`flush`](Self::flush) before it waits.
    pub(crate) fn tell_with_next(&self, message: &ToHome) {
        recorder::event!("tell home {message:?}");
        let mut control = lock(&self.control);
        // An error means that home is lost, which ends the runtime.
        let _ = control::encode(message, control.begin())
            .and_then(|()| control.queue(Kind::Control, self.delegations.flush_soon()));
        self.has_queued.store(true, Ordering::SeqCst);
    }

    /// Sends such messages, if no other one has followed them.
    pub(crate) fn flush(&self) {
        if self.has_queued.swap(false, Ordering::SeqCst) {
            let _ = lock(&self.control).flush();
        }
    }

    /// Stops attempts to open lanes: home is lost.
    pub(crate) fn set_lost(&self) {
        self.is_lost.store(true, Ordering::SeqCst);
    }

    /// Opens a lane that is bound to no thread.
    pub(crate) fn lane(&self) -> Result<Lane, LaneError> {
        let ways = Arc::clone(&self.ways);
        let open_ahead = move || ways.lane_ahead().ok();
        let ready = round_trip::is_long().then(|| self.ahead.take(open_ahead));
        let is_lost = || self.is_lost.load(Ordering::SeqCst);
        let open = || self.ahead.in_turn(|| self.ways.lane_patiently(is_lost));
        ready.flatten().map_or_else(open, Ok).map(minding_tunnel)
    }
}

/// Tells `lane` of the tunnel to home, if there is one: its compression depends on that.
fn minding_tunnel(mut lane: Lane) -> Lane {
    if let Some(round_trip) = round_trip::TUNNEL.get() {
        lane.mind_tunnel(*round_trip);
    }
    lane
}
