//! Starts and moves processes as the job's slots decide.
//!
//! A program that waits for its slot stays stopped at its execve, as if the kernel had reported that late. Nothing else waits.

use std::sync::Arc;
use std::time::Duration;

use cluster::load::NodeId;
use cluster::slots::{Slots, Start, Step};
use node::api::job::{HOME_NODE, Sharers};
use reasons::Reason;
use sys::thread::lock;

use super::placer::Placer;

use crate::process::deputy::DeputyThread;
use crate::process::inbox::Destination;
use crate::signals::pending::set::has_due_signal;
use crate::tracer::Tracer;
use crate::tracer::exec::Choice;

impl Tracer {
    /// Tells the placer of an event, if the job has one.
    pub(crate) fn tell_placer(&mut self, tell: impl FnOnce(&mut Placer)) {
        self.placer.as_mut().map(tell);
    }

    fn report(&mut self, report: impl FnOnce(&mut Slots, Duration)) {
        self.tell_placer(|placer| placer.report(report));
    }

    /// Chooses the node of the program that process `pid` has executed, as a guest if there is a `caller`. `drives`: it is known to
    /// start others. Returns `None` if it has to wait.
    pub(crate) fn choose(
        &mut self,
        pid: i32,
        caller: Option<&DeputyThread>,
        drives: bool,
    ) -> Option<Choice> {
        // Only a guest's call or exit can report a write that has failed late.
        let owes_error = caller.is_some_and(|caller| caller.deputy.write_errors.has_any());
        let usual = if drives && self.has_placed && !owes_error {
            Choice::Home(Reason::Drives)
        } else {
            Choice::Usual
        };
        let Some(placer) = &mut self.placer else {
            return Some(usual);
        };
        placer.executed(pid);
        // At home a guest would get its seccomp filters from the kernel, and could never leave again.
        let has_filters = caller.is_some_and(|caller| !lock(&caller.deputy.filters).is_empty());
        if drives || has_filters || owes_error || !self.has_placed {
            placer.report(|slots, now| slots.release(pid, drives, now));
            if !self.job.setup.spares_home {
                placer.report(|slots, _| slots.settle(pid, NodeId(HOME_NODE.into())));
            }
            return Some(usual);
        }
        let start = placer.take_start(pid)?;
        self.choice_for(pid, start)
    }

    /// Returns `None` if the host of the slot is lost, and the process waits for another.
    fn choice_for(&mut self, pid: i32, start: Start) -> Option<Choice> {
        let why = match start {
            Start::Helper => return Some(Choice::Helper),
            Start::NoHost => Reason::NoHost,
            Start::Probe => Reason::Probe,
            Start::Slot(node) => match self.destination(node) {
                Some(Destination::Home) => Reason::HasSlot,
                Some(Destination::Host(host)) => {
                    self.job.narrator.say_of(pid, || {
                        format!("is placed on {}: {}", host.name, Reason::HasSlot)
                    });
                    return Some(Choice::Host(host));
                }
                None => {
                    self.report(|slots, _| slots.put_back(pid));
                    return None;
                }
            },
        };
        Some(
            self.near_host_of_pool(pid)
                .map_or(Choice::Home(why), Choice::Host),
        )
    }

    /// Returns the place of a slot. `None`: its host is lost, and gets no further processes.
    fn destination(&mut self, node: NodeId) -> Option<Destination> {
        if node.0 == u64::from(HOME_NODE) {
            return Some(Destination::Home);
        }
        let host = self.job.hosts.ready(node.0 as u32);
        host.inspect_err(|_| self.report(|slots, now| slots.failed(node, now)))
            .ok()
            .map(Destination::Host)
    }

    /// Carries out what follows from the events so far.
    pub(crate) fn continue_placing(&mut self) {
        while let Some(steps) = self
            .placer
            .as_mut()
            .map(Placer::take_steps)
            .filter(|steps| !steps.is_empty())
        {
            for step in steps {
                match step {
                    Step::Start(pid, start) => {
                        if let Some(choice) = self.choice_for(pid, start) {
                            self.start_waiting(pid, choice);
                        }
                    }
                    Step::Prepare(node, executable) => {
                        self.tell_placer(|placer| placer.prepare(node.0 as u32, executable))
                    }
                    Step::Move(moves) => moves
                        .into_iter()
                        .for_each(|(pid, node)| self.move_to_slot(pid, node)),
                }
            }
        }
    }

    fn start_waiting(&mut self, pid: i32, choice: Choice) {
        if let Err(error) = self.start_program(pid, None, choice) {
            // ESRCH: killed meanwhile.
            tracing::debug!("start the program of process {pid}: {error}");
        }
    }

    fn move_to_slot(&mut self, pid: i32, node: NodeId) {
        let Some(to) = self.destination(node) else {
            return;
        };
        match self.start_move_with(pid, Sharers::Trial, &to) {
            Ok(()) => self
                .job
                .narrator
                .set_reason(Some(pid), Some(&Reason::HasSlot.to_string())),
            Err(why) => self.job.journal.refused(pid, &why),
        }
    }

    /// Samples the processes for which that is due.
    pub(crate) fn sample_for_slots(&mut self) {
        for pid in self
            .placer
            .as_mut()
            .map(Placer::take_due)
            .unwrap_or_default()
        {
            let deputy = self
                .deputy_thread(pid)
                .map(|thread| Arc::clone(&thread.deputy));
            let (Some(placer), Some(process)) = (&mut self.placer, self.processes.get(pid)) else {
                continue;
            };
            if placer.slots().is_waiting(pid) {
                if process.is_busy() || self.saving.is_some() || has_due_signal(pid, None) {
                    placer.report(|slots, now| slots.release(pid, false, now));
                    self.start_waiting(pid, Choice::Home(Reason::CannotWait));
                }
            } else if !process.is_busy() && !self.beginnings.contains_key(&pid) {
                let node = NodeId(
                    deputy
                        .as_ref()
                        .map_or(HOME_NODE, |deputy| deputy.host.node)
                        .into(),
                );
                if placer.slots().node(pid) != Some(node) {
                    placer.report(|slots, _| slots.settle(pid, node));
                }
                match deputy {
                    Some(deputy) => placer.sample_guest(&deputy),
                    None => placer.sample_at_home(pid, &self.processes.threads_of(pid)),
                }
            }
        }
    }
}
