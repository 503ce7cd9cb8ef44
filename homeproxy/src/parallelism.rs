//! `--jobs`: programs that choose a number of processes choose it for all nodes.
//!
//! No system call gets another answer, so programs that count cores for their threads see those of home. Instead each known
//! tool is told at its execve, by its own variable or option (`tools.rs`).

mod jobserver;
mod tools;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use node::api::daemon::Cores;
use node::api::job_setup::{JOBS_MAX, JOBS_VARIABLE, Setup};
use node::supervisor_process::children;
use sys::invocation::Invocation;
use sys::thread::lock;
use tempfile::TempDir;

use jobserver::Jobserver;
use tools::Offer;

/// Reason why a tool runs at home.
pub(crate) const DRIVES: &str = "it starts the programs of a parallel job";
pub(crate) use tools::{Role, Tool};

/// The state of `--jobs`.
pub(crate) struct Parallelism {
    /// The user's number.
    number: Option<u32>,
    spares_home: bool,
    /// For the files that tools are given.
    directory: Option<PathBuf>,
    /// The jobservers for processes, and for the threads of compilers.
    servers: Option<[Jobserver; 2]>,
    state: Mutex<State>,
}

struct State {
    cores: Cores,
    /// The processes that run a known tool, and its role.
    tools: HashMap<i32, Role>,
    /// A tool has been killed, perhaps with tokens in hand.
    has_lost_tokens: bool,
    /// Stands for the cache of a user who has none.
    temporary: Option<TempDir>,
}

impl Parallelism {
    /// Makes the jobservers, if the job has the option. mosexec has not become the command yet.
    pub(crate) fn start(setup: &Setup, cache: Option<&Path>) -> Option<Parallelism> {
        let jobs = setup.jobs?;
        // A confined job may not read the cache.
        let lasting = setup
            .confinement
            .as_ref()
            .map(|job| Path::new(&job.tmp))
            .or(cache);
        let temporary = lasting
            .is_none()
            .then(|| TempDir::with_prefix("homenode-").ok())
            .flatten();
        let directory = lasting.or(temporary.as_ref().map(TempDir::path));
        let serve = |ends| Jobserver::new(setup.target, ends).ok();
        Some(Parallelism {
            number: jobs.number,
            spares_home: setup.spares_home,
            directory: directory
                .and_then(|directory| node::cache::private_directory(directory.join("jobs"))),
            servers: jobs
                .pipes
                .and_then(|[processes, threads]| Some([serve(processes)?, serve(threads)?])),
            state: Mutex::new(State {
                cores: Cores::alone(),
                tools: HashMap::new(),
                has_lost_tokens: false,
                temporary,
            }),
        })
    }

    /// Returns the number of workers for a pool: one for each core.
    fn workers(&self, cores: &Cores) -> u32 {
        let spared = if self.spares_home && !cores.hosts.is_empty() {
            cores.home
        } else {
            0
        };
        self.number
            .unwrap_or(cores.total() - spared)
            .clamp(1, JOBS_MAX)
    }

    /// Returns the number of processes for a build, whose hosts get spare work.
    fn processes(&self, cores: &Cores) -> u32 {
        let spare = cores
            .hosts
            .values()
            .map(|cores| cluster::slots::spare_work(*cores));
        self.number
            .unwrap_or(spare.fold(self.workers(cores), u32::saturating_add))
            .clamp(1, JOBS_MAX)
    }

    /// Takes in the present `cores`, if they are known, and issues or withdraws tokens.
    pub(crate) fn update(&self, cores: Option<Cores>) {
        let state = &mut *lock(&self.state);
        if let Some(cores) = cores {
            state.cores = cores;
        }
        let Some([processes, threads]) = &self.servers else {
            return;
        };
        if std::mem::take(&mut state.has_lost_tokens) {
            let clients = state
                .tools
                .iter()
                .filter(|(_, role)| **role == Role::Client);
            // A client runs its first child without a token.
            let held =
                clients.map(|(pid, _)| children(pid.cast_unsigned()).len().saturating_sub(1));
            processes.recount(held.sum());
            threads.recount(0);
        }
        let number = self.processes(&state.cores);
        processes.resize(number as usize - 1);
        threads.resize(state.cores.fewest().clamp(1, number) as usize - 1);
    }

    /// Records that process `pid` has executed a program. Returns the tool that it is.
    pub(crate) fn executed(&self, pid: i32) -> Option<&'static Tool> {
        let executable = std::fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let name = sys::proc_text::read(format!("/proc/{pid}/comm")).ok()?;
        let tool = tools::find(name.trim_end(), &executable);
        let tools = &mut lock(&self.state).tools;
        match tool {
            Some(tool) => tools.insert(pid, tool.role),
            None => tools.remove(&pid),
        };
        tool
    }

    /// Tells `tool`, which process `pid` has just executed, how many processes to run.
    pub(crate) fn tell(&self, pid: i32, tool: &Tool, call: &mut Invocation) {
        self.update(None);
        // A mosexec within the job may have been given another number.
        let given = call
            .get(JOBS_VARIABLE)
            .and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        let inner = given.filter(|number| given != self.number && (1..=JOBS_MAX).contains(number));
        let servers = self.servers.as_ref().filter(|_| inner.is_none());
        let offer = Offer {
            number: inner.unwrap_or_else(|| match tool.role {
                Role::Counter => self.workers(&lock(&self.state).cores),
                _ => self.processes(&lock(&self.state).cores),
            }),
            jobservers: servers.and_then(|[processes, threads]| {
                Some([processes.option_for(pid)?, threads.option_for(pid)?])
            }),
            cwd: std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default(),
            directory: self.directory.as_deref(),
        };
        (tool.tell)(call, &offer);
    }

    /// Records the end of process `pid`, with `status` as of wait(2).
    pub(crate) fn ended(&self, pid: i32, status: i32) {
        let mut state = lock(&self.state);
        let role = state.tools.remove(&pid);
        state.has_lost_tokens |=
            libc::WIFSIGNALED(status) && matches!(role, Some(Role::Client | Role::Compiler));
    }

    /// Removes the job's files.
    pub(crate) fn finish(&self) {
        lock(&self.state).temporary = None;
    }
}
