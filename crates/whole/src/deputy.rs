//! The deputy: the one process at home for all jobs of a container. It is mosexec's program under another name.

mod contact;
mod fifos;
mod files;
mod guard;
mod history;
mod jobs;
mod launch;
mod libraries;
mod messages;
mod network;
mod running;
mod servers;
mod tools;

use std::ffi::OsString;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use confine::grants::{Grant, Index};
use foldhash::HashMap;
use nix::poll::PollFlags;
use nix::sys::eventfd::{EfdFlags, EventFd};
use node::api::job_setup::Right;
use protocol::Traffic;
use protocol::contact::REPORTED_AFTER;
use replica::Seq;
use serde::{Deserialize, Serialize};
use sys::limits;
use sys::thread::lock;

use crate::journal::Journal;
use crate::mirror::Mirror;
use crate::outbox::Outbox;
use crate::requests::Started;
use crate::sockets::Addresses;
use crate::stream::{self, Stream};
use crate::threads;
use crate::wire::{self, Ending, JobId, Process, Progress, StreamId, ToHost};

/// The deputy's name, and its first argument.
pub const DEPUTY: &str = "homenode-whole";
/// How long it waits for its first job.
const FIRST_LINGER: Duration = Duration::from_secs(5);
/// How long a host may take to end an idle container. It copies what jobs have written into its cache.
const END_WITHIN: Duration = Duration::from_secs(60);
/// How long the peers of connections may take for their last bytes: before an idle container ends, and afterwards.
const LAST_BYTES_AWAITED: Duration = Duration::from_mins(15);
const LAST_BYTES_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Most problems that wait for a job to tell them.
const PROBLEMS_MAX: usize = 40;

/// What a job under `--confine` may use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Confined {
    /// Files and directories.
    pub grants: Vec<Grant>,
    /// Whether it may use the network.
    pub net: bool,
}

/// What it reads from its standard output, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) programs: PathBuf,
    pub(crate) host: String,
    pub(crate) way: Way,
    /// Name and key of this node, as tools know it.
    pub(crate) home: String,
    pub(crate) cluster: Option<String>,
    /// Seconds for which a silent host is waited for, if the user has set that.
    pub(crate) timeout_s: Option<u64>,
    pub(crate) confined: Option<Confined>,
}

/// Who starts the host's runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    /// The deputy itself, on this machine.
    Embedded,
    /// This node's daemon.
    Cluster,
    /// The daemon with this name, which has logged in.
    Ssh(String),
}

impl Setup {
    /// Returns the advice for the case that the host has saved changes. It must not lead the user to give that host more rights.
    fn how_to_fetch(&self) -> String {
        let (host, confine) = (
            &self.host,
            self.confined.as_ref().map_or("", |_| " --confine"),
        );
        let option = match self.way {
            Way::Embedded => "--embedded",
            Way::Cluster => "--on",
            Way::Ssh(_) => "--ssh",
        };
        format!(
            "`mosexec --whole {option} {host}{confine} --fetch` gets them, and --discard drops them"
        )
    }
}

impl Way {
    /// Returns the name of the login's daemon.
    fn daemon(&self) -> Option<&str> {
        match self {
            Way::Ssh(name) => Some(name),
            Way::Embedded | Way::Cluster => None,
        }
    }
}

