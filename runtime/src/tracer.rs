//! The tracer: the one thread on the host that traces init and all bodies.

mod arrivals;
mod body;
mod body_exit;
mod clone;
mod failures;
mod filters;
mod high_descriptors;
pub(crate) mod inbox;
mod injection;
pub(crate) mod memory_policy;
mod orders;
mod own_filter;
mod paged_memory;
mod resume;
mod robust_futexes;
mod segments;
mod signal_delivery;
mod stopped_call;
pub(crate) mod tasks;
pub(crate) mod to_home;
pub(crate) mod to_host;
mod traced_calls;
mod write_watch;
mod zygotes;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::interrupted_calls::resume::Shortenings;
use image::process_state::cpu_time::{self, Elsewhere};
use image::restore::init::Init;
use protocol::messages::control::{BodyId, ToHome, ToHost};
use sys::limits::{self, UNLIMITED};
use sys::ptrace::{self, Change, Stop};
use sys::thread::lock;
use syscalls::row::Route;
use syscalls::{filter, row};

use crate::clone::Birth;
use crate::forwarding::client::CallLane;
use crate::guest::{HostTid, Process, Sent, Task, Thread};
use crate::handlers::paged_memory::{points_into, reason};
use crate::supervisor::Supervisor;
use crate::tracer::inbox::Order;
use arrivals::Arrivals;
use body::Body;
use filters::Filters;
use resume::Resume;
use zygotes::Zygotes;

type Result<T, E = std::io::Error> = std::result::Result<T, E>;

/// Limit of open files that the runtime asks for.
const DESCRIPTORS: u64 = 1 << 17;

/// The tracer of one runtime.
pub(crate) struct Tracer {
    supervisor: Arc<Supervisor>,
    init: Init,
    filters: Filters,
    /// Most memory that a body may lock here, in bytes.
    lockable_bytes: u64,
    /// Calls of the clone family under way, by the parent.
    births: HashMap<HostTid, Birth>,
    /// Lanes for their children, likewise.
    child_lanes: HashMap<HostTid, CallLane>,
    /// Newborn children that have not stopped yet, with their parent's call.
    newborn: HashMap<HostTid, Birth>,
    /// Newborn children that have stopped before their parent's event, and since when.
    early: HashMap<HostTid, Instant>,
    arrivals: Arrivals,
    zygotes: Zygotes,
    /// Signals for programs (pid at home) that are about to run here.
    waiting: HashMap<i32, Vec<(i32, Sent)>>,
    /// Number of the last signal that home has sent for a process (pid at home).
    sent: HashMap<i32, u64>,
    /// Bodies whose processes are stopped at home, and their threads that have stopped so far. A body may still be in transit.
    frozen: HashMap<BodyId, Vec<HostTid>>,
    /// Bodies by pid at home, until their leaders are reaped.
    bodies: HashMap<i32, Body>,
    /// Threads that may wait for a signal under a temporary mask.
    suspended: HashMap<HostTid, signal_delivery::suspension::Suspended>,
    /// Threads that repeat an interrupted call.
    shortenings: Shortenings,
}

impl Tracer {
    /// The calling thread must be the one that started `init`.
    pub(crate) fn new(supervisor: Arc<Supervisor>, init: Init) -> Tracer {
        // Each thread of a guest costs descriptors. With fewer, fewer guests are taken.
        let _ = limits::raise(0, limits::RLIMIT_NOFILE, DESCRIPTORS);
        Tracer {
            supervisor,
            init,
            filters: Filters::default(),
            // Bodies get limits from us.
            lockable_bytes: limits::raise(0, limits::RLIMIT_MEMLOCK, UNLIMITED)
                .and_then(|_| limits::get(0, limits::RLIMIT_MEMLOCK))
                .map_or(0, |limit| limit.hard),
            births: HashMap::new(),
            child_lanes: HashMap::new(),
            newborn: HashMap::new(),
            early: HashMap::new(),
            arrivals: Arrivals::default(),
            zygotes: Zygotes::default(),
            waiting: HashMap::new(),
            sent: HashMap::new(),
            frozen: HashMap::new(),
            bodies: HashMap::new(),
            suspended: HashMap::new(),
            shortenings: Shortenings::new(is_executed_here),
        }
    }

    /// Traces until home is lost or ends the job. Remaining bodies end with init.
    #[expect(clippy::disallowed_methods, reason = "the main loop reaps")]
    pub(crate) fn run(mut self) {
        loop {
            while let Some((outer, change, usage)) = ptrace::next_change_counting() {
                let outer = HostTid::from_kernel(outer);
                let tid = self.thread(outer).map_or(0, |of| of.tid);
                recorder::event!("stop {outer}={tid} {change:?}");
                match change {
                    Change::Ended(status) if outer.raw() == self.init.pid => {
                        return tracing::error!(
                            "the init of the guests' namespaces has ended with status {status:#x}"
                        );
                    }
                    Change::Ended(status) => {
                        self.report_usage(outer, usage);
                        self.ended(outer, status);
                    }
                    Change::Stopped(stop) => self.handle(outer, stop),
                }
                self.supervisor.home.flush();
            }
            for order in self.supervisor.inbox.take() {
                if let Order::Over | Order::Home(ToHost::Shutdown) = order {
                    // All bodies end with init.
                    ptrace::kill_if_alive(self.init.pid);
                    return;
                }
                self.obey(order);
            }
            self.supervisor.inbox.wait(self.timeout());
            self.give_up_leaving();
            self.end_orphans();
            self.wake_suspended();
        }
    }

