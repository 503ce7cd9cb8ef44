//! Starts new programs where the job's slots decide.
//!
//! A program that waits for its slot stays stopped at its execve, as if the kernel had reported that late. Nothing else waits.

use std::sync::Arc;

use cluster::choice::Birth;
use cluster::explanation::{Decision, Why};
use cluster::load::NodeId;
use node::api::reason;
use reasons::Reason;
use sys::thread::lock;

use super::{HOME, Placement, node_id, number};
use crate::hosts::Host;
use crate::inbox::Destination;
use crate::tracer::{Core, Program, Start};

/// Returns what binds a new program to the host of the guest that has executed it.
fn birth_of(program: &Program) -> Birth {
    program.deputy().map_or(Birth::default(), |deputy| Birth {
        host: Some(node_id(deputy.host.node)),
        is_stranded: deputy.clock.check().is_err(),
        has_filters: !lock(&deputy.filters).is_empty(),
        ..Birth::default()
    })
}

impl Placement {
    /// Chooses a node for a new program, and starts it unless it has to wait.
    pub(crate) fn place(&mut self, core: &mut Core, program: Program) {
        let (pid, can_wait) = (program.pid(), !birth_of(&program).is_bound());
        match self
            .parallelism
            .as_mut()
            .is_some_and(|all| all.executed(pid, &program.new, can_wait))
        {
            true => self.keep_waiting(core, program),
            false => self.place_now(core, program),
        }
    }

    /// Tells the slots of a command that is replaced by a checkpoint.
    pub(crate) fn note_restart(&mut self, program: &Program) {
        self.sampler.executed(
            program.pid(),
            &program.new,
            &Birth {
                is_command: true,
                ..Birth::default()
            },
            None,
        );
    }

    pub(super) fn keep_waiting(&mut self, core: &mut Core, program: Program) {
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
        let pid = program.pid();
        let birth = Birth {
            is_command: !core.has_started() || self.tasks.is_some() && pid == core.command(),
            drives: self.parallelism.as_ref().is_some_and(|all| all.drives(pid)),
            ..birth_of(&program)
        };
        let decision = match self.tasks {
            Some(_) => self.executed_for_task(&program, &birth),
            None => self.sampler.executed(pid, &program.new, &birth, None),
        };
        let decision = decision.or_else(|| self.sampler.take_start(pid, self.parallelism.as_ref()));
        if let Some(decision) = decision.filter(|decision| self.is_task(decision)) {
            self.start_task(core, program, &decision);
            self.take_steps(core);
            return;
        }
        let at = match (decision.map(|it| it.why), program.deputy()) {
            (Some(Why::Inherited), Some(deputy)) => Some(Ok(Arc::clone(&deputy.host))),
            _ => decision.and_then(|decision| self.place_of(pid, &decision)),
        };
        match at {
            Some(at) => self.start(core, program, at),
            None => self.keep_waiting(core, program),
        }
        // Before the next event: the choice may have decided for other processes, too.
        self.take_steps(core);
    }

    /// Starts a program on a host, or at home for a reason.
    pub(super) fn start(
        &mut self,
        core: &mut Core,
        program: Program,
        at: Result<Arc<Host>, Reason>,
    ) {
        let pid = program.pid();
        let kept = self.tasks.as_ref().and_then(|tasks| tasks.why_kept(pid));
        let at = kept.map_or(at, Err);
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

    pub(super) fn start_waiting(
        &mut self,
        core: &mut Core,
        pid: i32,
        at: Result<Arc<Host>, Reason>,
    ) {
        if let Some(program) = self.waiting.remove(&pid) {
            self.start(core, program, at);
        }
    }

    /// The parent of a process, as far as the workers of its pool are spread.
    fn parent(&self, pid: i32) -> Option<i32> {
        self.sampler
            .slots()
            .parent(pid)
            .filter(|_| self.sampler.gives_slots())
    }

    /// Returns where a decision starts a program; `None` if that host is lost, and the process waits for another.
    pub(super) fn place_of(
        &mut self,
        pid: i32,
        decision: &Decision,
    ) -> Option<Result<Arc<Host>, Reason>> {
        let why = match decision.why {
            Why::JobNode => return Some(self.node.host()),
            Why::Drives => return Some(Err(Reason::Drives)),
            Why::Helper => return Some(Err(Reason::Helper)),
            Why::Unknown => Reason::Probe,
            Why::NoGuests => Reason::NoHost,
            _ => match self.destination(decision.node) {
                Ok(Destination::Home) => Reason::HasSlot,
                Ok(Destination::Host(host)) => {
                    let why = || reason::of(decision, &self.hosts.nodes.name(number(HOME)));
                    self.narrator
                        .say_of(pid, || format!("is placed on {}: {}", host.name, why()));
                    return Some(Ok(host));
                }
                Err(_) => {
                    self.sampler.report(|slots, _| slots.put_back(pid));
                    return None;
                }
            },
        };
        Some(self.pools.near_host(self.parent(pid)).ok_or(why))
    }

    /// Returns the place of a slot. A host that is lost gets no further processes.
    pub(super) fn destination(&mut self, node: NodeId) -> Result<Destination, Reason> {
        if node == HOME {
            return Ok(Destination::Home);
        }
        let host = self.hosts.ready(number(node)).map(Destination::Host);
        host.inspect_err(|_| self.sampler.report(|slots, now| slots.failed(node, now)))
    }
}
