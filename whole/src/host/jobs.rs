//! Carries out home's orders in their order. Before a job starts or gets input, the kernel forgets what home has changed.

mod attachment;
mod following;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use foldhash::HashMap;
use nix::time::ClockId;
use replica::{Effect, Replica, Seq, Time};
use sys::thread::lock;

use super::container::Container;
use super::container::init::{FromInit, ToInit};
use super::detached::{input, job::DetachedJob};
use super::files::Files;
use super::files::shared_memory::{Layers, Pass};
use super::from_home::Order;
use super::fuse::Fuse;
use super::handlers::Handlers;
use super::services::Services;
use super::visits;
use crate::shared::job::{Channel, Exit, Spec, Work};
use crate::shared::stream::{self, End, Side, Stream};
use crate::shared::view::SHARED_MEMORY;
use crate::shared::wire::{Flow, JobId, StreamId, ToHome};
use crate::shared::{clock, local, threads};
use following::{conclude, follow};

/// How long the end of the container waits for the last bytes of its connections.
const LAST_BYTES_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Jobs {
    container: Container,
    fuse: Fuse,
    handlers: Arc<Handlers>,
    files: Arc<Files>,
    services: Arc<Services>,
    streams: HashMap<StreamId, Arc<Stream>>,
    /// The thread of each job that home has not been told the end of.
    watchers: Vec<JoinHandle<()>>,
    /// The last job that home has sent, and the last that the init has got.
    received: JobId,
    started: JobId,
    /// The id of home's mount at `/dev/shm`.
    shared_memory: Option<u64>,
    /// Why the container lacks some of home's mounts.
    unmounted: Option<anyhow::Error>,
}

struct HostSide {
    services: Arc<Services>,
    channel: Channel,
}

impl Side for HostSide {
    fn send(&self, id: StreamId, flow: Flow) {
        self.services.files.home.send(&ToHome::Stream(id, flow));
    }

    fn note_unpassed(&self) {
        self.services.files.home.send(&ToHome::Unpassed);
    }

    fn mark(&self) -> Seq {
        self.services.network.catch_up();
        self.services.opens.report_before_output();
        self.services.files.report_exits();
        match self.channel {
            // Progress is shown at once.
            Channel::Console | Channel::Input => self.services.files.promised(),
            // No process is woken by it, so there is no hurry.
            Channel::Log => {
                self.services.files.mappings.write_back();
                lock(&self.services.files.state).replica.head()
            }
            Channel::Output | Channel::Duplex | Channel::Connection => {
                self.services.files.barrier()
            }
        }
    }

    fn await_mark(&self, _: Seq) -> bool {
        true
    }
}

impl Jobs {
    pub(super) fn new(
        container: Container,
        (fuse, handlers): (Fuse, Handlers),
        services: Arc<Services>,
        orders: mpsc::Sender<Order>,
    ) -> io::Result<Jobs> {
        let (init, terminator) = (
            container.socket.try_clone()?,
            Arc::clone(&services.terminator),
        );
        let detached = services.detached.clone();
        threads::spawn("from-init", move || {
            // Sending fails only while this process ends.
            while let Ok((FromInit::Empty(job), _)) = local::receive(&init) {
                // Home ends an idle container.
                detached.iter().for_each(|job| job.await_record());
                let _ = orders.send(Order::Empty(job));
            }
            terminator.note_end();
            let _ = orders.send(Order::End);
        })?;
        Ok(Jobs {
            container,
            fuse,
            handlers: Arc::new(handlers),
            files: Arc::clone(&services.files),
            services,
            streams: HashMap::default(),
            watchers: Vec::new(),
            received: 0,
            started: 0,
            shared_memory: None,
            unmounted: None,
        })
    }

