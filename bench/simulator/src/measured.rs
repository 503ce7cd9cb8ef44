//! Runs of real software, as `homenode-bench-real --figures` records them: the input of predictions, and their check.

use serde::{Deserialize, Serialize};

use cluster::link::{Link, Traffic};

/// The machines of a run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Machines {
    /// Equal nodes of one core.
    Rack {
        /// Their number.
        nodes: u8,
        /// The part of a real core that each has.
        share: f64,
        /// The link from home to each other one.
        link: Link,
    },
    /// A laptop and a server of one core each, with this link between them.
    Server(Link),
    /// The same, but they claim many cores and share the real ones. Elapsed times say nothing.
    Wide(Link),
}

/// A thread that serves a whole job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Serial {
    /// Its machine, program and name.
    pub name: String,
    /// Its CPU seconds.
    pub cpu: f64,
    /// Of a tracer, the seconds in which it has waited for a tracee.
    pub waited: f64,
}

impl Serial {
    /// Seconds in which it could serve nobody else.
    pub fn busy(&self) -> f64 {
        self.cpu + self.waited
    }
}

/// What bounds a run on [`Machines::Wide`], however many cores there are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Width {
    /// The busiest thread of each name.
    pub threads: Vec<Serial>,
    /// CPU seconds of the whole home proxy.
    pub proxy_cpu: f64,
    /// CPU seconds of the whole runtime.
    pub runtime_cpu: f64,
    /// The critical path: the seconds that the run would take if each runnable thread had a core.
    pub span: f64,
    /// The same without Homenode, with a worker for each core of the laptop.
    pub native_span: f64,
}

impl Width {
    /// The seconds of the busiest thread.
    pub fn busiest(&self) -> f64 {
        self.threads.iter().map(Serial::busy).fold(0.0, f64::max)
    }
}

/// The processes of a build whose compilers do not wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Compilers {
    /// Number of compilers.
    pub count: usize,
    /// Their CPU seconds in all, with those of the hosts' runtimes.
    pub cpu: f64,
    /// CPU seconds of the build's other programs.
    pub helpers_cpu: f64,
}

/// One run under mosexec that gave the right result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// Name of the job.
    pub job: String,
    /// Name of the benchmark's way to run it.
    pub way: String,
    /// Where it ran.
    pub machines: Machines,
    /// Elapsed time.
    pub seconds: f64,
    /// Elapsed time without Homenode: with placement at no cost, or on the server by ssh. Of a wide run, the native CPU time.
    pub ideal_seconds: f64,
    /// CPU seconds of everything at home.
    pub home_cpu: f64,
    /// CPU seconds of everything on the hosts.
    pub hosts_cpu: f64,
    /// The guests' round trips, and all bytes through home's interface.
    pub traffic: Traffic,
    /// Most bytes of memory that were in use on the server.
    pub server_memory: Option<u64>,
    /// `None`: the machines are not wide.
    pub width: Option<Width>,
    /// `None`: the job is no such build.
    pub compilers: Option<Compilers>,
}

impl Measured {
    /// Whether the hosts had seen the job before. On a server, one process has computed at a time.
    pub fn is_repeated(&self) -> bool {
        self.way == "again"
    }

    /// Finds the run of the same job on the same machines in that `way`.
    pub fn beside<'a>(&self, way: &str, runs: &'a [Measured]) -> Option<&'a Measured> {
        runs.iter()
            .find(|run| run.job == self.job && run.machines == self.machines && run.way == way)
    }
}
