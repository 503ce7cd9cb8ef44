//! Starting the host's runtime, and accepting its lanes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::poll::PollFlags;
use node::api::daemon::Client;
use node::api::job::shown;
use node::api::job_daemon::{self, Held};
use node::api::lanes::Taker;
use node::api::server::serve_each;
use node::{listen, supervisor_process};
use protocol::messages::supervisor_setup::{Borrowed, ByDaemon, Detached, RuntimeSetup};
use protocol::transport::key_bytes::{random_bytes, to_hex};
use protocol::{Closer, Kind, Lane, LaneError, LastingLanes, Receiver, Secret, Sender};

use crate::shared::runtimes::{self, GREETINGS, Starting};
use crate::shared::setup::{Setup, Way};
use crate::shared::{threads, wire};

/// How long a runtime on this machine may take to save its changes.
const SAVES_WITHIN: Duration = Duration::from_secs(60);
/// Longest time that a runtime may take to open a lane, or be silent before it is ready.
pub(super) const START_WITHIN: Duration = Duration::from_secs(30);
/// How long its last words are waited for.
pub(super) const WORDS_WITHIN: Duration = Duration::from_secs(2);
/// The control lane, and that of the log.
const LANES: usize = 2;

pub(super) struct Launched {
    pub(super) control: (Sender, Receiver),
    pub(super) runtime: Runtime,
}

/// A runtime that has been started.
pub(super) struct Runtime {
    events: mpsc::Receiver<Event>,
    pub(super) lanes: Vec<Closer>,
    /// `None`: a daemon has started it.
    child: Option<Child>,
    /// Keeps the login.
    _daemon: Option<Held>,
}

enum Event {
    /// With the kind and the number of its first frame.
    Lane(Kind, u64, Closer, Box<(Sender, Receiver)>),
    /// With the last line of its log.
    Ended(Option<String>),
}

/// Makes lanes of connections.
struct Door {
    secret: Secret,
    lasting: Arc<LastingLanes>,
    /// The round-trip time of the ssh connection, if there is one.
    tunnel: OnceLock<Duration>,
    is_near: bool,
    events: mpsc::Sender<Event>,
    /// Lanes that have been admitted.
    admitted: AtomicUsize,
}

pub(super) fn launch(
    setup: &Setup,
    programs: &Path,
    (borrowed, detached): (Borrowed, Option<Detached>),
) -> anyhow::Result<Launched> {
    let name = setup.access.way.daemon();
    let daemon = name
        .map(|name| job_daemon::hold(name)?.context("the daemon that runs ssh has ended"))
        .transpose()?;
    let is_near = setup.access.way == Way::Embedded;
    let address = if is_near {
        IpAddr::from(Ipv4Addr::LOCALHOST)
    } else {
        Client::of_job(name)?.status()?.lanes
    };
    let listener = listen::connections((address, 0).into()).context("listen for the host")?;
    let id = to_hex(&random_bytes()?);
    let taker = (!is_near)
        .then(|| Taker::listen(&id))
        .transpose()
        .context("accept connections through the daemon")?;
    let (events, receiver) = mpsc::channel();
    let door = Arc::new(Door {
        secret: Secret::random()?,
        lasting: Arc::default(),
        tunnel: OnceLock::new(),
        is_near,
        events: events.clone(),
        admitted: 0.into(),
    });
    let told = RuntimeSetup {
        by_daemon: taker.as_ref().map(|_| ByDaemon { port: 0, id }),
        borrowed,
        detached,
        timeout_s: setup.access.timeout_s,
        ..runtimes::setup(listener.local_addr()?, &door.secret)
    };
    let Starting { child, log, tunnel } = runtimes::start(
        (&setup.access.way, &setup.host),
        programs,
        told,
        setup.confined.is_some(),
    )?;
    tunnel.inspect(|round_trip| _ = door.tunnel.get_or_init(|| *round_trip));
    threads::spawn("host-log", move || {
        let mut last = None;
        supervisor_process::each_line(log, |line| {
            last = Some(shown(String::from_utf8_lossy(line).trim()))
        });
        // Nobody listens once the container is ready.
        let _ = events.send(Event::Ended(last));
    })?;
    let direct = Arc::clone(&door);
    threads::spawn("accept-lanes", move || {
        direct.admit_all(listener.incoming())
    })?;
    if let Some(taker) = taker {
        threads::spawn("lanes-by-daemon", move || door.admit_all(taker.incoming()))?;
    }
    let mut runtime = Runtime {
        lanes: Vec::new(),
        events: receiver,
        child,
        _daemon: daemon,
    };
    let control = runtime.await_lane(wire::CONTROL_LANE)?;
    control.1.watch().context("watch the host")?;
    Ok(Launched { control, runtime })
}

