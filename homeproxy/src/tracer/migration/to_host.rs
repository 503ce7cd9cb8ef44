//! Migration from home to a host, while the process runs.
//!
//! 1. All threads are [stopped](super::stopping). A call that one of them waits in has not happened: the kernel
//!    makes it again where the process resumes.
//! 2. When all threads are stopped the process is captured and becomes a deputy. Its signals are
//!    deferred until its body runs.
//! 3. The host is notified, and fetches the image.
//!
//! Any refusal before the first step of making a deputy leaves the process as it was. Afterwards
//! the image exists only here, until the host fetches it.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::capture::maps::{self, Line};
use image::capture::{self, Behind, Surroundings, Unidentified};
use image::deputy::{self, Standing, Stood};
use image::process_state::shared_memory::{self, Group};
use image::process_state::signal_frames;
use image::{Image, ImageError};
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::pidfd;
use sys::ptrace::{self, options};

use crate::accounting::fact::Fact;
use crate::hosts::{Host, processor};
use crate::process::captured::{Captured, Contents};
use crate::process::deputy::{Deputy, DeputyThread, Place};
use crate::process::kin::twin;
use crate::process::parts::Parts;
use crate::procfs::open_files::OpenFiles;
use crate::tracer::phases::{Goal, Stopping};
use crate::tracer::table::{Phase, Process};
use crate::tracer::tracee::Signals;

use crate::file_facts::mapping_source::{self, Source};

use crate::shared_files::{Mapper, Wanted};
use crate::signals::pending::set::{self, Waiting};

use crate::migration::to_host::retained_memory::Kept;
use crate::tracer::{Event, HOME_OPTIONS, Tracer};

