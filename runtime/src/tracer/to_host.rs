//! Makes bodies of images that have arrived. Processes that share memory start together, when all
//! bodies are made.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Sender;
use std::time::Duration;

use image::capacity;
use image::deputy::CHILD_FLAGS;
use image::postcopy::fault_handler::Filler;
use image::precopy::Areas;
use image::process_state::clocks::Clocks;
use image::process_state::cpu_time::{CpuTime, TICK_NS};
use image::process_state::guard_pages;
use image::process_state::memory_locks::{Held, Unheld};
use image::process_state::{shared_memory, vdso};
use image::restore::body::{self, Body, Ground, Shipment};
use image::restore::init::BODY_OPTIONS;
use image::restore::precopy_target;
use image::schema::{Backing, Mapping, READ_ONLY, SignalAction};
use image::{Image, ImageError};
use paging::precopy::Incoming;
use protocol::messages::control::{BodyId, ToHome};
use reasons::Reason;
use sys::ptrace;
use sys::thread::lock;
use vfs::client::Caller;

use super::arrivals::{Admission, PrecopyTarget};
use super::filters::Kind;
use super::inbox::Arrival;
use super::signal_delivery::begun_call;
use super::{Tracer, is_executed_here};
use crate::dispatch;
use crate::forwarding::round_trip;
use crate::forwarding::workers::Pool;
use crate::guest::{Disposition, Dispositions, HostTid, Process, Thread};
use crate::guest_memory::Common;
use crate::migration::page_stage::Pages;
use crate::migration::postcopy;

/// Longest time that a body waits until its clocks are right: more than any measurement is wrong, unless home
/// says nonsense.
const EARLY_MAX: Duration = Duration::from_secs(20);

impl Tracer {
    /// A program has arrived: its body is made now, or once the old body has ended.
    pub(crate) fn arrive(&mut self, arrival: Box<Arrival>) {
        protocol::fault_injection::crash_point("fetched");
        let pid = arrival.image.pid;
        match self.process(pid) {
            Some(old) => {
                old.silent.store(true, SeqCst);
                // The signals of a body that has migrated have left with its image.
                if !old.is_captured() {
                    self.take_back_signals(&old);
                }
                self.arrivals.replace(old.outer, arrival);
                old.outer.kill_if_alive();
            }
            None => self.admit(*arrival),
        }
    }

    /// The process has no body here: makes the new one, unless that has to wait.
    pub(super) fn admit(&mut self, arrival: Arrival) {
        if let Some(admission) = self.arrivals.admit(arrival) {
            self.settle(admission);
        }
    }

    /// Starts processes whose wait is over, or returns them to home.
    pub(super) fn settle(&mut self, admission: Admission) {
        match admission {
            Admission::Complete(all) => self.make_bodies(all),
            Admission::Withdrawn(all) => {
                let ids = Vec::from_iter(all.iter().map(Arrival::body));
                self.cannot_make(&ids, &Reason::GroupChanged);
            }
        }
    }

    /// Makes a body that waits for its image, with room for pre-copied pages in `areas`.
    pub(super) fn prepare(
        &mut self,
        pid: i32,
        departure: u64,
        areas: Areas,
        done: &Sender<Result<Arc<Incoming>, String>>,
    ) {
        // An error means that the lane is closed: the body is not needed.
        if done.send(self.make_target(pid, departure, areas)).is_err() {
            self.arrivals.cancel_precopy(pid, departure);
        }
    }

    fn make_target(
        &mut self,
        pid: i32,
        departure: u64,
        areas: Areas,
    ) -> Result<Arc<Incoming>, String> {
        if self.process(pid).is_some() || self.arrivals.precopy_targets().any(|(of, _)| of == pid) {
            return Err("its previous copy on that node has not exited yet".to_owned());
        }
        let body = self
            .set_clocks(departure)
            .and_then(|()| precopy_target::prepare(&mut self.init, pid, areas))
            .map_err(|error| error.to_string())?;
        let received = match Incoming::by(body.pid) {
            Ok(received) => Arc::new(received),
            Err(error) => {
                body.discard();
                return Err(format!("open its memory: {error}"));
            }
        };
        let target = PrecopyTarget {
            departure,
            body,
            received: Arc::clone(&received),
        };
        self.arrivals.begin_precopy(pid, target);
        Ok(received)
    }

