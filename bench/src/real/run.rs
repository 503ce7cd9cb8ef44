//! One run of a job, and what is counted of it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bench::distcc;
use clap::ValueEnum;
use testbed::rack::{HOME, Rack};

use crate::Options;
use crate::ideal::{self, Ideal};
use crate::job::Job;

/// Time in which the load of the last run fades, and inputs get old enough to be cached.
const SETTLE: Duration = Duration::from_secs(2);
/// Exit status of timeout(1) when the time is up.
const TIMED_OUT: i32 = 124;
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
    /// Without Homenode, each compiler or worker on a free node's processor
    Ideal,
    /// Without Homenode, on the home node
    Alone,
    /// Under mosexec
    First,
    /// The same once more, with warm caches
    Again,
    /// With distcc, for C and C++, if it is installed
    Distcc,
    /// The same in pump mode, in which the hosts preprocess
    Pump,
}

impl Way {
    pub(crate) fn uses_mosexec(self) -> bool {
        matches!(self, Way::First | Way::Again)
    }

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// What a rack has used: CPU time in seconds, and megabytes through home's interface.
struct Usage {
    home: f64,
    home_daemon: f64,
    hosts: f64,
    sent: f64,
    received: f64,
}

impl Usage {
    fn of(rack: &Rack) -> Result<Usage> {
        let groups = rack.cpus.iter().flat_map(|cpu| &cpu.group);
        let mut seconds = groups.map(|group| anyhow::Ok(group.cpu_time()?.as_secs_f64()));
        let daemon = rack
            .home()
            .daemon_cpu_time()
            .context("home's daemon has ended")?;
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
    seconds: f64,
    usage: Usage,
    has_timed_out: bool,
    /// `None`: the job has failed.
    result: Option<String>,
    /// The file with the job's output and mosexec's report.
    log: PathBuf,
}

impl Run {
    /// Runs `job` from a clean state.
    pub(crate) fn of(job: &Job, rack: &Rack, way: Way, options: &Options) -> Result<Run> {
        let nodes = rack.cpus.len().to_string();
        let log = job.run_file(&format!("{nodes}-{}.txt", way.name()));
        let mut command = rack.command(
            HOME,
            &["timeout", "-k5", &options.timeout.to_string(), "bash"],
        );
        let function = match way {
            Way::Alone => "run",
            Way::Ideal => {
                ideal::offer(rack, &mut command)?;
                "ideal"
            }
            Way::First | Way::Again => {
                command
                    .env("OPTIONS", &options.options)
                    .env("TIMELINE", log.with_extension("json"));
                r#"run exec mosexec --report --timeline "$TIMELINE" $OPTIONS --"#
            }
            Way::Distcc => {
                command.env("DISTCC_HOSTS", distcc::serve(rack, "")?);
                "with_distcc"
            }
            Way::Pump => {
                command.env("DISTCC_HOSTS", distcc::serve(rack, ",cpp,lzo")?);
                "with_distcc distcc-pump"
            }
        };
        let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        job.arguments(&mut command, function)
            .env("NODES", nodes)
            .env("TMPDIR", rack.work());
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        job.call("clean")?;
        std::thread::sleep(SETTLE);
        let (before, began) = (Usage::of(rack)?, Instant::now());
        let status = command.status().context("start the job")?;
        Ok(Run {
            way,
            seconds: began.elapsed().as_secs_f64(),
            usage: Usage::of(rack)?.since(&before),
            has_timed_out: status.code() == Some(TIMED_OUT),
            result: job.call("result").ok().filter(|_| status.success()),
            log,
        })
    }

    pub(crate) fn as_ideal(&self) -> Result<Ideal> {
        let result = self.result.clone().with_context(|| {
            format!("the job fails without Homenode: see {}", self.log.display())
        })?;
        Ok(Ideal {
            seconds: self.seconds,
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
        let log = String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned();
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

/// Reads the home proxy's CPU time from a report.
fn proxy_seconds(report: &str) -> Option<f64> {
    let mut words = report.split_once("; home proxy ")?.1.split_whitespace();
    let number: f64 = words.next()?.parse().ok()?;
    Some(if words.next()? == "ms" {
        number / 1e3
    } else {
        number
    })
}
