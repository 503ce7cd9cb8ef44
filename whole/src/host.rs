//! A host's side: the container, and the process beside it that serves its files and streams.
//!
//! A module imports only those that are listed before it: `tests/tests/layers.rs` reads the table and checks that.
//!
//! | layer | module | holds |
//! |---|---|---|
//! | basics | `lock_order` | the order of the locks that nest |
//! | | `loan` | what the host lends: directories, GPUs, its network |
//! | | `points` | the mount points for a loan |
//! | | `questions` | questions that wait for home's answer |
//! | the kernel | `kernel` | its FUSE connections, and what it has cached |
//! | | `processes` | the container's `/proc` |
//! | | `calls` | the calls that seccomp holds back |
//! | state | `files` | the replica, with its cache, spools and saved changes |
//! | | `network` | the container's sockets |
//! | | `fifos` | its named pipes |
//! | | `detached` | the output and the status of a detached job |
//! | servers | `handlers` | answers calls |
//! | | `fuse` | answers the kernel's requests for files |
//! | container | `container` | its namespaces, its init, and the leaders of jobs |
//! | | `terminator` | ends its processes |
//! | | `siblings` | the other containers of the same home |
//! | | `services` | `Services`, which composes the parts |
//! | threads | `from_home` | takes in home's messages |
//! | | `log_sender` | sends the log |
//! | | `visits` | serves the deputies of a detached job, one after another |
//! | | `jobs` | carries out home's orders |
//! | | `start` | the steps by which a container begins and ends |

mod calls;
mod container;
mod detached;
mod fifos;
mod files;
mod from_home;
mod fuse;
mod handlers;
mod jobs;
mod kernel;
mod loan;
mod lock_order;
mod log_sender;
mod network;
mod points;
mod processes;
mod questions;
mod services;
mod siblings;
mod start;
mod terminator;
mod visits;

use std::cell::Cell;
use std::sync::Arc;

use anyhow::{Context, ensure};
use nix::sys::signal::{SigSet, Signal};
use node::supervisor_process::HOME_IS_GONE;
use protocol::messages::supervisor_setup::{Detached, JobAddress, RuntimeSetup};
use protocol::{Kind, Lane, LaneError, Receiver, Sender};

use crate::shared::threads;
use crate::shared::wire::{self, ToHome};
use detached::door::{Door, Hello};
use detached::job::DetachedJob;
use detached::relay::Relay;
use files::absence::Handing;
use start::{Greeting, Made};

/// Opens the lane to home with a purpose.
type Open<'a> = &'a dyn Fn(u64) -> anyhow::Result<(Sender, Receiver)>;

/// Makes a container, and serves it until home ends it or is lost. `connect` opens a lane to home. After one of the
/// blocked signals `closing` the container takes no further jobs. [`HOME_IS_GONE`] has it give home up.
///
/// Call it before there are threads. A process that has changed its user still needs its capabilities, which it loses here.
///
/// # Errors
/// What this machine lacks, in words for the user.
pub fn run(
    setup: &RuntimeSetup,
    closing: SigSet,
    connect: impl Fn() -> Result<Lane, LaneError> + Sync,
) -> anyhow::Result<()> {
    ensure!(
        setup.whole == Some(wire::VERSION),
        "it has another release of Homenode: install the same one on both machines"
    );
    let signals = closing | Signal::try_from(HOME_IS_GONE)?;
    signals.thread_block().context("block signals")?;
    // Home takes the control lane first.
    let ahead = Cell::new(None);
    let open = |purpose| {
        let lane = ahead.take().map(Ok).unwrap_or_else(|| {
            connect_both(&connect).map(|(control, log)| {
                ahead.set(Some(log));
                control
            })
        });
        (lane.and_then(|lane| Ok(open_lane(setup, lane, purpose)?))).context("connect to home")
    };
    let Some(job) = &setup.detached else {
        return serve_plain(setup, signals, &open, None);
    };
    let kept = Arc::new(DetachedJob::open(setup, job)?);
    match &job.address {
        Some(address) => resume(setup, (job, address), signals, &open, &kept),
        None => {
            let served = serve_detached(setup, job, signals, &kept);
            kept.remove_if_unused();
            served
        }
    }
}

