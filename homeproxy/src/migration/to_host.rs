//! Migration from home to a host, while the process runs.
//!
//! 1. All threads are interrupted. A call that one of them waits in has not happened: the kernel
//!    makes it again where the process resumes.
//! 2. When all threads are stopped the process is captured and becomes a deputy. Its signals are
//!    deferred until its body runs.
//! 3. The host is notified, and fetches the image.
//!
//! Any refusal before the first step of making a deputy leaves the process as it was. Afterwards
//! the image exists only here, until the host fetches it.

pub(crate) mod beginning;
pub(crate) mod image_sender;
pub(crate) mod precopy;
pub(crate) mod precopy_phase;
pub(crate) mod retained_memory;

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use image::capture::maps::{self, Line};
use image::capture::{self, Behind, Surroundings, Unidentified};
use image::deputy::{self, Standing, Stood};
use image::interrupted_calls::wait_start::{self};
use image::interrupted_calls::{self, Unfinished};
use image::process_state::shared_memory::{self, Group};
use image::{Image, ImageError};
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::ptrace::{self, options};
use sys::{pidfd, process};

use crate::hosts::Host;
use crate::process::captured::{Captured, Contents};
use crate::process::deputy::{Deputy, DeputyThread, Place};
use crate::process::phases::{Goal, Stopping};
use crate::process::table::{Phase, Process};
use crate::process::tracee::{PassingStop, Signals};
use crate::procfs::open_files::OpenFiles;

use crate::shared_memory::mapping_source::{self, Source};

use crate::shared_memory::shared_files::{Mapper, Wanted};
use crate::signals::pending::set::{self, Waiting};

use crate::tracer::{Tracer, home_options};
use retained_memory::Kept;

/// Longest time until all threads of a process are stopped. One that waits for its child of
/// vfork(2) does not stop before the child executes a program.
const STILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leading thread that has not stopped is checked: it may have ended, which is
/// reported only after the end of the others.
const LEADER_LOOK: Duration = Duration::from_millis(20);
/// Reason for [`Phase::Stopped`].
pub(crate) const ALL_STOPPED: &str = "all of its threads are stopped";

