//! Starting a host when it is first used: its supervisor is started, and its lanes are taken.

pub(crate) mod start;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::load::JOBS_VERSION;
use image::process_state::vdso::Vdso;
use node::api::job::HOME_NODE;
use protocol::messages::processor::Interception;
use protocol::messages::supervisor_setup::{ByDaemon, RuntimeSetup, Storage};
use reasons::Reason;
use sys::limits;
use sys::thread::SMALL_STACK_BYTES;

use crate::accounting::fact::Fact;
use crate::accounting::obstacles::Obstacle;
use crate::files::mapped_paths::MappedPaths;
use crate::hosts::host::Host;
use crate::hosts::nodes::Nodes;
use crate::job::Job;
use crate::migration::to_host::templates::Template;
use start::Runtime;

/// Longest time that a supervisor may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which a starting supervisor is checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Lets a feature start hosts and send them things ahead. The lanes of a new host need the whole job, which the feature must not see.
#[derive(Clone)]
pub(crate) struct Launcher(Arc<Job>);

impl Launcher {
    pub(crate) fn of(job: &Arc<Job>) -> Launcher {
        Launcher(Arc::clone(job))
    }

    /// See [`reach`].
    pub(crate) fn reach(&self, node: u32) -> Result<Arc<Host>, Reason> {
        reach(&self.0, node)
    }

    /// See [`near_host`].
    pub(crate) fn near_host(&self) -> Result<Arc<Host>, Reason> {
        near_host(&self.0)
    }

    /// Sends `host` those of these mapped `files` that hold code.
    pub(crate) fn send_code(&self, files: &MappedPaths, host: &Arc<Host>) {
        let job = &self.0;
        let files = files.identify((&job.digests, &job.lease_breaks), true);
        let send = || job.files_ahead.send(job.next_placement(), files, host);
        job.copies.during(send);
    }

    /// Whether caches of hosts have been filled within this `time`.
    pub(crate) fn fills_caches(&self, time: Duration) -> bool {
        self.0.copies.fill_caches(time)
    }

    /// Sends the mapped files of process `pid` to the host on `node`, and its template if so many `movers` go there that run on
    /// meanwhile. The host keeps the template as long as the result lives.
    pub(crate) fn send_ahead(&self, pid: i32, node: u32, movers: usize) -> Option<Arc<Template>> {
        let host = self.0.hosts.ready(node).ok()?;
        send_files(&self.0, [pid], &host);
        (movers > 0).then(|| {
            self.0
                .templates
                .send_ahead(&self.0.deputies, pid, &host, movers == 1)
        })?
    }
}

/// Copies the files that these processes have mapped to host `to`. Waits for that: do not call this on the tracer's thread.
pub(crate) fn send_files(job: &Job, pids: impl IntoIterator<Item = i32>, to: &Arc<Host>) {
    let mut files = std::collections::HashMap::new();
    for pid in pids {
        match job.deputies.deputy(pid) {
            Some(_) => files.extend(job.mapped.of(pid)),
            None => files
                .extend(MappedPaths::of(pid).identify((&job.digests, &job.lease_breaks), false)),
        }
    }
    if !files.is_empty() {
        let send = || {
            job.files_ahead
                .send(job.next_placement(), files.into_iter().collect(), to)
        };
        job.copies.during(send);
    }
}

/// Returns the host on `node`, which is started if there is none. Waits until it is ready: do not
/// call this on the tracer's thread.
///
/// # Errors
/// Why it takes no guests.
pub(crate) fn reach(job: &Arc<Job>, node: u32) -> Result<Arc<Host>, Reason> {
    let (host, is_new) = job.hosts.enter(node)?;
    if is_new {
        begin(job, &host);
    } else {
        host.await_start(START_TIMEOUT);
    }
    host.check().map(|()| host)
}

/// Returns the near host, which is started if there is none. That mostly takes milliseconds, so the tracer may wait for it.
///
/// # Errors
/// Why it takes no guests now that share memory.
pub(crate) fn near_host(job: &Arc<Job>) -> Result<Arc<Host>, Reason> {
    const START_MAX: Duration = Duration::from_millis(1500);
    let host = enter(job, HOME_NODE)?;
    host.await_start(START_MAX.saturating_sub(host.began.elapsed()));
    host.check()?;
    host.check_shares_pages().map(|()| host)
}

