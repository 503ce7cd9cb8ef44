//! The home proxy: the process at home that traces one job and serves its lanes.
//!
//! The table lists the modules from the lowest layer to the highest. A module imports only those that are listed before it:
//! `tests/tests/layers.rs` reads the table and checks that.
//!
//! | layer | module | holds |
//! |---|---|---|
//! | basics | `lock_order` | the order of the locks that nest |
//! | | `numbers` | a sequence that threads share |
//! | | `program_name` | names of programs, as users type them |
//! | | `usage` | what a process uses |
//! | | `user_message` | messages to the user of a process |
//! | | `rlimits` | the proxy's own resource limits |
//! | | `setuid` | programs that need privileges |
//! | | `confined` | `--confine` |
//! | data | `hosts` | the machines that run guests |
//! | | `process` | deputies, and their parts |
//! | | `file_facts` | a file's file system, writers and watchers |
//! | | `migration` | pages on the wire, in both directions; templates |
//! | | `inbox` | what other threads ask of the tracer |
//! | services | `errand` | work that must not hold the tracer up |
//! | | `accounting` | CPU time, statistics and the report |
//! | | `cpus` | which CPUs guests see |
//! | | `signals` | signals that are pending at home |
//! | | `procfs` | `/proc` for both halves of a process |
//! | | `debuggers` | programs that trace others |
//! | | `coherence` | paged objects |
//! | | `shared_files` | files and segments that guests map shared |
//! | | `files` | mapped files, and their copies on hosts |
//! | | `delegations` | what hosts may do with files |
//! | job | `job` | `Job`, which composes the services for all threads |
//! | operations | `delegated_calls` | granting delegations, and applying the logs of hosts |
//! | | `launch` | starting a host |
//! | | `process_list` | the job's processes, as tools see them |
//! | | `progress` | the line that shows copies to hosts |
//! | | `job_end` | closing all that is the user's before the command ends |
//! | core | `tracer` | the one thread that traces: stops, signals, migration |
//! | features | `parallelism` | `--jobs` |
//! | | `shared_memory` | memory that processes share |
//! | | `placement` | where programs run |
//! | | `recovery` | snapshots, from which guests continue when their host is lost |
//! | | `outages` | hosts that do not answer |
//! | | `checkpoint` | jobs in a file |
//! | | `features` | hands the notices of the core to the other features |
//! | other threads | `api` | requests of tools |
//! | | `forwarding` | a guest's system call, executed by its deputy |
//! | | `lanes` | the connections of a host |

mod accounting;
mod api;
mod checkpoint;
mod coherence;
mod confined;
mod cpus;
mod debuggers;
mod delegated_calls;
mod delegations;
mod errand;
mod features;
mod file_facts;
mod files;
mod forwarding;
mod hosts;
mod inbox;
mod job;
mod job_end;
mod lanes;
mod launch;
mod lock_order;
mod migration;
mod numbers;
mod outages;
mod parallelism;
mod placement;
mod process;
mod process_list;
mod procfs;
mod program_name;
mod progress;
mod recovery;
mod rlimits;
mod setuid;
mod shared_files;
mod shared_memory;
mod signals;
#[cfg(test)]
mod tests;
mod tracer;
mod usage;
mod user_message;

use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;

use anyhow::Context;
use nix::sys::signal::{SigSet, Signal};
use node::api::job::HOME_NODE;
use node::api::{job_daemon, job_setup};
use sys::ready::Bell;

/// Descriptors that the delegations of a large program need.
const DESCRIPTORS: u64 = 16 << 10;

/// Serves one job from the setup on descriptor [`job_setup::DESCRIPTOR`] to its end.
///
/// # Errors
/// Before the job has started, unless mosexec could be told and reports it.
pub fn run() -> anyhow::Result<()> {
    if !job_end::finish_release()
        && let Some(tid) = serve()?
    {
        job_end::release(tid);
    }
    Ok(())
}

