//! A host's side: the container, and the process beside it that serves its files and streams.

mod calls;
mod container;
mod detached;
mod fifos;
mod files;
mod from_home;
mod fuse;
mod jobs;
mod keeper;
mod loan;
mod network;
mod processes;
mod questions;
mod siblings;

use std::cell::Cell;
use std::sync::{Arc, OnceLock, mpsc};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{SigSet, Signal};
use node::supervisor_process::HOME_IS_GONE;
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Kind, Lane, LaneError, Receiver, Sender};
use sys::limits;
use sys::process::Ids;
use sys::thread::lock;

use crate::shared::life::Event;
use crate::shared::outbox::Outbox;
use crate::shared::saved::Shelf;
use crate::shared::wire::{self, ToHome, ToHost};
use crate::shared::{clock, threads};
use calls::locks::Locks;
use calls::output_locks::OutputLocks;
use calls::{acl, lock_calls, output_locks, owners, pids, points};
use container::Container;
use detached::door::{Door, Hello};
use detached::job::DetachedJob;
use detached::relay::Relay;
use fifos::Fifos;
use files::absence::Handing;
use files::opens::Opens;
use files::saver::Saver;
use files::shared_memory::Pass;
use files::{Files, log_sender, prefetch, watchers};
use fuse::kernel;
use fuse::points::Points;
use jobs::Jobs;
use keeper::Keeper;
use loan::Loan;
use network::Network;
use processes::Processes;
use questions::Questions;
use siblings::Siblings;

/// What the container's processes get from this one.
struct Services {
    files: Arc<Files>,
    processes: Arc<Processes>,
    questions: Arc<Questions>,
    locks: Arc<Locks>,
    output_locks: OutputLocks,
    network: Arc<Network>,
    keeper: Arc<Keeper>,
    saver: Arc<Saver>,
    opens: Opens,
    /// The container that runs a detached job has none: it does not end for lack of home.
    siblings: Option<Siblings>,
    detached: Option<Arc<DetachedJob>>,
}

impl Services {
    /// Tells home of all that processes have sent and given up. Returns the last entry of their changes.
    fn conclude(&self) -> replica::Seq {
        self.locks.release_unused();
        self.network.catch_up();
        self.files.fifos.get().inspect(|fifos| fifos.catch_up());
        let connections = self.network.connections.all();
        connections.iter().for_each(|stream| stream.flush());
        self.opens.report();
        self.files.report_exits(&self.processes);
        self.files.reconcile_shared_memory(Pass::Contents);
        self.files.barrier()
    }

    /// Tells home that the container takes jobs. It lives for as long as the process `pid` does.
    fn report_ready(&self, pid: u32) {
        self.saver.tell(None);
        self.files.home.send(&ToHome::Ready {
            now: clock::now(),
            cores: cores(),
            pid,
            processor: sys::processor::features(),
        });
        detached::report_end(self);
    }
}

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
        return serve(setup, (closing, signals), open, None);
    };
    let kept = Arc::new(DetachedJob::open(setup, job)?);
    if let Some(address) = &job.address {
        if let Some(relay) = Relay::reach(job, address, &kept)? {
            sys::privileges::drop_all().context("drop the capabilities")?;
            return relay.run(signals, open);
        }
        kept.read_end().context("open the job's output")?;
    } else if setup.hosting.is_none() {
        // It outlasts the terminal and the pipes of the mosexec that has started it.
        nix::unistd::setsid().context("leave the terminal")?;
        sys::process::close_from(3);
        std::env::set_current_dir("/")?;
    }
    let served = serve(setup, (closing, signals), open, Some(Arc::clone(&kept)));
    kept.remove_if_unused();
    served
}

