//! Carries out home's orders in their order. Before a job starts or gets input, the kernel forgets what home has changed.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use foldhash::HashMap;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::time::ClockId;
use replica::{NodeId, Seq, Time};
use sys::thread::lock;

use super::Services;
use super::container::Container;
use super::files::Files;
use super::fuse::Kernel;
use super::init::{FromInit, ToInit};
use super::leader::Report;
use super::{fetch, upload};
use crate::job::{Channel, Exit, FILES_MAX, Spec, Task};
use crate::saved::Saved;
use crate::sockets::News;
use crate::stream::{self, End, Side, Stream};
use crate::wire::{Answer, Ending, Flow, JobId, StreamId, Ticket, ToHome};
use crate::{clock, local, threads};

/// How long the end of the container waits for the last bytes of its connections.
const LAST_BYTES_WITHIN: Duration = Duration::from_secs(10);

pub(super) enum Order {
    Invalidate,
    /// With home's time.
    Start(JobId, Box<Spec>, Time),
    Stream(StreamId, Flow),
    Answer(Ticket, Answer),
    Network(News),
    /// No process is left of the jobs up to this one.
    Empty(JobId),
    Save,
    List,
    End,
}

pub(super) struct Jobs {
    container: Container,
    files: Arc<Files>,
    kernel: Kernel,
    services: Arc<Services>,
    streams: HashMap<StreamId, Arc<Stream>>,
    /// The thread of each job that home has not been told the end of.
    watchers: Vec<JoinHandle<()>>,
    /// The last job that home has sent, and the last that the init has got.
    received: JobId,
    started: JobId,
}

struct HostSide {
    services: Arc<Services>,
    id: StreamId,
    channel: Channel,
}

impl Side for HostSide {
    fn send(&self, flow: Flow) {
        self.services
            .files
            .home
            .send(&ToHome::Stream(self.id, flow));
    }

    fn mark(&self) -> Seq {
        self.services.network.catch_up();
        match self.channel {
            // Progress is shown at once.
            Channel::Console | Channel::Input => 0,
            // No process is woken by it, so there is no hurry.
            Channel::Log => lock(&self.services.files.state).replica.head(),
            Channel::Output | Channel::Duplex | Channel::Connection => {
                self.services.files.barrier()
            }
        }
    }

    fn await_mark(&self, _: Seq) -> bool {
        true
    }
}

/// Returns our end of a new channel, and the job's.
fn ends(channel: Channel) -> io::Result<(File, OwnedFd)> {
    let (ours, theirs): (OwnedFd, OwnedFd) = match channel {
        Channel::Console | Channel::Duplex | Channel::Connection => {
            UnixStream::pair().map(|(ours, theirs)| (ours.into(), theirs.into()))?
        }
        Channel::Input => io::pipe().map(|(reader, writer)| (writer.into(), reader.into()))?,
        Channel::Output | Channel::Log => {
            io::pipe().map(|(reader, writer)| (reader.into(), writer.into()))?
        }
    };
    fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((ours.into(), theirs))
}

impl Jobs {
    pub(super) fn new(
        container: Container,
        services: Arc<Services>,
        kernel: Kernel,
        orders: mpsc::Sender<Order>,
    ) -> io::Result<Jobs> {
        let (init, keeper) = (container.socket.try_clone()?, Arc::clone(&services.keeper));
        threads::spawn("from-init", move || {
            // Sending fails only while this process ends.
            while let Ok((FromInit::Empty(job), _)) = local::receive(&init) {
                let _ = orders.send(Order::Empty(job));
            }
            keeper.note_end();
            let _ = orders.send(Order::End);
        })?;
        Ok(Jobs {
            container,
            files: Arc::clone(&services.files),
            kernel,
            services,
            streams: HashMap::default(),
            watchers: Vec::new(),
            received: 0,
            started: 0,
        })
    }

