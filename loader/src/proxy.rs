//! Starting the home proxy of this command.

use std::fs::File;
use std::io::Read;
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use nix::sys::signal::{SigSet, Signal};
use node::api::daemon::{Client, JOB_DAEMON};
use node::api::job::{HOME_NODE, Sharers};
use node::api::job_daemon::Held;
use node::api::job_setup::{Channel, Checkpoints, Cluster, DESCRIPTOR, Setup, Tasks, UNABLE};
use node::resources::baseline::Features;
use sys::limits::{self, Raised};
use sys::{orphan, process};

use crate::args::{Args, Place};
use crate::{confinement, guard, job_daemon, jobs};

const PROXY: &str = "homenode-homeproxy";
const RUNTIME: &str = "homenode-runtime";
/// Descriptor numbers that starting needs.
const DESCRIPTORS: u64 = 64;

/// Starts the proxy and waits until it traces us. From then on we may become
/// the command. Returns the features of processors that programs are to do without.
/// `keeps_ids`: see [`Setup::keeps_ids`]. `held`: the job's own cluster, if it has been joined already.
pub(crate) fn start(args: &Args, keeps_ids: bool, held: Option<Held>) -> anyhow::Result<Features> {
    if is_within_job()? {
        // The command joins that job.
        ensure!(
            args.restart.is_none() && args.checkpoint.is_none() && !args.confine,
            "mosexec --confine, --restart and --checkpoint work only outside of a job of mosexec: start them there"
        );
        if args.is_profiled() {
            sys::say!(
                "mosexec: no report and no timeline of a command within another job: ask the outer mosexec for them"
            );
        }
        if let Some(number) = args.jobs {
            jobs::join(number, args.tasks);
        }
        return Ok(args.withheld(None));
    }
    // Of the soft limit as much as we need, until we become the command.
    let _descriptors = Raised::to(0, limits::RLIMIT_NOFILE, DESCRIPTORS)
        .context("raise the limit of open files")?;
    let programs = programs()?;
    if args.confine {
        confine::domain::check()?;
    }
    let began = std::time::Instant::now();
    let held = held.map_or_else(|| job_daemon::join(args), |held| Ok(Some(held)))?;
    let Place {
        node,
        cluster,
        withheld,
        exceeds_home,
        host_timeout_s,
        survive,
        spares_home,
    } = args.place(held.as_ref().map(|held| held.name.clone()))?;
    if args.seeks_nodes() && held.is_none() {
        warn_if_alone(args, cluster.as_ref());
    }
    let is_sent_away = cluster.is_some() && node != HOME_NODE && !args.best();
    if std::process::id() == 1 && is_sent_away && !args.is_quiet() {
        sys::say!("mosexec: {}", node::lacks::PROCESS_ONE);
    }
    let log = std::env::var("HOMENODE_LOG")
        .ok()
        .filter(|filter| !filter.is_empty());
    let stats = args.stats.as_ref().map(|path| absolute(path)).transpose()?;
    let timeline = args.timeline.as_deref().map(timeline_file).transpose()?;
    let confined = args
        .confine
        .then(|| confinement::begin(args, &programs.join(PROXY), stats.as_deref()));
    let (confinement, _broker) = confined.transpose()?.unzip();
    let checkpoint = args.checkpoint.as_deref().map(in_words).transpose()?;
    let mut setup = Setup {
        target: std::process::id() as i32,
        node: args.jobs.map_or(node, |_| HOME_NODE),
        nodes: args.nodes(),
        memory_per_node: args.memory_per_node,
        audience: args.audience(),
        quiet: args.is_quiet(),
        waited_us: began.elapsed().as_micros() as u64,
        cluster,
        best: args.best(),
        spares_home,
        first_reason: None,
        jobs: args.jobs.map(jobs::begin),
        tasks: args.tasks.then(|| Tasks {
            linger: args.linger(),
        }),
        kept: args.kept(),
        allowed: args.allowed(),
        shuffle_ms: args.shuffle,
        seed: args.seed(),
        move_at: args.move_at.clone(),
        log,
        verbose: args.verbose > 0,
        figures: args.verbose > 1,
        stats: stats.map(|path| path.to_string_lossy().into_owned()),
        report: args.report,
        timeline: timeline.as_ref().map(File::as_raw_fd),
        read_ahead: !args.no_read_ahead,
        path_cache: args.path_cache,
        write_behind: !args.no_write_behind && !args.no_read_ahead,
        survive,
        sharers: match args.together {
            true => Some(Sharers::Together),
            false => args.apart.then_some(Sharers::Apart),
        },
        post_copy: !args.no_post_copy,
        pre_copy: args.pre_copy,
        later_min: args.later_min,
        restart: args.restart.as_deref().map(in_words).transpose()?,
        keeps_ids,
        processor: args.level(withheld),
        exceeds_home,
        host_timeout_s,
        checkpoint: checkpoint.map(|file| Checkpoints {
            file,
            every_s: args.checkpoint_every,
            signal: args.checkpoint_on.map(|signal| signal as i32),
        }),
        command: args.shown_command(),
        programs: programs.to_string_lossy().into_owned(),
        confinement,
    };
    let (ours, theirs) = UnixStream::pair().context("make a socket to the home proxy")?;
    let proxy = launch(&programs, theirs, &setup)?;
    process::allow_tracer(proxy);
    let listener = setup
        .confinement
        .as_ref()
        .map(confine::domain::enter_inner)
        .transpose()?;
    if let Some((confinement, listener)) = setup.confinement.as_mut().zip(listener.as_ref()) {
        confinement.listener = listener.as_raw_fd();
    }
    let mut channel = Channel { stream: ours };
    channel
        .send(&setup)
        .context("send the job's setup to the home proxy")?;
    let mut answer = String::new();
    channel
        .stream
        .read_to_string(&mut answer)
        .context("read the reply of the home proxy")?;
    // The proxy lives on; our end of the socket does not.
    let _ = channel.stream.shutdown(Shutdown::Both);
    match answer.trim() {
        "ready" => Ok(withheld),
        "" => bail!(
            "the home proxy ({}) did not start, or ended at once",
            programs.join(PROXY).display()
        ),
        why => match why.strip_prefix(UNABLE) {
            // The command needs nothing of it there.
            Some(why) if args.home && !args.confine => {
                if args.verbose > 0 || args.stats.is_some() || args.is_profiled() {
                    sys::say!("mosexec: runs without Homenode: {why}");
                }
                Ok(withheld)
            }
            unable => bail!("{}", unable.unwrap_or(why)),
        },
    }
}