impl Tracer {
    /// Migrates a process from home to `to`.
    ///
    /// # Errors
    /// Why it does not.
    pub(crate) fn migrate_out(&mut self, pid: i32, to: &Arc<Host>) -> Result<(), Reason> {
        let is_leaving = match self.processes.get(pid).map(Process::phase) {
            Some(Phase::Stopping(stopping)) => match stopping.goal {
                Goal::Save => return Err(Reason::BeingSaved),
                Goal::Leave(..) | Goal::Precopy(_) => true,
                Goal::Relax => false,
            },
            Some(Phase::PrecopyOut(_)) => true,
            Some(Phase::PostcopyIn(postcopy)) => postcopy.next.is_some(),
            Some(Phase::Detaching) => return Err(Reason::BeginsToTrace),
            _ => false,
        };
        if is_leaving {
            return Err(Reason::LeavingAlready);
        }
        self.may_migrate_out(pid, to)?;
        let to = Arc::clone(to);
        if let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
            postcopy.next = Some(to);
            return Ok(());
        }
        let goal = match self.is_precopied(pid, &to) {
            true => Goal::Precopy(to),
            false => Goal::Leave(to, None),
        };
        self.stop_all(pid, goal);
        Ok(())
    }

    /// Checks whether a process may migrate from home to `to`.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn may_migrate_out(&self, pid: i32, to: &Host) -> Result<(), Reason> {
        to.check()?;
        let Some(leader) = self.tracees.get(&pid).filter(|t| t.pid == pid) else {
            return Err(Reason::NoSuchProcess);
        };
        if leader.thread.is_some() {
            return Err(Reason::ThereAlready);
        }
        if self.is_detaching(pid) {
            return Err(Reason::BeginsToTrace);
        }
        if self.saving.is_some() {
            return Err(Reason::BeingSaved);
        }
        if self.reruns.has(pid) {
            return Err(Reason::Repeats);
        }
        let bound = self.processes.get(pid).and_then(|p| p.bound.as_ref());
        if let Some(bound) = bound.filter(|bound| bound.holds()) {
            return Err(bound.reason.clone());
        }
        let threads = self.processes.threads_of(pid);
        if threads.iter().any(|tid| self.tracees[tid].stopped) {
            return Err(Reason::Stopped);
        }
        self.job.deputies.check_room(threads.len())?;
        if sys::process::has_lost_leader(pid) {
            return Err(Reason::LostLeader);
        }
        capture::may_leave(pid, self.job.accounts.counts(pid)).map_err(|error| error.reason())
    }

    /// Stops all threads of a process at home, for `goal`.
    pub(crate) fn stop_all(&mut self, pid: i32, goal: Goal) {
        if let Some(stopping) = self.processes.stopping_mut(pid) {
            // Whatever it stops for, its tracing options can be changed then.
            if !matches!(goal, Goal::Relax) {
                stopping.goal = goal;
            }
            return;
        }
        let why = match &goal {
            Goal::Precopy(_) => "its memory is to be copied to a host",
            Goal::Leave(..) => "it is to migrate",
            Goal::Relax => "its tracing options change",
            Goal::Save => "a checkpoint is to be taken",
        };
        let threads = self.processes.threads_of(pid);
        let wait = |tid: &i32| Some((*tid, wait_start::of_blocked(*tid)?));
        let stopping = Stopping {
            held: HashSet::new(),
            waits: threads.iter().filter_map(wait).collect(),
            unfinished: HashMap::new(),
            since: Instant::now(),
            goal,
            with: Vec::new(),
            is_apart: false,
        };
        self.processes.enter(pid, Phase::Stopping(stopping), why);
        for tid in threads {
            self.ask_to_stop(tid);
        }
    }

    /// Returns whether thread `tid` is to stop for a migration, but has to receive a signal first: the call that this interrupts
    /// must return on this node. `mask` replaces its own. A checkpoint keeps the signal pending instead.
    pub(crate) fn lets_signal_first(&mut self, tid: i32, mask: Option<u64>) -> bool {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return false;
        };
        let stopping = self.processes.stopping(tracee.pid);
        tracee.has_signal_first = stopping.is_some_and(|of| !matches!(of.goal, Goal::Save))
            && set::has_due_signal(tid, mask);
        tracee.has_signal_first
    }

    /// Handles a stop by interruption. `unfinished`: the rest of the thread's call, if that is
    /// known. Returns whether the thread stays stopped, as all of its process are to.
    pub(crate) fn keep_stopped(
        &mut self,
        tid: i32,
        unfinished: Option<Unfinished>,
    ) -> std::io::Result<bool> {
        let Some(pid) = self.tracees.get(&tid).map(|t| t.pid) else {
            return Ok(false);
        };
        if self.processes.stopping(pid).is_none() {
            return Ok(false);
        }
        let mask = interrupted_calls::with_mask(tid, unfinished)?.and_then(|wait| wait.mask);
        let has_signal_first = self.lets_signal_first(tid, mask);
        let Some(stopping) = self.processes.stopping_mut(pid) else {
            return Ok(false);
        };
        let seen = stopping.waits.remove(&tid);
        if has_signal_first {
            return Ok(false);
        }
        let known = self.shortenings.interrupted(tid)?.or(unfinished);
        let unfinished = known.or_else(|| wait_start::of_stopped(tid, seen));
        let unfinished = interrupted_calls::with_mask(tid, unfinished)?;
        stopping.held.insert(tid);
        stopping
            .unfinished
            .extend(unfinished.map(|call| (tid, call)));
        self.act_if_stopped(pid);
        Ok(true)
    }

    /// Returns whether all threads of a process are stopped that are to be.
    pub(crate) fn is_stopped(&self, pid: i32) -> bool {
        let threads = self.processes.threads_of(pid);
        let stopping = self.processes.stopping(pid);
        let still = |stopping: &&Stopping| threads.iter().all(|tid| stopping.held.contains(tid));
        !threads.is_empty() && stopping.filter(still).is_some()
    }

    /// Does what the threads of a process were stopped for, if all of them are.
    pub(crate) fn act_if_stopped(&mut self, pid: i32) {
        let _settling = Arc::clone(&self.job.mapped.shared.settling);
        if !self.is_stopped(pid) || self.is_held_for_checkpoint(pid) || self.waits_for_group(pid) {
            return;
        }
        let Some(stopping) = self
            .processes
            .end_stopping(pid, Phase::Stopped, ALL_STOPPED)
        else {
            return;
        };
        let threads = self.processes.threads_of(pid);
        let left = match &stopping.goal {
            Goal::Precopy(to) => match self.begin_precopy_out(pid, to) {
                Ok(()) => return self.resume_threads(&threads, &stopping.unfinished),
                Err(why) => {
                    tracing::debug!("memory of process {pid} does not go ahead of it: {why}");
                    self.leave_home(pid, &stopping, to)
                }
            },
            Goal::Leave(to, _) => self.leave_home(pid, &stopping, to),
            Goal::Relax | Goal::Save => {
                self.processes
                    .settle(pid, "its tracing options can now be changed");
                return self.resume_threads(&threads, &stopping.unfinished);
            }
        };
        if let Err(error) = left {
            self.stay_at_home(pid, &stopping, error);
        }
        self.act_without(pid);
    }

    /// Resumes a process at home that could not leave, unless it has ended.
    pub(crate) fn stay_at_home(&mut self, pid: i32, stopping: &Stopping, error: ImageError) {
        self.cancel_precopy_out(pid);
        self.job.mapped.shared.withdraw(pid);
        self.job.mapped.release_of(pid);
        match error {
            ImageError::Stays { reason, .. } => {
                tracing::info!("process {pid} stays at home: {reason}");
                self.processes.settle(pid, &reason);
                self.stayed(pid, reason);
                self.resume_threads(&self.processes.threads_of(pid), &stopping.unfinished);
            }
            lost => self.lose(pid, "is lost while it left home", &lost),
        }
    }

    fn resume_threads(&mut self, threads: &[i32], unfinished: &HashMap<i32, Unfinished>) {
        for tid in threads {
            // ESRCH: killed meanwhile.
            let _ = ptrace::set_options(*tid, home_options(&self.job));
            let _ = self.resume_at_home(*tid, unfinished.get(tid).copied());
        }
    }

    /// Resumes processes of which a thread does not stop.
    pub(crate) fn cancel_late_stops(&mut self) {
        let now = Instant::now();
        let is_late = |phase: &Phase| {
            // A checkpoint has a timeout of its own, for all processes.
            let stopping = phase.stopping().filter(|of| !matches!(of.goal, Goal::Save));
            stopping.is_some_and(|stopping| stopping.since + STILL_TIMEOUT <= now)
        };
        for pid in self.processes.busy_in(is_late) {
            self.cancel_stop(pid, &Reason::DoesNotStop);
        }
        let lacks_leader = |(pid, process): (i32, &Process)| {
            let stopping = process.phase().stopping()?;
            let is_due = !stopping.held.contains(&pid) && stopping.since + LEADER_LOOK <= now;
            (is_due && sys::process::has_lost_leader(pid)).then_some(pid)
        };
        let lost: Vec<i32> = self.processes.busy().filter_map(lacks_leader).collect();
        for pid in lost {
            self.cancel_stop(pid, &Reason::LostLeader);
        }
    }

    /// Resumes a process whose threads are being stopped.
    pub(crate) fn cancel_stop(&mut self, pid: i32, reason: &Reason) {
        let stopping = self.processes.end_stopping(pid, Phase::Home, reason);
        let Some(mut stopping) = stopping else {
            return;
        };
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid)
                && !tracee.stopped
                && !stopping.held.contains(&tid)
            {
                tracee.passing_stop = Some(PassingStop(stopping.waits.remove(&tid)));
            }
        }
        let held: Vec<i32> = stopping.held.into_iter().collect();
        self.job.precopies.end(pid);
        match &stopping.goal {
            Goal::Leave(..) | Goal::Precopy(_) => {
                tracing::info!("process {pid} stays at home: {reason}");
                self.stayed(pid, reason.clone());
            }
            Goal::Relax | Goal::Save => {}
        }
        self.resume_threads(&held, &stopping.unfinished);
        for other in stopping.with {
            self.cancel_stop(other, reason);
        }
    }

    /// Returns when to check for those next.
    pub(crate) fn stops_until(&self) -> Option<Instant> {
        let next = |(pid, process): (i32, &Process)| {
            let stopping = process.phase().stopping()?;
            Some(match stopping.held.contains(&pid) {
                true => stopping.since + STILL_TIMEOUT,
                false => Instant::now() + LEADER_LOOK,
            })
        };
        self.processes.busy().filter_map(next).min()
    }

    /// Makes a deputy of a stopped process, and notifies the host.
    fn leave_home(
        &mut self,
        pid: i32,
        stopping: &Stopping,
        to: &Arc<Host>,
    ) -> Result<(), ImageError> {
        to.check()
            .map_err(|reason| ImageError::Stays { pid, reason })?;
        capture::may_leave(pid, self.job.accounts.counts(pid))?;
        let mut image = self.capture(pid, stopping, None)?;
        let precopy = stopping.precopy();
        image.departure = match precopy {
            Some(copy) => copy.departure,
            None => self.job.next_placement(),
        };
        image.placement = image.departure;
        let before_bytes = precopy.map_or(0, |copy| copy.cut(&mut image));
        self.become_deputy(image, stopping.since, to, before_bytes)?;
        self.send_to(pid, to);
        Ok(())
    }

    /// Turns a stopped process into a deputy for host `to`. `before_bytes` of its memory
    /// have been copied before.
    pub(crate) fn become_deputy(
        &mut self,
        mut image: Image,
        since: Instant,
        to: &Arc<Host>,
        before_bytes: u64,
    ) -> Result<(), ImageError> {
        let pid = image.pid;
        let untouched = |error| still_whole(pid, error);
        image.held = set::of_process(pid, true);
        let held = image.held;
        self.processes.keep_amx(pid, &mut image.settings);
        self.needs.departs(pid, image.spent);
        self.job.accounts.departs(&mut image);
        let tids: Vec<i32> = image.threads.iter().map(|thread| thread.tid).collect();
        let step = |doing| ImageError::step(doing, pid);
        let pidfd = pidfd::open(pid)
            .map_err(step("open the process"))
            .map_err(untouched)?;
        let proc_files = OpenFiles::find(pid);
        self.job.announce_move(pid, to.node, None);
        self.job
            .journal
            .departs(pid, to.node, image.page_bytes() + before_bytes, since);
        for tid in &tids {
            // A deputy must not outlive the home proxy.
            let options = home_options(&self.job) | options::EXITKILL;
            ptrace::set_options(*tid, options).map_err(step("set the tracing options"))?;
        }
        let Stood {
            windows,
            slots,
            pending,
            policies,
            keys,
            is_restricted,
        } = deputy::deputise_running(&image)?;
        (image.pending, image.keys) = (pending, keys);
        for (index, policy) in policies {
            image.mappings[index].policy = Some(policy);
        }
        let signals = self.tell_pending(to, &mut image);
        let places: Vec<Place> = windows
            .into_iter()
            .map(|Standing { window, address }| Place { window, address })
            .collect();
        let shares_descriptors = self.shares_descriptors(pid);
        let body = BodyId {
            pid,
            number: image.placement,
        };
        let deputy = Arc::new(Deputy {
            signals: signals.into(),
            kept: Kept::of(&image),
            image: Mutex::new(Some(Arc::new(Captured {
                image,
                contents: Contents::Kept,
            }))),
            is_withheld: true.into(),
            proc_files,
            waiting: Waiting::new(held),
            has_high: shares_descriptors.into(),
            shares_descriptors,
            delegable: self.delegable(pid, &tids, is_restricted),
            ..Deputy::new(body, to, pidfd, places.clone())
        });
        let mut made = HashMap::new();
        for (tid, (window, slot)) in tids.into_iter().zip(slots) {
            let place = places[window].clone();
            let thread = DeputyThread::new(tid, Arc::clone(&deputy), place, slot);
            made.insert(thread.tid, Arc::new(thread));
        }
        for (tid, thread) in made {
            self.job.deputies.insert(&thread);
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                tracee.thread = Some(thread);
                tracee.own_mask = Some(held);
                // Deferred until its body runs: otherwise they would be lost if it does not.
                tracee.signals = Signals::Leave;
            }
        }
        self.processes
            .enter(pid, Phase::Away, "its image is ready for its host");
        Ok(())
    }

    /// Has a host fetch a process that has become a deputy for it.
    pub(crate) fn send_to(&self, pid: i32, to: &Arc<Host>) {
        self.job.delegations.mind_shared(&self.job.mapped.shared);
        self.job.mapped.shared.tell_changes(to);
        if let Some(deputy) = self.job.deputies.deputy(pid) {
            to.tell(&ToHost::Place { body: deputy.body });
        }
    }

    /// Captures a process, all threads of which are stopped, for a migration. `group`: the processes
    /// that share its memory and migrate with it.
    pub(crate) fn capture(
        &mut self,
        pid: i32,
        stopping: &Stopping,
        group: Option<(&[i32], &mut Group)>,
    ) -> Result<Image, ImageError> {
        let stopped = stopping.threads(pid, &self.processes.threads_of(pid));
        let others = self.processes.pids().filter(|own| *own != pid);
        // Those that are not adopted yet cannot come along.
        let others: Vec<i32> = others.chain(self.early.keys().copied()).collect();
        if let Some(other) = twin(pid, &others) {
            return Err(ImageError::Stays {
                pid,
                reason: Reason::MemoryOf(other),
            });
        }
        if !others.is_empty() && mapping_source::shares_with_strangers(pid) {
            self.watch_attachers();
        }
        let (pids, memory) = group.unzip();
        let pids = pids.unwrap_or_default();
        let precopy = stopping.precopy();
        let watched = precopy.map(|copy| copy.areas().clone()).unwrap_or_default();

        let mut surroundings = Surroundings {
            identify: &mut |line| {
                let found = capture::at_home(line, &self.job.digests);
                let found = found.and_then(|(identity, file)| {
                    self.job
                        .mapped
                        .hold_open(pid, file, self.job.lease_breaks.watcher())?;
                    Ok(identity)
                });
                found.map_err(|why| match is_program(pid, line) {
                    true => Unidentified::Shipped,
                    false => Unidentified::Stays(why.to_string()),
                })
            },
            behind: &mut |line| {
                self.behind(pid, pids, line, stopping)
                    .unwrap_or_else(Behind::Stays)
            },
            watched: &watched,
            group: memory,
            sharer: &|line| {
                others
                    .iter()
                    .filter(|other| !pids.contains(other))
                    .find(|other| maps::shares(**other, line))
                    .copied()
            },
        };
        protocol::fault_injection::point("capture").map_err(|error| ImageError::Stays {
            pid,
            reason: Reason::failed(error),
        })?;
        capture::running(&stopped, &mut surroundings).map_err(|error| still_whole(pid, error))
    }
}

