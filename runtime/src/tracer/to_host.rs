//! Makes bodies of images that have arrived. Processes that share memory start together, when all
//! bodies are made.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use image::capacity;
use image::postcopy::fault_handler::Filler;
use image::precopy::Areas;
use image::process_state::clocks::{self, Clocks};
use image::process_state::guard_pages;
use image::process_state::memory_locks::Held;
use image::process_state::shared_memory;
use image::restore::body::{self, Body, Ground, Shipment};
use image::restore::init::BODY_OPTIONS;
use image::restore::precopy_target;
use image::{Image, ImageError};
use paging::precopy::Incoming;
use protocol::messages::control::{BodyId, ToHome};
use reasons::Reason;
use sys::ptrace;
use vfs::client::{Caller, Isolation, SignalCount};

use super::arrivals::{Admission, PrecopyTarget};
use super::filters::Kind;
use super::signal_delivery::begun_call;
use super::{Tracer, is_executed_here};
use crate::arrival::Arrival;
use crate::guest::files::ProcessFiles;
use crate::guest::phase::Phase;
use crate::guest::{Arrived, Process, ProcessCpuTime, Thread};
use crate::guest_memory::process::ProcessMemory;
use crate::host_tid::HostTid;
use crate::inbox::{Made, Order};
use crate::migration::postcopy;
use crate::workers::Pool;
use crate::{dispatch, round_trip};

/// Longest time that a body waits until its clocks are right: more than any measurement is wrong, unless home
/// says nonsense.
const EARLY_MAX: Duration = Duration::from_secs(20);

