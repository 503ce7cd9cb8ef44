//! The tracer: the one thread on the host that traces init and all bodies. It never sleeps, and leaves every wait for home to a helper.
//!
//! Each field of [`Tracer`] keeps its state to itself. The files of this folder take one kind of stop or [order](crate::inbox) through them.

mod arrivals;
mod body;
mod body_exit;
mod chores;
mod clone;
mod failures;
mod filters;
mod frozen;
mod high_descriptors;
mod injection;
mod memory_policy;
mod orders;
mod own_filter;
mod paged_memory;
mod resume;
mod robust_futexes;
mod segments;
mod signal_delivery;
mod stopped_call;
mod to_home;
mod to_host;
mod traced_calls;
mod write_watch;
mod zygotes;

use std::collections::HashMap;
use std::sync::Arc;

use image::interrupted_calls::resume::Shortenings;
use image::process_state::cpu_time::{self, Elsewhere};
use image::restore::init::Init;
use protocol::messages::control::{ToHome, ToHost};
use sys::limits::{self, UNLIMITED};
use sys::ptrace::{self, Change, Stop};
use syscalls::row::Route;
use syscalls::{filter, row};

use crate::guest::{Chore, Process, Thread};
use crate::handlers;
use crate::handlers::paged_memory::{points_into, reason};
use crate::host_tid::HostTid;
use crate::inbox::Order;
use crate::supervisor::Supervisor;
use arrivals::Arrivals;
use body::Body;
use clone::births::Births;
use filters::Filters;
use frozen::Frozen;
use resume::Resume;
use signal_delivery::from_home::FromHome;
use signal_delivery::suspension::Suspensions;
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
    births: Births,
    arrivals: Arrivals,
    zygotes: Zygotes,
    from_home: FromHome,
    frozen: Frozen,
    /// Bodies by pid at home, until their leaders are reaped.
    bodies: HashMap<i32, Body>,
    suspensions: Suspensions,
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
            births: Births::default(),
            arrivals: Arrivals::default(),
            zygotes: Zygotes::default(),
            from_home: FromHome::default(),
            frozen: Frozen::default(),
            bodies: HashMap::new(),
            suspensions: Suspensions::default(),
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
            let timeouts = [
                self.stopping_timeout(),
                self.births.timeout(),
                self.suspensions.timeout(),
            ];
            self.supervisor
                .inbox
                .wait(timeouts.into_iter().flatten().min());
            self.give_up_leaving();
            self.end_orphans();
            for outer in self.suspensions.find_asleep() {
                self.request_stop(outer);
            }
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
                if self.supervisor.settings.traces_calls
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
                self.ask_home(&thread, handlers::memory_policy::check)
            }
            Some(thread) if high_descriptors::is_about_them(regs.orig_rax) => {
                self.asked_about_descriptor(&thread)
            }
            _ => self.asked_for_birth(outer),
        }
    }

    /// A thread is about to read its CPU time.
    fn read_cpu_time(&mut self, thread: &Thread) -> Result<()> {
        thread.process.cpu_time.note_asked();
        let elsewhere = Elsewhere {
            process: thread.process.cpu_time.spent(),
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
                self.births.add_early(outer);
                return Ok(());
            }
            return self.resume(outer, Resume::Run);
        };
        if self.births.is_newborn(outer) {
            return self.start_newborn(outer);
        }
        // Before all else: others wait for these, and the thread may stay stopped.
        let mappings = thread.chores.take(Chore::is_mapping);
        let has_remapped = !mappings.is_empty();
        if !self.run_chores(&thread, mappings, None)? {
            return Ok(());
        }
        if self.frozen.hold(thread.process.body, outer) {
            return Ok(());
        }
        if signal != libc::SIGTRAP {
            return self.resume(outer, Resume::Listen);
        }
        let had_chores = has_remapped || !thread.chores.is_empty();
        let chores = thread
            .chores
            .take(|chore| !matches!(chore, Chore::Suspend(_)));
        let mut wait = self.shortenings.end(outer.raw())?;
        if !had_chores && self.hold(&thread, wait)? {
            return Ok(());
        }
        if !self.run_chores(&thread, chores, wait)? {
            return Ok(());
        }
        wait = self.suspensions.check(&thread, wait)?;
        self.shortenings.prepare(outer.raw(), wait)?;
        // After any stop within that wait, too: the program may have a filter that refuses the call.
        if self.suspensions.has(outer) {
            self.shortenings.call_from_nowhere(outer.raw());
        }
        self.resume(
            outer,
            if had_chores {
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
