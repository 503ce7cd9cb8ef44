//! mosexec for a detached job: its start, and the process that gives it a new deputy after an outage.

pub(crate) mod collect;
mod collected;
mod input;

use std::io::{BufRead, BufReader, Read};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use node::api::job::shown;
use node::api::job_daemon::Held;
use protocol::Secret;
use protocol::messages::supervisor_setup::{Borrowed, Detached, RuntimeSetup};
use protocol::transport::key_bytes::{random_bytes, to_hex};

use super::inherit::Inheritance;
use super::{Options, Wanted, hosts, report};
use crate::shared::detached::{CUT_SHORT, DetachedJob, Record};
use crate::shared::job::{Channel, Source, Spec, Work};
use crate::shared::requests::{Outcome, Reply, Request, Started};
use crate::shared::setup::Way;
use crate::shared::untold::say;
use crate::shared::{local, runtimes};
use collect::{attach, forget};

/// How long a container without a process waits for the next step of `--attach`.
const LINGER: Duration = Duration::from_secs(2);
/// The pauses between two logins after an outage, and the time after which they end. Firewalls count connections.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(5);
const RECONNECTS_FOR: Duration = Duration::from_hours(7 * 24);
const COMMAND_CHARACTERS_MAX: usize = 200;
/// Most bytes that a runtime may log before its address.
const LOG_BYTES_MAX: u64 = 64 << 10;

/// A runtime that waits for its first deputy.
struct Waiting {
    /// It ends with this login, unless a deputy has come.
    _login: Option<Held>,
    child: Option<Child>,
}

/// Returns the `options` with which the deputy of a `job` is found or started.
fn options_for(job: &DetachedJob, options: &Options) -> anyhow::Result<Options> {
    Ok(Options {
        wanted: match job.is_embedded {
            true => Wanted::Embedded(job.host.parse()?),
            false => Wanted::Ssh(vec![job.host.clone()]),
        },
        via: None,
        borrowed: Borrowed {
            network: job.has_host_network,
            ..Borrowed::default()
        },
        detached: Some(job.clone()),
        or_home: false,
        ..options.clone()
    })
}

/// Chooses the host, and has the runtime of the job with this `name` started there.
fn start_runtime(options: &Options, name: &str) -> anyhow::Result<(DetachedJob, Waiting)> {
    let usual = node::ssh_hosts::listed()?;
    let hosts = match &options.wanted {
        Wanted::Embedded(_) => &[][..],
        Wanted::Ssh(hosts) => hosts,
        Wanted::Named(host) if usual.contains(host) => std::slice::from_ref(host),
        Wanted::Usual if !usual.is_empty() => &usual,
        _ => bail!("--detach needs an ssh host: name one by `mosctl setup HOST` or --ssh HOST"),
    };
    let (host, way, login) = match options.wanted {
        Wanted::Embedded(node) => (node.to_string(), Way::Embedded, None),
        _ => {
            let (held, status) = hosts::log_in(options, hosts)?;
            let host = status.idlest_first().into_iter().next();
            let host = host
                .or_else(|| hosts.first().cloned())
                .context("there is no host")?;
            (host, Way::Ssh(held.name.clone()), Some(held))
        }
    };
    let secret = Secret::random()?;
    let mut runtime = Detached {
        id: to_hex(&random_bytes()?)[..24].to_owned(),
        secret: secret.to_hex(),
        is_queued: options.via.is_some(),
        address: None,
    };
    let setup = RuntimeSetup {
        borrowed: options.borrowed.clone(),
        detached: Some(runtime.clone()),
        ..runtimes::setup((Ipv4Addr::LOCALHOST, 0).into(), &secret)
    };
    let of_host = |error| anyhow!("--whole on {host}: {error:#}");
    let started =
        runtimes::start((&way, &host), &options.programs, setup, false).map_err(of_host)?;
    let mut last = "its runtime has ended: see `mosctl doctor`".to_owned();
    let lines = BufReader::new(started.log.take(LOG_BYTES_MAX)).lines();
    runtime.address = lines.map_while(Result::ok).find_map(|line| {
        last = shown(line.trim());
        serde_json::from_str(&line).ok()
    });
    ensure!(runtime.address.is_some(), of_host(anyhow!(last)));
    let words = Vec::from_iter(options.command.iter().map(|word| word.to_string_lossy()));
    let job = DetachedJob {
        name: name.to_owned(),
        host,
        is_embedded: way == Way::Embedded,
        has_host_network: options.borrowed.network,
        runtime,
        command: words
            .join(" ")
            .chars()
            .take(COMMAND_CHARACTERS_MAX)
            .collect(),
        began_s: SystemTime::UNIX_EPOCH.elapsed()?.as_secs(),
    };
    Ok((
        job,
        Waiting {
            _login: login,
            child: started.child,
        },
    ))
}

