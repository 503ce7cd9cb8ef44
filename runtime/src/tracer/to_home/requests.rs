//! Threads that cannot continue on this host. Each waits until home has recalled its process, or has refused.

use std::sync::mpsc::Sender;

use protocol::messages::control::ToHome;
use reasons::{HomeCall, Reason};
use sys::ptrace::SignalFields;
use sys::ptrace::SignalInfo;
use sys::refused_instruction::Code;

use crate::guest::phase::Phase;
use crate::guest::{Process, Thread};
use crate::host_tid::HostTid;
use crate::inbox::Decision;
use crate::tracer::resume::Resume;
use crate::tracer::{Result, Tracer};

/// A request to migrate home.
pub(crate) struct Request {
    /// What home is told.
    pub(crate) message: ToHome,
    pub(crate) waiter: Waiter,
}

/// Who waits for the answer to a request. Threads are stopped.
pub(crate) enum Waiter {
    /// A worker whose call works only at home.
    Worker(Sender<Decision>),
    /// A thread before such a call.
    Call(HostTid),
    /// A thread before a vfork, which works on the host too.
    Vfork(HostTid),
    /// A thread before a signal with these details.
    Signal(HostTid, SignalInfo),
    /// A thread at an instruction that the processor does not know.
    Instruction(HostTid, Code),
    /// A thread at a fault that it may not have at home.
    Fault(HostTid),
}

impl Tracer {
    /// Has `waiter` wait for home's decision about `process`. Home is sent `message` unless it has been asked already.
    pub(crate) fn request(&mut self, process: &Process, message: ToHome, waiter: Waiter) {
        let Some(body) = self.bodies.get_mut(&process.pid) else {
            return;
        };
        body.departure.needs_home |= !matches!(waiter, Waiter::Vfork(_) | Waiter::Instruction(..));
        match body.phase() {
            Phase::Running => {
                body.enter(Phase::Asking);
                self.supervisor.home.tell(&message);
            }
            Phase::Asking => {}
            _ => return self.grant(process.pid, waiter),
        }
        body.departure.requests.push(Request { message, waiter });
    }

    /// As [`request`](Self::request), for this `reason`.
    pub(crate) fn request_return(&mut self, process: &Process, reason: Reason, waiter: Waiter) {
        let body = process.body;
        self.request(process, ToHome::AskReturn { body, reason }, waiter);
    }

    /// Releases a waiter of recalled process `pid`. Its thread stops again at once, and tries again where it resumes.
    pub(crate) fn grant(&mut self, pid: i32, waiter: Waiter) {
        if let (Waiter::Signal(outer, info), Some(body)) = (&waiter, self.bodies.get_mut(&pid)) {
            body.departure.signals.insert(*outer, *info);
        }
        let (outer, resumed) = match waiter {
            // Fails if the worker is gone.
            Waiter::Worker(decided) => return drop(decided.send(Decision::Leaves)),
            Waiter::Call(outer) | Waiter::Vfork(outer) => {
                let regs = outer.registers();
                (outer, regs.and_then(|regs| self.repeat_call(outer, regs)))
            }
            Waiter::Fault(outer) | Waiter::Signal(outer, _) | Waiter::Instruction(outer, _) => {
                (outer, self.resume(outer, Resume::Run))
            }
        };
        self.check(outer, "resume it", resumed);
    }

    /// Answers a request of a `process` that stays here. After a transient refusal the request is made again.
    pub(crate) fn deny(&mut self, process: &Process, request: Request, refusal: &Reason) {
        match request.waiter {
            Waiter::Worker(_) | Waiter::Signal(..) if !refusal.is_lasting() => {
                self.request(process, request.message, request.waiter)
            }
            // Fails if the worker is gone.
            Waiter::Worker(decided) => drop(decided.send(Decision::Remains(refusal.clone()))),
            Waiter::Signal(outer, info) => {
                let resumed = self.resume(outer, Resume::Signal(info.signal()));
                self.check(outer, "give it a signal", resumed);
            }
            Waiter::Instruction(_, code) if *refusal == Reason::NoProcessor => {
                if let Some(body) = self.bodies.get_mut(&process.pid) {
                    body.refused.add(code);
                }
                self.grant(process.pid, request.waiter);
            }
            // The thread tries again, and meets the remembered refusal if there is one.
            waiter => self.grant(process.pid, waiter),
        }
    }

    /// Returns why a thread of `process` need not ask to migrate home.
    pub(crate) fn obstacle(&mut self, process: &Process) -> Option<Reason> {
        let last = &mut self.bodies.get_mut(&process.pid)?.refusal;
        // The stopped process may have been continued by the next call.
        let once = last.take_if(|refusal| *refusal == Reason::GroupStopped);
        once.or_else(|| last.clone())
            .or_else(|| self.present_obstacle(process))
    }

    /// A worker's thread makes a call that works only at home.
    pub(crate) fn request_for_worker(
        &mut self,
        process: &Process,
        reason: Reason,
        decided: Sender<Decision>,
    ) {
        match self.obstacle(process) {
            // Fails if the worker is gone.
            Some(obstacle) => drop(decided.send(Decision::Remains(obstacle))),
            None => self.request_return(process, reason, Waiter::Worker(decided)),
        }
    }

    /// A thread is stopped before a call that works only at home. It stays there until home has decided.
    pub(crate) fn park(&mut self, thread: &Thread, what: HomeCall) -> Result<()> {
        let outer = thread.outer;
        let process = &thread.process;
        if let Some(why) = self.obstacle(process) {
            process
                .reports
                .say_remains(&self.supervisor.home, &what, &why);
            return self.answer_call(outer, outer.registers()?, -i64::from(libc::ENOSYS));
        }
        self.request_return(process, Reason::Called(what), Waiter::Call(outer));
        Ok(())
    }

    /// A thread is stopped before a vfork: it makes the call at home, or here if its process cannot migrate.
    pub(crate) fn vfork_at_home(&mut self, outer: HostTid) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return Ok(());
        };
        if self.obstacle(&thread.process).is_some() {
            return self.repeat_call(outer, outer.registers()?);
        }
        self.request_return(
            &thread.process,
            Reason::VforkOfDebugger,
            Waiter::Vfork(outer),
        );
        Ok(())
    }
}
