//! The clone family: first the deputy forks at home, then the body forks.

pub(super) mod births;
mod fork_memory;
mod outgrown;

use std::sync::Arc;
use std::time::Instant;

use image::capacity;
use protocol::Kind;
use protocol::messages::calls::{FORKS_AT_HOME, GONE, VFORKS_AT_HOME};
use protocol::messages::control::ToHome;
use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::ptrace::{self, Stop};
use sys::thread::lock;
use syscalls::effects::Effect;
use vfs::client::Forwarded;
use vfs::messages::Ask;

use super::body::Body;
use super::resume::Resume;
use super::{Result, Tracer};
use crate::call::trace;
use crate::clone::{Birth, CloneError};
use crate::guest::{Chore, Thread};
use crate::guest_memory::BodyMemory;
use crate::guest_memory::page_stage::Stage;
use crate::handlers::{paged_memory, pinning};
use crate::host_tid::HostTid;
use crate::inbox::Order;
use crate::lanes::client::CallLane;
use crate::latency::Outcome;
use crate::signalling;
use crate::supervisor::Supervisor;

impl Tracer {
    /// A thread is stopped at a call of the clone family.
    pub(crate) fn asked_for_birth(&mut self, outer: HostTid) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return self.resume(outer, Resume::Run);
        };
        let regs = outer.registers()?;
        let memory = thread.memory();
        if thread.process.is_leaving() && !self.births.is_parent(outer) {
            return self.repeat_call(outer, regs);
        }
        if self.births.of(outer).is_some_and(|birth| birth.pid != 0) {
            // The kernel repeats the call because a signal was pending.
            return self.release(outer);
        }
        let started = self.supervisor.settings.times_calls.then(Instant::now);
        let birth = match Birth::read(&regs, memory, started) {
            Ok(birth) => birth,
            Err(CloneError::GoHome(what)) => return self.park(&thread, what),
            Err(CloneError::Errno(errno)) => {
                return self.answer_call(outer, regs, -i64::from(errno));
            }
        };
        if birth.shares_descriptors_with_process() && !thread.process.files.is_guarded() {
            // The child may get high descriptors by calls of the parent, and the other way round.
            thread.chores.add(Chore::Guard);
            return self.repeat_call(outer, regs);
        }
        if !birth.shares_memory()
            && fork_memory::is_refused(outer)
            && self.obstacle(&thread.process).is_none()
        {
            return self.park(
                &thread,
                HomeCall::described("fork", "fork with more memory than its host has"),
            );
        }
        if self.supervisor.settings.survive
            && !birth.is_thread()
            && self.obstacle(&thread.process).is_none()
        {
            // No snapshot shows a child before it exists.
            return self.park(&thread, HomeCall::described("fork", "fork under --survive"));
        }
        if let Some(what) =
            pinning::of_birth(&birth).or_else(|| paged_memory::hinders_birth(&thread, &birth))
            && self.obstacle(&thread.process).is_none()
        {
            return self.park(&thread, what);
        }
        if !capacity::suffices_for(self.supervisor.threads.count() + self.births.count() + 1) {
            return self.fork_at_home(outer);
        }
        self.births.begin(outer, birth);
        let supervisor = Arc::clone(&self.supervisor);
        let ask = move || {
            thread.call.set_served(true);
            // The lane before the child: a child without one would have to end.
            let lane = supervisor.lanes.unbound().ok().map(Box::new);
            let result = match lane {
                Some(_) => ask_home(&supervisor, &thread, &birth),
                None => FORKS_AT_HOME,
            };
            thread.call.set_served(false);
            supervisor.inbox.send(Order::Born {
                outer,
                result,
                lane,
            });
        };
        self.supervisor.helpers.run(Box::new(ask));
        Ok(())
    }

    /// Home has answered the fork.
    pub(crate) fn home_forked(
        &mut self,
        outer: HostTid,
        result: i64,
        lane: Option<Box<CallLane>>,
    ) -> Result<()> {
        let Some(birth) = self.births.of(outer) else {
            self.report_unborn(i32::try_from(result).unwrap_or(0));
            return Ok(());
        };
        if result == VFORKS_AT_HOME {
            self.births.end(outer);
            return self.vfork_at_home(outer);
        }
        if result == FORKS_AT_HOME {
            self.births.end(outer);
            return self.fork_at_home(outer);
        }
        let answer = if result == GONE {
            -i64::from(libc::EAGAIN)
        } else {
            result
        };
        if let Some(thread) = self.supervisor.threads.get(outer) {
            let (nr, outcome) = (birth.nr() as u32, Outcome::Result(answer));
            trace::call(&thread, nr, birth.arguments(), outcome, birth.started());
        }
        if let Some(pid) = i32::try_from(result).ok().filter(|pid| *pid > 1) {
            self.births.name_child(outer, pid, lane.map(|lane| *lane));
            return self.release(outer);
        }
        self.births.end(outer);
        self.answer_call(outer, outer.registers()?, answer)
    }

    /// Lets a body fork, with the pid that home has given. One at a time: the pid is the next one
    /// of the whole namespace.
    pub(crate) fn release(&mut self, outer: HostTid) -> Result<()> {
        let Some(birth) = self.births.of(outer) else {
            return self.resume(outer, Resume::Run);
        };
        let Some(thread) = self.thread(outer) else {
            return Ok(());
        };
        let memory = thread.memory();
        self.init
            .set_next_pid(birth.pid)
            .map_err(std::io::Error::other)?;
        outer.change_registers(|regs| birth.rewrite(regs, memory))?;
        self.resume(outer, Resume::ToCallEnd)?;
        match ptrace::await_stop(outer.raw())? {
            Stop::Signal(libc::SIGTRAP) => self.not_forked(outer, &birth, memory),
            _ => self.born(outer),
        }
    }

    /// The body's fork has failed. If a pending signal was the reason, the kernel repeats the call
    /// after the signal. Otherwise this host lacks something that home has.
    pub(crate) fn not_forked(
        &mut self,
        outer: HostTid,
        birth: &Birth,
        memory: BodyMemory,
    ) -> Result<()> {
        let mut regs = outer.registers()?;
        if regs.rax as i64 == ERESTARTNOINTR {
            birth.put_behind(&mut regs);
            outer.set_registers(&regs)?;
        } else {
            birth.restore(&mut regs, memory);
            regs.orig_rax = birth.nr();
            outer.set_registers(&regs)?;
            self.undo_birth(outer, birth);
            return Ok(());
        }
        self.resume(outer, Resume::Run)
    }

    /// The body has forked and is stopped. Its child has stopped or is about to.
    pub(crate) fn born(&mut self, parent: HostTid) -> Result<()> {
        let child = HostTid::from_kernel(ptrace::event_message(parent.raw())? as i32);
        protocol::fault_injection::point("trace")?;
        let (Some(thread), Some(birth)) = (self.thread(parent), self.births.end(parent)) else {
            return self.resume(parent, Resume::Run);
        };
        parent.change_registers(|regs| birth.restore(regs, thread.memory()))?;
        let process = if birth.is_thread() {
            Arc::clone(&thread.process)
        } else {
            let (own, delegations) = (&thread.process, &self.supervisor.files.delegations);
            let table = delegations
                .with(|client| client.fork(own.files.table(), birth.pid, !own.has_threads()));
            let process = Arc::new(own.fork(&birth, child, table));
            self.bodies.insert(birth.pid, Body::new(&process));
            process
        };
        let link = match self.births.take_lane(parent) {
            Some(mut lane) => lane.bind(birth.pid).map(|()| lane),
            None => self.supervisor.lanes.bound_to(birth.pid),
        };
        let link = match link {
            Ok(link) => link,
            Err(error) => {
                // Home ends the deputy, and with it the body.
                let reason = reasons::Reason::Failed(format!(
                    "there is no connection for thread {}: {error}",
                    birth.pid
                ));
                self.supervisor.home.tell_cannot(process.body, reason);
                // A process without a lane is not tracked here, so kill its body. A thread ends
                // with its process.
                if !birth.is_thread() {
                    self.bodies.remove(&birth.pid);
                    child.kill_if_alive();
                }
                self.give_held_back(&thread);
                return self.resume(parent, Resume::Run);
            }
        };
        let newborn = Arc::new(Thread::new(birth.pid, child, process, link));
        self.supervisor.threads.add(&newborn);
        self.supervisor.cpus.inherit(parent, child);
        newborn.process.pool.join();
        self.deliver_waiting(&newborn.process);
        if self.births.add_newborn(child, birth) {
            self.start_newborn(child)?;
        }
        self.give_held_back(&thread);
        self.resume(parent, Resume::Run)
    }

    /// Sends a thread the signals that were deferred until its child existed.
    pub(crate) fn give_held_back(&mut self, thread: &Thread) {
        for sent in self.births.take_held_back(thread.outer) {
            signalling::inject(&self.supervisor, &thread.process, thread.tid, &sent);
        }
    }

    pub(crate) fn start_newborn(&mut self, child: HostTid) -> Result<()> {
        let Some(birth) = self.births.take_newborn(child) else {
            return Ok(());
        };
        if let Some(thread) = self.thread(child)
            && !birth.shares_memory()
            && !self.watch_paged(child, &thread.process, None)
        {
            return Ok(());
        }
        let mut regs = child.registers()?;
        if let Some(thread) = self.thread(child) {
            birth.restore(&mut regs, thread.memory());
        }
        child.set_registers(&regs)?;
        self.resume(child, Resume::Run)
    }

    /// Reports that the child with this pid at home gets no body, because its parent was killed. 0: home has not given it one.
    pub(crate) fn report_unborn(&self, pid: i32) {
        if pid > 1 {
            self.tell(&ToHome::Unborn { pid });
        }
    }

    /// Ends what the kernel has made of such children. It does not report their births.
    pub(crate) fn end_orphans(&mut self) {
        let arrivals = &self.arrivals;
        let is_prepared = |outer: HostTid| {
            arrivals
                .precopy_targets()
                .any(|(_, of)| of.body.pid == outer.raw())
        };
        for orphan in self.births.take_orphans(is_prepared) {
            orphan.kill_if_alive();
        }
    }
}