    fn handle(&mut self, outer: HostTid, stop: Stop) {
        let result = match stop {
            Stop::Signal(signal) => self.signal(outer, signal),
            Stop::Trap(signal) => self.stop(outer, signal),
            Stop::Seccomp => self.stopped_by_filter(outer),
            Stop::Fork | Stop::Vfork => self.born(outer),
            Stop::Exit => self.exiting(outer),
            Stop::Exec => self.resume(outer, Resume::Run),
        };
        self.check(outer, "handle its stop", result);
    }

    /// A thread is stopped by the filter before a call.
    fn stopped_by_filter(&mut self, outer: HostTid) -> Result<()> {
        let regs = outer.registers()?;
        match self.thread(outer) {
            Some(thread)
                if self.supervisor.traces_calls
                    && let Some(call) = sys::seccomp::traced::call(
                        outer.raw(),
                        ptrace::event_message(outer.raw())?,
                        &regs,
                    ) =>
            {
                self.hand_to_worker(thread, call);
                Ok(())
            }
            Some(thread) if cpu_time::is_read_by(regs.orig_rax) => {
                let args = stopped_call::arguments(&regs);
                match row(regs.orig_rax as u32).filter(|row| points_into(&thread, row, &args)) {
                    Some(_) if thread.process.is_leaving() => self.repeat_call(outer, regs),
                    Some(row) => self.park(&thread, reason(row)),
                    None => self.read_cpu_time(&thread),
                }
            }
            Some(thread) if filter::POLICY_CALLS.contains(&(regs.orig_rax as u32)) => {
                self.ask_home(&thread, memory_policy::check)
            }
            Some(thread) if high_descriptors::is_about_them(regs.orig_rax) => {
                self.asked_about_descriptor(&thread)
            }
            _ => self.asked_for_birth(outer),
        }
    }

    /// A thread is about to read its CPU time.
    fn read_cpu_time(&mut self, thread: &Thread) -> Result<()> {
        thread.process.asks_cpu_time.store(true, Ordering::SeqCst);
        let elsewhere = Elsewhere {
            process: thread.process.spent,
            thread: thread.spent,
            ..Elsewhere::default()
        };
        cpu_time::read_by(thread.outer.raw(), &elsewhere)?;
        self.resume(thread.outer, Resume::Run)
    }

    fn tell(&self, message: &ToHome) {
        self.supervisor.home.tell(message);
    }

    fn thread(&self, outer: HostTid) -> Option<Arc<Thread>> {
        self.supervisor.threads.get(outer)
    }

    /// The process with this pid at home.
    fn process(&self, pid: i32) -> Option<Arc<Process>> {
        Some(Arc::clone(&self.bodies.get(&pid)?.process))
    }

    /// The processes of all bodies.
    fn processes(&self) -> impl Iterator<Item = &Arc<Process>> {
        self.bodies.values().map(|body| &body.process)
    }

    /// PTRACE_EVENT_STOP: the thread is newborn, or was interrupted by the tracer.
    fn stop(&mut self, outer: HostTid, signal: i32) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            if outer.raw() != self.init.pid {
                self.early.insert(outer, Instant::now());
                return Ok(());
            }
            return self.resume(outer, Resume::Run);
        };
        if self.newborn.contains_key(&outer) {
            return self.start_newborn(outer);
        }
        // Before all else: others wait for these, and the thread may stay stopped.
        let mappings = thread.take_tasks(Task::is_mapping);
        let has_remapped = !mappings.is_empty();
        if !self.run_tasks(&thread, mappings, None)? {
            return Ok(());
        }
        if let Some(held) = self.frozen.get_mut(&thread.process.body) {
            held.push(outer);
            return Ok(());
        }
        if signal != libc::SIGTRAP {
            return self.resume(outer, Resume::Listen);
        }
        let had_tasks = has_remapped || !lock(&thread.state).tasks.is_empty();
        let tasks = thread.take_tasks(|task| !matches!(task, Task::Suspend(_)));
        let mut wait = self.shortenings.end(outer.raw())?;
        if !had_tasks && self.hold(&thread, wait)? {
            return Ok(());
        }
        if !self.run_tasks(&thread, tasks, wait)? {
            return Ok(());
        }
        wait = self.mind_suspension(&thread, wait)?;
        self.shortenings.prepare(outer.raw(), wait)?;
        // After any stop within that wait, too: the program may have a filter that refuses the call.
        if lock(&thread.state).suspended.is_some() {
            self.shortenings.call_from_nowhere(outer.raw());
        }
        self.resume(
            outer,
            if had_tasks {
                Resume::Run
            } else {
                Resume::Uninterrupted
            },
        )
    }
}

fn is_executed_here(nr: u32) -> bool {
    row(nr).is_some_and(|row| row.route == Route::Here)
}