/// Whether this process belongs to a running job. Any other tracer is an error.
fn is_within_job() -> anyhow::Result<bool> {
    if process::is_guest() || whole::is_within() {
        return Ok(true);
    }
    match tracer()? {
        Some((pid, name)) if !PROXY.starts_with(&name) => bail!(
            "process {pid} ({name}) traces mosexec, and only one can trace a process: start it under \
             mosexec instead (mosexec ... {name} ... COMMAND)"
        ),
        proxy => Ok(proxy.is_some()),
    }
}

/// Whether this process belongs to a job that has a home proxy.
pub(crate) fn is_within_ordinary_job() -> bool {
    is_within_job().unwrap_or(false)
}

fn warn_if_alone(args: &Args, cluster: Option<&Cluster>) {
    let cores = || Client::connect()?.cores(args.allowed(), args.confine);
    let remedy = match cluster {
        Some(cluster) if !cluster.others.is_empty() => match cores() {
            Ok(cores) if cores.hosts.is_empty() => "see `mosctl doctor`",
            _ => return,
        },
        _ if node::api::slurm::job().is_some() => "add --slurm for the nodes of this Slurm job",
        _ => "name your server with `mosctl setup HOST`, or make a cluster with `mosctl init`",
    };
    sys::say!("mosexec: no other node can be used, so the command runs here: {remedy}");
}

/// Whether this process belongs to a job, or has another tracer.
pub(crate) fn is_traced() -> bool {
    process::is_guest() || tracer().is_ok_and(|tracer| tracer.is_some())
}

