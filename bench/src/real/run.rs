//! One run of a job, and what is counted of it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster::link::Traffic;
use simulator::measured::{Measured, Serial, Width};
use testbed::rack::Rack;
use testbed::server;

use crate::Options;
use crate::ideal::Ideal;
use crate::job::Job;
use crate::reported::{compilers, proxy_seconds, round_trips};
use crate::set_up::SetUp;
use crate::{account, serial};

/// Time in which the load of the last run fades, and inputs get old enough to be cached.
const SETTLE: Duration = Duration::from_secs(2);
/// Interval at which the server's memory is sampled. A sample walks all page tables there.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Exit status of timeout(1) when the time is up.
const TIMED_OUT: i32 = 124;
/// The busiest threads that are shown.
const THREADS_SHOWN: usize = 10;
/// The lines of `mosexec --report` that are shown.
const REPORTED: [&str; 5] = [
    "waited for home",
    "  by call",
    "carried",
    "remote starts",
    "moves",
];

/// A way to run a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Way {
    /// Without Homenode, each compiler or worker on a free node's processor; with --server, the whole job there by ssh; with
    /// --width, on the laptop with a worker for each core that it claims
    Ideal,
    /// Without Homenode, on the home node
    Alone,
    /// With --census: copied to the server by rsync, run by ssh, and copied back
    Rsync,
    /// Under mosexec
    First,
    /// The same once more, with warm caches
    Again,
    /// With --server: once more, with like processors
    Like,
    /// With --server: once more, on the cores of both machines, to check the simulator's prediction
    Wide,
    /// With distcc, for C and C++, if it is installed
    Distcc,
    /// The same in pump mode, in which the hosts preprocess
    Pump,
}

impl Way {
    pub(crate) fn uses_mosexec(self) -> bool {
        matches!(self, Way::First | Way::Again | Way::Like | Way::Wide)
    }

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// What a rack has used: CPU time in seconds, and megabytes through home's interface.
pub(crate) struct Usage {
    pub(crate) home: f64,
    /// Zero without a cluster: the daemon of `--ssh` counts among the programs, as ssh does.
    home_daemon: f64,
    hosts: f64,
    pub(crate) sent: f64,
    pub(crate) received: f64,
}

impl Usage {
    fn of(rack: &Rack) -> Result<Usage> {
        let groups = rack.cpus.iter().flat_map(|cpu| &cpu.group);
        let mut seconds = groups.map(|group| anyhow::Ok(group.cpu_time()?.as_secs_f64()));
        let daemon = rack.home().daemon_cpu_time().unwrap_or_default();
        let [sent, received] = rack.carried()?.map(|bytes| bytes as f64 / 1e6);
        Ok(Usage {
            home: seconds.next().context("home has no cgroup")??,
            home_daemon: daemon.as_secs_f64(),
            hosts: seconds.sum::<Result<_>>()?,
            sent,
            received,
        })
    }

    fn since(self, earlier: &Usage) -> Usage {
        Usage {
            home: self.home - earlier.home,
            home_daemon: self.home_daemon - earlier.home_daemon,
            hosts: self.hosts - earlier.hosts,
            sent: self.sent - earlier.sent,
            received: self.received - earlier.received,
        }
    }
}

/// One run.
pub(crate) struct Run {
    way: Way,
    pub(crate) seconds: f64,
    pub(crate) usage: Usage,
    has_timed_out: bool,
    /// `None`: the job has failed.
    result: Option<String>,
    /// The file with the job's output and mosexec's report.
    log: PathBuf,
    /// The file of `mosexec --stats`.
    stats: Option<PathBuf>,
    /// Most bytes that were in use on the server.
    server_memory: Option<u64>,
    width: Option<Width>,
    /// Where the time of each core has gone.
    account: String,
}

impl Run {
    /// Runs `job` from a clean state.
    pub(crate) fn of(
        job: &Job,
        set_up: SetUp,
        rack: &Rack,
        way: Way,
        options: &Options,
    ) -> Result<Run> {
        let (machines, user) = match set_up.is_server() {
            true => (server::NAME.to_owned(), server::USER),
            false => (rack.cpus.len().to_string(), 0),
        };
        let log = job.run_file(&format!("{machines}-{}.txt", way.name()));
        let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        // What distcc can build is what the simulator can: compilers that do not wait for each other.
        let is_simulated =
            options.figures.is_some() && !set_up.is_server() && job.defines("with_distcc");
        let stats = is_simulated.then(|| log.with_extension("stats"));
        let mut command = set_up.command(rack, job, way, options)?;
        command
            .env("TMPDIR", rack.work())
            .env("TIMELINE", log.with_extension("json"))
            .envs(stats.iter().map(|file| ("STATS", file)))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        job.call(&format!("clean; give_to {user}"))?;
        std::thread::sleep(SETTLE);
        let (mut server_memory, mut width) = (None, None);
        let mut measure = || {
            let (before, began) = (Usage::of(rack)?, Instant::now());
            let status = match set_up {
                SetUp::Width(_) => {
                    let (status, watched) = serial::watch(rack, || command.status());
                    width = Some(watched);
                    status
                }
                SetUp::Server(_) | SetUp::Census(_) => {
                    let (status, peak) = with_peak_memory(rack, || command.status());
                    server_memory = peak;
                    status
                }
                _ => command.status(),
            };
            anyhow::Ok((
                status.context("start the job")?,
                began.elapsed(),
                Usage::of(rack)?.since(&before),
            ))
        };
        let recording = |way: Way| job.run_file(&format!("{}.perf", way.name()));
        let ((status, elapsed, usage), account) = match options.account {
            true => (
                account::record(&recording(way), measure)??,
                account::show(&recording(way), &recording(Way::Alone))?,
            ),
            false => (measure()?, String::new()),
        };
        Ok(Run {
            way,
            seconds: elapsed.as_secs_f64(),
            usage,
            account,
            has_timed_out: status.code() == Some(TIMED_OUT),
            result: job.call("result").ok().filter(|_| status.success()),
            server_memory,
            width,
            log,
            stats,
        })
    }

