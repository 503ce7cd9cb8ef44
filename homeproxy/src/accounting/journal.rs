//! The journal: events of the job's processes, for the log, the statistics and the profile. None
//! costs anything unless it was asked for. How a living process came to its present node is always
//! recorded.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use image::process_state::cpu_time::CpuTime;
use nix::sys::signal::Signal;
use node::api::job::{HOME_NODE, STAYS_MAX};
use node::api::job_setup::Setup;
use protocol::Traffic;
use protocol::log::CALL;
use protocol::messages::control::Latencies;
use reasons::Reason;
use sys::thread::lock;

use crate::accounting::profile::{Profile, cpu_time_us};
use crate::accounting::stats::{Program, Statistics, Totals};
use crate::accounting::timeline::Timeline;
use crate::accounting::waits::Wait;

/// Longest command line in the log, in bytes.
const COMMAND_BYTES_MAX: usize = 4096;

/// The journal of one job.
pub(crate) struct Journal {
    /// The start of the job: its first entry.
    started: OnceLock<Instant>,
    /// File for the statistics; `-`: standard error.
    file: Option<String>,
    /// Statistics until they are written; `None` also if they were not asked for.
    statistics: Mutex<Option<Statistics>>,
    /// Whether a report or a timeline was asked for. Both build on the statistics.
    is_profiled: bool,
    /// The profile, until it is written.
    profile: Mutex<Option<Profile>>,
    /// Of processes that live.
    stays: Mutex<HashMap<i32, Stay>>,
    /// Nodes on which living processes ran before, and how long; oldest first.
    earlier: Mutex<HashMap<i32, VecDeque<(u32, Duration)>>>,
    /// The last process, and its status as of wait(2): its end is the last line of the log.
    last: OnceLock<(i32, i32)>,
}

/// How a process came to its present node.
#[derive(Debug, Clone)]
pub(crate) struct Stay {
    /// The node.
    pub(crate) node: u32,
    /// When the process began, or arrived there.
    pub(crate) since: Instant,
    /// Number of earlier moves.
    pub(crate) moves: u32,
    /// Reason why the latest attempt to move it failed.
    pub(crate) refused: Option<Reason>,
}

