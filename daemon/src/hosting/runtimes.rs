//! Runtimes that run here for jobs of other nodes.

use std::process::{Child, ChildStderr};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use cluster::load::JOBS_VERSION;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use node::{release, supervisor_process};
use protocol::messages::supervisor_setup::{Hosting, RuntimeSetup};
use sys::thread::lock;

use crate::membership::members::Member;
use crate::network::wire::{self, Answer};
use crate::{Daemon, Purpose};

/// A runtime, and the node whose job it serves.
#[derive(Debug, Clone)]
pub(crate) struct Running {
    /// Pid of the runtime.
    pub(crate) pid: u32,
    /// Name of the job's home node.
    pub(crate) home: String,
    /// Whether it serves a container of whole jobs.
    pub(crate) is_container: bool,
    /// Whether it runs a detached job, which outlives its login.
    pub(crate) is_detached: bool,
}

/// Returns what a runtime has to know of this daemon and of `home`, whose user may have set a timeout for hosts.
pub(crate) fn hosting(daemon: &Daemon, home: &Member, timeout_s: Option<u64>) -> Hosting {
    Hosting {
        node: daemon.me.to_string(),
        socket: daemon.config.socket.clone(),
        home: home.name.clone(),
        listed: home.address.map(|address| address.ip()),
        keep_s: match &daemon.purpose {
            Purpose::SshHost(home) => home.keep_at_least(timeout_s.unwrap_or(0)),
            _ => 60 * u64::from(daemon.config.guests.keep_minutes),
        },
        tunnel: match &daemon.purpose {
            Purpose::SshHost(home) => Some(home.tunnel()),
            _ => None,
        },
    }
}

/// Starts a runtime, passes its messages on to the asking node, and returns when it has ended. The
/// runtime continues if that node stops listening: its job has connections of its own.
pub(crate) fn start(
    daemon: &Arc<Daemon>,
    setup: &RuntimeSetup,
    home: &str,
    sender: &mut protocol::Sender,
) -> anyhow::Result<()> {
    let changed = || {
        std::fs::metadata(setup.storage.directory.as_ref()?)
            .ok()?
            .modified()
            .ok()
    };
    let before = changed();
    let (mut child, log) = match launch(daemon, setup, home) {
        Ok(launched) => launched,
        Err(error) => {
            daemon.event(&format!("no guests of {home} here: {error:#}"));
            return wire::send(sender, &Answer::Refused(format!("{error:#}")));
        }
    };
    let pid = child.id();
    daemon.event(&format!("runtime {pid} runs guests of {home}"));
    let mut listening = wire::send(sender, &Answer::Started).is_ok();
    if let Some(log) = log {
        supervisor_process::each_line(log, |line| {
            let text = String::from_utf8_lossy(line).into_owned();
            listening = listening && wire::send(sender, &Answer::Log(text)).is_ok();
        });
    }
    let ended = child.wait();
    lock(&daemon.runtimes).retain(|running| running.pid != pid);
    let ended = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
    daemon.event(&format!("runtime {pid} of {home} has ended ({ended})"));
    if listening {
        // Fails if the asking node has stopped listening.
        let _ = wire::send(sender, &Answer::Ended(ended));
    }
    if before.is_none() || changed() != before {
        crate::hosting::cache::trim(daemon);
    }
    Ok(())
}

/// Must run on a thread of its own, which gets the CPUs and the priority of guests: the runtime inherits them.
fn launch(
    daemon: &Daemon,
    setup: &RuntimeSetup,
    home: &str,
) -> anyhow::Result<(Child, Option<ChildStderr>)> {
    let own = daemon
        .own_entry()
        .context("this node has left its cluster")?
        .name;
    if let Some(why) = release::difference((home, setup.version), (&own, JOBS_VERSION)) {
        bail!(why);
    }
    if let Some(why) = daemon.unable.as_ref().filter(|_| setup.whole.is_none()) {
        bail!("{why}");
    }
    let guests = &daemon.config.guests;
    // The user of an ssh host, or of a job of Slurm, can run any program there anyway.
    ensure!(
        setup.whole.is_none()
            || guests.whole
            || matches!(
                daemon.purpose,
                Purpose::SshHost(_) | Purpose::SlurmStep | Purpose::Slurm(_)
            ),
        node::lacks::WHOLE_JOBS
    );
    let mut runtimes = lock(&daemon.runtimes);
    ensure!(
        !daemon.is_closed(),
        "it is drained (`mosctl undrain` there ends that)"
    );
    ensure!(
        runtimes.len() < guests.jobs_max as usize,
        "it has guests of {} jobs, which is the most that its configuration allows",
        runtimes.len()
    );
    if let Some(cpus) = &guests.cpus {
        let mut set = CpuSet::new();
        for cpu in cpus {
            set.set(usize::from(*cpu))
                .with_context(|| format!("guests.cpus: there is no CPU {cpu}"))?;
        }
        let given = sched_setaffinity(Pid::from_raw(0), &set);
        given.context("this machine has none of the CPUs in guests.cpus of its configuration")?;
    }
    sys::priority::lower(guests.nice).context("give guests the priority of guests.nice")?;
    if let Purpose::SshHost(home) = &daemon.purpose {
        home.programs
            .restore()
            .context("write the programs again, which were removed from its cache")?;
    }
    let (child, log) = supervisor_process::start(&daemon.programs, setup)?;
    runtimes.push(Running {
        pid: child.id(),
        home: home.to_owned(),
        is_container: setup.whole.is_some(),
        is_detached: (setup.detached.as_ref()).is_some_and(|job| job.address.is_none()),
    });
    Ok((child, log))
}