    /// The figures of a run under mosexec, for the simulator.
    pub(crate) fn measured(&self, job: &str, set_up: SetUp, ideal: &Ideal) -> Result<Measured> {
        let output = self.output();
        let round_trips = round_trips(&output).with_context(|| {
            format!(
                "find mosexec's report in {}: the job must not redirect its standard error",
                self.log.display()
            )
        })?;
        let serving = proxy_seconds(&output).unwrap_or_default() + self.usage.home_daemon;
        let compilers = |stats| compilers(stats, self.usage.home - serving, self.usage.hosts);
        Ok(Measured {
            job: job.to_owned(),
            way: self.way.name(),
            machines: set_up.machines(),
            seconds: self.seconds,
            ideal_seconds: ideal.seconds,
            home_cpu: self.usage.home,
            hosts_cpu: self.usage.hosts,
            traffic: Traffic {
                round_trips,
                outbound: (self.usage.sent * 1e6).round(),
                inbound: (self.usage.received * 1e6).round(),
            },
            server_memory: self.server_memory,
            width: self.width.clone().map(|width| Width {
                native_span: ideal.span.unwrap_or_default(),
                ..width
            }),
            compilers: self.stats.as_deref().map(compilers).transpose()?,
        })
    }

    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub(crate) fn as_ideal(&self) -> Result<Ideal> {
        let result = self.result.clone().with_context(|| {
            format!("the job fails without Homenode: see {}", self.log.display())
        })?;
        Ok(Ideal {
            seconds: self
                .width
                .as_ref()
                .map_or(self.seconds, |_| self.usage.home),
            span: self.width.as_ref().map(|width| width.span),
            result,
        })
    }

    pub(crate) fn is_right(&self, ideal: &Ideal) -> bool {
        self.result.as_ref() == Some(&ideal.result)
    }

    /// The figures as text.
    pub(crate) fn lines(&self, job: &str, ideal: &Ideal) -> String {
        let verdict = match &self.result {
            _ if self.is_right(ideal) => "",
            Some(_) => " WRONG RESULT",
            None if self.has_timed_out => " TIMED OUT",
            None => " FAILED",
        };
        let log = self.output();
        let Usage {
            home,
            home_daemon,
            hosts,
            sent,
            received,
        } = self.usage;
        let proxy = proxy_seconds(&log).unwrap_or_default();
        let (way, seconds, programs) = (self.way.name(), self.seconds, home - proxy - home_daemon);
        let mut text = format!(
            "  {job:<8} {way:<6} {:5.2} ({seconds:.0} s){verdict}; CPU seconds at home: programs {programs:.1}, proxy {proxy:.1}, \
             daemon {home_daemon:.1}; on hosts {hosts:.1}; MB from home {sent:.0}, to home {received:.0}\n",
            seconds / ideal.seconds
        );
        self.account
            .lines()
            .for_each(|line| text += &format!("{:11}{line}\n", ""));
        if let Some(bytes) = self.server_memory {
            text += &format!("{:11}server's memory  {:.0} MB\n", "", bytes as f64 / 1e6);
        }
        if let Some(width) = &self.width {
            let Width {
                span, runtime_cpu, ..
            } = width;
            text += &format!(
                "{:11}critical path    {span:.1} s; runtime's CPU time {runtime_cpu:.1} s\n",
                ""
            );
            for Serial { name, cpu, waited } in width.threads.iter().take(THREADS_SHOWN) {
                text += &format!(
                    "{:11}{cpu:5.2} s of CPU, {waited:5.2} s of waits  {name}\n",
                    ""
                );
            }
        }
        for line in log
            .lines()
            .filter_map(|line| line.strip_prefix("mosexec: "))
        {
            if REPORTED.iter().any(|label| line.starts_with(label)) {
                text += &format!("{:11}{line}\n", "");
            }
        }
        text
    }
}

/// Runs `work`, and returns the most memory that the server has used meanwhile; `None`: it has ended before the first sample.
fn with_peak_memory<T>(rack: &Rack, work: impl FnOnce() -> T) -> (T, Option<u64>) {
    std::thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let sample = move || {
            let is_running = ended.recv_timeout(SAMPLE_EVERY) == Err(RecvTimeoutError::Timeout);
            is_running.then(|| server::memory(rack))
        };
        let sampler = scope.spawn(|| std::iter::from_fn(sample).max());
        let done = work();
        drop(running);
        (done, sampler.join().unwrap_or_default())
    })
}