impl Tracer {
    /// A program has arrived: its body is made now, or once the old body has ended.
    pub(crate) fn arrive(&mut self, mut arrival: Box<Arrival>) {
        protocol::fault_injection::crash_point("fetched");
        let pid = arrival.image.pid;
        match self.process(pid) {
            Some(old) => {
                old.migration.supersede();
                // The signals of a body that has migrated have left with its image.
                if !old.migration.is_captured() {
                    self.take_back_signals(&old);
                    arrival.inherited_clocks = Clocks::ahead_in(old.outer.raw()).ok();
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
            .set_clocks(departure, None)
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
        if all.iter().any(|arrival| arrival.needs_low_cpus)
            && let Err(reason) = self.supervisor.cpus.check_low()
        {
            return self.cannot_make(&ids, &reason);
        }
        let images = all.iter().map(|arrival| &arrival.image);
        let at_home = |number| self.supervisor.shared_memory.file(number);
        let objects = match shared_memory::make(images, at_home) {
            Ok(objects) => objects,
            Err(error) => {
                let reason = Reason::Failed(format!("create its shared memory: {error}"));
                return self.cannot_make(&ids, &reason);
            }
        };
        let mut made = Vec::new();
        for mut arrival in all {
            let placed = match &self.supervisor.settings.vdso {
                Some(vdso) => vdso.put_in(&mut arrival.image, &mut arrival.files),
                None => Ok(()),
            };
            if !self.supervisor.settings.guard_pages.here {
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
            self.supervisor.shared_memory.objects.end_mapping(body.pid);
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
            self.set_clocks(image.departure, arrival.inherited_clocks)?;
            if let Some(seen_ns) = arrival.header.monotonic_ahead_ns {
                self.init
                    .set_clocks(self.init.clocks().showing_at_least(seen_ns))?;
            }
        }
        let locks = self.held_locks(image);
        let ground = Ground {
            filter: self
                .filters
                .of(Kind {
                    counts: ProcessCpuTime::needs_tracing(image),
                    holds_locks: locks.future,
                    has_high: arrival.header.has_high_descriptors,
                    is_apart: arrival.is_apart,
                    has_memory_limit: self.supervisor.settings.limits.limit_memory(),
                })
                .map_err(ImageError::Refused)?,
            is_traced: self.supervisor.settings.traces_calls,
            faults_cpuid: self.supervisor.processor.faults(),
            userfaults: self.supervisor.settings.userfaults.as_ref(),
            locks,
        };
        let shipment = Shipment {
            image,
            pages: &arrival.pages,
            files: &arrival.files,
        };
        let prepared = match arrival.header.template {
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

    /// Sets the clocks for the next body, of a process with this departure, to home's. A new program keeps the clocks that it has
    /// `inherited` from a guest, or else those of the other guests, unless these have counted a sleep of home.
    fn set_clocks(&mut self, departure: u64, inherited: Option<Clocks>) -> Result<(), ImageError> {
        let current = self.init.clocks();
        let of_home = self.supervisor.clocks.ahead(current);
        let of_home = of_home.ok_or(ImageError::Refused(
            "home has not sent its clock offsets".into(),
        ))?;
        self.init.set_clocks(match inherited {
            _ if departure != 0 => of_home,
            Some(inherited) => inherited,
            None if !self.bodies.is_empty() && of_home.behind(current) < clocks::DRIFT_MAX => {
                current
            }
            None => of_home,
        })
    }

    /// Which locks of the process of `image` are held here.
    fn held_locks(&self, image: &Image) -> Held {
        let lockable_bytes = match protocol::fault_injection::point("lock") {
            Ok(()) => self.lockable_bytes,
            Err(_) => 0,
        };
        Held::of(image, lockable_bytes)
    }

    /// Registers a body, and starts it as soon as its clocks show what the process has seen. They may be early in a body that was
    /// made before the process stopped.
    fn begin(&mut self, mut arrival: Arrival, body: Body) {
        // An error means that the body has ended.
        let ahead = Clocks::ahead_in(body.pid).unwrap_or_default();
        arrival.image.shift_waits(-ahead.monotonic_ns);
        let supervisor = Arc::clone(&self.supervisor);
        let pool = Pool::new(
            body.listener,
            &supervisor.workers,
            dispatch::workers(&supervisor),
        );
        let process = self.add_process(&mut arrival, HostTid::from_kernel(body.pid), pool);
        let threads = Vec::from_iter(
            body.threads
                .iter()
                .map(|(outer, _)| HostTid::from_kernel(*outer)),
        );
        let (id, image) = (process.body, arrival.image);
        for ((link, saved), outer) in arrival.links.into_iter().zip(&image.threads).zip(&threads) {
            if arrival.needs_low_cpus {
                supervisor.cpus.confine(*outer);
            }
            let mut thread = Thread::new(saved.tid, *outer, Arc::clone(&process), link);
            if ProcessCpuTime::needs_tracing(&image) {
                thread.spent = saved.spent;
            }
            let rest = saved.unfinished.filter(|call| !is_executed_here(call.nr));
            thread.call.resume(begun_call(*outer), rest);
            supervisor.threads.add(&Arc::new(thread));
            process.pool.join();
            if arrival.is_apart {
                let set = ptrace::set_options(outer.raw(), BODY_OPTIONS | ptrace::options::EXIT);
                self.check(*outer, "watch for its end", set);
            }
        }
        let made = Made {
            image,
            threads,
            userfault: body.userfault,
        };
        let early = (Clocks::now() + ahead).behind(arrival.seen).min(EARLY_MAX);
        if early.is_zero() {
            return self.start(id, made);
        }
        self.supervisor.helpers.run(Box::new(move || {
            std::thread::sleep(early);
            let made = Box::new(made);
            supervisor.inbox.send(Order::Start { body: id, made });
        }));
    }

    /// Registers the process of a new body, whose leader is `outer`.
    fn add_process(
        &mut self,
        arrival: &mut Arrival,
        outer: HostTid,
        pool: Arc<Pool>,
    ) -> Arc<Process> {
        let (supervisor, image, header) = (&self.supervisor, &arrival.image, &arrival.header);
        let delegations = &supervisor.files.delegations;
        let caller = Caller {
            table: 0,
            now: delegations.now(),
            rtt: round_trip::time(),
            may_write: false,
            isolation: Isolation::Private(SignalCount(0)),
        };
        let granted = std::mem::take(&mut arrival.granted);
        let table =
            delegations.with(|client| client.arrive(&caller, image.pid, granted, header.program));
        let coherence = supervisor
            .shared_memory
            .coherence()
            .filter(|_| arrival.is_apart);
        let arrived = Arrived {
            outer,
            pool,
            memory: ProcessMemory::arrive(image, self.held_locks(image), coherence),
            files: ProcessFiles::new(table, header.has_high_descriptors),
            keeps_statistics: supervisor.settings.stats,
        };
        let process = Arc::new(Process::arrive(image, arrived));
        self.bodies.insert(image.pid, super::Body::new(&process));
        process
    }

    /// Lets a registered body run.
    pub(super) fn start(&mut self, body: BodyId, made: Made) {
        let Made {
            image,
            threads,
            userfault,
        } = made;
        let is_whole = |process: &Arc<Process>| process.migration.phase() != Phase::Retired;
        let Some(process) = self.process(body.pid).filter(is_whole) else {
            return;
        };
        if !self.watch_paged(process.outer, &process, None) {
            return;
        }
        self.deliver_waiting(&process);
        self.tell(&ToHome::Running { body });
        protocol::fault_injection::crash_point("running");
        // Serve page faults first: shortening a call may access memory that has not arrived.
        if image.departure != 0 {
            let filler = userfault.map(|faults| Filler::new(faults, &image, process.outer.raw()));
            postcopy::start(&self.supervisor, &process, image.departure, filler);
        }
        for (outer, thread) in threads.into_iter().zip(&image.threads) {
            // Forwarded calls are shortened when they are notified.
            let resumed = self.resume_call(outer, thread.unfinished);
            self.check(outer, "start it", resumed);
        }
    }
}