struct Deputy {
    setup: Setup,
    journal: File,
    /// The directory for temporary files of confined jobs.
    temporary: Option<PathBuf>,
    began: Instant,
    /// Their lock comes before the mirror's.
    twins: network::Twins,
    servers: servers::Servers,
    /// Lock it before the state. Updates are queued under its lock, so they keep their order.
    mirror: Mutex<Mirror>,
    /// The programs and libraries that the host has been told to prefetch.
    announced: Mutex<foldhash::HashSet<PathBuf>>,
    host: Arc<Outbox<ToHost>>,
    traffic: Arc<Traffic>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// What each job is told at its start. `None`: the container is not ready.
    ready: Option<Started>,
    /// The pid of the host's runtime.
    runtime: u32,
    applied: Seq,
    /// See [`wire::ToHome::Unsent`].
    unsent: (Vec<(Seq, OsString)>, u64),
    /// The changes that did not reach home and that the host keeps, and how often it has named them.
    saved: Vec<wire::Summary>,
    savings: u64,
    /// Since when the host is silent, and how long it is waited for, if the user is to know that.
    silence: Option<(Instant, Duration)>,
    /// When its last message has come.
    heard: Option<Instant>,
    /// A line for the user while a new login waits for approval.
    approval: Option<String>,
    /// Bytes of streams since their sum was last checked.
    unchecked_bytes: usize,
    jobs: HashMap<JobId, Job>,
    streams: HashMap<StreamId, Arc<Stream>>,
    /// Connections that have no stream yet.
    connecting: usize,
    fifos: fifos::Fifos,
    /// Whether descriptors have been passed that cannot cross, and no job has said so.
    has_unpassed: bool,
    addresses: Addresses,
    last_job: JobId,
    /// The device of that job's `/dev/shm`.
    shared_memory: Option<u64>,
    /// No process is left of the jobs up to this one, and their changes end with this entry.
    idle: (JobId, Seq),
    linger: Duration,
    idle_since: Option<Instant>,
    /// Connections that are being served.
    clients: usize,
    progress: Progress,
    /// The host's last answer to [`ToHost::List`], and the number of its answers.
    processes: Vec<Process>,
    listings: u64,
    /// Problems that have come while no job ran.
    untold: Vec<String>,
    /// See [`wire::ToHome::Closing`].
    is_closing: bool,
    is_ending: bool,
    /// Whether the host has ended the container with all changes at home.
    has_ended: bool,
    /// Why the host is gone.
    lost: Option<String>,
}

#[derive(Default)]
struct Job {
    ending: Option<Result<Ending, String>>,
    problems: Vec<String>,
}

impl State {
    fn has_processes(&self) -> bool {
        self.idle.0 < self.last_job
    }

    fn is_idle(&self) -> bool {
        self.jobs.is_empty() && !self.has_processes() && self.applied >= self.idle.1
    }

    /// Whether the link is out, or the host has left a ping of this `time` unanswered for too long.
    fn is_silent_since(&self, time: Instant) -> bool {
        self.silence.is_some() || self.heard < Some(time) && time.elapsed() >= REPORTED_AFTER
    }

    fn takes_jobs(&self) -> bool {
        !self.is_closing && !self.is_ending && self.lost.is_none()
    }

    /// Has all jobs tell these problems, or else the next one.
    fn add_problems(&mut self, problems: &[String]) {
        if self.jobs.is_empty() {
            self.leave_untold(problems);
        }
        (self.jobs.values_mut()).for_each(|job| add_some(&mut job.problems, problems));
    }

    fn leave_untold(&mut self, problems: &[String]) {
        add_some(&mut self.untold, problems);
    }
}

fn add_some(list: &mut Vec<String>, problems: &[String]) {
    let room = PROBLEMS_MAX.saturating_sub(list.len());
    list.extend(problems.iter().take(room).cloned());
}

