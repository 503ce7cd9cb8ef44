//! The steps by which a deputy begins and ends.

use std::fs::File;
use std::io::{PipeWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use confine::grants::Index;
use nix::sys::eventfd::{EfdFlags, EventFd};
use node::api::job_setup::Right;
use protocol::{Receiver, Traffic};
use replica::Found;
use sys::thread::{Ranked, lock};

use super::history::History;
use super::launch::{self, Runtime};
use super::mirror::Mirror;
use super::network::traffic;
use super::parts::Deputy;
use super::sent::Sent;
use super::servers::Servers;
use super::shadows::Shadows;
use super::state::State;
use super::twins::Twins;
use super::{answers, contact, guard, jobs, lock_order, log_receiver, signals, tools, watcher};
use crate::shared::detached::CUT_SHORT;
use crate::shared::dirty_list::DirtyList;
use crate::shared::job::Work;
use crate::shared::local;
use crate::shared::outbox::Outbox;
use crate::shared::setup::{Intent, Setup};
use crate::shared::timed::Timed;
use crate::shared::wire::{self, ToHost};

/// How long it waits for its first job.
const FIRST_LINGER: Duration = Duration::from_secs(5);
/// How soon it notices the end of a runtime that is not ready yet.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A deputy that has its children and its mirror, and no host.
pub(super) struct Prepared {
    intent: Intent,
    dirty_list: File,
    temporary: Option<PathBuf>,
    guard: PipeWriter,
    shadows: Shadows,
    listener: UnixListener,
    pub(super) mirror: Mirror,
    root: Found,
}

/// A deputy that has welcomed its host's runtime.
pub(super) struct Connected {
    pub(super) deputy: Arc<Deputy>,
    pub(super) receiver: Receiver,
    pub(super) runtime: Runtime,
    guard: PipeWriter,
    listener: UnixListener,
}

impl Prepared {
    /// Call it before there are threads.
    pub(super) fn new(mut intent: Intent) -> anyhow::Result<Prepared> {
        let dirty_list = DirtyList::new().context("make the dirty list")?;
        let make_temporary = |_: &_| confine::broker::make_directory(&std::env::temp_dir());
        let temporary = intent.confined.as_ref().map(make_temporary).transpose()?;
        let guard =
            guard::start(&dirty_list.file, temporary.as_slice()).context("start the guard")?;
        let shadows = Shadows::start().context("start the parent of shadows")?;
        let listener = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        sys::process::discard(0..2)?;
        let grants = intent.confined.as_mut().map(|confined| {
            let own = temporary.iter().map(|path| (path.into(), Right::All));
            confined.grants.extend(own);
            Index::of(&confined.grants)
        });
        let shared = dirty_list.file.try_clone()?;
        let (mut mirror, root) = Mirror::new("/".as_ref(), &intent.host, dirty_list, grants)
            .context("read the root directory")?;
        mirror.add_project(intent.first_job.directory.as_ref(), intent.first_job.umask);
        Ok(Prepared {
            intent,
            dirty_list: shared,
            temporary,
            guard,
            shadows,
            listener,
            mirror,
            root,
        })
    }

    /// Waits until the `starter` has logged in, and starts the host's runtime. A `history` is listed meanwhile.
    pub(super) fn connect(
        mut self,
        starter: UnixStream,
        history: Option<History>,
    ) -> anyhow::Result<Connected> {
        let Intent {
            programs,
            host,
            confined,
            borrowed,
            detached,
            first_job,
        } = self.intent;
        let reach_host = move || {
            let (access, _) = local::receive(&starter).context("mosexec has not logged in")?;
            let setup = Setup {
                host,
                confined,
                access,
            };
            launch::launch(
                &setup,
                &programs,
                (borrowed, detached.map(|job| job.runtime)),
            )
            .map(|launched| (setup, launched))
        };
        let (setup, launched) = match history {
            Some(history) => history.list_during(&mut self.mirror, reach_host)?,
            None => reach_host()?,
        };
        let cancels = matches!(first_job.work, Work::Attach { cancels: true, .. });
        let welcome = answers::welcome(self.root, cancels)?;
        if let Some(confined) = &setup.confined {
            confine::domain::enter_as_deputy(&confined.grants, confined.net)?;
        }
        let ((sender, receiver), traffic) = (launched.control, Arc::<Traffic>::default());
        sender.count_in(Arc::clone(&traffic));
        let mut state = State::default();
        state.container.linger = FIRST_LINGER;
        let deputy = Arc::new(Deputy {
            sent: Mutex::new(Sent::load(&setup)),
            setup,
            dirty_list: self.dirty_list,
            temporary: self.temporary,
            began: Instant::now(),
            twins: Twins::new()?,
            servers: Servers::default(),
            shadows: self.shadows,
            batch: Ranked::new(&lock_order::BATCH, ()),
            mirror: Timed::new(&lock_order::MIRROR, self.mirror),
            announced: Mutex::default(),
            histories: Mutex::default(),
            accounted: Mutex::default(),
            host: Outbox::start(sender)?,
            traffic,
            state: Ranked::new(&lock_order::STATE, state),
            changed: Condvar::new(),
        });
        deputy.host.send(&ToHost::Welcome(Box::new(welcome)));
        Ok(Connected {
            deputy,
            receiver,
            runtime: launched.runtime,
            guard: self.guard,
            listener: self.listener,
        })
    }
}

impl Connected {
    /// Serves the container, which is new unless it `is_taken_over`. Returns whether it was lost before its end.
    pub(super) fn run(self, is_taken_over: bool) -> anyhow::Result<bool> {
        let (deputy, mut runtime, mut guard) = (self.deputy, self.runtime, self.guard);
        deputy.with_mirror(|mirror| mirror.list_along("/".as_ref()));
        deputy.start("from-host", |deputy| {
            deputy.lose(deputy.listen(self.receiver))
        })?;
        let log = runtime.await_lane(wire::LOG_LANE)?;
        log.0.count_in(Arc::clone(&deputy.traffic));
        deputy.start("from-log", |deputy| log_receiver::apply_log(deputy, log))?;
        await_ready(&deputy, &runtime).map_err(|why| match is_taken_over {
            true => anyhow!("{CUT_SHORT}: {why}"),
            false => anyhow!(why),
        })?;
        sys::process::discard(2..3)?;
        start_threads(&deputy, &mut runtime)?;
        let stop = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
        let stopped = Arc::clone(&stop);
        deputy.start("accept", move |deputy| {
            jobs::accept(deputy, &self.listener, &stopped)
        })?;
        deputy.linger();
        stop.write(1)?;
        lock(&deputy.sent).save(&deputy.setup);
        deputy.end();
        for line in &lock(&deputy.state).jobs.untold {
            // The guard has been killed.
            let _ = writeln!(guard, "{}", node::api::job::shown(line));
        }
        let is_lost = !lock(&deputy.state).container.has_ended;
        runtime.reap(is_lost);
        Ok(is_lost)
    }
}

/// Waits until the container takes jobs. An error says why it never will.
fn await_ready(deputy: &Deputy, runtime: &Runtime) -> Result<(), String> {
    let since = Instant::now();
    loop {
        let state = deputy.wait_within(LOOK_EVERY, |state| state.container.ready.is_some());
        let (lost, is_ready) = (state.link.lost.clone(), state.container.ready.is_some());
        let silence = state.link.heard.unwrap_or(since).max(since).elapsed();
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

fn start_threads(deputy: &Arc<Deputy>, runtime: &mut Runtime) -> std::io::Result<()> {
    let (await_end, lanes) = (runtime.take_end(), runtime.lanes.clone());
    deputy.start("runtime", |deputy| {
        await_end();
        // Its exit may have reset the lanes, which would then wait for new connections.
        if !deputy.wait(|state| state.container.has_ended).is_lost() {
            deputy.lose("it has ended".to_owned());
        }
    })?;
    deputy.start("watch", watcher::watch)?;
    deputy.start("twins", traffic::serve)?;
    deputy.start("tools", tools::serve)?;
    deputy.start("shadows", signals::pass_on)?;
    deputy.start("contact", move |deputy| contact::follow(deputy, &lanes))
}
