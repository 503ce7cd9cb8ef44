//! Starting a supervisor: on this machine, or by the node daemons on another.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::Child;

use anyhow::Context;
use confine::broker;
use node::api::daemon::{Client, Reply, Request};
use node::{release, supervisor_process};
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::thread::lock;

use crate::hosts::Host;
use crate::hosts::log::Log;
use crate::job::Job;

/// A supervisor that has been started. It reports by its control lane that it is ready.
pub(crate) struct Runtime {
    /// `None`: another process has started it.
    child: Option<Child>,
    log: Log,
}

/// Starts the supervisor of a node of the cluster: the node daemon here asks the one there.
pub(crate) fn by_daemon(job: &Job, host: &Host, told: RuntimeSetup) -> anyhow::Result<Runtime> {
    let node = &host.name;
    let request = Request::Start {
        node: node.to_owned(),
        setup: Box::new(told),
        confined: job.confined.is_some(),
    };
    let asked = Client::connect()?.ask_and_listen(&request);
    let (reply, log) = asked.map_err(|error| {
        // Daemons of other releases may not understand the question.
        let status = Client::connect().and_then(Client::status).ok();
        let other = status.and_then(|status| release::other(&status, node));
        other.map_or(error, anyhow::Error::msg)
    })?;
    if let Reply::Tunnel(round_trip) = reply {
        host.tunnel.get_or_init(|| round_trip);
    }
    Runtime::new(None, log)
}

/// Starts the supervisor of a node of a private cluster: another process on this machine.
pub(crate) fn on_this_machine(
    job: &Job,
    host: &Host,
    told: &RuntimeSetup,
) -> anyhow::Result<Runtime> {
    if let Some(confined) = &job.confined {
        let wanted = broker::Wanted::Runtime(Box::new(told.clone()));
        let (pid, mut log) =
            broker::start(&lock(&confined.broker), &wanted).context("start a runtime")?;
        host.runtime.get_or_init(|| pid);
        return Runtime::new(None, File::from(log.remove(0)));
    }
    let (child, errors) = supervisor_process::start(Path::new(&job.setup.programs), told)?;
    host.runtime.get_or_init(|| child.id());
    match errors {
        Some(errors) => Runtime::new(Some(child), errors),
        None => Runtime::new(Some(child), std::io::empty()),
    }
}

impl Runtime {
    fn new(child: Option<Child>, log: impl Read + Send + 'static) -> anyhow::Result<Runtime> {
        let log = Log::of(Box::new(log))?;
        Ok(Runtime { child, log })
    }

    /// Whether the process has ended.
    pub(crate) fn has_ended(&mut self) -> bool {
        match &mut self.child {
            // ECHILD: it has, and the tracer has reaped it.
            Some(child) => !matches!(child.try_wait(), Ok(None)),
            None => self.log.has_ended(),
        }
    }

    /// Ends a supervisor that did not become ready. Returns what it has logged.
    pub(crate) fn give_up(mut self) -> String {
        let ended = self.has_ended();
        if let Some(child) = self.child.as_mut().filter(|_| !ended) {
            let _ = child.kill();
            let _ = child.wait();
        }
        // A supervisor elsewhere ends by itself when home is gone.
        match self.log.kept(self.child.is_some() || ended).trim() {
            "" => "its runtime ended, or was silent for too long".to_owned(),
            why => why.to_owned(),
        }
    }

    /// Passes its log lines on to our own log from now on.
    pub(crate) fn log(self) -> Log {
        self.log.pass_on();
        self.log
    }
}