/// Runs the deputy. Standard input is its listening socket, and standard output a file with its setup. It closes standard error when the container is ready.
///
/// # Errors
/// Why there is no container, and what to do.
pub fn serve() -> anyhow::Result<()> {
    sys::process::close_from(3);
    let setup = std::fs::read(crate::by_proc(&std::io::stdout())).unwrap_or_default();
    let mut setup: Setup = serde_json::from_slice(&setup).context("mosexec starts this program")?;
    shed_inheritance();
    let journal = Journal::new().context("make the journal")?;
    let make_temporary = |_: &_| confine::broker::make_directory(&std::env::temp_dir());
    let temporary = setup.confined.as_ref().map(make_temporary).transpose()?;
    let mut guard = guard::start(&journal.file, temporary.as_slice()).context("start the guard")?;
    let listener = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    sys::process::discard(0..2)?;
    let launched = launch::launch(&setup)?;
    let identity = blake3::hash(node::api::paths::machine().as_bytes()).into();
    let grants = setup.confined.as_mut().map(|confined| {
        let own = temporary.iter().map(|path| (path.into(), Right::All));
        confined.grants.extend(own);
        let entered = confine::domain::enter_as_deputy(&confined.grants, confined.net);
        entered.map(|()| Index::of(&confined.grants))
    });
    let shared = journal.file.try_clone()?;
    let (mirror, welcome) = files::begin(&setup, identity, journal, grants.transpose()?)?;
    let (sender, receiver) = launched.control;
    let traffic = Arc::<Traffic>::default();
    sender.count_in(Arc::clone(&traffic));
    let deputy = Arc::new(Deputy {
        setup,
        journal: shared,
        temporary,
        began: Instant::now(),
        twins: network::Twins::new()?,
        servers: servers::Servers::default(),
        mirror: Mutex::new(mirror),
        announced: Mutex::default(),
        host: Outbox::start(sender)?,
        traffic,
        state: Mutex::new(State {
            linger: FIRST_LINGER,
            ..State::default()
        }),
        changed: Condvar::new(),
    });
    deputy.host.send(&ToHost::Welcome(Box::new(welcome)));
    deputy.with_mirror(|mirror| mirror.list_along("/".as_ref()));
    deputy.start("from-host", |deputy| deputy.lose(deputy.listen(receiver)))?;
    let mut runtime = launched.runtime;
    let log = runtime.await_lane(wire::LOG_LANE)?;
    log.0.count_in(Arc::clone(&deputy.traffic));
    deputy.start("from-log", |deputy| files::apply_log(deputy, log))?;
    if let Some(why) = &deputy.wait(|state| state.ready.is_some()).lost {
        bail!("{}", runtime.last_words().as_ref().unwrap_or(why));
    }
    sys::process::discard(2..3)?;
    deputy.start("watch", files::watch)?;
    deputy.start("twins", network::serve)?;
    deputy.start("tools", tools::serve)?;
    if deputy.setup.way != Way::Embedded {
        let lanes = runtime.lanes.clone();
        deputy.start("contact", move |deputy| contact::follow(deputy, &lanes))?;
    }
    let stop = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
    let stopped = Arc::clone(&stop);
    deputy.start("accept", move |deputy| accept(deputy, &listener, &stopped))?;
    deputy.linger();
    stop.write(1)?;
    deputy.end();
    for line in &lock(&deputy.state).untold {
        // The guard has been killed.
        let _ = writeln!(guard, "{}", node::api::job::shown(line));
    }
    let is_lost = !lock(&deputy.state).has_ended;
    runtime.reap(is_lost);
    Ok(())
}

/// The first job's mosexec has started this process, but its mask, limits and directory are that job's alone.
fn shed_inheritance() {
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    sys::signal_sets::ignore(
        sys::signal_sets::of(libc::SIGPIPE) | sys::signal_sets::of(libc::SIGXFSZ),
    );
    // None of this is needed in order to work.
    let _ = nix::sys::prctl::set_name(c"homenode-whole");
    let _ = std::env::set_current_dir("/");
    for resource in [
        limits::RLIMIT_NOFILE,
        limits::RLIMIT_FSIZE,
        limits::RLIMIT_CPU,
        limits::RLIMIT_AS,
        limits::RLIMIT_DATA,
        limits::RLIMIT_NPROC,
    ] {
        let _ = limits::raise(0, resource, limits::UNLIMITED);
    }
}

