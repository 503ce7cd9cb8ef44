//! The connection to the home proxy: the control lane, and lanes that are opened to it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use protocol::messages::control::{self, ToHome};
use protocol::messages::hello::{HELLO_BYTES, Id};
use protocol::messages::supervisor_setup::{ByDaemon, RuntimeSetup};
use protocol::transport::key_bytes::from_hex;
use protocol::{HANDSHAKE_TIMEOUT, Kind, Lane, LaneError, Receiver, SILENCE_MAX, Secret, Sender};
use sys::thread::lock;

/// How long opening a lane is retried: until home counts as lost if it cannot be reached, but
/// less than home waits for a lane with pages.
const CONNECT_PATIENCE: Duration = Duration::from_secs(SILENCE_MAX.as_secs() + 1);
/// Time between two attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// Longest time for the direct way to be connected, where there is another one.
const DIRECT_WITHIN: Duration = Duration::from_millis(300);

/// The home proxy, as this host reaches it.
pub(crate) struct Home {
    ways: Arc<Ways>,
    control: Mutex<Sender>,
    /// A message may wait in it for the next one.
    has_queued: AtomicBool,
    /// The control lane has failed.
    is_lost: AtomicBool,
}

/// Ways to the home proxy: its own port, which needs no daemon, and the port of home's node daemon,
/// which is open where a firewall lets only that pass.
pub(crate) struct Ways {
    direct: SocketAddr,
    /// With the hello for the daemon.
    by_daemon: Option<(SocketAddr, [u8; HELLO_BYTES])>,
    /// The way that was open last.
    is_direct: AtomicBool,
    secret: Secret,
}

impl Ways {
    pub(crate) fn of(setup: &RuntimeSetup) -> anyhow::Result<Ways> {
        let by_daemon = match &setup.by_daemon {
            None => None,
            Some(ByDaemon { port, id }) => {
                let id = from_hex(id).context("the setup's id of this host")?;
                let daemon = SocketAddr::new(setup.home.ip(), *port);
                Some((daemon, Id::Lane(id).encode()))
            }
        };
        Ok(Ways {
            direct: setup.home,
            by_daemon,
            is_direct: true.into(),
            secret: Secret::from_hex(&setup.secret).context("the setup's secret")?,
        })
    }

    /// Opens a lane that lasts: on the way to another machine a connection can be lost though home is
    /// not.
    fn lane(self: &Arc<Self>) -> Result<Lane, LaneError> {
        let lane = self.open()?;
        if self.direct.ip().to_canonical().is_loopback() {
            return Ok(lane);
        }
        let ways = Arc::clone(self);
        lane.last_by(Arc::new(move || ways.open()))
    }

    /// Opens a lane, and retries for [`CONNECT_PATIENCE`] unless home `is_lost`: home limits the
    /// connections that one host may have under way, and may be out of reach for a moment.
    pub(crate) fn lane_patiently(
        self: &Arc<Self>,
        is_lost: impl Fn() -> bool,
    ) -> Result<Lane, LaneError> {
        let since = Instant::now();
        loop {
            match self.lane() {
                Err(error) if since.elapsed() < CONNECT_PATIENCE && !is_lost() => {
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
            return Lane::connect(self.direct, &self.secret);
        };
        let open = |direct: bool| match direct {
            true => Lane::connect_saying(&[], self.direct, DIRECT_WITHIN, &self.secret),
            false => Lane::connect_saying(hello, *daemon, HANDSHAKE_TIMEOUT, &self.secret),
        };
        let is_direct = self.is_direct.load(Ordering::SeqCst);
        open(is_direct).or_else(|_| {
            let lane = open(!is_direct)?;
            self.is_direct.store(!is_direct, Ordering::SeqCst);
            Ok(lane)
        })
    }
}

impl fmt::Display for Ways {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.by_daemon {
            None => write!(f, "{}", self.direct),
            Some((daemon, _)) => write!(
                f,
                "{daemon}: home lets no connection from here pass; open its TCP port {}, or run \
                 mosctl doctor there",
                daemon.port()
            ),
        }
    }
}

impl Home {
    /// Opens the control lane.
    pub(crate) fn connect(setup: &RuntimeSetup) -> anyhow::Result<(Home, Receiver)> {
        let ways = Arc::new(Ways::of(setup)?);
        let lane = ways.lane().and_then(Lane::split);
        let (sender, receiver) =
            lane.with_context(|| format!("connect to the home proxy at {ways}"))?;
        receiver.limit_silence().context("watch the home proxy")?;
        let home = Home {
            ways,
            control: Mutex::new(sender),
            has_queued: false.into(),
            is_lost: false.into(),
        };
        Ok((home, receiver))
    }

    /// Sends a message on the control lane.
    pub(crate) fn send(&self, message: &ToHome) -> Result<(), LaneError> {
        let mut control = lock(&self.control);
        control::encode(message, control.begin())?;
        control.send(Kind::Control, 0)
    }

    /// Sends a message on the control lane. An error is only logged: it means that home is lost,
    /// which ends the runtime.
    pub(crate) fn tell(&self, message: &ToHome) {
        if let Err(error) = self.send(message) {
            tracing::debug!("send {message:?} to home: {error}");
        }
    }

    /// As [`tell`](Self::tell), for a message that another one follows soon: both wake home once. The caller
    /// has to [`flush`](Self::flush) before it waits.
    pub(crate) fn tell_with_next(&self, message: &ToHome) {
        let mut control = lock(&self.control);
        // An error means that home is lost, which ends the runtime.
        let _ = control::encode(message, control.begin())
            .and_then(|()| control.queue(Kind::Control, 0));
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

    /// Returns a function by which another thread opens a lane.
    pub(crate) fn opener(&self) -> impl FnOnce() -> Result<Lane, LaneError> + Send + use<> {
        let ways = Arc::clone(&self.ways);
        move || ways.lane_patiently(|| false)
    }

    /// Opens a lane that is bound to no thread.
    pub(crate) fn lane(&self) -> Result<Lane, LaneError> {
        self.ways
            .lane_patiently(|| self.is_lost.load(Ordering::SeqCst))
    }
}