/// Has the deputy fork. Returns the pid of its child, or -errno.
fn ask_home(supervisor: &Supervisor, thread: &Thread, birth: &Birth) -> i64 {
    if !birth.shares_memory() {
        // Wait for all pages: the child would lack the missing ones, and no one would send them.
        thread.process.memory.pages().wait_for(Stage::Alone);
    }
    let mut call = syscalls::marshal::Marshalled::new();
    let memory = thread.memory();
    if !birth.marshal_home(&mut call, memory) {
        return -i64::from(libc::EFAULT);
    }
    let has = |flag: i32| birth.flags & flag as u64 != 0;
    let effect = match birth.is_thread() {
        // Descriptors or working directory belong to several processes, or the other way round.
        is_thread if [libc::CLONE_FS, libc::CLONE_FILES].map(has) != [is_thread; 2] => {
            Effect::HidesView
        }
        _ if has(libc::CLONE_PIDFD) => Effect::Replaces,
        true => Effect::Inspects,
        false => Effect::Shares,
    };
    if birth.is_thread() {
        thread.process.expect_thread();
    } else if birth.shares_memory() && !birth.is_vfork() {
        thread.process.memory.share();
    }
    let caller = supervisor.files.caller(thread);
    let forwarded = Forwarded {
        effect,
        named: Vec::new(),
        call: None,
    };
    let ticket = supervisor
        .files
        .delegations
        .with(|client| client.begin(&caller, forwarded, &Ask::default()));
    let result = lock(&thread.link).as_mut().map_or(GONE, |link| {
        let answered = link
            .send_call(Kind::Fork, &call)
            .and_then(|()| link.await_answer());
        match answered.and_then(|()| link.answer()) {
            Ok(answer) => call
                .scatter(answer.result, answer.data, &memory)
                .unwrap_or(answer.result),
            Err(error) => {
                tracing::debug!("fork at home of process {}: {error}", thread.process.pid);
                GONE
            }
        }
    });
    supervisor
        .files
        .delegations
        .end_call(|client| client.end(&caller, ticket, Some(result), None));
    result
}
