//! Starts and moves processes as the job's slots decide.
//!
//! A program that waits for its slot stays stopped at its execve, as if the kernel had reported that late. Nothing else waits.

use std::sync::Arc;
use std::time::Duration;

use cluster::load::NodeId;
use cluster::slots::{self, Slots, Step};
use node::api::job::{HOME_NODE, Sharers};
use reasons::Reason;
use sys::thread::lock;

use super::Placement;
use super::obstacles::why_at_home;
use super::placer::Placer;
use crate::accounting::fact::Fact;
use crate::hosts::Host;
use crate::inbox::Destination;
use crate::tracer::{Core, Program, Start};

const HOME: NodeId = NodeId(HOME_NODE as u64);

/// Returns the host of the guest that has executed `program`, if that must not even wait at home.
fn bound_to(program: &Program) -> Option<u32> {
    let deputy = program.deputy()?;
    // At home a guest would get its seccomp filters from the kernel, and could never leave again.
    let has_filters = !lock(&deputy.filters).is_empty();
    (has_filters || deputy.clock.check().is_err()).then_some(deputy.host.node)
}

impl Placement {
    /// Chooses a node for a new program, and starts it unless it has to wait.
    pub(crate) fn place(&mut self, core: &mut Core, program: Program) {
        let (pid, can_wait) = (program.pid(), bound_to(&program).is_none());
        match self
            .parallelism
            .as_mut()
            .is_some_and(|all| all.executed(pid, can_wait))
        {
            true => self.keep_waiting(core, program),
            false => self.place_now(core, program),
        }
    }

    /// Tells the slots of a program that starts without their decision. `drives`: it is known to start others.
    pub(crate) fn note_program(&mut self, pid: i32, drives: bool) {
        self.tell_placer(|placer| placer.executed(pid));
        self.report(|slots, now| slots.release(pid, drives, now));
        if !self.setup.spares_home {
            self.report(|slots, _| slots.settle(pid, HOME));
        }
    }

    pub(super) fn report(&mut self, report: impl FnOnce(&mut Slots, Duration)) {
        self.tell_placer(|placer| placer.report(report));
    }

    fn keep_waiting(&mut self, core: &mut Core, program: Program) {
        self.waiting
            .insert(program.pid(), core.keep_waiting(program));
    }

    /// Places the programs that have waited for the budget of `--jobs`, and need not or cannot any longer.
    pub(super) fn place_admitted(&mut self, core: &mut Core) {
        let ready = self
            .parallelism
            .as_mut()
            .map(|all| all.take_ready(|pid| core.cannot_wait(pid)));
        for pid in ready.unwrap_or_default() {
            if let Some(program) = self.waiting.remove(&pid) {
                self.place_now(core, program);
            }
        }
    }

    fn place_now(&mut self, core: &mut Core, program: Program) {
        let (pid, deputy) = (program.pid(), program.deputy());
        let drives = self.parallelism.as_ref().is_some_and(|all| all.drives(pid));
        let bound_to = bound_to(&program);
        if let Some(host) = self.claim_for_named_host(core, pid, bound_to) {
            self.start(core, program, Ok(host));
            return self.take_steps(core);
        }
        let gets_slot = !drives && bound_to.is_none() && core.has_started();
        let at = match self.placer.as_mut().filter(|_| gets_slot) {
            Some(placer) => {
                placer.executed(pid);
                placer
                    .take_start(pid, self.parallelism.as_ref())
                    .and_then(|start| self.place_of(pid, start))
            }
            None => {
                self.note_program(pid, drives);
                Some(match deputy {
                    Some(deputy) if deputy.clock.check().is_err() => Ok(Arc::clone(&deputy.host)),
                    _ if drives && core.has_started() => Err(Reason::Drives),
                    Some(deputy) => Ok(Arc::clone(&deputy.host)),
                    None => self.node.host(),
                })
            }
        };
        match at {
            Some(at) => self.start(core, program, at),
            None => self.keep_waiting(core, program),
        }
        // Before the next event: the choice may have decided for other processes, too.
        self.take_steps(core);
    }

    /// Returns the job's named host, if the program of process `pid` is to start there. The process may be `bound_to` a node.
    fn claim_for_named_host(
        &mut self,
        core: &mut Core,
        pid: i32,
        bound_to: Option<u32>,
    ) -> Option<Arc<Host>> {
        let (node, all) = (self.setup.named_host()?.node, self.parallelism.as_mut()?);
        let nature = all.judge(pid, pid == core.command())?;
        if bound_to.is_some_and(|own| own != node) {
            return None;
        }
        let host = self.named.claim(core, pid, nature)?;
        all.counts_host(pid, self.cpus.allowed_on(&host));
        self.tell_placer(|placer| placer.executed(pid));
        self.report(|slots, now| {
            slots.release(pid, false, now);
            slots.settle(pid, NodeId(node.into()));
        });
        Some(host)
    }