impl Door {
    fn admit_all(self: Arc<Self>, incoming: impl Iterator<Item = io::Result<TcpStream>>) {
        serve_each(
            incoming,
            GREETINGS,
            || true,
            move |stream, _place| _ = self.admit(stream),
        );
    }

    fn admit(&self, stream: TcpStream) -> Result<(), LaneError> {
        let lane = Lane::accept(stream, &self.secret)?;
        // On the way from another machine a connection can be lost though the host is not.
        let lane = if lane.is_loopback() {
            lane
        } else {
            lane.last(&self.lasting)?
        };
        let closer = lane.shutdown_handle()?;
        let (mut sender, mut receiver) = lane.split()?;
        self.tunnel
            .get()
            .inspect(|round_trip| sender.mind_tunnel(**round_trip));
        if self.is_near {
            sender.never_pack();
        }
        let frame = receiver.recv()?;
        let (kind, number, payload) = (frame.kind, frame.request, frame.payload.to_vec());
        match kind {
            Kind::Resume => self.lasting.resume((sender, receiver), number, &payload),
            _ if self.admitted.fetch_add(1, Relaxed) >= LANES => {
                Err(LaneError::Refused("a third lane"))
            }
            _ => self
                .events
                .send(Event::Lane(
                    kind,
                    number,
                    closer,
                    Box::new((sender, receiver)),
                ))
                .or(Err(LaneError::Closed)),
        }
    }
}

impl Runtime {
    /// Waits for its next lane, which has to have this `purpose`.
    pub(super) fn await_lane(&mut self, purpose: u64) -> anyhow::Result<(Sender, Receiver)> {
        match self.events.recv_timeout(START_WITHIN) {
            Ok(Event::Lane(Kind::Whole, number, closer, lane)) if number == purpose => {
                self.lanes.push(closer);
                Ok(*lane)
            }
            Ok(Event::Lane(..)) => bail!("its runtime has opened an unexpected lane"),
            Ok(Event::Ended(Some(why))) => bail!(why),
            _ => bail!(
                "its runtime has ended, or has been silent for {} s: see `mosctl doctor`",
                START_WITHIN.as_secs()
            ),
        }
    }

    /// Returns what it has logged last, if it ends `within` this time.
    pub(super) fn last_words(&self, within: Duration) -> Option<Option<String>> {
        if let Ok(Event::Ended(words)) = self.events.recv_timeout(within) {
            Some(words)
        } else {
            None
        }
    }

    /// Returns what waits until the runtime has ended, or its daemon is out of reach. It has no last words afterwards.
    pub(super) fn take_end(&mut self) -> impl FnOnce() + use<> {
        let events = std::mem::replace(&mut self.events, mpsc::channel().1);
        move || _ = events.iter().find(|event| matches!(event, Event::Ended(_)))
    }

    /// Waits for its end, if it is our child. One that `is_lost` gets time to save its changes.
    pub(super) fn reap(self, is_lost: bool) {
        let Some(mut child) = self.child else { return };
        let pid = child.id().cast_signed();
        if is_lost
            && let Ok(end) = sys::pidfd::open(pid)
            && sys::signal_sets::kill(pid, supervisor_process::HOME_IS_GONE).is_ok()
        {
            threads::poll([Some((end.as_fd(), PollFlags::POLLIN))], Some(SAVES_WITHIN));
        }
        // It has ended, or is killed in vain.
        let _ = child.kill().and_then(|()| child.wait());
    }
}