/// Gives a `deputy` a job with this `spec`, whose streams lead to `files`. Returns the job's start, and its outcome or
/// why it has none. `None`: the deputy or its host is lost.
fn run(
    deputy: &UnixStream,
    spec: Spec,
    files: Vec<OwnedFd>,
    mut hear: impl FnMut(&Reply),
) -> Option<(Started, Result<Outcome, String>)> {
    let (_console, of_deputy) = UnixStream::pair().ok()?;
    let request = Request::Run {
        spec: Box::new(spec),
        linger: Some(LINGER),
        jobs_max: u32::MAX,
    };
    let streams = Vec::from_iter(
        [of_deputy.as_fd()]
            .into_iter()
            .chain(files.iter().map(AsFd::as_fd)),
    );
    local::send(deputy, &request, &streams).ok()?;
    drop((of_deputy, files));
    let mut started = None;
    loop {
        match local::receive(deputy).ok()?.0 {
            Reply::Started(first) => started = Some(first),
            Reply::Ended(outcome) => return Some((started?, Ok(*outcome))),
            Reply::Failed(why) => return Some((started?, Err(why))),
            Reply::Lost(_) => return None,
            news => hear(&news),
        }
    }
}

/// Starts the command as the detached job with this `name`. Returns 0 when it runs, or else ends as it has.
///
/// # Errors
/// Why the command has not been started, and what to do.
pub fn detach(options: &Options, name: &str) -> anyhow::Result<i32> {
    let inheritance = Inheritance::take(options, None)?;
    let record = Record::reserve(name)?;
    let (mut spec, inputs) = input::prepare(&inheritance).inspect_err(|_| record.remove())?;
    let has_open_input =
        (spec.files.iter()).any(|file| file.source == Source::Stream(Channel::Input));
    (spec.work, spec.terminal) = (Work::Detach, None);
    let (job, waiting) = start_runtime(options, name).inspect_err(|_| record.remove())?;
    let own = options_for(&job, options)?;
    record.unlock();
    // The login may be interrupted, and then no record must stay.
    let connected = hosts::connect(&own, &spec).and_then(|deputy| {
        record.set_expendable(true);
        record.write(&job).map(|()| deputy)
    });
    let (deputy, _) = connected.inspect_err(|_| {
        record.remove();
        // It has ended, or does at this signal.
        let pid = waiting.child.as_ref().map(|child| child.id().cast_signed());
        let _ = pid.map(|pid| sys::signal_sets::kill(pid, libc::SIGTERM));
    })?;
    let host = &job.host;
    let (started, outcome) = run(&deputy, spec, inputs, |_| ()).with_context(|| {
        format!("{host} was lost at the job's start: `mosexec --whole --attach {name}` shows what has become of it")
    })?;
    record.set_expendable(false);
    match outcome.map(|outcome| outcome.exit.status) {
        Ok(0) => report::start(options, &started),
        Ok(_) => return attach(options, name, false),
        Err(why) => {
            forget(&own, &record);
            record.remove();
            bail!("--whole on {host}: {why}")
        }
    }
    if started.ends_at_logout
        && !options
            .via
            .as_ref()
            .is_some_and(|via| via.contains("systemd-run"))
    {
        say(&[format!(
            "systemd on {host} kills this job when the connection ends (KillUserProcesses): run `loginctl enable-linger` \
             there, and start the job again with --via 'systemd-run --user --scope'"
        )]);
    }
    if has_open_input && !options.is_quiet {
        say(&[format!(
            "the input of {name} has not ended: the job gets the rest only while this machine stays connected"
        )]);
    }
    if !options.is_quiet {
        say(&[format!(
            "{name} runs on {host}: `mosexec --whole --attach {name}` shows its output, and --cancel in place of --attach ends it"
        )]);
    }
    Ok(0)
}

/// Connects to the job's deputy, or starts one.
fn connect(options: &Options) -> anyhow::Result<UnixStream> {
    let attempt = || Ok(hosts::connect(options, &Spec::of(options.work))?.0);
    attempt().or_else(
        |error: anyhow::Error| match error.to_string().contains(CUT_SHORT) {
            true => attempt(),
            false => Err(error),
        },
    )
}

/// Connects to the job's deputy, and tries again for as long as there is a `record`.
fn connect_again(options: &Options, record: &Record) -> anyhow::Result<UnixStream> {
    // A host that has refused the user is not asked at each attempt.
    let options = Options {
        or_home: true,
        ..options.clone()
    };
    let (since, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        std::thread::sleep(pause);
        record
            .job()
            .context("another mosexec has collected the job")?;
        match connect(&options) {
            Err(_) if since.elapsed() < RECONNECTS_FOR => pause = PAUSE_MAX.min(2 * pause),
            connected => return connected,
        }
    }
}

/// Gives the job with this `name` a new deputy, unless another process does. Homenode has its `programs` there.
///
/// # Errors
/// The job is gone, or out of reach.
pub fn reconnect(name: &str, programs: PathBuf) -> anyhow::Result<()> {
    // It only names this process for tools.
    let _ = nix::sys::prctl::set_name(c"homenode-redial");
    let record = Record::open(name)?;
    let options = Options {
        programs,
        ..Options::of(Work::Forget, Vec::new())
    };
    connect_again(&options_for(&record.job()?, &options)?, &record).map(drop)
}