    /// Makes the bodies and starts them; none starts if one cannot be made.
    fn make_bodies(&mut self, all: Vec<Arrival>) {
        let ids = Vec::from_iter(all.iter().map(Arrival::body));
        let threads: usize = all.iter().map(|arrival| arrival.links.len()).sum();
        if !capacity::suffices_for(self.supervisor.threads.count() + threads) {
            return self.cannot_make(&ids, &Reason::TooManyThreads);
        }
        let images = all.iter().map(|arrival| &arrival.image);
        let at_home = |number| self.supervisor.object_file(number);
        let objects = match shared_memory::make(images, at_home) {
            Ok(objects) => objects,
            Err(error) => {
                let reason = Reason::Failed(format!("create its shared memory: {error}"));
                return self.cannot_make(&ids, &reason);
            }
        };
        let mut made = Vec::new();
        for mut arrival in all {
            let placed = match &self.supervisor.vdso {
                Some(vdso) => vdso.put_in(&mut arrival.image, &mut arrival.files),
                None => Ok(()),
            };
            if !self.supervisor.guard_pages.here {
                guard_pages::replace(&mut arrival.image);
            }
            arrival.files.extend(objects.of(&arrival.image));
            match placed.and_then(|()| self.make_body(&arrival)) {
                Ok(body) => made.push((arrival, body)),
                Err(error) => {
                    for (_, body) in made {
                        body.discard();
                    }
                    return self.cannot_make(&ids, &error.reason());
                }
            }
        }
        for (arrival, body) in made {
            self.begin(arrival, body);
        }
    }

    fn cannot_make(&self, bodies: &[BodyId], reason: &Reason) {
        for body in bodies {
            self.supervisor.objects.end_mapping(body.pid);
            self.supervisor.home.tell_cannot(*body, reason.clone());
        }
    }

    fn make_body(&mut self, arrival: &Arrival) -> Result<Body, ImageError> {
        let image = &arrival.image;
        let prepared = self.arrivals.take_precopied(image);
        let fault = protocol::fault_injection::point("rebuild");
        if let Err(fault) = fault.map_err(ImageError::step("create the guest process", image.pid)) {
            if let Some((prepared, _)) = prepared {
                prepared.discard();
            }
            return Err(fault);
        }
        if prepared.is_none() {
            self.set_clocks(image.departure)?;
        }
        let locks = self.held_locks(image);
        let ground = Ground {
            filter: self
                .filters
                .of(Kind {
                    counts: counts(arrival),
                    holds_locks: locks.future,
                    has_high: arrival.has_high,
                    is_apart: arrival.is_apart,
                })
                .map_err(ImageError::Refused)?,
            is_traced: self.supervisor.traces_calls,
            userfaults: self.supervisor.userfaults.as_ref(),
            locks,
        };
        let shipment = Shipment {
            image,
            pages: &arrival.pages,
            files: &arrival.files,
        };
        let prepared = match arrival.template {
            Some(number) => {
                // A pre-copy that has brought nothing of use.
                if let Some((unused, _)) = prepared {
                    unused.discard();
                }
                Some(self.zygotes.fork(&self.init, number, image)?)
            }
            None => prepared,
        };
        body::rebuild(&mut self.init, shipment, ground, prepared)
    }

    /// Sets the clocks for the next body, of a process with this departure, to home's. The body of a
    /// program that was started by a process here has that process's clocks, which may differ a little.
    fn set_clocks(&mut self, departure: u64) -> Result<(), ImageError> {
        if departure == 0 && !self.bodies.is_empty() {
            return Ok(());
        }
        let ahead = lock(&self.supervisor.clocks).ahead(self.init.clocks());
        let ahead = ahead.ok_or(ImageError::Refused(
            "home has not sent its clock offsets".into(),
        ))?;
        self.init.set_clocks(ahead)
    }

    /// Which locks of the process of `image` are held here.
    fn held_locks(&self, image: &Image) -> Held {
        let lockable_bytes = match protocol::fault_injection::point("lock") {
            Ok(()) => self.lockable_bytes,
            Err(_) => 0,
        };
        Held::of(image, lockable_bytes)
    }