/// Serves the user's connections until `stop` is readable.
fn accept(deputy: &Arc<Deputy>, listener: &UnixListener, stop: &EventFd) {
    while threads::poll(
        [listener.as_fd(), stop.as_fd()].map(|fd| Some((fd, PollFlags::POLLIN))),
        None,
    )[1]
    .is_empty()
    {
        let Ok((socket, _)) = listener.accept() else {
            // Descriptors are short.
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        if crate::requests::check_peer(&socket).is_ok() {
            deputy.change(|state| state.clients += 1);
            let serve = move |deputy: &Arc<Deputy>| {
                let _ = jobs::serve(deputy, socket);
                deputy.change(|state| state.clients -= 1);
            };
            let _ = deputy
                .start("client", serve)
                .inspect_err(|_| deputy.change(|state| state.clients -= 1));
        }
    }
}

impl Deputy {
    fn start(
        self: &Arc<Self>,
        name: &'static str,
        work: impl FnOnce(&Arc<Deputy>) + Send + 'static,
    ) -> std::io::Result<()> {
        let deputy = Arc::clone(self);
        threads::spawn(name, move || work(&deputy))
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut lock(&self.state));
        self.changed.notify_all();
        result
    }

    /// Waits until the state `is_ready`, or the host is lost.
    fn wait(&self, is_ready: impl Fn(&State) -> bool) -> std::sync::MutexGuard<'_, State> {
        threads::wait(&self.changed, &self.state, |state| {
            state.lost.is_some() || is_ready(state)
        })
    }

    /// The same, at most for the time `limit`.
    fn wait_within(
        &self,
        limit: Duration,
        is_ready: impl Fn(&State) -> bool,
    ) -> std::sync::MutexGuard<'_, State> {
        threads::wait_within(&self.changed, &self.state, limit, |state| {
            state.lost.is_some() || is_ready(state)
        })
    }

    /// Calls `act`, and sends the updates that it has caused.
    fn with_mirror<T>(&self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        self.with_mirror_then(act, |result| result)
    }

    /// The same, and calls `then` before any later update is sent.
    fn with_mirror_then<T, U>(
        &self,
        act: impl FnOnce(&mut Mirror) -> T,
        then: impl FnOnce(T) -> U,
    ) -> U {
        let mut mirror = lock(&self.mirror);
        let result = act(&mut mirror);
        mirror
            .finish()
            .into_iter()
            .for_each(|update| self.host.send(&ToHost::Update(update)));
        then(result)
    }

    /// Gives the host up.
    fn lose(&self, why: String) {
        self.twins.clear();
        lock(&self.mirror).abandon();
        let streams = self.change(|state| {
            state.lost.get_or_insert(why);
            Vec::from_iter(state.streams.values().cloned())
        });
        streams.iter().for_each(|stream| stream.abandon());
    }

    /// Returns when the container has been idle for long enough, is told to end, or is lost. No job starts afterwards.
    fn linger(&self) {
        loop {
            let mut state = self.wait(|state| state.is_idle() || state.is_ending);
            let (last_job, linger) = (state.last_job, state.linger);
            state.idle_since = Some(Instant::now());
            state.streams.retain(|_, stream| !stream.has_ended());
            drop(state);
            lock(&self.mirror).close_files();
            let is_over =
                |state: &State| state.last_job != last_job || state.is_ending || state.is_closing;
            let mut state = self.wait_within(linger, is_over);
            let since = Instant::now();
            while state
                .streams
                .values()
                .any(|stream| stream.queued_bytes() > 0)
                && since.elapsed() < LAST_BYTES_AWAITED
                && !is_over(&state)
                && state.lost.is_none()
            {
                drop(state);
                state = self.wait_within(LOOK_EVERY, is_over);
            }
            state.idle_since = None;
            if state.last_job == last_job || state.is_ending || state.lost.is_some() {
                state.is_ending = true;
                return;
            }
        }
    }

    /// Ends the container, and waits until the last changes are made and the last jobs are told.
    fn end(&self) {
        let told = Instant::now();
        [ToHost::Ping, ToHost::End]
            .iter()
            .for_each(|message| self.host.send(message));
        drop(self.wait_within(REPORTED_AFTER, |state| state.silence.is_some()));
        let mut applied = None;
        let mut has_progress = |state: &State| {
            state.lost.is_none()
                && !state.is_silent_since(told)
                && applied.replace(state.applied) != Some(state.applied)
        };
        while has_progress(&self.wait_within(END_WITHIN, |state| state.is_silent_since(told))) {}
        self.lose("it does not end its container".to_owned());
        drop(threads::wait(&self.changed, &self.state, |state| {
            state.clients == 0
        }));
        let streams = Vec::from_iter(lock(&self.state).streams.values().cloned());
        stream::await_last_bytes(&streams, LAST_BYTES_WITHIN);
        // A batch that is being applied leaves no file that looks finished.
        std::mem::forget(lock(&self.mirror));
    }
}
