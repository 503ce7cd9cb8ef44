//! Opens connections to the home proxy. While home is silent one thread keeps trying, and the others wait for it.

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use anyhow::Context;
use node::api::daemon::Client;
use protocol::contact::{Answer, Contact, News, SHORT_WAIT, Sample, Stake};
use protocol::messages::hello::{HELLO_BYTES, Id};
use protocol::messages::supervisor_setup::{ByDaemon, Hosting, RuntimeSetup};
use protocol::transport::key_bytes::from_hex;
use protocol::{HANDSHAKE_TIMEOUT, Lane, LaneError, LastingLanes, Secret};
use sys::thread::{lock, spawn};

use super::turns::Turns;
use crate::background::STACK_BYTES;

/// While home is searched for: the time between two attempts, and the longest wait for a connection. TCP's own attempts back off.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
const SEARCH_WITHIN: Duration = Duration::from_millis(1200);
/// Time for which a search that has failed fails all lanes. Later ones try again: the cause may have been on this node.
const VERDICT_TERM: Duration = Duration::from_secs(2);
/// Interval of [`LastingLanes::check`].
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Longest time for the direct way to be connected, where there is another one.
const DIRECT_WITHIN: Duration = Duration::from_millis(300);

/// Attempts of [`SEARCH_WITHIN`] that a direct way which has been open gets while the other one works.
const DIRECT_ATTEMPTS: usize = 3;

