//! The ledger: takes the events of a job, and feeds them to the log, the statistics and the profile. None of
//! those costs anything unless it was asked for.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use image::process_state::cpu_time::Spent;
use nix::sys::signal::Signal;
use node::api::job::HOME_NODE;
use node::api::job_setup::Setup;
use protocol::Traffic;
use protocol::log::CALL;
use sys::thread::lock;

use crate::accounting::fact::{CpuUse, Entry, Fact, Program};
use crate::accounting::life::{Lives, Stay};
use crate::accounting::profile::{Profile, cpu_time_us};
use crate::accounting::stats::Statistics;

/// Longest command line in the log, in bytes.
const COMMAND_BYTES_MAX: usize = 4096;

/// The ledger of one job.
pub(crate) struct Ledger {
    /// The start of the job: its first entry.
    started: OnceLock<Instant>,
    /// File for the statistics; `-`: standard error.
    file: Option<String>,
    /// Whether a report or a timeline was asked for. Both build on the statistics.
    is_profiled: bool,
    /// Bytes of all lanes to other nodes.
    traffic: Arc<Traffic>,
    consumers: Mutex<Consumers>,
    /// The last process, and its status as of wait(2): its end is the last line of the log.
    last: OnceLock<(i32, i32)>,
}

/// What is made from the events. `None`: not asked for, or written already.
struct Consumers {
    lives: Lives,
    statistics: Option<Statistics>,
    profile: Option<Profile>,
}

impl Ledger {
    pub(crate) fn new(setup: &Setup) -> Ledger {
        let seed = setup.shuffle_ms.map(|_| setup.seed);
        let statistics = || Statistics::new(setup.command.clone(), setup.node, seed);
        let is_profiled = setup.is_profiled();
        Ledger {
            started: OnceLock::new(),
            file: setup.stats.clone(),
            is_profiled,
            traffic: Arc::default(),
            consumers: Mutex::new(Consumers {
                lives: Lives::default(),
                statistics: (setup.stats.is_some() || is_profiled).then(statistics),
                profile: Profile::of(setup),
            }),
            last: OnceLock::new(),
        }
    }

    /// Records an event of process `pid`.
    pub(crate) fn record(&self, pid: i32, event: Fact<'_>) {
        let has_executed = matches!(event, Fact::Placed { .. } | Fact::Stays { .. });
        let program = has_executed.then(|| self.program(pid)).flatten();
        self.log(pid, event, program.as_ref());
        let Consumers {
            lives,
            statistics,
            profile,
        } = &mut *lock(&self.consumers);
        // Read the clock under the lock: otherwise time could run backwards between entries.
        let now = Instant::now();
        let entry = Entry {
            pid,
            event,
            started: *self.started.get_or_init(|| now),
            now,
            program: program.map(Arc::new),
            closed: None,
        };
        lives.apply(entry, |entry| {
            statistics.iter_mut().for_each(|all| all.apply(entry));
            profile.iter_mut().for_each(|all| all.apply(entry));
        });
    }

    /// Writes the line of the log that an event has.
    fn log(&self, pid: i32, event: Fact<'_>, program: Option<&Program>) {
        let name = program.map_or(&[][..], |program| &program.command);
        match event {
            Fact::Placed { node, page_bytes } => {
                tracing::info!(target: CALL, "[pid {pid}] +++ {name:?}: to node {node}, {page_bytes} bytes of pages +++");
            }
            Fact::Stays { reason } => {
                tracing::info!(target: CALL, "[pid {pid}] +++ {name:?}: at home, {reason} +++");
            }
            Fact::Departs {
                node, page_bytes, ..
            } => {
                tracing::info!(target: CALL, "[pid {pid}] +++ goes to node {node}; {page_bytes} bytes of pages +++");
            }
            Fact::CameHome {
                reason, page_bytes, ..
            } => {
                tracing::info!(target: CALL, "[pid {pid}] +++ comes home, {reason}; {page_bytes} bytes of pages +++");
            }
            Fact::Complete => {
                tracing::info!(target: CALL, "[pid {pid}] +++ has all of its memory there +++");
            }
            Fact::Released => {
                tracing::info!(target: CALL, "[pid {pid}] +++ is released, for another tracer +++");
            }
            Fact::Ended { status, is_last } if is_last => drop(self.last.set((pid, status))),
            Fact::Ended { status, .. } => log_end(pid, status),
            _ => {}
        }
    }

    /// Whether statistics are kept, to be written or for the profile.
    pub(crate) fn keeps_statistics(&self) -> bool {
        self.file.is_some() || self.is_profiled
    }

    /// Whether the waits of guests on `node` are timed. To its user the near host is home.
    pub(crate) fn times_waits_on(&self, node: u32) -> bool {
        self.is_profiled && node != HOME_NODE
    }

    /// Returns the counter for the lanes of `node`, if their bytes are counted.
    pub(crate) fn traffic_of(&self, node: u32) -> Option<Arc<Traffic>> {
        self.times_waits_on(node).then(|| Arc::clone(&self.traffic))
    }

    fn now_us(&self) -> u64 {
        self.started.get_or_init(Instant::now).elapsed().as_micros() as u64
    }

    /// How process `pid`, which lives, came to its present node.
    pub(crate) fn stay(&self, pid: i32) -> Option<Stay> {
        Some(lock(&self.consumers).lives.get(pid)?.stay.clone())
    }