    /// Returns when the container has ended, and its changes are at home if that can be reached.
    pub(super) fn run(mut self, inbox: mpsc::Receiver<Order>) {
        for order in &inbox {
            match order {
                Order::Invalidate => self.kernel.invalidate(self.files.take_stale()),
                Order::Start(job, spec, now) => {
                    self.received = job;
                    if let Err(error) = self.start(job, &spec, now) {
                        self.files
                            .home
                            .send(&ToHome::Ended(job, Err(format!("{error:#}"))));
                        if !lock(&self.files.state).is_busy {
                            self.report_idle();
                        }
                    }
                }
                Order::Stream(id, flow) => {
                    if matches!(flow, Flow::Data { .. } | Flow::End { .. }) {
                        self.catch_up();
                    }
                    let stream = self.streams.get(&id).cloned();
                    stream
                        .or_else(|| self.services.network.connections.get(id))
                        .map(|stream| stream.receive(flow));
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
                Order::Save => self.services.keeper.save_failed(),
                Order::List => {
                    let (home, processes) = (
                        Arc::clone(&self.files.home),
                        Arc::clone(&self.services.processes),
                    );
                    // Without a thread home's question times out.
                    let _ = threads::spawn("list", move || {
                        home.send(&ToHome::Processes(processes.list()))
                    });
                }
                Order::End => break,
            }
        }
        self.services.keeper.kill();
        self.services.keeper.await_killed();
        self.container.end();
        // A job's end names its incomplete files, so it has to reach home before the container's end does.
        (self.watchers.drain(..)).for_each(|watcher| _ = watcher.join());
        let after = self.services.conclude();
        self.files.await_home(|_| after);
        // After a conflict home wants a file again.
        self.files.await_home(|replica| replica.last_refresh());
        let connections = self.services.network.connections.all();
        let services = Arc::clone(&self.services);
        // Credits for the connections keep coming, and the last jobs are concluded at home.
        let pass_on = move || {
            for order in inbox {
                match order {
                    Order::Stream(id, flow) => {
                        _ = (services.network.connections.get(id)).map(|it| it.receive(flow))
                    }
                    Order::Save => services.keeper.save_failed(),
                    _ => {}
                }
            }
        };
        if !lock(&self.files.state).is_lost && threads::spawn("credits", pass_on).is_ok() {
            stream::await_last_bytes(&connections, LAST_BYTES_WITHIN);
        }
    }

    /// Lets the kernel show all that home has sent.
    fn catch_up(&self) {
        self.files.await_home(|replica| replica.last_refresh());
        self.kernel.invalidate(self.files.take_stale());
    }

    fn report_idle(&mut self) {
        self.files.with(|state| state.is_busy = false);
        self.streams.retain(|_, stream| !stream.has_ended());
        upload::report_used(&self.files);
        let connections = self.services.network.connections.all();
        connections.iter().for_each(|stream| stream.hang_up());
        let (jobs, after) = (self.received, self.services.conclude());
        self.files.home.send(&ToHome::Idle { jobs, after });
        let services = Arc::clone(&self.services);
        // Without the thread the memory stays in use, and the changes are saved only at the container's end.
        let _ = threads::spawn("idle", move || {
            services.files.chunks.flush();
            services.keeper.secure(after);
        });
    }

    fn start(&mut self, job: JobId, spec: &Spec, now: Time) -> anyhow::Result<()> {
        self.catch_up();
        self.files.with(|state| {
            if state.jobs == 0 {
                state.replica.adopt();
                state.temporary.clear();
            }
            state.temporary.extend(
                spec.temporary_directories()
                    .filter(|directory| directory.parent().is_some()),
            );
        });
        self.kernel.invalidate(self.files.take_stale());
        clock::await_time(ClockId::CLOCK_REALTIME, now)
            .map_err(|seconds| anyhow::anyhow!(clock::complaint(-seconds)))?;
        let (socket, of_leader) = UnixStream::pair()?;
        let channels = spec
            .streams()
            .map(|channel| Ok((channel, ends(channel)?)))
            .collect::<io::Result<Vec<_>>>()
            .context("make the job's pipes")?;
        self.streams.retain(|_, stream| !stream.has_ended());
        let (mut streams, mut of_job) = (Vec::new(), Vec::new());
        for (index, (channel, (ours, theirs))) in (0..).zip(channels) {
            let side = HostSide {
                services: Arc::clone(&self.services),
                id: StreamId::Inherited(job, index),
                channel,
            };
            let stream = Stream::start(ours, channel, End::Host, side).context("start a thread")?;
            self.streams
                .insert(StreamId::Inherited(job, index), Arc::clone(&stream));
            streams.push(stream);
            of_job.push(theirs);
        }
        let (services, waits, spec) =
            (Arc::clone(&self.services), self.files.waits(), spec.clone());
        local::send(
            &self.container.socket,
            &ToInit::Lead(job),
            &[of_leader.as_fd()],
        )
        .context("tell the container's init")?;
        self.started = job;
        self.files
            .with(|state| (state.jobs, state.is_busy) = (state.jobs + 1, true));
        self.files.upload_due.notify_one();
        let watch = move || {
            let report = follow(&services, &socket, spec, of_job);
            conclude(&services, job, report, &streams, waits);
        };
        let watcher = threads::spawn_joinable("job", watch)
            .inspect_err(|_| self.files.with(|state| state.jobs -= 1))
            .context("start a thread")?;
        self.watchers.retain(|watcher| !watcher.is_finished());
        self.watchers.push(watcher);
        Ok(())
    }
}

/// Gives a leader its job, and waits for the end. Returns that, and the files that the job was writing if it has been killed.
fn follow(
    services: &Services,
    leader: &UnixStream,
    spec: Spec,
    streams: Vec<OwnedFd>,
) -> (Result<Exit, String>, Vec<NodeId>) {
    let (keeper, task) = (&services.keeper, spec.task);
    let mut saved = Vec::new();
    if task != Task::Command {
        services.siblings.check(leader);
        saved = keeper.shelf.take();
        saved.truncate(FILES_MAX);
    }
    let files = streams.iter().map(AsFd::as_fd);
    let files = Vec::from_iter(files.chain(saved.iter().map(|saved| saved.file.as_fd())));
    // If it fails, the leader's report says why.
    let _ = local::send(leader, &spec, &files);
    drop((spec, streams));
    let mut incomplete = Vec::new();
    let exit = loop {
        match local::receive(leader) {
            Ok((Report::Abandoned(group), _)) => {
                incomplete = keeper.being_written(Some(group));
                // The next receive finds the leader's end.
                let _ = local::send(leader, &(), &[]);
            }
            Ok((Report::Ended(exit), _)) => break exit,
            // The leader has been killed, as at the container's end.
            Err(_) => {
                let exit = Exit {
                    status: libc::SIGKILL,
                    ..Exit::default()
                };
                return (Ok(exit), keeper.date_back_after_kill());
            }
        }
    };
    keeper.date_back(&incomplete);
    if task != Task::Command {
        // What home fails to make again is saved again.
        services.files.await_home(|replica| replica.barrier());
        let is_done = exit.as_ref().is_ok_and(|exit| fetch::is_done(exit.status))
            && !lock(&services.files.state).is_lost;
        (saved.into_iter().filter(|_| is_done)).for_each(Saved::remove);
        keeper.tell_saved(None);
    }
    (exit, incomplete)
}

/// Tells home that a job has ended. `before`: the [waits](Files::waits) at its start.
fn conclude(
    services: &Services,
    job: JobId,
    (report, incomplete): (Result<Exit, String>, Vec<NodeId>),
    streams: &[Arc<Stream>],
    before: (Duration, u64),
) {
    let files = &services.files;
    files.with(|state| state.jobs = state.jobs.saturating_sub(1));
    files.upload_due.notify_one();
    let after = services.conclude();
    streams.iter().for_each(|stream| stream.flush());
    upload::report_used(files);
    let (waited, misses) = files.waits();
    let ending = report.map(|exit| Ending {
        exit,
        after,
        now: clock::now(),
        waited: waited - before.0,
        misses: misses - before.1,
        incomplete,
    });
    files.home.send(&ToHome::Ended(job, ending));
}