impl Tracer {
    /// Migrates a process from home to `to`.
    ///
    /// # Errors
    /// Why it does not.
    pub(in crate::tracer) fn migrate_out(
        &mut self,
        pid: i32,
        to: &Arc<Host>,
    ) -> Result<(), Reason> {
        let is_leaving = match self.processes.get(pid).map(Process::phase) {
            Some(Phase::Stopping(stopping)) => match stopping.goal {
                Goal::Hold => return Err(Reason::BeingSaved),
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
    pub(in crate::tracer) fn may_migrate_out(&self, pid: i32, to: &Host) -> Result<(), Reason> {
        to.check()?;
        let Some(leader) = self.tracees.get(&pid).filter(|t| t.pid == pid) else {
            return Err(Reason::NoSuchProcess);
        };
        if leader.thread.is_some() {
            return Err(Reason::ThereAlready);
        }
        if let Some(reason) = self.curfew.clone().or_else(|| self.obstacle_to_stop(pid)) {
            return Err(reason);
        }
        let bound = self.processes.get(pid).and_then(|p| p.bound.as_ref());
        if let Some(bound) = bound.filter(|bound| bound.holds()) {
            return Err(bound.reason.clone());
        }
        if self.is_in_group_stop(pid) {
            return Err(Reason::Stopped);
        }
        processor::check_native(&self.job.setup, pid, to)?;
        self.job
            .deputies
            .check_room(self.processes.threads_of(pid).len())?;
        capture::may_leave(pid, self.job.accounts.counts(pid)).map_err(|error| error.reason())
    }

    /// Resumes a process at home that could not leave, unless it has ended.
    pub(in crate::tracer) fn stay_at_home(
        &mut self,
        pid: i32,
        stopping: &Stopping,
        error: ImageError,
    ) {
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

    /// Makes a deputy of a stopped process, and notifies the host.
    pub(super) fn leave_home(
        &mut self,
        pid: i32,
        stopping: &Stopping,
        to: &Arc<Host>,
    ) -> Result<(), ImageError> {
        to.check()
            .map_err(|reason| ImageError::Stays { pid, reason })?;
        capture::may_leave(pid, self.job.accounts.counts(pid))
            .map_err(|error| error.leaves_whole(pid))?;
        let mut image = self.capture(pid, stopping, None)?;
        let before_bytes = self.number_departure(&mut image, stopping);
        self.become_deputy(image, stopping.since, to, before_bytes)?;
        self.send_to(pid, to);
        Ok(())
    }

    /// Numbers the image of a process that leaves by itself, and takes the pages out that have gone ahead. Returns their bytes.
    pub(super) fn number_departure(&self, image: &mut Image, stopping: &Stopping) -> u64 {
        let precopy = stopping.precopy();
        image.departure = precopy.map_or_else(|| self.job.next_placement(), |it| it.departure);
        image.placement = image.departure;
        precopy.map_or(0, |copy| copy.cut(image))
    }

    /// Turns a stopped process into a deputy for host `to`. `before_bytes` of its memory
    /// have been copied before.
    pub(in crate::tracer) fn become_deputy(
        &mut self,
        mut image: Image,
        since: Instant,
        to: &Arc<Host>,
        before_bytes: u64,
    ) -> Result<(), ImageError> {
        let pid = image.pid;
        let untouched = |error: ImageError| error.leaves_whole(pid);
        image.held = set::of_process(pid, true);
        let held = image.held;
        self.processes.keep_amx(pid, &mut image.settings);
        self.tell(Event::Departs {
            pid,
            spent: image.spent,
        });
        self.job.accounts.departs(&mut image);
        let tids: Vec<i32> = image.threads.iter().map(|thread| thread.tid).collect();
        let step = |doing| ImageError::step(doing, pid);
        let pidfd = pidfd::open(pid)
            .map_err(step("open the process"))
            .map_err(untouched)?;
        let proc_files = OpenFiles::find(pid);
        self.job.announce_move(pid, to.node, None);
        self.job.ledger.record(
            pid,
            Fact::Departs {
                node: to.node,
                page_bytes: image.page_bytes() + before_bytes,
                since,
            },
        );
        for tid in &tids {
            // A deputy must not outlive the home proxy.
            let options = HOME_OPTIONS | options::EXITKILL;
            ptrace::set_options(*tid, options).map_err(step("set the tracing options"))?;
        }
        let Stood {
            windows,
            mailboxes,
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
            parts: Parts::default()
                .with(Kept::of(&image))
                .with(proc_files)
                .with(Waiting::new(held)),
            image: Mutex::new(Some(Arc::new(Captured {
                image,
                contents: Contents::Kept,
            }))),
            is_withheld: true.into(),

            shares_descriptors,
            delegable: self.delegable(pid, &tids, is_restricted),
            ..Deputy::new(body, to, pidfd, places.clone(), &self.job.write_errors)
        });
        let mut made = HashMap::new();
        for (tid, (window, mailbox)) in tids.into_iter().zip(mailboxes) {
            let place = places[window].clone();
            let thread = DeputyThread::new(tid, Arc::clone(&deputy), place, mailbox);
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
    pub(in crate::tracer) fn send_to(&self, pid: i32, to: &Arc<Host>) {
        self.job.delegations.mind_shared(&self.job.mapped.shared);
        self.job.mapped.shared.tell_changes(to);
        if let Some(deputy) = self.job.deputies.deputy(pid) {
            to.tell(&ToHost::Place { body: deputy.body });
        }
    }

    /// Captures a process, all threads of which are stopped, for a migration. `group`: the processes
    /// that share its memory and migrate with it.
    pub(in crate::tracer) fn capture(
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
        let tids = stopped.iter().map(|thread| thread.tid);
        let fitted = stopping
            .host()
            .map_or(Ok(()), |to| signal_frames::fit(pid, tids, to.registers()));
        let mut image = fitted
            .and_then(|()| capture::running(&stopped, &mut surroundings))
            .map_err(|error| error.leaves_whole(pid))?;
        self.add_owed_registers(&mut image);
        Ok(image)
    }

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
        let Some(to) = stopping.host() else {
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

/// Returns whether a mapping is of the file that process `pid` executes, which cannot be written
/// meanwhile.
fn is_program(pid: i32, line: &Line) -> bool {
    let program = File::open(format!("/proc/{pid}/exe"));
    let program = program.and_then(|file| sys::maps::mapped_inode(file.as_fd()));
    program.is_ok_and(|program| program == line.mapped())
}

/// Returns the error of a process that is unchanged, and stays at home.
pub(in crate::tracer) fn stays(pid: i32, reason: Reason) -> ImageError {
    ImageError::Stays { pid, reason }
}
