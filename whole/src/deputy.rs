//! The deputy: the one process at home for all jobs of a container. It is mosexec's program under another name.

mod answers;
mod contact;
mod fifos;
mod guard;
mod history;
mod jobs;
mod launch;
mod libraries;
mod linger;
mod log_receiver;
mod messages;
pub(crate) mod mirror;
mod network;
mod running;
mod sent;
mod servers;
mod shadows;
mod state;
mod takeover;
mod tools;
mod watcher;

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use confine::grants::Index;
use nix::poll::PollFlags;
use nix::sys::eventfd::{EfdFlags, EventFd};
use node::api::job_setup::Right;
use protocol::Traffic;
use sys::limits;
use sys::thread::lock;

use crate::deputy::mirror::Mirror;
use crate::shared::detached::{CUT_SHORT, Record};
use crate::shared::job::Work;
use crate::shared::journal::Journal;
use crate::shared::outbox::Outbox;
use crate::shared::setup::{Intent, RECONNECTOR, Setup, Way};
use crate::shared::timed::Timed;
use crate::shared::wire::{self, ToHost};
use crate::shared::{local, threads};
use history::History;
use state::{Job, State};

/// How long it waits for its first job.
const FIRST_LINGER: Duration = Duration::from_secs(5);
/// How soon it notices the end of a runtime that is not ready yet.
const LOOK_EVERY: Duration = Duration::from_millis(500);

struct Deputy {
    setup: Setup,
    journal: File,
    /// The directory for temporary files of confined jobs.
    temporary: Option<PathBuf>,
    began: Instant,
    /// Their lock comes before the mirror's.
    twins: network::Twins,
    servers: servers::Servers,
    /// No other lock is taken under theirs.
    shadows: shadows::Shadows,
    /// Held while a batch of the log is applied, and by whoever else changes home's files, withdraws failures or gives
    /// the log up. Its lock comes after the twins', and before the mirror's.
    batch: Mutex<()>,
    /// Lock it before the state. Updates are queued under its lock, so they keep their order.
    mirror: Timed<Mirror>,
    /// The programs and libraries that the host has been told to prefetch.
    announced: Mutex<foldhash::HashSet<PathBuf>>,
    /// Its lock comes after the mirror's.
    sent: Mutex<sent::Sent>,
    host: Arc<Outbox<ToHost>>,
    traffic: Arc<Traffic>,
    state: Mutex<State>,
    changed: Condvar,
}

