//! The steps by which every container begins and ends.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use anyhow::{Context, bail};
use nix::sys::signal::{SigSet, Signal};
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Receiver, Sender};
use sys::limits;
use sys::process::Ids;
use sys::signal_sets;
use sys::thread::lock;

use super::container::Container;
use super::detached::job::DetachedJob;
use super::fifos::{self, Fifos};
use super::files::opens::Opens;
use super::files::saver::Saver;
use super::files::{Files, heartbeat, prefetch};
use super::from_home::{self, Order};
use super::fuse::Fuse;
use super::handlers::Handlers;
use super::handlers::locks::Locks;
use super::jobs::Jobs;
use super::loan::Loan;
use super::network::Network;
use super::points::Points;
use super::questions::Questions;
use super::services::Services;
use super::siblings::Siblings;
use super::terminator::Terminator;
use crate::shared::life::Event;
use crate::shared::outbox::Outbox;
use crate::shared::saved::Shelf;
use crate::shared::threads;
use crate::shared::wire::{self, JobId, ToHome, ToHost, Welcome};

/// A container that has its namespaces, and has not heard from home.
pub(super) struct Made {
    container: Container,
    loan: Loan,
    ids: Ids,
}

/// Home's first message, and the rest of the control lane.
pub(super) struct Greeting {
    pub(super) welcome: Welcome,
    rest: Vec<ToHost>,
    receiver: Receiver,
}

/// A container whose files are served.
pub(super) struct Served {
    made: Made,
    fuse: Fuse,
    fifo_events: fifos::Events,
    pub(super) files: Arc<Files>,
    pub(super) saver: Arc<Saver>,
    pub(super) terminator: Arc<Terminator>,
    pub(super) orders: mpsc::Sender<Order>,
    inbox: mpsc::Receiver<Order>,
}

/// A container that can take jobs.
pub(super) struct Ready {
    jobs: Jobs,
    inbox: mpsc::Receiver<Order>,
    pub(super) services: Arc<Services>,
}

impl Greeting {
    pub(super) fn receive(mut receiver: Receiver) -> anyhow::Result<Greeting> {
        receiver.watch().context("watch home")?;
        let mut messages = wire::receive(&mut receiver)
            .context("hear from home")?
            .into_iter();
        let Some(ToHost::Welcome(welcome)) = messages.next() else {
            bail!("home has begun with an unexpected message");
        };
        Ok(Greeting {
            welcome: *welcome,
            rest: messages.collect(),
            receiver,
        })
    }
}

impl Made {
    /// Call it before there are threads. This process loses its capabilities.
    pub(super) fn new(setup: &RuntimeSetup) -> anyhow::Result<Made> {
        let (uid, gid) = (setup.uid, setup.gid);
        let ids = Ids { uid, gid };
        let loan = Loan::take(&setup.borrowed, setup.storage.lent.as_ref())?;
        let container = Container::start(ids, &loan)?;
        sys::privileges::drop_all().context("drop the capabilities")?;
        limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)
            .context("raise the limit of open files")?;
        // A write beyond the login's limit of file size fails as one to a full disk does.
        signal_sets::ignore(signal_sets::of(libc::SIGPIPE) | signal_sets::of(libc::SIGXFSZ));
        sys::thread::prefer_latency();
        Ok(Made {
            container,
            loan,
            ids,
        })
    }

    /// Serves the files of the home that has sent this `welcome`, and that the control lane leads `to_home`.
    pub(super) fn serve(
        mut self,
        setup: &RuntimeSetup,
        welcome: &Welcome,
        to_home: Sender,
    ) -> anyhow::Result<Served> {
        let (home, points) = (Outbox::start(to_home)?, Points::new(&self.loan));
        home.gather(&ToHome::Made(self.loan.made.clone()));
        let (root, proc) = self.container.take_root()?;
        let files = Arc::new(Files::new(
            welcome,
            &setup.storage,
            points,
            proc.into(),
            &home,
        )?);
        let (fifos, fifo_events) = Fifos::new(&files.processes);
        let fuse = Fuse {
            files: Arc::clone(&files),
            fifos: Arc::new(fifos),
            ids: self.ids,
        };
        fuse.connect(root)?;
        prefetch::start(&files)?;
        heartbeat::start(&files)?;
        let (orders, inbox) = mpsc::channel();
        Ok(Served {
            saver: Arc::new(Saver::new(&files, Shelf::new(setup, welcome.identity))),
            terminator: Arc::new(Terminator::new(&files, self.container.pidfd()?)),
            made: self,
            fuse,
            fifo_events,
            files,
            orders,
            inbox,
        })
    }
}