impl Journal {
    pub(crate) fn new(setup: &Setup) -> Journal {
        let statistics = || {
            Statistics::new(
                setup.command.clone(),
                setup.node,
                setup.shuffle_ms.map(|_| setup.seed),
            )
        };
        let is_profiled = setup.is_profiled();
        Journal {
            started: OnceLock::new(),
            file: setup.stats.clone(),
            statistics: Mutex::new((setup.stats.is_some() || is_profiled).then(statistics)),
            is_profiled,
            profile: Mutex::new(Profile::of(setup)),
            stays: Mutex::default(),
            earlier: Mutex::default(),
            last: OnceLock::new(),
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
        let profile = self.times_waits_on(node).then(|| lock(&self.profile))?;
        profile.as_ref().map(|profile| Arc::clone(&profile.traffic))
    }

    fn now_us(&self) -> u64 {
        self.started.get_or_init(Instant::now).elapsed().as_micros() as u64
    }

    fn note(&self, entry: impl FnOnce(&mut Statistics, u64)) {
        if self.keeps_statistics()
            && let Some(statistics) = lock(&self.statistics).as_mut()
        {
            entry(statistics, self.now_us());
        }
    }

    fn note_in_profile(&self, entry: impl FnOnce(&mut Profile)) {
        if self.is_profiled
            && let Some(profile) = lock(&self.profile).as_mut()
        {
            entry(profile);
        }
    }

    fn note_in_timeline(&self, entry: impl FnOnce(&mut Timeline, u64)) {
        self.note_in_profile(|profile| {
            if let Some(timeline) = &mut profile.timeline {
                entry(timeline, self.now_us());
            }
        });
    }

    /// How process `pid`, which lives, came to its present node.
    pub(crate) fn stay(&self, pid: i32) -> Option<Stay> {
        lock(&self.stays).get(&pid).cloned()
    }

    fn comes(&self, pid: i32, node: u32, moves: u32) {
        let stay = Stay {
            node,
            since: Instant::now(),
            moves,
            refused: None,
        };
        let Some(before) = lock(&self.stays).insert(pid, stay) else {
            return;
        };
        let mut earlier = lock(&self.earlier);
        let earlier = earlier.entry(pid).or_default();
        if earlier.len() >= STAYS_MAX {
            earlier.pop_front();
        }
        earlier.push_back((before.node, before.since.elapsed()));
    }

    /// Nodes on which process `pid`, which lives, ran before, and how long; oldest first.
    pub(crate) fn earlier_stays(&self, pid: i32) -> Vec<(u32, Duration)> {
        let earlier = lock(&self.earlier);
        earlier
            .get(&pid)
            .map_or_else(Vec::new, |stays| stays.iter().copied().collect())
    }

    /// Forgets a process that has ended, or is the job's no more.
    fn forget(&self, pid: i32) {
        lock(&self.stays).remove(&pid);
        lock(&self.earlier).remove(&pid);
        self.note_in_timeline(|timeline, now_us| _ = timeline.ended(pid, now_us));
    }

    fn moves(&self, pid: i32, node: u32) {
        let stay = self.stay(pid);
        // To its user the near host is home.
        let is_move = node != HOME_NODE || stay.as_ref().is_none_or(|stay| stay.node != node);
        let moves = stay.map_or(0, |stay| stay.moves);
        self.comes(pid, node, moves.saturating_add(is_move.into()));
    }

    /// A program is executed: what was true of the one before may not be of this one.
    fn executes(&self, pid: i32, node: u32) {
        let stay = self.stay(pid);
        match stay {
            Some(stay) if stay.node == node => {
                let refused = None;
                lock(&self.stays).insert(pid, Stay { refused, ..stay });
            }
            stay => self.comes(pid, node, stay.map_or(0, |stay| stay.moves)),
        }
    }

    /// Records the memory limit of a private node, and the memory in use, in bytes.
    pub(crate) fn memory(&self, node: u32, limit: u64, used: u64) {
        self.note(|statistics, _| statistics.memory(node, limit, used));
    }

    /// Records that a process was to move, and continues where it was.
    pub(crate) fn refused(&self, pid: i32, why: &Reason) {
        if let Some(stay) = lock(&self.stays).get_mut(&pid) {
            stay.refused = Some(why.clone());
        }
    }

    /// A process begins on `node`, as a copy of `parent`.
    pub(crate) fn born(&self, pid: i32, parent: Option<i32>, node: u32) {
        self.forget(pid);
        self.comes(pid, node, 0);
        self.note(|statistics, now_us| statistics.born(pid, parent, node, now_us));
        self.note_in_timeline(|timeline, now_us| timeline.born(pid, parent, node, now_us));
    }

    /// A process that has executed a program goes to `node`.
    pub(crate) fn placed(&self, pid: i32, node: u32, page_bytes: u64) {
        self.executes(pid, node);
        let Some(program) = self.program(pid) else {
            return;
        };
        let name = &program.command;
        tracing::info!(target: CALL, "[pid {pid}] +++ {name:?}: to node {node}, {page_bytes} bytes of pages +++");
        self.note_in_timeline(|timeline, now_us| {
            timeline.executed(pid, &program, node, true, now_us)
        });
        self.note(|statistics, now_us| statistics.executed(pid, program, node, None, now_us));
    }

    /// A process that has executed a program runs at home.
    pub(crate) fn stays(&self, pid: i32, reason: &str) {
        self.executes(pid, HOME_NODE);
        let Some(program) = self.program(pid) else {
            return;
        };
        let name = &program.command;
        tracing::info!(target: CALL, "[pid {pid}] +++ {name:?}: at home, {reason} +++");
        self.note_in_timeline(|timeline, now_us| {
            timeline.executed(pid, &program, HOME_NODE, false, now_us);
        });
        let stays = Some(reason.to_owned());
        self.note(|statistics, now_us| {
            statistics.executed(pid, program, HOME_NODE, stays, now_us);
        });
    }

    /// Records that a running process, stopped at `since`, goes to `node` with `page_bytes` of
    /// pages.
    pub(crate) fn departs(&self, pid: i32, node: u32, page_bytes: u64, since: Instant) {
        self.moves(pid, node);
        tracing::info!(target: CALL, "[pid {pid}] +++ goes to node {node}; {page_bytes} bytes of pages +++");
        self.note(|statistics, now_us| {
            statistics.moved(pid, node, None, 0, now_us);
            statistics.stopped(pid, before(now_us, since));
        });
        self.note_in_timeline(|timeline, now_us| timeline.moves(pid, node, before(now_us, since)));
    }

    /// Records that a process, told to stop at `since`, goes from its host to `node` with
    /// `page_bytes` of pages.
    pub(crate) fn passed_on(&self, pid: i32, node: u32, page_bytes: u64, since: Option<Instant>) {
        self.departs(pid, node, page_bytes, since.unwrap_or_else(Instant::now));
    }

    /// Records that a process, told to stop at `since`, continues at home, where it arrived with
    /// `page_bytes` of pages.
    pub(crate) fn came_home(
        &self,
        pid: i32,
        reason: &str,
        page_bytes: u64,
        since: Option<Instant>,
    ) {
        self.moves(pid, HOME_NODE);
        tracing::info!(target: CALL, "[pid {pid}] +++ comes home, {reason}; {page_bytes} bytes of pages +++");
        self.note(|statistics, now_us| {
            statistics.moved(pid, HOME_NODE, Some(reason.to_owned()), page_bytes, now_us);
            if let Some(since) = since {
                statistics.stopped(pid, before(now_us, since));
                statistics.running(pid, now_us);
            }
        });
        self.note_in_timeline(|timeline, now_us| {
            let stopped_us = since.map_or(now_us, |since| before(now_us, since));
            timeline.moves(pid, HOME_NODE, stopped_us);
            timeline.running(pid, now_us);
        });
    }

    /// All of its memory is where it runs.
    pub(crate) fn complete(&self, pid: i32) {
        tracing::info!(target: CALL, "[pid {pid}] +++ has all of its memory there +++");
        self.note(|statistics, now_us| statistics.complete(pid, now_us));
    }

    /// A process at home is traced by the job no more: in the statistics it runs on.
    pub(crate) fn released(&self, pid: i32) {
        self.forget(pid);
        tracing::info!(target: CALL, "[pid {pid}] +++ is released, for another tracer +++");
    }

    /// Records that `bytes` of its image were sent.
    pub(crate) fn shipped(&self, pid: i32, bytes: u64) {
        self.note(|statistics, _| statistics.shipped(pid, bytes));
    }

    /// Records that its body runs.
    pub(crate) fn running(&self, pid: i32) {
        self.note(|statistics, now_us| statistics.running(pid, now_us));
        self.note_in_timeline(|timeline, now_us| timeline.running(pid, now_us));
    }

    /// Counts a move for the report.
    pub(crate) fn count_move(&self) {
        self.note_in_profile(|profile| profile.moves += 1);
    }

    /// Counts a request of a host that waits for the answer.
    pub(crate) fn round_trip(&self, call: &'static str) {
        self.note_in_profile(|profile| profile.waits.round_trip(call));
    }

    /// Records a wait of a guest that began `ago`.
    pub(crate) fn waited(&self, wait: &Wait, ago: Duration) {
        self.note_in_profile(|profile| profile.waits.add(wait));
        self.note_in_timeline(|timeline, now_us| {
            let ago_us = u64::try_from(ago.as_micros()).unwrap_or(u64::MAX);
            timeline.waited(wait, now_us.saturating_sub(ago_us), now_us);
        });
    }

    /// Records the CPU time of a body on `node` that has ended or left.
    pub(crate) fn computed(&self, node: u32, used: CpuTime) {
        self.note_in_profile(|profile| {
            let sum_us = profile.cpu_us.entry(node).or_default();
            *sum_us = sum_us.saturating_add(used.total_ns() / 1000);
        });
    }

    /// Records calls that the host on `node` has counted.
    pub(crate) fn called(
        &self,
        pid: i32,
        node: u32,
        forwarded: &[Latencies],
        native: &[(u32, u64)],
    ) {
        self.note(|statistics, _| statistics.called(pid, node, forwarded, native));
    }

    /// Records the CPU time of a process that is about to end.
    pub(crate) fn used(&self, pid: i32, elsewhere: CpuTime) {
        if self.is_profiled {
            self.note(|statistics, _| statistics.used_at_home(pid, cpu_time_us(pid)));
        }
        if self.file.is_some() {
            let home = CpuTime::in_ticks(pid).unwrap_or_default();
            let [home, away] = [home, elsewhere].map(|time| time.user_ns / 1000);
            self.note(|statistics, _| statistics.used(pid, home, away));
        }
    }

    /// A process has ended, with `status` as of wait(2). `is_last`: no other is left; the log has that when
    /// [`Journal::close`] is called.
    pub(crate) fn ended(&self, pid: i32, status: i32, is_last: bool) {
        self.forget(pid);
        match is_last {
            true => drop(self.last.set((pid, status))),
            false => log_end(pid, status),
        }
        self.note(|statistics, now_us| statistics.ended(pid, status, now_us));
    }

    /// All lines of the runtimes are in the log, which come by another way than the news of an end.
    pub(crate) fn close(&self) {
        if let Some((pid, status)) = self.last.get() {
            log_end(*pid, *status);
        }
    }

    /// Writes the timeline when process `command` is about to end, and returns the lines for the user: errors, and
    /// the report. Call this before [`Journal::finish`]. Only the first call does anything.
    pub(crate) fn finish_profile(
        &self,
        command: i32,
        node_name: &dyn Fn(u32) -> String,
        idle_cause: Option<super::idle_time::Cause>,
    ) -> Vec<String> {
        let Some(profile) = lock(&self.profile).take() else {
            return Vec::new();
        };
        let living: Vec<i32> = lock(&self.stays).keys().copied().collect();
        let mut totals = Totals::default();
        self.note(|statistics, _| {
            for pid in living {
                statistics.used_at_home(pid, cpu_time_us(pid));
            }
            totals = statistics.totals(command);
        });
        profile.finish(totals, node_name, self.now_us(), idle_cause)
    }

    /// Records the end of the command and writes the statistics; processes that have not ended are
    /// written as running. Later events are lost.
    ///
    /// # Errors
    /// In words for the user.
    pub(crate) fn finish(&self, pid: i32, status: i32) -> Result<(), String> {
        self.note(|statistics, now_us| statistics.ended(pid, status, now_us));
        self.write_statistics()
    }

    /// Writes the statistics, if they were asked for and have not been written.
    ///
    /// # Errors
    /// In words for the user.
    pub(crate) fn write_statistics(&self) -> Result<(), String> {
        let (Some(file), Some(statistics)) = (&self.file, lock(&self.statistics).take()) else {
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
        let read = |name: &str| fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default();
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

/// The time of `since`, where now is `now_us`.
fn before(now_us: u64, since: Instant) -> u64 {
    now_us.saturating_sub(since.elapsed().as_micros() as u64)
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
