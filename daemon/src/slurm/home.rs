//! The daemon of the node on which `mosexec --slurm` was called. It lasts as long as a job of mosexec, or a
//! mosexec that is starting one, holds a connection to it.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use node::api::slurm::job;

use super::srun::Step;
use super::{OWN_NAME, config, free_port, nodes};
use crate::membership::shared_secret::SharedSecret;
use crate::state::State;
use crate::{Beginning, Daemon, Purpose, api, begin};

/// Longest time for the other nodes to join.
const JOINED_WITHIN: Duration = Duration::from_secs(60);
/// Most nodes that a message names.
const NAMED_MAX: usize = 5;
/// Interval at which it is checked whether they have.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// The cluster of a Slurm job, at home.
pub(crate) struct JobCluster {
    /// Names of the other nodes.
    others: Vec<String>,
    /// Their daemons; `None`: there are no other nodes.
    step: Option<Step>,
    /// Whether home is one of the job's nodes. The login node of salloc is not.
    pub(crate) is_home_allocated: bool,
}

/// Runs the daemon until nobody holds it any more. Closes its standard error once it can be connected to.
///
/// # Errors
/// This is no job of Slurm's, or the daemon cannot start.
pub fn run() -> anyhow::Result<()> {
    api::hold_signals()?;
    // The job may remove the directory in which it has called mosexec.
    std::env::set_current_dir("/").context("change to the root directory")?;
    let job = job().context("SLURM_JOB_ID is not set: this is not a Slurm job")?;
    let mut others = nodes()?;
    let home = std::env::var(OWN_NAME).ok();
    let home = home.filter(|home| others.contains(home));
    others.retain(|name| Some(name) != home.as_ref());
    let local = match api::Listener::abstract_name(&job.socket) {
        // Another mosexec has started one at the same time.
        Err(error) if error.kind() == ErrorKind::AddrInUse => return Ok(()),
        listening => listening.context("listen for tools")?,
    };
    let (secret, digits) = SharedSecret::random()?;
    let port = free_port()?;
    let number = port.0.local_addr()?.port();
    let mut config = config(home.as_deref().unwrap_or_default(), number);
    // A machine outside of the allocation, where salloc was called, has its own name.
    config.name = home.clone();
    let name = Some(config.own_name()?).filter(|own| !others.contains(own));
    let identity = State::founder(&config, name.as_deref().unwrap_or("this-machine"), None)?;
    let line = format!("{number} {digits}");
    let start = || Step::start(&job.id, home.as_deref(), others.len(), &line);
    let step = (!others.is_empty()).then(start).transpose()?;
    sys::process::detach(false).context("leave the terminal")?;
    let beginning = Beginning {
        config,
        state: State::of_job(),
        identity,
        shared: Some(secret),
        port,
        local,
        purpose: Purpose::Slurm(JobCluster {
            others,
            step,
            is_home_allocated: home.is_some(),
        }),
        needed: Some(Box::new(|daemon| {
            daemon.holders.await_none(|_| false);
            if let Purpose::Slurm(JobCluster {
                step: Some(step), ..
            }) = &daemon.purpose
            {
                step.end();
            }
        })),
    };
    begin(beginning)
}

impl JobCluster {
    /// Waits until all nodes of the job are members, and their loads known.
    pub(crate) fn await_nodes(&self, daemon: &Daemon) -> anyhow::Result<()> {
        let deadline = Instant::now() + JOINED_WITHIN;
        loop {
            let status = api::status(daemon)?;
            let is_there = |name: &&String| {
                let mut nodes = status.nodes.iter();
                nodes.any(|node| node.name == **name && node.alive && node.load.is_some())
            };
            let missing: Vec<&String> = self.others.iter().filter(|name| !is_there(name)).collect();
            let Some(step) = self.step.as_ref().filter(|_| !missing.is_empty()) else {
                return Ok(());
            };
            let problem = match (step.has_ended(), Instant::now() < deadline) {
                (false, true) => {
                    std::thread::sleep(CHECK_EVERY);
                    continue;
                }
                (true, _) => "srun has ended".to_owned(),
                (false, false) => format!("none has joined in {} s", JOINED_WITHIN.as_secs()),
            };
            let named: Vec<&str> = missing
                .iter()
                .take(NAMED_MAX)
                .map(|name| &***name)
                .collect();
            bail!(
                "no daemon on {} of the {} other nodes of this Slurm job ({}): {problem}: {}",
                missing.len(),
                self.others.len(),
                named.join(", "),
                step.said()
            );
        }
    }
}