    /// Returns when the container has ended, and its changes are at home if that can be reached.
    pub(super) fn run(mut self, inbox: mpsc::Receiver<Order>) {
        for order in &inbox {
            match order {
                Order::Invalidate => self.invalidate(),
                Order::Echo(events) => {
                    self.catch_up();
                    events
                        .iter()
                        .for_each(|event| super::files::watchers::echo(&self.files, event));
                }
                Order::Mount(mounts) => {
                    self.catch_up();
                    self.unmounted = self.container.arrange(&mounts, &self.fuse).err();
                    let replica = &lock(&self.files.state).replica;
                    let found = mounts
                        .iter()
                        .find(|mount| replica.path(mount.node) == Path::new(SHARED_MEMORY));
                    self.shared_memory =
                        found.and_then(|mount| Some(replica.attr(mount.node).ok()?.mount));
                }
                Order::Start(job, spec, now) => {
                    self.received = job;
                    let started = match spec.work.is_of_runtime() {
                        true => self.serve(job, &spec),
                        false => self.start(job, *spec, now),
                    };
                    if let Err(error) = started {
                        self.files.actors.end(job);
                        self.files
                            .home
                            .send(&ToHome::Ended(job, Err(format!("{error:#}"))));
                    }
                    if !lock(&self.files.state).is_busy {
                        self.report_idle();
                    }
                }
                Order::Stream(id, flow) => {
                    if matches!(flow, Flow::Data { .. } | Flow::End { .. }) {
                        self.catch_up();
                    }
                    if let (StreamId::Inherited(job, index), Flow::End { .. }) = (id, &flow)
                        && job == self.started
                    {
                        (self.services.detached.iter()).for_each(|job| job.end_input(index));
                    }
                    let stream = self.streams.get(&id).cloned();
                    stream
                        .or_else(|| self.services.network.connections.get(id))
                        .map(|stream| stream.receive(id, flow));
                }
                Order::Answer(ticket, answer) => {
                    self.catch_up();
                    self.services.questions.answer(ticket, answer);
                }
                Order::Network(news) => {
                    self.catch_up();
                    self.services.network.hear(news);
                }
                Order::Empty(job) if job == self.started => self.report_idle(),
                Order::Empty(_) => {}
                Order::Save => _ = self.services.saver.save(),
                // It fails if the process has ended.
                Order::Signal { pid, began, signal } => {
                    self.catch_up();
                    _ = self.files.processes.signal((pid, began), signal)
                }
                Order::List => {
                    let services = Arc::clone(&self.services);
                    // Without a thread home's question times out.
                    let _ = threads::spawn("list", move || services.files.list_processes());
                }
                Order::Leave => {
                    self.streams
                        .drain()
                        .for_each(|(_, stream)| stream.abandon());
                    self.services.network.connections.abandon();
                }
                Order::Rejoin if !lock(&self.files.state).is_busy => self.report_idle(),
                Order::Rejoin => {}
                Order::End => break,
            }
        }
        self.services.terminator.kill();
        self.services.terminator.await_killed();
        self.container.end();
        // A job's end names its incomplete files, so it has to reach home before the container's end does.
        (self.watchers.drain(..)).for_each(|watcher| _ = watcher.join());
        let after = self.services.conclude();
        self.files.await_home(|_| after);
        // After a conflict home wants a file again.
        self.files.await_home(|replica| replica.last_refresh());
        self.files.await_home(Replica::settle_spools);
        let connections = self.services.network.connections.all();
        let services = Arc::clone(&self.services);
        // Credits for the connections keep coming, and the last jobs are concluded at home.
        let pass_on = move || {
            for order in inbox {
                match order {
                    Order::Stream(id, flow) => {
                        _ = (services.network.connections.get(id)).map(|it| it.receive(id, flow))
                    }
                    Order::Save => _ = services.saver.save(),
                    _ => {}
                }
            }
        };
        if !lock(&self.files.state).is_lost && threads::spawn("credits", pass_on).is_ok() {
            stream::await_last_bytes(&connections, LAST_BYTES_WITHIN);
        }
    }

    fn invalidate(&self) {
        let stale = self.files.stale.invalidate(&self.files.kernel);
        let state = lock(&self.files.state);
        let is_shared_memory = |effect: &Effect| {
            let id = match effect {
                Effect::StaleName(place) => place.dir,
                Effect::StaleContent(id) => *id,
                Effect::StaleAttr(_) | Effect::Unspool(_) => return false,
            };
            state
                .replica
                .attr(id)
                .is_ok_and(|attr| Some(attr.mount) == self.shared_memory)
        };
        if stale.iter().any(is_shared_memory) {
            drop(state);
            self.files.reconcile_shared_memory(Pass::Stamps);
            self.container.refresh_shared_memory(&self.fuse);
        }
    }

    /// Lets the kernel show all that home has sent.
    fn catch_up(&self) {
        self.files.await_home(|replica| replica.last_refresh());
        self.invalidate();
    }

    fn report_idle(&mut self) {
        self.files.with(|state| state.is_busy = false);
        self.files.watchers.clear();
        self.streams.retain(|_, stream| !stream.has_ended());
        let connections = self.services.network.connections.all();
        connections.iter().for_each(|stream| stream.hang_up());
        let (jobs, after) = (self.received, self.services.conclude());
        self.files.with(|state| state.replica.note_idle());
        if lock(&self.files.shared_memory)
            .as_mut()
            .is_some_and(Layers::clear)
        {
            self.container.refresh_shared_memory(&self.fuse);
        }
        self.files.home.send(&ToHome::Idle { jobs, after });
        let services = Arc::clone(&self.services);
        // Without the thread the memory stays in use, and the changes are saved only at the container's end.
        let _ = threads::spawn("idle", move || {
            services.saver.secure(after);
            // Only now: a conflict copy may need chunks that are only in memory.
            services.files.chunks.flush();
        });
    }

