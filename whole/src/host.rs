//! A host's side: the container, and the process beside it that serves its files and streams.

mod calls;
mod container;
mod fifos;
mod files;
mod fuse;
mod jobs;
mod keeper;
mod loan;
mod network;
mod processes;
mod questions;
mod siblings;

use std::sync::{Arc, mpsc};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{SigSet, Signal};
use node::supervisor_process::HOME_IS_GONE;
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Kind, Lane, LaneError, Receiver, Sender};
use replica::Update;
use sys::limits;
use sys::process::Ids;
use sys::thread::lock;

use crate::shared::outbox::Outbox;
use crate::shared::saved::Shelf;
use crate::shared::wire::{self, ToHome, ToHost};
use crate::shared::{clock, threads};
use calls::locks::Locks;
use calls::output_locks::OutputLocks;
use calls::{acl, lock_calls, output_locks, owners, pids, points};
use container::Container;
use fifos::Fifos;
use files::opens::Opens;
use files::prefetch::Hint;
use files::saver::Saver;
use files::shared_memory::Pass;
use files::{Files, chunks, log_sender, prefetch, watchers};
use fuse::kernel;
use fuse::points::Points;
use jobs::{Jobs, Order};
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
    siblings: Siblings,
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
        self.files.reconcile_shared_memory(Pass::Contents);
        self.files.barrier()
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
    connect: impl Fn() -> Result<Lane, LaneError>,
) -> anyhow::Result<()> {
    ensure!(
        setup.whole == Some(wire::VERSION),
        "it has another release of Homenode: install the same one on both machines"
    );
    let signals = closing | Signal::try_from(HOME_IS_GONE)?;
    signals.thread_block().context("block signals")?;
    let ids = Ids {
        uid: setup.uid,
        gid: setup.gid,
    };
    let loan = Loan::take(&setup.borrowed, setup.storage.lent.as_ref())?;
    let mut container = Container::start(ids, &loan)?;
    sys::privileges::drop_all().context("drop the capabilities")?;
    limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)
        .context("raise the limit of open files")?;
    sys::thread::prefer_latency();
    let open = |purpose| open_lane(setup, &connect, purpose).context("connect to home");
    let (sender, mut receiver) = open(wire::CONTROL_LANE)?;
    receiver.watch().context("watch home")?;
    let mut first = wire::receive(&mut receiver)
        .context("hear from home")?
        .into_iter();
    let Some(ToHost::Welcome(welcome)) = first.next() else {
        bail!("home has begun with an unexpected message");
    };
    let home = Outbox::start(sender)?;
    let files = Arc::new(Files::new(
        &welcome,
        &setup.storage,
        Points::new(&loan),
        &home,
    )?);
    kernel::connect(&files, container.take_root()?, ids)?;
    prefetch::start(&files)?;
    let saver = Arc::new(Saver::new(&files, Shelf::new(setup, welcome.identity)));
    let keeper = Arc::new(Keeper::new(&files, container.pidfd()?));
    let (outbox, own) = (Arc::clone(&home), Arc::clone(&keeper));
    threads::spawn("closing", move || {
        while signals.wait().is_ok_and(|signal| closing.contains(signal)) {
            outbox.send(&ToHome::Closing);
        }
        own.lose_home();
    })?;
    let (orders, inbox) = mpsc::channel();
    let listen = {
        let (files, keeper, saver) = (Arc::clone(&files), Arc::clone(&keeper), Arc::clone(&saver));
        let orders = orders.clone();
        move || {
            listen(first.collect(), receiver, (&files, &saver), &orders);
            keeper.lose_home();
        }
    };
    threads::spawn("from-home", listen)?;
    container.describe_home(&welcome)?;
    let log = open(wire::LOG_LANE)?.0;
    let entered = container.await_root()?;
    let questions = Arc::new(Questions::new(&home));
    let processes = Arc::new(Processes::new(entered.proc.into(), &files));
    keeper.processes.get_or_init(|| Arc::clone(&processes));
    files
        .actors
        .processes
        .get_or_init(|| Arc::clone(&processes));
    let services = Arc::new(Services {
        opens: Opens::new(&files, &processes),
        siblings: Siblings::join(&files, &keeper, &saver)?,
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
    log_sender::start(&services, log)?;
    saver.tell(None);
    home.send(&ToHome::Ready {
        now: clock::now(),
        cores: cores(),
        pid: std::process::id(),
        processor: sys::processor::features(),
    });
    let jobs = Jobs::new(container, services, orders)?;
    // This thread must never wait for the kernel's FUSE: its end tells the init that this process is killed.
    let (running, ended) = mpsc::channel::<()>();
    threads::spawn("jobs", move || {
        jobs.run(inbox);
        drop(running);
    })?;
    while ended.recv().is_ok() {}
    saver.save_rest();
    if !lock(&files.state).is_lost {
        home.send(&ToHome::Drained);
        files.retire_spools(true);
        files.chunks.flush();
        home.drain_to(0);
    }
    saver.persevere();
    Ok(())
}

/// Returns the cores that jobs can use.
fn cores() -> u32 {
    node::resources::cpus::workers()
}

fn open_lane(
    setup: &RuntimeSetup,
    connect: impl Fn() -> Result<Lane, LaneError>,
    purpose: u64,
) -> Result<(Sender, Receiver), LaneError> {
    let (mut sender, receiver) = connect()?.split()?;
    match setup.hosting.as_ref().map(|hosting| hosting.tunnel) {
        Some(Some(tunnel)) => sender.mind_tunnel(tunnel.round_trip),
        Some(None) => {}
        None => sender.never_pack(),
    }
    sender.begin();
    sender.send(Kind::Whole, purpose)?;
    Ok((sender, receiver))
}

/// Takes in home's messages until it is lost. It never waits for the kernel, which may be waiting for one of them.
fn listen(
    mut messages: Vec<ToHost>,
    mut receiver: Receiver,
    (files, saver): (&Arc<Files>, &Saver),
    orders: &mpsc::Sender<Order>,
) {
    // Sending fails only while this process ends.
    let order = |order| _ = orders.send(order);
    loop {
        for message in messages {
            match message {
                ToHost::Update(Update::Withdrawn) => {
                    saver.take_failed();
                    order(Order::Save);
                    files.update(Update::Withdrawn);
                }
                ToHost::Update(Update::Mounts(mounts)) => order(Order::Mount(mounts)),
                ToHost::Update(Update::Events(mut events)) => {
                    files.watchers.select(&mut events);
                    if !events.is_empty() {
                        order(Order::Echo(events));
                    }
                }
                ToHost::Update(update) => files.update(update),
                ToHost::Answered(request) => files.resume(|other| *other == request, Ok(())),
                ToHost::Checked(round, top) => files::checks::end(files, round, top),
                ToHost::Acknowledged(seq) => files.acknowledge(seq),
                ToHost::Chunk { node, index, chunk } => chunks::arrive(files, (node, index), chunk),
                ToHost::Start { job, spec, now } => order(Order::Start(job, spec, now)),
                ToHost::Stream(stream, flow) => order(Order::Stream(stream, flow)),
                ToHost::Likely(node, ranges) => files.chunks.hint(Hint::Likely(node, ranges)),
                ToHost::Answer(ticket, answer) => order(Order::Answer(ticket, answer)),
                ToHost::Network(news) => order(Order::Network(news)),
                ToHost::List => order(Order::List),
                ToHost::Signal { pid, began, signal } => {
                    order(Order::Signal { pid, began, signal })
                }
                ToHost::Ping => files.home.send(&ToHome::Pong),
                ToHost::End => order(Order::End),
                ToHost::Welcome(_) | ToHost::Pong => {}
            }
        }
        files.note_heard();
        if !files.stale.is_empty() {
            order(Order::Invalidate);
        }
        match wire::receive(&mut receiver) {
            Ok(more) => messages = more,
            Err(error) => break tracing::debug!("home is lost: {error}"),
        }
    }
}
