//! The port on which the runtime of a detached job takes the lanes of relays. Only they know its secret.

use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use node::api::server::serve_each;
use protocol::messages::supervisor_setup::{Detached, JobAddress};
use protocol::{Closer, Kind, Lane, LaneError, Receiver, Secret, Sender};
use serde::{Deserialize, Serialize};
use sys::thread::lock;

use crate::shared::runtimes::GREETINGS;
use crate::shared::{interfaces, threads, wire};

/// How long the first relay is waited for. Its login may ask the user for a password.
const FIRST_WITHIN: Duration = Duration::from_mins(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Most addresses that a relay tries.
const IPS_MAX: usize = 8;

/// The first frame of both lanes of a relay.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Of the relay. It stands for the runtime when home asks whether that lives.
    pub(crate) pid: u32,
    /// Whether systemd kills what is left of a login on the relay's machine.
    pub(crate) ends_at_logout: bool,
}

/// Ends both lanes of a visit.
#[derive(Clone, Default)]
pub(crate) struct Lanes {
    closers: Vec<Closer>,
    are_closed: Arc<AtomicBool>,
}

/// The lanes of one relay.
pub(crate) struct Visit {
    pub(crate) hello: Hello,
    pub(crate) control: (Sender, Receiver),
    pub(crate) log: Sender,
    pub(crate) lanes: Lanes,
}

pub(crate) struct Door(mpsc::Receiver<Visit>);

/// A control lane that waits for its log's lane.
type Half = (Hello, Closer, (Sender, Receiver));

struct Porter {
    secret: Secret,
    visits: mpsc::Sender<Visit>,
    half: Mutex<Option<Half>>,
    /// The lanes of the last visit. A new one ends it: its home may have rebooted without a word.
    last: Mutex<Lanes>,
}

impl Hello {
    /// Returns that of a runtime which has its own lanes to home.
    pub(crate) fn own() -> Hello {
        Hello {
            pid: std::process::id(),
            ends_at_logout: false,
        }
    }

    /// Returns the last message of a handover.
    pub(crate) fn end(self, last_job: wire::JobId, reached: replica::Seq) -> wire::Handover {
        wire::Handover::End {
            last_job,
            reached,
            ends_at_logout: self.ends_at_logout,
        }
    }
}

impl Lanes {
    pub(crate) fn close(&self) {
        self.are_closed.store(true, Relaxed);
        self.closers.iter().for_each(Closer::close);
    }

    pub(crate) fn are_closed(&self) -> bool {
        self.are_closed.load(Relaxed)
    }
}

impl Visit {
    /// Tells the relay that it is served.
    pub(crate) fn admit(&mut self) -> Result<(), LaneError> {
        self.control.0.begin();
        self.control.0.send(Kind::Whole, 0)
    }
}

pub(crate) fn machine() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    Ok(name.to_string_lossy().into_owned())
}

impl Door {
    /// Listens, and says where as the last line of standard error.
    pub(crate) fn open(job: &Detached) -> anyhow::Result<Door> {
        let ip = if job.is_queued {
            Ipv4Addr::UNSPECIFIED
        } else {
            Ipv4Addr::LOCALHOST
        };
        let listener = node::listen::connections((ip, 0).into()).context("listen for logins")?;
        let address = JobAddress {
            machine: machine()?,
            ips: Vec::from_iter(
                interfaces::addresses()
                    .filter(|_| job.is_queued)
                    .take(IPS_MAX),
            ),
            port: listener.local_addr()?.port(),
            version: wire::VERSION,
        };
        let (visits, door) = mpsc::channel();
        let porter = Arc::new(Porter {
            secret: Secret::from_hex(&job.secret).context("the job's secret")?,
            visits,
            half: Mutex::default(),
            last: Mutex::default(),
        });
        threads::spawn("door", move || {
            serve_each(
                listener.incoming(),
                GREETINGS,
                || true,
                move |stream, _place| _ = porter.admit(stream),
            );
        })?;
        sys::say!("{}", serde_json::to_string(&address)?);
        sys::process::discard(0..3)?;
        Ok(Door(door))
    }

    /// Waits for the first visit, unless one of the blocked `signals` comes.
    pub(crate) fn first(&self, signals: SigSet) -> anyhow::Result<Visit> {
        let (since, signals) = (
            Instant::now(),
            SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK)?,
        );
        loop {
            if let Ok(mut visit) = self.0.recv_timeout(LOOK_EVERY) {
                visit.admit()?;
                return Ok(visit);
            }
            ensure!(
                signals.read_signal()?.is_none() && since.elapsed() < FIRST_WITHIN,
                "home has not come"
            );
        }
    }

    pub(crate) fn next(&self) -> Option<Visit> {
        self.0.recv().ok()
    }
}

impl Porter {
    fn admit(&self, stream: TcpStream) -> Result<(), LaneError> {
        let lane = Lane::accept(stream, &self.secret)?;
        let closer = lane.shutdown_handle()?;
        let (mut sender, mut receiver) = lane.split()?;
        sender.never_pack();
        let frame = receiver.recv()?;
        let (purpose, hello) = (frame.request, wire::decode::<Hello>(&mut &*frame.payload)?);
        if purpose == wire::CONTROL_LANE {
            sender.begin();
            let mut half = lock(&self.half);
            // The relay opens its second lane when it has this frame.
            sender.send(Kind::Whole, 0)?;
            *half = Some((hello, closer, (sender, receiver)));
            return Ok(());
        }
        let half = lock(&self.half).take_if(|(other, ..)| *other == hello);
        let (_, of_control, control) = half.ok_or(LaneError::Refused("a lone lane of the log"))?;
        let lanes = Lanes {
            closers: vec![of_control, closer],
            ..Lanes::default()
        };
        let mut last = lock(&self.last);
        std::mem::replace(&mut *last, lanes.clone()).close();
        let visit = Visit {
            hello,
            control,
            log: sender,
            lanes,
        };
        self.visits.send(visit).or(Err(LaneError::Closed))
    }
}