    /// Returns the streams of a job, and its own ends of them.
    fn open_streams(
        &mut self,
        job: JobId,
        spec: &Spec,
    ) -> anyhow::Result<(Vec<Arc<Stream>>, Vec<OwnedFd>)> {
        let channels = spec
            .streams()
            .map(|channel| Ok((channel, stream::ends(channel)?)))
            .collect::<io::Result<Vec<_>>>()
            .context("make the job's pipes")?;
        self.streams.retain(|_, stream| !stream.has_ended());
        let (mut streams, mut of_job) = (Vec::new(), Vec::new());
        for (index, (channel, (ours, theirs))) in (0..).zip(channels) {
            let id = StreamId::Inherited(job, index);
            let side = HostSide {
                services: Arc::clone(&self.services),
                channel,
            };
            let stream = Stream::start(id, ours, (channel, End::StandIn), Arc::new(side))
                .context("start a thread")?;
            self.streams.insert(id, Arc::clone(&stream));
            if channel == Channel::Log && spec.work != Work::Task {
                self.services.output_locks.add(&theirs, id, &stream)?;
            }
            streams.push(stream);
            of_job.push(theirs);
        }
        Ok((streams, of_job))
    }

    fn detached(&self) -> anyhow::Result<Arc<DetachedJob>> {
        (self.services.detached.clone()).context("the container is not that of a detached job")
    }

    /// Starts a job that has no process.
    fn serve(&mut self, job: JobId, spec: &Spec) -> anyhow::Result<()> {
        let (detached, work) = (self.detached()?, spec.work);
        let (streams, of_job) = self.open_streams(job, spec)?;
        let (services, costs) = (Arc::clone(&self.services), self.files.costs(spec.work));
        let serve = move || {
            let exit = attachment::serve((&services, &detached), work, of_job)
                .map_err(|error| format!("{error:#}"));
            conclude(&services, job, (exit, Vec::new()), &streams, &costs);
        };
        threads::spawn("attached", serve).context("start a thread")
    }

    fn start(&mut self, job: JobId, mut spec: Spec, now: Time) -> anyhow::Result<()> {
        self.catch_up();
        if let Some(error) = &self.unmounted {
            anyhow::bail!(
                "give the container home's mounts: {error:#}; `mosctl containers --end` starts afresh"
            );
        }
        let is_lone = self
            .files
            .with(|state| (state.jobs == 0).then(|| state.replica.adopt()))
            .is_some();
        self.services.saver.note_job(&spec, is_lone);
        self.files.actors.begin(job, spec.work);
        self.invalidate();
        // A daemon of an earlier job may work for this one.
        if self
            .files
            .with(|state| state.is_busy && state.replica.has_unchecked())
        {
            super::files::checks::await_around(&self.files, &self.files.processes.held());
        }
        clock::await_time(ClockId::CLOCK_REALTIME, now)
            .map_err(|seconds| anyhow::anyhow!(clock::complaint(-seconds)))?;
        let (socket, of_leader) = UnixStream::pair()?;
        let (mut streams, mut of_job) = self.open_streams(job, &spec)?;
        let mut detached = None;
        if spec.work == Work::Detach {
            detached
                .insert(self.detached()?)
                .begin(&mut spec, &mut of_job)?;
            // Its input outlasts its start.
            streams.clear();
        }
        let (services, costs) = (Arc::clone(&self.services), self.files.costs(spec.work));
        local::send(
            &self.container.socket,
            &ToInit::Lead(
                job,
                spec.terminals.clone(),
                spec.terminal.and_then(|terminal| terminal.number),
                spec.interpreters.clone(),
            ),
            &[of_leader.as_fd()],
        )
        .context("tell the container's init")?;
        self.started = job;
        self.files
            .with(|state| (state.jobs, state.is_busy) = (state.jobs + 1, true));
        self.files.upload_due.notify_one();
        let handlers = Arc::clone(&self.handlers);
        let watch = move || {
            let mut is_told = false;
            let mut tell = |report| {
                if !std::mem::replace(&mut is_told, true) {
                    conclude(&services, job, report, &streams, &costs);
                }
            };
            let executed = || tell((Ok(Exit::default()), Vec::new()));
            let report = match input::receive(&spec, &mut of_job) {
                Ok(()) => follow(
                    (&services, &handlers),
                    (job, &socket),
                    (spec, of_job),
                    executed,
                ),
                Err(error) => (Err(format!("{error:#}")), Vec::new()),
            };
            (services.files).with(|state| state.jobs = state.jobs.saturating_sub(1));
            services.files.upload_due.notify_one();
            if let Some(detached) = detached {
                visits::report_incomplete(&services, &report.1);
                detached.finish(report.0.as_ref());
                services.conclude();
                services.report_detached_end();
                detached.persevere(|| services.terminator.is_killing());
                visits::end_if_forsaken(&services);
            }
            tell(report);
        };
        let watcher = threads::spawn_joinable("job", watch)
            .inspect_err(|_| self.files.with(|state| state.jobs -= 1))
            .context("start a thread")?;
        self.watchers.retain(|watcher| !watcher.is_finished());
        self.watchers.push(watcher);
        Ok(())
    }
}