/// Forks the guard and the guard the proxy, so that neither is a child of the
/// command. Returns the proxy's pid.
fn launch(programs: &Path, theirs: UnixStream, setup: &Setup) -> anyhow::Result<i32> {
    let (mut read, write) = std::io::pipe().context("make a pipe")?;
    let target = setup.target;
    let guard = move || {
        // A batch system sends its warning to every process of a job. Blocking a signal cannot fail.
        let trigger = setup.checkpoint.as_ref().and_then(|of| of.signal);
        let _ = SigSet::from_iter(trigger.and_then(|of| Signal::try_from(of).ok())).thread_block();
        let code = guard::guard(target, write, || become_proxy(programs, &theirs, setup));
        if setup.jobs.is_some() || setup.restart.is_some() {
            node::token_pipes::remove_unused();
        }
        code
    };
    orphan::fork(guard).context("fork the home proxy")?;
    let mut pid = [0; 4];
    read.read_exact(&mut pid).context("start the home proxy")?;
    Ok(i32::from_ne_bytes(pid))
}

/// Runs in the forked process. Returns only if it fails.
fn become_proxy(programs: &Path, theirs: &UnixStream, setup: &Setup) -> i32 {
    let keep_stderr = setup.log.is_some() || setup.stats.as_deref() == Some("-");
    let prepared =
        process::detach(keep_stderr).and_then(|()| process::place(theirs.as_fd(), DESCRIPTOR));
    if prepared.is_err() {
        return 1;
    }
    process::close_from(DESCRIPTOR as u32 + 1);
    if let Some(name) = setup
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.daemon.clone())
    {
        sys::exec::set_variables(&[(JOB_DAEMON, name)]);
    }
    if let Some(cache) = setup
        .confinement
        .as_ref()
        .and_then(|job| job.cache.as_ref())
    {
        // For snapshots: the job's own directory may be in memory.
        sys::exec::set_variables(&[("TMPDIR", cache)]);
    }
    let program = programs.join(PROXY);
    let Ok(program) = std::ffi::CString::new(program.into_os_string().into_encoded_bytes()) else {
        return 1;
    };
    let _ = sys::exec::replace(&[program]);
    1
}

/// Directory of our programs: where this one is.
pub(crate) fn programs() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("find our own program")?;
    let programs = own.parent().context("our own program has no directory")?;
    for name in [PROXY, RUNTIME] {
        let program = programs.join(name);
        if !sys::exec::is_permitted(&program) {
            bail!(
                "{} is missing or may not be executed: it belongs beside mosexec",
                program.display()
            );
        }
    }
    Ok(programs.to_owned())
}

/// The process that traces this one, with its name as the kernel shows it.
fn tracer() -> anyhow::Result<Option<(i32, String)>> {
    let status = sys::proc_text::read("/proc/self/status").context("read /proc/self/status")?;
    let pid = sys::proc_text::status_field(&status, "TracerPid:")
        .and_then(|pid| pid.parse().ok())
        .unwrap_or(0);
    if pid == 0 {
        return Ok(None);
    }
    let name = sys::proc_text::read(format!("/proc/{pid}/comm")).unwrap_or_default();
    Ok(Some((pid, name.trim_end().to_owned())))
}

/// The whole path of a checkpoint.
fn in_words(path: &Path) -> anyhow::Result<String> {
    let whole =
        std::path::absolute(path).with_context(|| format!("checkpoint {}", path.display()))?;
    let text = whole.to_str();
    let text = text.with_context(|| format!("the name {} is not UTF-8", whole.display()))?;
    Ok(text.to_owned())
}

/// Creates the file for the timeline. The home proxy takes the descriptor, so that names such as `/dev/fd/63` work.
fn timeline_file(path: &Path) -> anyhow::Result<File> {
    let file = match path.as_os_str() == "-" {
        true => std::io::stderr()
            .as_fd()
            .try_clone_to_owned()
            .map(File::from),
        false => File::create(path),
    };
    // Without the errno as a cause: some would let the command run without Homenode.
    file.map_err(|error| {
        anyhow!(
            "the timeline cannot be written to {}: {error}",
            path.display()
        )
    })
}

/// `-` stays; other paths are made independent of the working directory.
fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    if path.as_os_str() == "-" {
        return Ok(path.to_owned());
    }
    std::path::absolute(path).with_context(|| format!("statistics file {}", path.display()))
}