/// Returns the thread of the command that is still stopped at its end, if there is one.
fn serve() -> anyhow::Result<Option<i32>> {
    let mut channel = job_setup::Channel::inherited()
        .context("this program is started by mosexec, not by hand")?;
    let mut setup = channel.receive().context("read what mosexec wants")?;
    protocol::log::start(setup.log.as_deref());
    // Under `ulimit -f` a write of ours is to fail, and not to end the job.
    SigSet::from(Signal::SIGXFSZ)
        .thread_block()
        .context("block SIGXFSZ")?;
    recorder::start("home");
    sys::thread::prefer_latency();
    if let Err(why) = sys::features::check(sys::features::Where::Home) {
        return write!(channel.stream, "{}{why}", job_setup::UNABLE)
            .map(|()| None)
            .context(why);
    }
    let own_daemon = setup
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.daemon.as_deref());
    let _held = own_daemon.map(job_daemon::hold);
    let refusal = rlimits::raise().err();
    sys::files::reserve_descriptors(channel.stream.as_fd(), DESCRIPTORS);
    if let Some(limit) = &refusal {
        tracing::info!("the job stays at home: {limit}");
        setup.node = HOME_NODE;
    }
    let mut why = String::new();
    if setup.jobs.is_some() {
        setup.first_reason = Some(reasons::Reason::Drives.to_string());
    } else if setup.best && refusal.is_none() {
        let nodes = hosts::nodes::Nodes::of(&setup);
        let (node, reason) = placement::command::place(&setup, &nodes);
        tracing::info!("the command begins on {}: {reason}", nodes.name(node));
        setup.node = node;
        why = format!(": {reason}");
        setup.first_reason = Some(reason);
    }
    let bell = Bell::new().context("prepare to wait for processes")?;
    let confined = confined::Confined::start(&setup)
        .inspect_err(|error| _ = write!(channel.stream, "{error:#}"))?;
    let job = Arc::new(job::Job::new(setup, bell, refusal, confined, lanes::attend));
    let mut names = job.setup.allowed.iter().flatten();
    let known = names.try_for_each(|name| job.hosts.nodes.find(name).map(drop));
    let mut is_reached = true;
    let started = known
        .map_err(|why| anyhow::anyhow!("--nodes: {why}"))
        .and_then(|()| match job.setup.node {
            HOME_NODE => Ok(()),
            node => match launch::reach(&job, node) {
                // The cluster has chosen that node, not the user: the command runs at home.
                Err(_) if job.setup.best => {
                    is_reached = false;
                    Ok(())
                }
                reached => Ok(reached.map(drop)?),
            },
        })
        .and_then(|()| {
            let path = job.setup.restart.as_ref();
            path.map(|path| checkpoint::Restarted::prepare(path.as_ref(), &job))
                .transpose()
        })
        .and_then(|restart| Ok((tracer::Core::attach(&job)?, restart)));
    match started {
        Ok((mut core, restart)) => {
            let saver = checkpoint::Saver::new(&job.setup, &job.inbox);
            let mut features = features::Features::new(&job, &mut core, &saver, restart);
            if job.setup.verbose && is_reached {
                // Before the command has begun: nothing can be in the way.
                let node = job.hosts.nodes.name(job.setup.node);
                let line = format!("runs on node {node}{why}");
                let line = accounting::narrator::shown(&line, job.setup.figures);
                user_message::write(job.setup.target, &line);
            }
            features.begin();
            channel
                .stream
                .write_all(b"ready\n")
                .context("tell mosexec")?;
            drop(channel);
            let answers = api::server::start(&job, &saver);
            progress::start(&job);
            saver.start_periodic(&job.narrator);
            placement::ushering::start(&job);
            if job.setup.shuffle_ms.is_some() {
                launch::start_all(&job);
            }
            let last = core.run(|core, notice| features.handle(core, notice));
            features.finish();
            job.inbox.close();
            answers.finish();
            // A command that something else traces has not ended here.
            job.finish_profile(None);
            if let Err(why) = job.ledger.write_statistics() {
                user_message::write(job.setup.target, &why);
            }
            job.narrator.finish();
            saver.await_turn();
            if job.setup.log.is_some() {
                job.hosts.finish_logs();
            }
            job_end::await_helpers(&job);
            job.delegations.keep_watches_across_exec();
            job.ledger.close();
            Ok(last)
        }
        Err(error) => {
            // Only mosexec reports it: with `--stats -` both have the same standard error.
            write!(channel.stream, "{error:#}")
                .map(|()| None)
                .map_err(|_| error)
        }
    }
}
