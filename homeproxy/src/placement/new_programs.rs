//! Chooses the node of each program that is executed at home under `--best`.
//!
//! A thread asks the node daemon, and waits for the host if that has yet to start. Only the new program waits with it: the
//! tracer puts its stop aside, and handles it when the answer has come, as if the kernel had reported it late.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use cluster::program::Program;
use node::api::daemon::StartContext;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::ask_daemon::{ANSWER_TIMEOUT, Stays, ask, context, program};
use super::peers::Peers;
use super::prefetch;
use crate::hosts::Host;
use crate::job::Job;
use crate::launch;
use crate::process::inbox::Order;

/// Longest wait for the start of a host. A WAN needs much of it, and so does a busy home that starts many.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for the daemon, which shares home's cores with the job. Giving up sooner would crowd them further.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// Executables that are remembered for each host, and tiny programs.
const EXECUTABLES_MAX: usize = 1024;
/// Time after which the daemon is asked again about a tiny program, and learns from one more run.
const TINY_FOR: Duration = Duration::from_secs(1);
/// Reason why a program runs at home without a question.
pub(crate) const TINY: &str = "it ends sooner than it could start on another node";

/// The programs of a job, as far as their placement needs them.
#[derive(Default)]
pub(crate) struct NewPrograms {
    /// Processes for whose present program the daemon has been asked.
    asked: HashMap<i32, Asked>,
    /// Questions so far.
    questions: u64,
    shared: Arc<Shared>,
}

struct Asked {
    /// Number of the question.
    number: u64,
    /// Shared by all processes that run it, which the references count.
    executable: Arc<Path>,
    is_answered: bool,
}

/// What the threads that ask have in common.
#[derive(Default)]
struct Shared {
    /// Whether the daemon has left the last question unanswered. Locked during a question, so that the daemon decides each one
    /// knowing the former answers.
    is_silent: Mutex<bool>,
    /// Programs that the daemon has called tiny, and when.
    tiny: Mutex<HashMap<Program, Instant>>,
}

impl NewPrograms {
    /// Begins to place the program that process `pid` has executed; [`Order::Placed`] brings the answer. `is_away` tells
    /// whether another process of the job runs on a host.
    ///
    /// # Errors
    /// There is no question. The program runs at home, for this reason.
    pub(crate) fn ask(
        &mut self,
        job: &Arc<Job>,
        pid: i32,
        is_away: impl Fn(i32) -> bool,
    ) -> Result<(), String> {
        self.forget(pid);
        if let Some(refusal) = job.hosts.refusal() {
            return Err(refusal.to_owned());
        }
        let (executable, arguments) = program(pid);
        let kind = Program::new(executable.as_os_str().as_encoded_bytes(), &arguments);
        if lock(&self.shared.tiny)
            .get(&kind)
            .is_some_and(|since| since.elapsed() < TINY_FOR)
        {
            return Err(TINY.to_owned());
        }
        let same = self
            .asked
            .iter()
            .filter(|(_, other)| *other.executable == *executable);
        let shared = same.clone().next().map_or_else(
            || executable.as_path().into(),
            |(_, other)| Arc::clone(&other.executable),
        );
        let peers = Peers::of(same.map(|(pid, other)| (other.number, *pid, is_away(*pid))));
        self.questions += 1;
        let number = self.questions;
        let question = Question {
            job: Arc::clone(job),
            shared: Arc::clone(&self.shared),
            pid,
            kind,
            peers,
            executable,
            users: Arc::downgrade(&shared),
            arguments,
        };
        sys::thread::spawn("place", SMALL_STACK_BYTES, move || {
            let placed = question.host();
            question.job.inbox.order(Order::Placed {
                pid,
                number,
                placed,
            });
        })
        .map_err(|error| format!("there is no thread to ask the node daemon: {error}"))?;
        self.asked.insert(
            pid,
            Asked {
                number,
                executable: shared,
                is_answered: false,
            },
        );
        Ok(())
    }

    /// Takes in that question `number` has its answer. Returns whether process `pid` still waits for it.
    pub(crate) fn answered(&mut self, pid: i32, number: u64) -> bool {
        let asked = self
            .asked
            .get_mut(&pid)
            .filter(|asked| asked.number == number);
        asked.is_some_and(|asked| !std::mem::replace(&mut asked.is_answered, true))
    }

    /// Process `pid` is about to end, or has ended.
    pub(crate) fn forget(&mut self, pid: i32) {
        self.asked.remove(&pid);
    }
}

/// Where a program that has just been executed runs best.
struct Question {
    job: Arc<Job>,
    shared: Arc<Shared>,
    pid: i32,
    kind: Program,
    peers: Peers,
    executable: PathBuf,
    /// Counts the processes that run the executable now, this one included.
    users: Weak<Path>,
    arguments: Vec<String>,
}

impl Question {
    /// Returns the program's host when that is ready, or the reason for home.
    fn host(&self) -> Result<Arc<Host>, String> {
        let job = &self.job;
        let answer = match self.ask(None) {
            Err(stays) if stays.is_unknown => match self.peers.await_evidence(self.peer_count()) {
                None => Err(stays),
                files => self.ask(files),
            },
            answer => answer,
        };
        let (name, why) = answer.map_err(|stays| self.stays(stays))?;
        let host = launch::ready_within(job, job.hosts.nodes.find(&name)?, START_TIMEOUT)?;
        job.narrator
            .say_of(self.pid, || format!("is placed on {name}: {why}"));
        let mut executables = lock(&host.executables);
        if executables.len() < EXECUTABLES_MAX {
            executables
                .entry(self.executable.clone())
                .or_insert(self.pid);
        }
        drop(executables);
        Ok(host)
    }

    fn peer_count(&self) -> usize {
        self.users.strong_count().saturating_sub(1)
    }

    /// Asks the daemon. `peer_files`: a peer computes, and has mapped so many bytes.
    fn ask(&self, peer_files: Option<u64>) -> Result<(String, String), Stays> {
        let mut is_silent = lock(&self.shared.is_silent);
        let context = StartContext {
            pid: Some(self.pid),
            peers: self.peer_count() as u32,
            peer_files,
            ..context(&self.job, &self.executable)
        };
        let timeout = if *is_silent {
            ANSWER_TIMEOUT
        } else {
            BUSY_TIMEOUT
        };
        let answer = ask(
            &self.executable,
            self.arguments.clone(),
            &self.job.setup,
            context,
            timeout,
        );
        *is_silent = answer.as_ref().is_err_and(|stays| !stays.is_decided);
        answer
    }

    /// Prepares the next runs of a program that stays at home. Returns the reason.
    fn stays(&self, stays: Stays) -> String {
        if let Some(node) = stays
            .prefetch
            .and_then(|name| self.job.hosts.nodes.find(&name).ok())
        {
            prefetch::start(&self.job, node, &self.executable);
        }
        if stays.is_tiny {
            let mut tiny = lock(&self.shared.tiny);
            if tiny.len() >= EXECUTABLES_MAX {
                tiny.clear();
            }
            tiny.insert(self.kind, Instant::now());
        }
        stays.why
    }
}