/// Serves a container that has its own lanes to home, and ends without them. It may show the output of a detached
/// job that has `ended`.
fn serve_plain(
    setup: &RuntimeSetup,
    signals: SigSet,
    open: Open<'_>,
    ended: Option<Arc<DetachedJob>>,
) -> anyhow::Result<()> {
    let made = Made::new(setup)?;
    let (hello, (mut sender, receiver)) = (Hello::own(), open(wire::CONTROL_LANE)?);
    let greeting = Greeting::receive(receiver)?;
    if ended.is_some() {
        Handing::on(&mut sender).send(hello.end(0, 0))?;
    }
    let served = made.serve(setup, &greeting.welcome, sender)?;
    served.take_signals(signals, |files, _, signal| {
        let is_closing = signal as i32 != HOME_IS_GONE;
        is_closing
            .then(|| files.home.send(&ToHome::Closing))
            .is_some()
    })?;
    served.listen(greeting, false)?;
    let (log, terminator) = (open(wire::LOG_LANE)?.0, Arc::clone(&served.terminator));
    let ready = served.complete(ended, true)?;
    log_sender::start(&ready.services, log, move || terminator.lose_home())?;
    ready.run(hello.pid)
}

/// Serves a deputy that comes to a detached `job`: as the relay to the job's runtime, or else from what is `kept`.
fn resume(
    setup: &RuntimeSetup,
    (job, address): (&Detached, &JobAddress),
    signals: SigSet,
    open: Open<'_>,
    kept: &Arc<DetachedJob>,
) -> anyhow::Result<()> {
    if let Some(relay) = Relay::reach(job, address, kept)? {
        sys::privileges::drop_all().context("drop the capabilities")?;
        return relay.run(signals, open);
    }
    kept.read_end().context("open the job's output")?;
    serve_plain(setup, signals, open, Some(Arc::clone(kept)))
}

/// Serves the container that runs a detached `job`. It gets its lanes from relays.
fn serve_detached(
    setup: &RuntimeSetup,
    job: &Detached,
    signals: SigSet,
    kept: &Arc<DetachedJob>,
) -> anyhow::Result<()> {
    if setup.hosting.is_none() {
        // It outlasts the terminal and the pipes of the mosexec that has started it.
        nix::unistd::setsid().context("leave the terminal")?;
        sys::process::close_from(3);
        std::env::set_current_dir("/")?;
    }
    let made = Made::new(setup)?;
    let door = Door::open(job)?;
    let visit = door.first(signals)?;
    let (mut sender, receiver) = visit.control;
    let greeting = Greeting::receive(receiver)?;
    Handing::on(&mut sender).send(visit.hello.end(0, 0))?;
    let served = made.serve(setup, &greeting.welcome, sender)?;
    let queued = job.is_queued.then(|| Arc::clone(kept));
    served.take_signals(signals, move |files, terminator, signal| {
        visits::hear(files, terminator, queued.as_deref(), signal);
        true
    })?;
    let (boot, orders) = (greeting.welcome.boot.clone(), served.orders.clone());
    let listener = served.listen(greeting, true)?;
    let ready = served.complete(Some(Arc::clone(kept)), false)?;
    visits::attend(&ready.services, &visit.lanes, visit.log)?;
    let services = Arc::clone(&ready.services);
    threads::spawn("visits", move || {
        if let Ok(last_job @ 1..) = listener.join() {
            visits::Stay {
                door,
                services,
                orders,
                boot,
                last_job,
            }
            .run(&visit.lanes);
        }
    })?;
    ready.run(visit.hello.pid)
}

/// Opens the control lane and that of the log, at once.
fn connect_both(
    connect: &(impl Fn() -> Result<Lane, LaneError> + Sync),
) -> anyhow::Result<(Lane, Lane)> {
    std::thread::scope(|scope| {
        let log = std::thread::Builder::new().spawn_scoped(scope, connect)?;
        let control = connect()?;
        Ok((control, log.join().or(Err(LaneError::Closed))??))
    })
}

/// Tells home the `purpose` of a `lane`.
fn open_lane(
    setup: &RuntimeSetup,
    lane: Lane,
    purpose: u64,
) -> Result<(Sender, Receiver), LaneError> {
    let (mut sender, receiver) = lane.split()?;
    match setup.hosting.as_ref().map(|hosting| hosting.tunnel) {
        Some(Some(tunnel)) => sender.mind_tunnel(tunnel.round_trip),
        Some(None) => {}
        None => sender.never_pack(),
    }
    sender.begin();
    sender.send(Kind::Whole, purpose)?;
    Ok((sender, receiver))
}