/// Runs the deputy. Standard input is its listening socket. Standard output is a socket on which mosexec sends its
/// setup. It closes standard error when the container is ready.
///
/// # Errors
/// Why there is no container, and what to do.
pub fn serve() -> anyhow::Result<()> {
    sys::process::close_from(3);
    let starter = UnixStream::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let (
        Intent {
            programs,
            host,
            mut confined,
            borrowed,
            detached,
            first_job,
        },
        _,
    ) = local::receive(&starter).context("mosexec starts this program")?;
    shed_inheritance();
    let record = (detached
        .as_ref()
        .map(|job| Record::at(&job.name).map(Arc::new)))
    .transpose()?;
    record.iter().for_each(|record| record.lock());
    let journal = Journal::new().context("make the journal")?;
    let make_temporary = |_: &_| confine::broker::make_directory(&std::env::temp_dir());
    let temporary = confined.as_ref().map(make_temporary).transpose()?;
    let mut guard = guard::start(&journal.file, temporary.as_slice()).context("start the guard")?;
    let shadows = shadows::Shadows::start().context("start the parent of shadows")?;
    let listener = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    sys::process::discard(0..2)?;
    let grants = confined.as_mut().map(|confined| {
        let own = temporary.iter().map(|path| (path.into(), Right::All));
        confined.grants.extend(own);
        Index::of(&confined.grants)
    });
    let shared = journal.file.try_clone()?;
    let (mut mirror, root) =
        Mirror::new("/".as_ref(), &host, journal, grants).context("read the root directory")?;
    mirror.add_project(first_job.directory.as_ref(), first_job.umask);
    mirror.set_durable(record.is_some());
    // A mirror has to be new to adopt a replica.
    let history = (confined.is_none() && record.is_none())
        .then(|| History::of(&first_job))
        .flatten();
    let runtime = detached.as_ref().map(|job| job.runtime.clone());
    let reach_host = move || {
        let (route, _) = local::receive(&starter).context("mosexec has not logged in")?;
        let setup = Setup {
            host,
            confined,
            route,
        };
        launch::launch(&setup, &programs, (borrowed, runtime)).map(|launched| (setup, launched))
    };
    let (setup, launched) = match history {
        Some(history) => history.list_during(&mut mirror, reach_host)?,
        None => reach_host()?,
    };
    let welcome = answers::welcome(
        root,
        matches!(first_job.work, Work::Attach { cancels: true, .. }),
    )?;
    if let Some(confined) = &setup.confined {
        confine::domain::enter_as_deputy(&confined.grants, confined.net)?;
    }
    let (sender, mut receiver) = launched.control;
    let traffic = Arc::<Traffic>::default();
    sender.count_in(Arc::clone(&traffic));
    let deputy = Arc::new(Deputy {
        sent: Mutex::new(sent::Sent::load(&setup)),
        setup,
        journal: shared,
        temporary,
        began: Instant::now(),
        twins: network::Twins::new()?,
        servers: servers::Servers::default(),
        shadows,
        batch: Mutex::default(),
        mirror: Timed::new(mirror),
        announced: Mutex::default(),
        host: Outbox::start(sender)?,
        traffic,
        state: Mutex::new(State {
            linger: FIRST_LINGER,
            record: record.clone(),
            ..State::default()
        }),
        changed: Condvar::new(),
    });
    deputy.host.send(&ToHost::Welcome(Box::new(welcome)));
    let is_taken_over = match record.as_ref().zip(launched.runtime.lanes.first()) {
        Some((record, lane)) => {
            takeover::take_over(&deputy, record, (&mut receiver, lane.clone()))?
        }
        None => false,
    };
    deputy.with_mirror(|mirror| mirror.list_along("/".as_ref()));
    deputy.start("from-host", |deputy| deputy.lose(deputy.listen(receiver)))?;
    let mut runtime = launched.runtime;
    let log = runtime.await_lane(wire::LOG_LANE)?;
    log.0.count_in(Arc::clone(&deputy.traffic));
    deputy.start("from-log", |deputy| log_receiver::apply_log(deputy, log))?;
    deputy
        .await_ready(&runtime)
        .map_err(|why| match is_taken_over {
            true => anyhow!("{CUT_SHORT}: {why}"),
            false => anyhow!(why),
        })?;
    sys::process::discard(2..3)?;
    let await_end = runtime.take_end();
    deputy.start("runtime", |deputy| {
        await_end();
        // Its exit may have reset the lanes, which would then wait for new connections.
        if deputy.wait(|state| state.has_ended).lost.is_none() {
            deputy.lose("it has ended".to_owned());
        }
    })?;
    deputy.start("watch", watcher::watch)?;
    deputy.start("twins", network::serve)?;
    deputy.start("tools", tools::serve)?;
    deputy.start("shadows", shadows::pass_signals_on)?;
    let lanes = runtime.lanes.clone();
    deputy.start("contact", move |deputy| contact::follow(deputy, &lanes))?;
    let stop = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
    let stopped = Arc::clone(&stop);
    deputy.start("accept", move |deputy| accept(deputy, &listener, &stopped))?;
    deputy.linger();
    stop.write(1)?;
    lock(&deputy.sent).save(&deputy.setup);
    deputy.end();
    for line in &lock(&deputy.state).untold {
        // The guard has been killed.
        let _ = writeln!(guard, "{}", node::api::job::shown(line));
    }
    let is_lost = !lock(&deputy.state).has_ended;
    runtime.reap(is_lost);
    match detached.filter(|_| is_lost && record.is_some_and(|record| record.job().is_ok())) {
        Some(job) => Err(Command::new("/proc/self/exe")
            .arg0(RECONNECTOR)
            .arg(job.name)
            .exec()
            .into()),
        None => Ok(()),
    }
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
        if crate::shared::requests::check_peer(&socket).is_ok() {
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

    /// Waits until the container takes jobs. An error says why it never will.
    fn await_ready(&self, runtime: &launch::Runtime) -> Result<(), String> {
        let since = Instant::now();
        loop {
            let state = self.wait_within(LOOK_EVERY, |state| state.ready.is_some());
            let (lost, is_ready) = (state.lost.clone(), state.ready.is_some());
            let silence = state.heard.unwrap_or(since).max(since).elapsed();
            drop(state);
            if let Some(why) = lost {
                return Err(runtime
                    .last_words(launch::WORDS_WITHIN)
                    .flatten()
                    .unwrap_or(why));
            } else if is_ready {
                return Ok(());
            } else if let Some(words) = runtime.last_words(Duration::ZERO) {
                // Its exit may have reset the lanes, which would then wait for new connections.
                return Err(words.unwrap_or_else(|| "its runtime has ended".to_owned()));
            } else if silence > launch::START_WITHIN {
                return Err("its runtime does not answer: see `mosctl doctor`".to_owned());
            }
        }
    }

    /// Calls `act`, and sends the updates that it has caused.
    fn with_mirror<T>(&self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        self.with_mirror_then(act, |result| result)
    }

    /// The same while no [batch](Self::batch) is under way.
    fn between_batches<T>(&self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        let _batch = lock(&self.batch);
        self.with_mirror(act)
    }

    /// Calls `act`, sends its updates, and calls `then` before any later update is sent.
    fn with_mirror_then<T, U>(
        &self,
        act: impl FnOnce(&mut Mirror) -> T,
        then: impl FnOnce(T) -> U,
    ) -> U {
        let mut mirror = lock(&self.mirror);
        // Reads of content leave them open.
        mirror.close_directories();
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
        self.between_batches(Mirror::abandon);
        self.shadows.clear();
        let streams = self.change(|state| {
            state.lost.get_or_insert(why);
            Vec::from_iter(state.streams.values().cloned())
        });
        streams.iter().for_each(|stream| stream.abandon());
    }
}