    /// Starts a body.
    fn begin(&mut self, arrival: Arrival, body: Body) {
        let (counts, id) = (counts(&arrival), arrival.body());
        let Arrival {
            mut image,
            links,
            seen,
            has_high,
            is_apart,
            granted,
            program,
            ..
        } = arrival;
        let (pid, leader) = (image.pid, HostTid::from_kernel(body.pid));
        // An error means that the body has ended.
        let ahead = Clocks::ahead_in(body.pid).unwrap_or_default();
        image.shift_waits(-ahead.monotonic_ns);
        // Wait until the clocks show what the process has seen: they may be early in a body that was made
        // before the process stopped.
        std::thread::sleep((Clocks::now() + ahead).behind(seen).min(EARLY_MAX));
        let pool = Pool::new(
            body.listener,
            &self.supervisor.workers,
            dispatch::workers(&self.supervisor),
        );
        let mut process = Process::new(
            id,
            leader,
            Arc::clone(&pool),
            dispositions(&image.actions),
            Arc::new(Common::new(
                self.supervisor.coherence().filter(|_| is_apart),
            )),
            self.supervisor.stats,
        );
        if let Some(apart) = process.apart() {
            let is_read_only = |m: &&Mapping| matches!(m.backing, Backing::Shared { object, .. } if image.shared[object as usize] & READ_ONLY != 0);
            lock(&apart.read_only).extend(
                image
                    .mappings
                    .iter()
                    .filter(is_read_only)
                    .map(|m| m.start..m.end),
            );
        }
        process.held = image.held.into();
        process.lock_right = image.lock_right;
        process.filters = std::mem::take(&mut image.filters).into();
        process.unheld_locks = Unheld::of(&image, self.held_locks(&image));
        let has_policies = image.mappings.iter().any(|m| m.policy.is_some());
        let common = &process.memory_shared;
        common.has_policies.store(has_policies, SeqCst);
        common.has_keys.store(!image.keys.are_none(), SeqCst);
        let spent = |spent: CpuTime| match counts {
            true => spent,
            false => CpuTime::default(),
        };
        process.spent = spent(image.spent);
        process.is_counted = counts;
        process.is_guarded = has_high.into();
        process.vdso = vdso::place(&image);
        if image.departure != 0 {
            process.pages = Arc::new(Pages::coming());
        }
        process.has_threads = (links.len() > 1).into();
        let delegations = &self.supervisor.delegations;
        crate::news::add();
        let caller = Caller {
            signals: None,
            table: 0,
            now: delegations.now(),
            rtt: round_trip::time(),
            may_write: false,
            epoch: Some(0),
        };
        process.table = delegations.with(|client| client.arrive(&caller, pid, granted, program));
        let process = Arc::new(process);
        self.bodies.insert(pid, super::Body::new(&process));
        for (index, link) in links.into_iter().enumerate() {
            let (outer, tid) = body.threads[index];
            let outer = HostTid::from_kernel(outer);
            self.supervisor.cpus.arrive(image.placement, tid, outer);
            let mut thread = Thread::new(tid, outer, Arc::clone(&process), link);
            thread.spent = spent(image.threads[index].spent);
            let unfinished = image.threads[index].unfinished;
            lock(&thread.state).arrived = unfinished.filter(|call| !is_executed_here(call.nr));
            lock(&thread.state).begun = begun_call(outer);
            self.supervisor.threads.add(&Arc::new(thread));
            pool.join();
            if is_apart {
                // ESRCH: it has ended.
                let _ = ptrace::set_options(outer.raw(), BODY_OPTIONS | ptrace::options::EXIT);
            }
        }
        if !self.watch_paged(leader, &process, None) {
            return;
        }
        self.deliver_waiting(&process);
        self.tell(&ToHome::Running { body: id });
        protocol::fault_injection::crash_point("running");
        // Serve page faults first: shortening a call may access memory that has not arrived.
        if image.departure != 0 {
            let filler = body.userfault.map(|u| Filler::new(u, &image, body.pid));
            postcopy::start(&self.supervisor, &process, image.departure, filler);
        }
        for ((outer, _), thread) in body.threads.into_iter().zip(&image.threads) {
            // Forwarded calls are shortened when they are notified.
            let outer = HostTid::from_kernel(outer);
            let resumed = self.resume_call(outer, thread.unfinished);
            self.check(outer, "start it", resumed);
        }
    }
}

/// Whether reads of CPU time must be traced. Right after an execve the program has used less than a
/// tick at home, which it cannot notice.
fn counts(arrival: &Arrival) -> bool {
    arrival.image.departure != 0 || arrival.image.spent.total_ns() >= TICK_NS
}

fn dispositions(actions: &[SignalAction]) -> Dispositions {
    let mut of = [Disposition::Default; 65];
    for action in actions {
        of[action.signal.clamp(0, 64) as usize] = match action.action[0] {
            0 => Disposition::Default,
            1 => Disposition::Ignored,
            _ => Disposition::Handled,
        };
    }
    // The deputy has the same flags.
    let of_children = actions.iter().find(|a| a.signal == libc::SIGCHLD);
    Dispositions {
        of,
        child_flags: of_children.map_or(0, |a| a.action[1] & CHILD_FLAGS),
    }
}