/// Starts a new host, or marks it as lost. Returns when it takes guests.
fn begin(job: &Arc<Job>, host: &Arc<Host>) {
    if let Err(error) = start(job, host) {
        let (node, why) = (host.name.clone(), format!("{error:#}"));
        if !host.is_near() {
            job.obstacles
                .add(Obstacle::Refused(node.clone(), why.clone()));
        }
        let why = Reason::NodeUnable(node, why);
        tracing::info!("{why}");
        host.lose(why);
    }
}

/// Starts the hosts on all nodes, without waiting for them.
pub(crate) fn start_all(job: &Arc<Job>) {
    for node in job.hosts.nodes.numbers() {
        start_soon(job, node);
    }
}

/// Starts the host on `node`, if there is none, without waiting for it.
pub(crate) fn start_soon(job: &Arc<Job>, node: u32) {
    if let Err(why) = enter(job, node) {
        tracing::warn!("{why}");
    }
}

/// Returns the host on `node`. If it is new, a thread has begun to start it.
fn enter(job: &Arc<Job>, node: u32) -> Result<Arc<Host>, Reason> {
    let (host, is_new) = job.hosts.enter(node)?;
    if is_new {
        let (own, new) = (Arc::clone(job), Arc::clone(&host));
        let begin = move || begin(&own, &new);
        if let Err(error) = sys::thread::spawn("start-host", SMALL_STACK_BYTES, begin) {
            host.lose(Reason::NodeUnable(
                host.name.clone(),
                format!("no thread to start it: {error}"),
            ));
        }
    }
    Ok(host)
}

/// Starts the supervisor of a host, and accepts its lanes. Returns when it is ready.
fn start(job: &Arc<Job>, host: &Arc<Host>) -> anyhow::Result<()> {
    let setup = &job.setup;
    let ids = sys::process::ids();
    let told = RuntimeSetup {
        version: JOBS_VERSION,
        home: host.address()?,
        by_daemon: host.taker.as_ref().map(|_| ByDaemon {
            port: 0,
            id: host.id.clone(),
        }),
        secret: host.secret.to_hex(),
        node: host.node,
        uid: ids.uid,
        gid: ids.gid,
        log: setup.log.clone(),
        processor: sys::processor::features(),
        home_processor: crate::hosts::processor::of_home(setup),
        vdso: Vdso::own().map(|own| own.code).unwrap_or_default(),
        guard_pages: sys::guard_pages::are_supported(),
        home_cpus: job.procfs.cpus.possible,
        uses_all_cpus: job.setup.best,
        stats: setup.stats.is_some(),
        times_waits: job.ledger.times_waits_on(host.node),
        read_ahead: setup.read_ahead,
        resolves_paths: setup.path_cache,
        write_behind: setup.write_behind,
        survive: job.takes_snapshots_on(host),
        timeout_s: setup.host_timeout_s,
        hard_limits: (0..limits::KINDS)
            .map(|kind| {
                limits::get(std::process::id().cast_signed(), kind).map_or(0, |limit| limit.hard)
            })
            .collect(),
        post_copy: setup.post_copy,
        user: None,
        hosting: None,
        whole: None,
        borrowed: Default::default(),
        detached: None,
        // A daemon sets its own.
        storage: Storage {
            directory: job.cache.clone(),
            ..Storage::default()
        },
    };
    (job.attend)(job, host)?;
    let mut runtime = match job.hosts.nodes {
        Nodes::Named { .. } if !host.is_near() => start::by_daemon(job, host, told)?,
        _ => start::on_this_machine(job, host, &told)?,
    };
    if !await_ready(host, &mut runtime) {
        anyhow::bail!("{}", runtime.give_up());
    }
    job.hosts.keep_log(runtime.log());
    if let Err(Reason::SharesNoPages(_)) = host.check_shares_pages() {
        job.ledger
            .record(setup.target, Fact::SharesNoPages { node: host.node });
    }
    if host
        .abilities()
        .is_some_and(|can| can.processor.interception == Interception::Patching)
    {
        job.ledger
            .record(setup.target, Fact::PatchesCpuid { node: host.node });
    }
    if let Some(line) = job.procfs.cpus.remark_on(host).filter(|_| !setup.best) {
        job.narrator.say(|| line);
    }
    Ok(())
}

/// Waits until the supervisor is ready. Returns `false` if it ends before, or takes too long.
fn await_ready(host: &Host, runtime: &mut Runtime) -> bool {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        host.await_start(LOOK_INTERVAL);
        if host.check().is_ok() {
            return true;
        }
        if host.is_lost() || Instant::now() > deadline || runtime.has_ended() {
            return false;
        }
    }
}