    /// Nodes on which process `pid`, which lives, ran before, and how long; oldest first.
    pub(crate) fn earlier_stays(&self, pid: i32) -> Vec<(u32, Duration)> {
        let lives = &lock(&self.consumers).lives;
        lives
            .get(pid)
            .map_or_else(Vec::new, |life| life.earlier.clone().into())
    }

    /// Reads and records the CPU time of a process that is ending or a zombie, as far as that was asked for.
    pub(crate) fn sample_cpu_time(&self, pid: i32) {
        let mut used = CpuUse::default();
        if self.is_profiled {
            used.all_us = cpu_time_us(pid);
        }
        if self.file.is_some() {
            used.user_us = Spent::in_ticks(pid).unwrap_or_default().user_ns / 1000;
        }
        self.record(pid, Fact::Used(used));
    }

    /// Logs the end of the last process. Call this when all lines of the runtimes are in the log: they come by another
    /// way than the news of an end.
    pub(crate) fn close(&self) {
        if let Some((pid, status)) = self.last.get() {
            log_end(*pid, *status);
        }
    }

    /// Writes the timeline when process `command` is about to end, and returns the lines for the user: errors, and
    /// the report. Call this before [`Ledger::finish`]. Only the first call does anything.
    pub(crate) fn finish_profile(
        &self,
        command: i32,
        node_name: &dyn Fn(u32) -> String,
        idle: Option<&super::idle_time::IdleTime>,
    ) -> Vec<String> {
        let mut consumers = lock(&self.consumers);
        let Some(mut profile) = consumers.profile.take() else {
            return Vec::new();
        };
        let (living, now_us) = (consumers.lives.pids(), self.now_us());
        if let Some(timeline) = &mut profile.timeline {
            consumers
                .lives
                .activities(now_us)
                .for_each(|span| timeline.add(span));
        }
        drop(consumers);
        for pid in living {
            let used = CpuUse {
                all_us: cpu_time_us(pid),
                ..CpuUse::default()
            };
            self.record(pid, Fact::Used(used));
        }
        let totals = lock(&self.consumers)
            .statistics
            .as_ref()
            .map(|all| all.totals(command));
        let totals = totals.unwrap_or_default();
        profile.finish(totals, &self.traffic, node_name, now_us, idle)
    }

    /// Records the end of the command and writes the statistics; processes that have not ended are
    /// written as running. Later events are lost.
    ///
    /// # Errors
    /// In words for the user.
    pub(crate) fn finish(&self, pid: i32, status: i32) -> Result<(), String> {
        // This is no event: the command still lives, and its end is logged when it is reaped.
        if let Some(statistics) = &mut lock(&self.consumers).statistics {
            statistics.end(pid, status, self.now_us());
        }
        self.write_statistics()
    }

    /// Writes the statistics, if they were asked for and have not been written.
    ///
    /// # Errors
    /// In words for the user.
    pub(crate) fn write_statistics(&self) -> Result<(), String> {
        let statistics = lock(&self.consumers).statistics.take();
        let (Some(file), Some(statistics)) = (&self.file, statistics) else {
            return Ok(());
        };
        let mut text = serde_json::to_vec(&statistics).map_err(|error| error.to_string())?;
        text.push(b'\n');
        let written = if file == "-" {
            io::stderr().lock().write_all(&text)
        } else {
            replace(Path::new(file), &text)
        };
        written.map_err(|error| format!("statistics cannot be written to {file}: {error}"))
    }

    /// The program of a process at its execve, if the log or the statistics need it.
    fn program(&self, pid: i32) -> Option<Program> {
        if !self.keeps_statistics() && !tracing::enabled!(target: CALL, tracing::Level::INFO) {
            return None;
        }
        // The process may end at any moment: an empty text is replaced by the record of its end.
        let read =
            |name: &str| sys::proc_text::bytes(format!("/proc/{pid}/{name}")).unwrap_or_default();
        let (comm, mut command) = (read("comm"), read("cmdline"));
        command.truncate(COMMAND_BYTES_MAX);
        command.pop_if(|last| *last == 0);
        let words = command.split(|byte| *byte == 0);
        Some(Program {
            comm: String::from_utf8_lossy(comm.trim_ascii_end()).into_owned(),
            command: words
                .map(|word| String::from_utf8_lossy(word).into_owned())
                .collect(),
        })
    }
}

/// The end of a process, with `status` as of wait(2).
fn log_end(pid: i32, status: i32) {
    if libc::WIFSIGNALED(status) {
        let (signal, core) = (libc::WTERMSIG(status), libc::WCOREDUMP(status));
        let core = if core { " (core dumped)" } else { "" };
        tracing::info!(target: CALL, "[pid {pid}] +++ killed by {}{core} +++", name(signal));
    } else {
        let code = libc::WEXITSTATUS(status);
        tracing::info!(target: CALL, "[pid {pid}] +++ exited with {code} +++");
    }
}

/// `SIGKILL` and so on; real-time signals have numbers only.
fn name(signal: i32) -> String {
    Signal::try_from(signal).map_or_else(|_| format!("signal {signal}"), |s| s.to_string())
}

/// Gives the file this content at once; a pipe or device simply gets it.
fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|known| !known.is_file()) {
        return File::options().write(true).open(path)?.write_all(text);
    }
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}", std::process::id()));
    let temporary = path.with_file_name(name);
    let result = match fs::write(&temporary, text) {
        // The home proxy of a confined job may write this file alone.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return fs::write(path, text);
        }
        written => written.and_then(|()| fs::rename(&temporary, path)),
    };
    if result.is_err() {
        // The important error is the one of the write.
        let _ = fs::remove_file(&temporary);
    }
    result
}
