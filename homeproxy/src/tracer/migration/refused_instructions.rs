//! Instructions that the processors of one node do not know, and those of another do: a process that comes
//! to one continues on the other node, beginning with that instruction.

pub(crate) mod record;

use std::sync::{Arc, LazyLock};

use node::api::job::HOME_NODE;
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::processor;
use sys::ptrace::Stop;
use sys::refused_instruction::{self, Code};

use crate::hosts::Host;
use crate::inbox::Destination;
use crate::tracer::phases::{Goal, Purpose};
use crate::tracer::resume::Resume;
use crate::tracer::table::{Phase, Process};
use crate::tracer::{Event, Result, Tracer};
use crate::user_message;

impl Tracer {
    /// Handles a thread at home that is about to receive SIGILL, if the processor does not know its instruction: its process goes
    /// to a node that may execute it, if there is one. Returns whether the stop is handled.
    pub(in crate::tracer) fn handle_refused_instruction(&mut self, tid: i32) -> Result<bool> {
        let at_home = self.tracees.get(&tid).filter(|t| t.thread.is_none());
        let Some(pid) = at_home.map(|tracee| tracee.pid) else {
            return Ok(false);
        };
        let Some(instruction) = refused_instruction::of(tid)? else {
            return Ok(false);
        };
        match self.processes.get_mut(pid).map(Process::phase_mut) {
            Some(Phase::PostcopyIn(postcopy)) => {
                let stop = (tid, Stop::Signal(libc::SIGILL));
                postcopy.postponed.push(stop);
                return Ok(true);
            }
            // It tries again until that is over.
            Some(Phase::Stopping(_) | Phase::PrecopyOut(_)) => {
                self.resume(tid, Resume::Run)?;
                return Ok(true);
            }
            _ => {}
        }
        let Some(Destination::Host(to)) = self.node_for(pid, HOME_NODE, instruction) else {
            self.tell(Event::UnknownInstruction { pid });
            // The features before the signal: its process may end, and take its standard error along.
            self.then(tid, move |tracer| tracer.deliver(tid, libc::SIGILL));
            return Ok(true);
        };
        if let Some(process) = self.processes.get_mut(pid) {
            // Ignore how long it should stay, but not what keeps it for good.
            process.bound.take_if(|bound| bound.until.is_some());
        }
        if let Err(why) = self.may_migrate_out(pid, &to) {
            let node = &to.name;
            user_message::write(
                pid,
                &format!(
                    "process {pid} needs the processors of node {node}, and cannot go there: {why}"
                ),
            );
            return Ok(false);
        }
        self.job.narrator.say_of(pid, || {
            let node = &to.name;
            format!("moves to node {node}: the processors here lack an instruction")
        });
        self.stop_all(pid, Goal::Leave(to, None));
        // The interruption comes before the instruction.
        self.resume(tid, Resume::Run)?;
        Ok(true)
    }

    /// The processor of `host` has refused an instruction of `body`, which waits for home's
    /// decision.
    pub(in crate::tracer) fn was_refused(
        &mut self,
        body: BodyId,
        host: &Arc<Host>,
        instruction: Code,
    ) {
        let pid = body.pid;
        if self.processes.recall(pid).is_some() {
            // It leaves already, and tries again where it arrives.
            return;
        }
        let to = match self.node_for(pid, host.node, instruction) {
            Some(Destination::Host(to)) => Some(to),
            Some(Destination::Home) => None,
            None => {
                self.tell(Event::UnknownInstruction { pid });
                host.tell(&ToHost::Remain {
                    body,
                    recall: None,
                    refusal: Reason::NoProcessor,
                });
                return;
            }
        };
        let reason = Reason::LacksInstruction(host.name.clone());
        self.recall_to(pid, Purpose::new(reason, to));
    }

    /// Returns where process `pid` may execute an instruction that `node` has refused: home, if it can, else
    /// where the process was last.
    fn node_for(&mut self, pid: i32, node: u32, instruction: Code) -> Option<Destination> {
        static HOME: LazyLock<Vec<String>> = LazyLock::new(processor::features);
        let hosts = self.job.hosts.others_ready();
        let of = |node: u32| match node {
            HOME_NODE => Some(HOME.as_slice()),
            node => {
                let host = hosts.iter().find(|host| host.node == node)?;
                Some(host.abilities()?.processor.features.as_slice())
            }
        };
        let here = of(node)?;
        let process = self.processes.get_mut(pid)?;
        let mut others: Vec<&Arc<Host>> = hosts.iter().collect();
        others.sort_by_key(|host| process.left != Some(host.number));
        let others = others.into_iter().map(|host| host.node);
        let has_more = |other: &u32| {
            let there = of(*other).unwrap_or_default();
            there.iter().any(|feature| !here.contains(feature))
        };
        let others = std::iter::once(HOME_NODE).chain(others);
        let others: Vec<u32> = others.filter(has_more).collect();
        match process.refused.next(instruction, node, &others)? {
            HOME_NODE => Some(Destination::Home),
            node => {
                let host = hosts.into_iter().find(|host| host.node == node);
                host.map(Destination::Host)
            }
        }
    }

    /// Process `pid` runs where it was to go.
    pub(in crate::tracer) fn reset_attempts(&mut self, pid: i32) {
        if let Some(process) = self.processes.get_mut(pid) {
            process.refused.attempts = 0;
        }
    }

    /// Checks that the processors at a destination have not refused instructions of a process.
    ///
    /// # Errors
    /// They have.
    pub(in crate::tracer) fn check_processor(
        &self,
        pid: i32,
        to: &Destination,
    ) -> Result<(), Reason> {
        let node = match to {
            Destination::Home => HOME_NODE,
            Destination::Host(host) => host.node,
        };
        let process = self.processes.get(pid);
        match process.filter(|process| process.refused.nodes().contains(&node)) {
            Some(process) => self.refusing_nodes(process).map_or(Ok(()), Err),
            None => Ok(()),
        }
    }

    /// Returns the nodes that cannot run process `pid`.
    pub(in crate::tracer) fn unfit_nodes(&self, pid: i32) -> Vec<u32> {
        self.processes.get(pid).map_or(Vec::new(), |process| {
            let home = process.stranded.as_ref().map(|_| HOME_NODE);
            process.refused.nodes().into_iter().chain(home).collect()
        })
    }

    /// Says which nodes cannot run a process, if there are some.
    pub(in crate::tracer) fn refusing_nodes(&self, process: &Process) -> Option<Reason> {
        let nodes = process.refused.nodes().into_iter();
        let names: Vec<String> = nodes.map(|node| self.job.hosts.nodes.name(node)).collect();
        (!names.is_empty()).then(|| Reason::RefusedBy(names.join(", ")))
    }
}