/// Serves a container, whose lanes `open` opens. Only that of a `detached` job that has yet to run gets them from
/// relays.
fn serve(
    setup: &RuntimeSetup,
    (closing, signals): (SigSet, SigSet),
    open: impl Fn(u64) -> anyhow::Result<(Sender, Receiver)>,
    detached: Option<Arc<DetachedJob>>,
) -> anyhow::Result<()> {
    let ids = Ids {
        uid: setup.uid,
        gid: setup.gid,
    };
    let loan = Loan::take(&setup.borrowed, setup.storage.lent.as_ref())?;
    let mut container = Container::start(ids, &loan)?;
    sys::privileges::drop_all().context("drop the capabilities")?;
    limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)
        .context("raise the limit of open files")?;
    // A write beyond the login's limit of file size fails as one to a full disk does.
    sys::signal_sets::ignore(
        sys::signal_sets::of(libc::SIGPIPE) | sys::signal_sets::of(libc::SIGXFSZ),
    );
    sys::thread::prefer_latency();
    let own = setup.detached.as_ref().filter(|job| job.address.is_none());
    let queued = (detached.clone()).filter(|_| own.is_some_and(|job| job.is_queued));
    let door = own.map(Door::open).transpose()?;
    let (hello, (mut sender, mut receiver), visit) = match &door {
        Some(door) => {
            (door.first(signals)).map(|it| (it.hello, it.control, Some((it.lanes, it.log))))?
        }
        None => (Hello::own(), open(wire::CONTROL_LANE)?, None),
    };
    receiver.watch().context("watch home")?;
    let mut first = wire::receive(&mut receiver)
        .context("hear from home")?
        .into_iter();
    let Some(ToHost::Welcome(welcome)) = first.next() else {
        bail!("home has begun with an unexpected message");
    };
    if detached.is_some() {
        Handing::on(&mut sender).send(hello.end(0, 0))?;
    }
    let home = Outbox::start(sender)?;
    home.gather(&ToHome::Made(loan.made.clone()));
    let files = Arc::new(Files::new(
        &welcome,
        &setup.storage,
        Points::new(&loan),
        &home,
    )?);
    kernel::connect(&files, container.take_root()?, ids)?;
    prefetch::start(&files)?;
    files::heartbeat::start(&files)?;
    let saver = Arc::new(Saver::new(&files, Shelf::new(setup, welcome.identity)));
    let keeper = Arc::new(Keeper::new(&files, container.pidfd()?));
    let (own, of_keeper, outlives_home) = (Arc::clone(&files), Arc::clone(&keeper), door.is_some());
    threads::spawn("closing", move || {
        while let Ok(signal) = signals.wait() {
            match closing.contains(signal) {
                _ if outlives_home => detached::hear(&own, &of_keeper, queued.as_deref(), signal),
                true => own.home.send(&ToHome::Closing),
                false => break,
            }
        }
        of_keeper.lose_home();
    })?;
    let ((orders, inbox), complete) = (mpsc::channel(), Arc::new(OnceLock::new()));
    let listen = {
        let (files, keeper, saver) = (Arc::clone(&files), Arc::clone(&keeper), Arc::clone(&saver));
        let (orders, complete, boot) =
            (orders.clone(), Arc::clone(&complete), welcome.boot.clone());
        let door = door.zip(visit.as_ref().map(|(lanes, _)| lanes.clone()));
        move || {
            let last_job = from_home::listen(first.collect(), receiver, (&files, &saver), &orders);
            if let Some(((door, lanes), services)) = door.zip(complete.get().cloned()) {
                detached::Stay {
                    door,
                    services,
                    orders,
                    boot,
                    last_job,
                }
                .run(&lanes);
            }
            keeper.lose_home();
        }
    };
    threads::spawn("from-home", listen)?;
    container.describe_home(&welcome)?;
    let (lanes, log) = match visit {
        Some((lanes, log)) => (Some(lanes), log),
        None => (None, open(wire::LOG_LANE)?.0),
    };
    let entered = container.await_root()?;
    let questions = Arc::new(Questions::new(&home));
    let processes = Arc::new(Processes::new(entered.proc.into(), &files));
    keeper.processes.get_or_init(|| Arc::clone(&processes));
    files
        .actors
        .processes
        .get_or_init(|| Arc::clone(&processes));
    let services = Arc::new(Services {
        opens: Opens::new(&files, &processes, detached.is_some()),
        siblings: ((!outlives_home).then(|| Siblings::join(&files, &keeper, &saver)))
            .transpose()?,
        detached: detached.clone(),
        processes,
        keeper,
        saver: Arc::clone(&saver),
        locks: Locks::start(&files, &questions)?,
        output_locks: OutputLocks::default(),
        network: Network::start(&files, &questions, entered.factory.into(), loan.has_network)
            .context("set up the container's network")?,
        questions,
        files: Arc::clone(&files),
    });
    let fifos = Fifos::start(
        &files,
        &services.processes,
        &services.questions,
        &services.network,
    )?;
    files.fifos.get_or_init(|| fifos);
    let (own, namespace) = (Arc::clone(&services), container.namespace.clone());
    calls::serve(entered.calls, &files, move |call| match call.number() {
        _ if lock_calls::is_about_lock(call) => {
            let otherwise = |file: &_, wanted: &_| output_locks::serve(call, file, wanted, &own);
            own.locks.serve(call, otherwise)
        }
        libc::SYS_kill => pids::serve(call, &own),
        libc::SYS_mmap => own.files.mappings.serve(call),
        libc::SYS_inotify_add_watch => watchers::serve(call, &own.files),
        _ => (acl::serve(call, &own.files).or_else(|| owners::serve(call, ids, &namespace)))
            .or_else(|| points::serve(call, &loan))
            .unwrap_or_else(|| own.network.serve(call)),
    })?;
    let keeper = Arc::clone(&services.keeper);
    match lanes {
        Some(lanes) => detached::attend(&services, &lanes, log)?,
        None => log_sender::start(&services, log, move || keeper.lose_home())?,
    }
    complete.get_or_init(|| Arc::clone(&services));
    services.report_ready(hello.pid);
    let jobs = Jobs::new(container, services, orders)?;
    // This thread must never wait for the kernel's FUSE: its end tells the init that this process is killed.
    let (running, ended) = mpsc::channel::<()>();
    threads::spawn("jobs", move || {
        jobs.run(inbox);
        drop(running);
    })?;
    while ended.recv().is_ok() {}
    saver.save_rest();
    let commit = || {
        let secured = detached.iter().filter(|_| saver.has_saved_all());
        secured.for_each(|job| job.note(Event::ChangesSecured))
    };
    commit();
    if !lock(&files.state).is_lost {
        home.send(&ToHome::Drained);
        files.retire_spools(true);
        files.chunks.flush();
        home.drain_to(0);
    }
    saver.persevere();
    commit();
    Ok(())
}

/// Returns the cores that jobs can use.
fn cores() -> u32 {
    node::resources::cpus::workers()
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