impl Served {
    /// Starts the thread that takes the blocked `signals`. It gives home up after one that `goes_on` is false for.
    pub(super) fn take_signals(
        &self,
        signals: SigSet,
        goes_on: impl Fn(&Files, &Terminator, Signal) -> bool + Send + 'static,
    ) -> std::io::Result<()> {
        let (files, terminator) = (Arc::clone(&self.files), Arc::clone(&self.terminator));
        threads::spawn("closing", move || {
            while signals
                .wait()
                .is_ok_and(|signal| goes_on(&files, &terminator, signal))
            {}
            terminator.lose_home();
        })
    }

    /// Has the init enter the root, and starts the thread that listens to home. That thread returns home's last job
    /// when the lane has ended. It gives home up then, unless the container has a job that `outlives_home`.
    pub(super) fn listen(
        &self,
        greeting: Greeting,
        outlives_home: bool,
    ) -> anyhow::Result<JoinHandle<JobId>> {
        let (files, saver) = (Arc::clone(&self.files), Arc::clone(&self.saver));
        let (terminator, orders) = (Arc::clone(&self.terminator), self.orders.clone());
        let listener = threads::spawn_joinable("from-home", move || {
            let last_job =
                from_home::listen(greeting.rest, greeting.receiver, (&files, &saver), &orders);
            if !outlives_home || last_job == 0 {
                terminator.lose_home();
            }
            last_job
        })?;
        self.made.container.describe_home(&greeting.welcome)?;
        Ok(listener)
    }

    /// Waits until the init has entered the root.
    pub(super) fn complete(
        self,
        detached: Option<Arc<DetachedJob>>,
        has_siblings: bool,
    ) -> anyhow::Result<Ready> {
        let (
            Made {
                container,
                loan,
                ids,
            },
            files,
        ) = (self.made, self.files);
        let factory = container.await_root()?;
        let questions = Arc::new(Questions::new(&files.home));
        let join = || Siblings::join(&files, &self.terminator, &self.saver);
        let services = Arc::new(Services {
            opens: Opens::new(&files, detached.is_some()),
            siblings: has_siblings.then(join).transpose()?,
            locks: Locks::start(&files, &questions)?,
            network: Network::start(&files, &questions, factory.into(), loan.has_network)
                .context("set up the container's network")?,
            output_locks: Arc::default(),
            questions: Arc::clone(&questions),
            files: Arc::clone(&files),
            fifos: Arc::clone(&self.fuse.fifos),
            terminator: self.terminator,
            saver: self.saver,
            detached,
        });
        fifos::follow(self.fifo_events, &files, &questions, &services.network)?;
        let handlers = Handlers {
            files: Arc::clone(&files),
            locks: Arc::clone(&services.locks),
            output_locks: Arc::clone(&services.output_locks),
            network: Arc::clone(&services.network),
            namespace: container.namespace.clone(),
            questions,
            loan,
            ids,
        };
        Ok(Ready {
            jobs: Jobs::new(
                container,
                (self.fuse, handlers),
                Arc::clone(&services),
                self.orders,
            )?,
            inbox: self.inbox,
            services,
        })
    }
}

impl Ready {
    /// Runs jobs until the container has ended, and saves the changes that home lacks. Home takes the process `pid`
    /// for the runtime.
    pub(super) fn run(self, pid: u32) -> anyhow::Result<()> {
        let (files, saver) = (&self.services.files, &self.services.saver);
        self.services.report_ready(pid);
        // This thread must never wait for the kernel's FUSE: its end tells the init that this process is killed.
        let jobs = threads::spawn_joinable("jobs", move || self.jobs.run(self.inbox))?;
        // The changes are saved after a panic, too.
        let _ = jobs.join();
        saver.save_rest();
        let commit = || {
            let secured = self
                .services
                .detached
                .iter()
                .filter(|_| saver.has_saved_all());
            secured.for_each(|job| job.note(Event::ChangesSecured))
        };
        commit();
        if !lock(&files.state).is_lost {
            files.home.send(&ToHome::Drained);
            files.retire_spools(true);
            files.chunks.flush();
            files.home.drain_to(0);
        }
        saver.persevere();
        commit();
        Ok(())
    }
}