impl Tracer {
    /// Returns what is behind a shared mapping of process `pid`, which leaves with the processes
    /// `along`, and has its host share the file.
    fn behind(
        &self,
        pid: i32,
        along: &[i32],
        line: &Line,
        stopping: &Stopping,
    ) -> Result<Behind, Reason> {
        if self.job.mapped.shared.is_gathering(line.mapped()) {
            return Err(Reason::Gathering);
        }
        if shared_memory::is_anonymous(line) {
            return Ok(Behind::Memory);
        }
        let (Goal::Leave(to, _) | Goal::Precopy(to)) = &stopping.goal else {
            return Err(Reason::Unshareable("others may write it".into()));
        };
        let by = Mapper {
            pid,
            tid: pid,
            host: to,
            watcher: self.job.lease_breaks.watcher(),
            is_apart: stopping.is_apart,
        };
        let may_write = line.has(b"mw");
        let share = |wanted: Wanted<'_>| {
            let shared = &self.job.mapped.shared;
            let number = shared.share(wanted, may_write, &by, along);
            number.map(Behind::Home)
        };
        match mapping_source::find(pid, along, line)? {
            Source::Memory => Ok(Behind::Memory),
            Source::File(file) => share(Wanted::File(&file)),
            Source::Segment(id) => share(Wanted::Segment(id)),
        }
    }
}

/// Returns which of the processes `others` has the same memory as process `pid`: clone(2) with
/// CLONE_VM, or vfork(2).
pub(crate) fn twin(pid: i32, others: &[i32]) -> Option<i32> {
    let is_twin = |other: &&i32| match process::have_same_memory(pid, **other) {
        Ok(is_same) => is_same,
        // ESRCH: it has just ended.
        Err(error) => error.raw_os_error() != Some(libc::ESRCH),
    };
    others.iter().find(is_twin).copied()
}

/// Returns whether a mapping is of the file that process `pid` executes, which cannot be written
/// meanwhile.
fn is_program(pid: i32, line: &Line) -> bool {
    let program = File::open(format!("/proc/{pid}/exe"));
    let program = program.and_then(|file| sys::maps::mapped_inode(file.as_fd()));
    program.is_ok_and(|program| program == line.mapped())
}

/// Marks an error as harmless: nothing has changed in process `pid`, which resumes here unless it
/// has ended.
fn still_whole(pid: i32, error: ImageError) -> ImageError {
    stays(pid, error.reason())
}

/// Returns the error of a process that is unchanged, and stays at home.
pub(crate) fn stays(pid: i32, reason: Reason) -> ImageError {
    ImageError::Stays { pid, reason }
}