    /// Starts a program on a host, or at home for a reason.
    fn start(&mut self, core: &mut Core, program: Program, at: Result<Arc<Host>, Reason>) {
        let pid = program.pid();
        let is_helper = matches!(at, Err(Reason::Helper));
        self.helpers.extend(is_helper.then_some(pid));
        let stops_at_end = self.setup.best && !is_helper;
        let parent = self.parent(pid);
        core.start(program, Start { at, stops_at_end }, |host| {
            let told = self
                .parallelism
                .as_mut()
                .and_then(|all| all.starts(pid, host.map(|host| host.node)));
            let quiet = self
                .numpy
                .as_ref()
                .and_then(|numpy| numpy.starts(pid, told.as_ref()));
            (quiet.or(told), self.pools.first_parts(parent, host))
        });
    }

    fn start_waiting(&mut self, core: &mut Core, pid: i32, at: Result<Arc<Host>, Reason>) {
        if let Some(program) = self.waiting.remove(&pid) {
            self.start(core, program, at);
        }
    }

    fn reason_for(&self, node: NodeId) -> String {
        self.placer
            .as_ref()
            .map_or_else(String::new, |placer| placer.reason(node))
    }

    fn parent(&self, pid: i32) -> Option<i32> {
        self.placer.as_ref()?.slots().parent(pid)
    }

    /// Returns where the slots start a program; `None` if that host is lost, and the process waits for another.
    fn place_of(&mut self, pid: i32, start: slots::Start) -> Option<Result<Arc<Host>, Reason>> {
        let why = match start {
            slots::Start::Helper => return Some(Err(Reason::Helper)),
            slots::Start::NoHost => Reason::NoHost,
            slots::Start::Probe => Reason::Probe,
            slots::Start::Slot(node) => match self.destination(node) {
                Some(Destination::Home) => Reason::HasSlot,
                Some(Destination::Host(host)) => {
                    let line = || format!("is placed on {}: {}", host.name, self.reason_for(node));
                    self.narrator.say_of(pid, line);
                    return Some(Ok(host));
                }
                None => {
                    self.report(|slots, _| slots.put_back(pid));
                    return None;
                }
            },
        };
        Some(self.pools.near_host(self.parent(pid)).ok_or(why))
    }

    /// Returns the place of a slot. `None`: its host is lost, and gets no further processes.
    fn destination(&mut self, node: NodeId) -> Option<Destination> {
        if node == HOME {
            return Some(Destination::Home);
        }
        let host = self.hosts.ready(node.0 as u32);
        host.inspect_err(|_| self.report(|slots, now| slots.failed(node, now)))
            .ok()
            .map(Destination::Host)
    }

    /// Carries out what follows from the events so far.
    pub(super) fn take_steps(&mut self, core: &mut Core) {
        while let Some(steps) = self
            .placer
            .as_mut()
            .map(|placer| placer.take_steps(self.parallelism.as_ref()))
            .filter(|steps| !steps.is_empty())
        {
            for step in steps {
                match step {
                    Step::Start(pid, start) => {
                        if let Some(at) = self.place_of(pid, start) {
                            self.start_waiting(core, pid, at);
                        }
                    }
                    Step::Prepare(node, executable) => {
                        self.tell_placer(|placer| placer.prepare(node.0 as u32, executable))
                    }
                    Step::Move(moves) => {
                        let moves = self.avoid_obstacles(core, moves);
                        self.pool_moves.prepare(moves);
                    }
                }
            }
        }
    }

    /// Begins the moves that are prepared.
    pub(super) fn move_to_slots(&mut self, core: &mut Core) {
        for (pid, node) in self.pool_moves.take_due(core) {
            self.move_to_slot(core, pid, node);
        }
    }

    fn move_to_slot(&mut self, core: &mut Core, pid: i32, node: NodeId) {
        let Some(to) = self.destination(node) else {
            return;
        };
        match core.migrate_with(pid, Sharers::Trial, &to) {
            Ok(()) => self
                .narrator
                .set_reason(Some(pid), Some(&self.reason_for(node))),
            Err(why) => self.journal.record(pid, Fact::Refused { reason: &why }),
        }
    }

    /// Samples the processes for which that is due.
    pub(super) fn sample(&mut self, core: &mut Core) {
        for pid in self
            .placer
            .as_mut()
            .map(Placer::take_due)
            .unwrap_or_default()
        {
            let Some(placer) = self.placer.as_mut().filter(|_| core.has(pid)) else {
                continue;
            };
            if placer.slots().is_waiting(pid) {
                if core.cannot_wait(pid) {
                    placer.report(|slots, now| slots.release(pid, false, now));
                    self.start_waiting(core, pid, Err(Reason::CannotWait));
                }
            } else if !core.is_busy(pid) && !self.pool_moves.has(pid) {
                let deputy = core.deputy(pid);
                let node = deputy.map_or(HOME, |deputy| NodeId(deputy.host.node.into()));
                if placer.slots().node(pid) != Some(node) {
                    placer.report(|slots, _| slots.settle(pid, node));
                    if deputy.is_none() {
                        let why = why_at_home(pid, &self.accounts, &self.journal, &self.obstacles);
                        placer.note_stay(pid, why);
                    }
                }
                match deputy {
                    Some(deputy) => placer.sample_guest(deputy),
                    None => placer.sample_at_home(pid, &core.threads(pid)),
                }
            }
        }
    }
}
