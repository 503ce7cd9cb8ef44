//! The container of a detached job. It never connects to home: for each deputy a [relay](super::detached::relay)
//! comes to its [`Door`]. Between two such visits home is *away*, and the job goes on alone.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use protocol::Receiver;
use sys::thread::lock;

use super::detached::door::{Door, Lanes, Visit};
use super::detached::job::DetachedJob;
use super::files::Files;
use super::files::absence::Handing;
use super::from_home::{self, Order};
use super::log_sender;
use super::services::Services;
use super::terminator::Terminator;
use crate::shared::wire::{self, JobId, ToHome, ToHost};
use crate::shared::{threads, untold};

/// Home is taken to be away when it has been silent for so long, and something waits that need not.
const AWAY_AFTER: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The time that a job has to end after SIGTERM while home is away. Its changes are saved then: Slurm sends SIGKILL
/// after 30 s.
const TERMINATED_WITHIN: Duration = Duration::from_secs(10);

/// What the thread that listens to home needs from one visit to the next.
pub(super) struct Stay {
    pub(super) door: Door,
    pub(super) services: Arc<Services>,
    pub(super) orders: mpsc::Sender<Order>,
    /// Those of the last deputy.
    pub(super) boot: String,
    pub(super) last_job: JobId,
}

/// Starts the threads that serve a visit: one sends the `log`, and one ends the visit when home falls silent.
pub(super) fn attend(
    services: &Arc<Services>,
    lanes: &Lanes,
    log: protocol::Sender,
) -> std::io::Result<()> {
    let (own, failed, lanes) = (Arc::clone(services), lanes.clone(), lanes.clone());
    log_sender::start(services, log, move || failed.close())?;
    threads::spawn("presence", move || {
        while !lanes.are_closed() {
            std::thread::sleep(LOOK_EVERY);
            let waits =
                own.files.waits_needlessly() || own.questions.has_open() || !is_running(&own);
            if waits && !own.files.ping(AWAY_AFTER) {
                lanes.close();
            }
        }
    })
}

fn is_running(services: &Services) -> bool {
    services
        .detached
        .as_ref()
        .is_some_and(|job| job.life().needs_container())
}

/// Ends a container that has neither home nor a running job. It saves its changes then.
pub(super) fn end_if_forsaken(services: &Services) {
    if !is_running(services) && lock(&services.files.state).replica.is_alone() {
        services.terminator.lose_home();
    }
}

/// Acts on a `signal` for the runtime. A `queued` job gets SIGTERM from here: Slurm signals only the process that it
/// has started.
pub(super) fn hear(
    files: &Files,
    terminator: &Terminator,
    queued: Option<&DetachedJob>,
    signal: Signal,
) {
    if signal == Signal::SIGTERM {
        match queued {
            Some(job) => job.cancel(),
            None => std::thread::sleep(TERMINATED_WITHIN),
        }
        if lock(&files.state).replica.is_alone() || !files.ping(LOOK_EVERY) {
            terminator.lose_home();
        }
    }
}

impl Stay {
    /// Serves one visit after another. Call it when the first has ended.
    pub(super) fn run(mut self, first: &Lanes) {
        let mut lanes = first.clone();
        loop {
            lanes.close();
            self.leave();
            let Some(visit) = self.door.next() else {
                return self.services.terminator.lose_home();
            };
            lanes = visit.lanes.clone();
            let mut cancels = false;
            match self.take_over(visit, &mut cancels) {
                Ok((messages, receiver)) => {
                    let Services { files, saver, .. } = &*self.services;
                    let last = from_home::listen(messages, receiver, (files, saver), &self.orders);
                    self.last_job = self.last_job.max(last);
                }
                Err(error) => {
                    tracing::debug!("hand the job over: {error:#}");
                    lanes.close();
                    (self.services.detached.iter().filter(|_| cancels))
                        .for_each(|job| job.cancel());
                }
            }
        }
    }

    fn leave(&self) {
        let (services, orders) = (&self.services, self.orders.clone());
        services.files.leave_home();
        services.detached.iter().for_each(|job| job.cut_input());
        // Sending fails only while this process ends.
        let _ = orders.send(Order::Leave);
        let answer = move |ticket, answer| _ = orders.send(Order::Answer(ticket, answer));
        services.questions.leave_home(answer);
        end_if_forsaken(services);
    }

    /// Hands all over to the deputy of a `visit`. Returns its next messages, and their lane. Sets whether it
    /// [`cancels`](wire::Welcome::cancels).
    fn take_over(
        &mut self,
        mut visit: Visit,
        cancels: &mut bool,
    ) -> anyhow::Result<(Vec<ToHost>, Receiver)> {
        let services = &self.services;
        anyhow::ensure!(!services.terminator.is_killing(), "the container is ending");
        visit.admit()?;
        let (mut sender, mut receiver) = visit.control;
        let Some(ToHost::Welcome(welcome)) = wire::receive(&mut receiver)?.pop() else {
            bail!("home has begun with an unexpected message");
        };
        *cancels = welcome.cancels;
        let temporary = services
            .detached
            .as_ref()
            .filter(|_| welcome.boot != self.boot)
            .map(|job| job.temporary_directories());
        let (mut handing, incomplete) = (
            Handing::on(&mut sender),
            services.terminator.being_written(None),
        );
        let reached =
            (services.files).hand_over(&mut handing, &incomplete, temporary.as_deref())?;
        handing.send(visit.hello.end(self.last_job, reached))?;
        let mut messages = wire::receive(&mut receiver)?.into_iter();
        let Some(ToHost::Adopted(mounts)) = messages.next() else {
            bail!("home has not adopted the files");
        };
        self.boot = welcome.boot;
        (services.files.rejoin(sender, reached, &mounts)).context("start a thread")?;
        services.questions.rejoin();
        attend(services, &visit.lanes, visit.log)?;
        services.report_ready(visit.hello.pid);
        services.network.restore_twins();
        let locks = Arc::clone(&services.locks);
        threads::spawn("restore-locks", move || locks.restore())?;
        let files = Arc::clone(&services.files);
        threads::spawn("pid-files", move || files.renew_pid_files())?;
        // Sending fails only while this process ends.
        let _ = self.orders.send(Order::Rejoin);
        Ok((messages.collect(), receiver))
    }
}

/// Names the `files` that the job was writing when it was killed. If home is away, their fetch does that.
pub(super) fn report_incomplete(services: &Services, files: &[replica::NodeId]) {
    let state = lock(&services.files.state);
    let paths = Vec::from_iter(files.iter().map(|id| state.replica.path(*id)));
    drop(state);
    (services.files.home).send(&ToHome::Problems(untold::incomplete(&paths)));
}