/// [`DIRECT_WITHIN`] beside a tunnel, in addition to two of its round trips: a short job is not to wait for a firewall.
const DIRECT_MARGIN: Duration = Duration::from_millis(5);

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
    /// The direct way has been open, and has not been given up since.
    is_direct_proven: AtomicBool,
    /// The direct way has failed even with [`DIRECT_WITHIN`], since it was last open.
    is_direct_closed: AtomicBool,
    secret: Secret,
    turns: Turns,
    lasting: Arc<LastingLanes>,
    checks: Once,
    /// Locked by the thread that searches for home. Holds the time at which a search has last failed.
    search: Mutex<Option<Instant>>,
    is_searching: AtomicBool,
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
            turns: Turns::default(),
            lasting: Arc::default(),
            checks: Once::new(),
            search: Mutex::default(),
            is_searching: false.into(),
            is_direct: true.into(),
            is_direct_proven: false.into(),
            is_direct_closed: false.into(),
            secret: Secret::from_hex(&setup.secret).context("the setup's secret")?,
        })
    }

    fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(lock(&self.address).used, port)
    }

    /// How long home may be silent: it may be a laptop that sleeps.
    fn keep(&self) -> Duration {
        Duration::from_secs(self.hosting.as_ref().map_or(0, |of| of.keep_s)).max(SHORT_WAIT)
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

    /// Opens the first lane, in one attempt: home waits only briefly for a host that starts.
    pub(crate) fn first_lane(self: &Arc<Self>) -> Result<Lane, LaneError> {
        self.let_last(self.open(None)?)
    }

    /// Opens a lane, however long home is silent, until it is given up.
    pub(crate) fn lane(self: &Arc<Self>) -> Result<Lane, LaneError> {
        self.let_last(self.reach()?)
    }

    /// The same for a lane that nobody waits for.
    pub(super) fn lane_ahead(self: &Arc<Self>) -> Result<Lane, LaneError> {
        self.let_last(self.retry_direct().map_or_else(|| self.reach(), Ok)?)
    }

    /// Gives home up.
    pub(super) fn close(&self) {
        self.lasting.close();
    }

    /// Gives the direct way a second chance: one slow connect does not prove a firewall.
    fn retry_direct(&self) -> Option<Lane> {
        let home = self.at(self.port);
        if self.is_direct.load(Ordering::SeqCst)
            || home.ip().is_unspecified()
            || self.is_direct_closed.swap(true, Ordering::SeqCst)
        {
            return None;
        }
        self.open_direct(DIRECT_WITHIN).ok()
    }

    fn open_direct(&self, within: Duration) -> Result<Lane, LaneError> {
        let lane = Lane::connect_saying(&[], self.at(self.port), within, &self.secret)?;
        self.is_direct.store(true, Ordering::SeqCst);
        self.is_direct_proven.store(true, Ordering::SeqCst);
        self.is_direct_closed.store(false, Ordering::SeqCst);
        Ok(lane)
    }

    /// Returns a direct lane in place of `indirect`, or gives the direct way up. One that has been open is given up only
    /// after several attempts: a lane never leaves a tunnel, where each later outage makes it wait for a login.
    fn prefer_direct(&self, indirect: Lane) -> Lane {
        let attempts =
            (0..DIRECT_ATTEMPTS).take_while(|_| self.is_direct_proven.load(Ordering::SeqCst));
        let direct = attempts
            .map(|_| self.open_direct(SEARCH_WITHIN))
            .find_map(Result::ok);
        direct.unwrap_or_else(|| {
            self.is_direct.store(false, Ordering::SeqCst);
            self.is_direct_proven.store(false, Ordering::SeqCst);
            indirect
        })
    }

    /// On the way to another machine a connection can be lost though home is not.
    fn let_last(self: &Arc<Self>, lane: Lane) -> Result<Lane, LaneError> {
        if lane.is_loopback() {
            return Ok(lane);
        }
        let (ways, checked) = (Arc::clone(self), Arc::clone(self));
        let check = move || {
            while !checked.lasting.is_closed() {
                checked
                    .lasting
                    .check(!checked.is_searching.load(Ordering::SeqCst));
                std::thread::sleep(CHECK_EVERY);
            }
        };
        // Without the thread a lost connection is replaced only when its lane is read.
        self.checks
            .call_once(|| _ = spawn("lanes", STACK_BYTES, check));
        lane.last_by(Arc::new(move || ways.reach()), &self.lasting)
    }

    /// Connects, and if that fails waits for a search.
    fn reach(&self) -> Result<Lane, LaneError> {
        loop {
            let failed = *lock(&self.search);
            if self.lasting.is_closed() || failed.is_some_and(|at| at.elapsed() < VERDICT_TERM) {
                return Err(LaneError::Silent);
            }
            let open = || (!self.is_searching.load(Ordering::SeqCst)).then(|| self.open(None));
            match self.turns.take(open) {
                Some(Ok(lane)) => return Ok(lane),
                Some(Err(_)) if !self.is_searching.swap(true, Ordering::SeqCst) => {
                    let mut failed = lock(&self.search);
                    let found = self.search_home();
                    *failed = found.is_err().then(Instant::now);
                    self.is_searching.store(false, Ordering::SeqCst);
                    return found;
                }
                _ => {}
            }
        }
    }

    fn search_home(&self) -> Result<Lane, LaneError> {
        let (mut contact, since) = (Contact::new(Some(self.keep())), Instant::now());
        // Home may be on another network afterwards.
        self.is_direct_closed.store(false, Ordering::SeqCst);
        loop {
            let began = Instant::now();
            let error = match self.open(Some(SEARCH_WITHIN)) {
                // The network may have returned between the two ways.
                Ok(lane) => return Ok(self.retry_direct().unwrap_or(lane)),
                Err(error) => error,
            };
            tracing::debug!("open a lane: {error}");
            self.follow_home();
            let answer = self.answer_in(&error);
            std::thread::sleep(SEARCH_INTERVAL);
            let sample = Sample {
                step: began.elapsed(),
                unheard: since.elapsed(),
                answer,
                stake: Stake::Processes,
            };
            if matches!(contact.observe(sample), Some(News::Lost(_))) || self.lasting.is_closed() {
                return Err(error);
            }
        }
    }

    /// Returns what an `error` of [`open`](Self::open) says of home.
    fn answer_in(&self, error: &LaneError) -> Answer {
        let home = self.at(self.port);
        let is_refusal = match error {
            // A job outlives its daemon.
            LaneError::Io { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
                home.ip().is_unspecified() || sys::tcp::is_refused_by(home)
            }
            error => !error.is_silence(),
        };
        if is_refusal {
            Answer::Refusal
        } else {
            Answer::None
        }
    }

    /// Opens a lane by the way that was open last, else by the other one. An error is that of the way through the daemon.
    /// `within` replaces the usual waits for a connection.
    fn open(&self, within: Option<Duration>) -> Result<Lane, LaneError> {
        let home = self.at(self.port);
        let Some((daemon, hello)) = &self.by_daemon else {
            return Lane::connect(home, &self.secret);
        };
        let (daemon, usual) = match self.hosting.as_ref().and_then(|hosting| hosting.tunnel) {
            Some(tunnel) => (tunnel.entrance, 2 * tunnel.round_trip + DIRECT_MARGIN),
            None => (self.at(*daemon), DIRECT_WITHIN),
        };
        let direct = || self.open_direct(within.unwrap_or(usual));
        let indirect = || {
            Lane::connect_saying(
                hello,
                daemon,
                within.unwrap_or(HANDSHAKE_TIMEOUT),
                &self.secret,
            )
        };
        match self.is_direct.load(Ordering::SeqCst) {
            // Home is behind a jump host or a NAT.
            _ if home.ip().is_unspecified() => indirect(),
            true => direct().or_else(|_| indirect().map(|lane| self.prefer_direct(lane))),
            false => indirect().or_else(|error| direct().or(Err(error))),
        }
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
