//! Captures stopped processes and sends their images home.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::capture::maps;
use image::capture::peak_memory;
use image::capture::{self, Behind, StoppedThread, Surroundings, Unidentified};
use image::postcopy::working_set::split_later;
use image::process_state::clocks::Clocks;
use image::process_state::guard_pages;
use image::process_state::memory_policy::{self, Place};
use image::process_state::protection_keys::Keys;
use image::process_state::shared_memory::{self, Group};
use image::process_state::vdso;
use image::{Image, ImageError};
use protocol::LaneError;
use protocol::messages::control::ToHome;
use reasons::Reason;
use sys::ptrace::SignalFields;
use sys::thread::lock;

use crate::forwarding::latency;
use crate::guest::phase::Phase;
use crate::guest::{HostTid, Process, Thread};
use crate::signals;
use crate::supervisor::Supervisor;
use crate::tracer::Tracer;
use crate::tracer::inbox::Order;
use crate::tracer::signal_delivery::strangers;

impl Tracer {
    /// Captures and sends one stopped process, or all that share memory. All resume if one cannot
    /// migrate.
    pub(crate) fn send_group(&mut self, group: &[i32]) {
        protocol::fault_injection::crash_point("stopped");
        let mut images = Vec::new();
        let mut memory = Group::default();
        for pid in group {
            if let Some(body) = self.bodies.get_mut(pid) {
                body.enter(Phase::Stopped);
            }
        }
        for pid in group {
            let threads = self.supervisor.threads.of(*pid);
            let Some(process) = threads.first().map(|leader| Arc::clone(&leader.process)) else {
                return self.give_up(group, &Reason::GroupChanged);
            };
            // The process may have created a child with the same memory before it stopped.
            if let Some(reason) = self.present_obstacle(&process) {
                return self.give_up(group, &reason);
            }
            match self.capture(&process, &threads, group, &mut memory) {
                Ok(image) => images.push((process, threads, image)),
                Err(error) if error.has_ended() => {
                    return self.give_up(group, &Reason::GroupChanged);
                }
                Err(error) => return self.give_up(group, &error.reason()),
            }
        }
        let mut has_large = false;
        for (process, _, image) in &images {
            self.find_written(process);
            has_large |= self.is_too_large(process.pid, image);
        }
        let asks = |pid| {
            self.bodies
                .get(pid)
                .is_some_and(|body| body.departure.needs_home)
        };
        if has_large && !group.iter().any(asks) {
            return self.give_up(group, &Reason::TooLarge);
        }
        for (process, threads, image) in images {
            self.send(&process, threads, image);
        }
    }

    /// Processes (pid at home) that share anonymous memory with this one, directly or through
    /// others.
    pub(crate) fn sharers(&self, process: &Process) -> Vec<i32> {
        let others = self
            .processes()
            .filter(|other| other.outer != process.outer);
        let others = Vec::from_iter(others.map(|other| other.outer.raw()));
        let is_paged = |inode| {
            self.supervisor
                .object_of(inode)
                .is_some_and(image::schema::is_paged)
        };
        let sharers = shared_memory::sharers(process.outer.raw(), &others, is_paged);
        let threads = sharers
            .into_iter()
            .filter_map(|id| self.thread(HostTid::from_kernel(id)));
        threads.map(|thread| thread.process.pid).collect()
    }

    /// Sends a captured process; home decides about it.
    fn send(&mut self, process: &Arc<Process>, threads: Vec<Arc<Thread>>, mut image: Image) {
        let pid = process.pid;
        self.cut_unchanged(process, &mut image);
        if image.group.is_empty()
            && let Some(preceding) = self.preceded(pid)
        {
            preceding.outgoing.cut(&mut image);
            image.departure = preceding.number;
        }
        let Some(body) = self.bodies.get_mut(&pid) else {
            return;
        };
        body.enter(Phase::Sent);
        let leaving = &mut body.departure;
        image.placement = leaving.recall.number;
        if let Some(follow) = leaving.recall.apart.later
            && image.group.is_empty()
            && image.before.is_empty()
            && image.filters.is_empty()
        {
            split_later(&mut image, follow.bytes_min);
            if !image.later.is_empty() {
                leaving.follows = Some((follow.number, image.later.clone()));
            }
        }
        latency::report(&self.supervisor.home, process);
        if let Some(peak_bytes) = peak_memory::of(process.outer.raw()) {
            self.tell(&ToHome::Used {
                pid,
                user_ns: 0,
                system_ns: 0,
                peak_bytes,
            });
        }
        let supervisor = Arc::clone(&self.supervisor);
        let (outer, body) = (process.outer, process.body);
        // An error means that the body has ended.
        let ahead = Clocks::ahead_in(outer.raw()).unwrap_or_default();
        image.shift_waits(ahead.monotonic_ns);
        let seen = Clocks::now() + ahead;
        self.supervisor.helpers.run(Box::new(move || {
            let sent = send(&supervisor, &threads, &image, seen);
            let result = match sent {
                Ok(answer) => answer,
                Err(error) => {
                    // Nothing tells how much home has received, so home decides by ending the
                    // process.
                    tracing::debug!("send process {pid} home: {error}");
                    supervisor.home.tell_cannot(
                        body,
                        Reason::Failed(format!(
                            "its connection failed during the migration: {error}"
                        )),
                    );
                    return;
                }
            };
            supervisor.inbox.send(Order::Returned { body, result });
        }));
    }

    fn capture(
        &mut self,
        process: &Arc<Process>,
        threads: &[Arc<Thread>],
        group: &[i32],
        memory: &mut Group,
    ) -> Result<Image, ImageError> {
        self.track_writes(process);
        // Its memory would look as if the program itself watched it.
        self.supervisor.objects.end_watch(process.outer);
        for thread in threads {
            self.supervisor.objects.end_mapping(thread.tid);
        }
        let body = self.bodies.get(&process.pid);
        let held = body.map(|body| &body.departure.held);
        let stopped: Vec<StoppedThread> = threads
            .iter()
            .map(|thread| StoppedThread {
                tid: thread.outer.raw(),
                at_home: thread.tid,
                unfinished: held.and_then(|held| *held.get(&thread.outer)?),
            })
            .collect();
        let others: Vec<HostTid> = self
            .processes()
            .filter(|other| group.binary_search(&other.pid).is_err())
            .map(|other| other.outer)
            .collect();
        let has_group = group.len() > 1;
        let watched = body.and_then(|body| body.precopy.as_ref());
        let mut watched =
            watched.map_or_else(Vec::new, |preceding| preceding.outgoing.areas().to_vec());
        let paged = process
            .apart()
            .into_iter()
            .flat_map(|apart| apart.areas(process.outer, 0, u64::MAX));
        watched.extend(paged.map(|area| (area.start, area.end)));
        watched.extend(
            body.and_then(|body| body.baseline.as_ref())
                .map(|_| (0, u64::MAX)),
        );
        let mut surroundings = Surroundings {
            identify: &mut |line| {
                let home = self.supervisor.files.home_of(line.inode, &line.name);
                home.ok_or(Unidentified::Shipped)
            },
            behind: &mut |line| {
                let number = self.supervisor.object_of(line.inode);
                let is_read_only = process
                    .apart()
                    .is_some_and(|apart| lock(&apart.read_only).contains(&line.start));
                let mark = if is_read_only {
                    image::schema::READ_ONLY
                } else {
                    0
                };
                number.map_or(Behind::Memory, |number| Behind::Home(number | mark))
            },
            watched: &watched,
            group: has_group.then_some(memory),
            sharer: &|line| {
                let mut others = others.iter().map(|outer| outer.raw());
                others.find(|id| maps::shares(*id, line))
            },
        };
        protocol::fault_injection::point("capture")
            .map_err(ImageError::step("inspect the threads", process.pid))?;
        let mut image = capture::running(&stopped, &mut surroundings)?;
        vdso::as_at_home(&mut image);
        if !self.supervisor.guard_pages.here {
            guard_pages::put_back(&mut image);
        }
        if has_group {
            image.group = group.to_vec();
        }
        image.filters.clone_from(&lock(&process.filters));
        let common = &process.memory_shared;
        if common.has_policies.load(Ordering::SeqCst) {
            memory_policy::capture(process.outer.raw(), &mut image, Place::Host)?;
        }
        if common.has_keys.load(Ordering::SeqCst) {
            image.keys = Keys::of(process.outer.raw())?;
        }
        if let Some(locks) = &process.unheld_locks {
            locks.put(&mut image);
        }
        image::process_state::rlimits::make_whole(&mut image.limits, process.spent);
        image.asks_cpu_time = process.asks_cpu_time(image.spent);
        // A copy: the process may stay.
        let mut incoming = lock(&process.incoming).clone();
        image.pending.retain_mut(|waiting| {
            // Signals of the runtime come from outside the namespace, which shows as pid 0.
            let (signal, is_plain) = (waiting.info.signal(), signals::is_plain(&waiting.info));
            let is_ours = waiting.info.sender() == 0 && is_plain;
            let sent = is_ours.then(|| signals::take_next(&mut incoming, waiting.tid, signal));
            match sent.flatten() {
                Some(sent) => waiting.info = sent.info,
                // The signal is pending at home.
                None if is_plain && process.holds(signal) => return false,
                None if strangers::is_from_outside(&waiting.info) => return false,
                None => {}
            }
            true
        });
        image
            .pending
            .extend(self.fatal_signals(process.pid, threads));
        Ok(image)
    }
}

/// Sends the image of a process home, and returns home's answer.
fn send(
    supervisor: &Supervisor,
    threads: &[Arc<Thread>],
    image: &Image,
    seen: Clocks,
) -> Result<Result<(), Reason>, LaneError> {
    let [leader, ..] = threads else {
        return Ok(Err(Reason::Ended));
    };
    if let Some(apart) = leader.process.apart() {
        apart.coherence.write_back_for_image();
    }
    leader.process.shortcuts.end();
    match lock(&leader.link).as_mut() {
        Some(link) => {
            link.put_after_changes(supervisor.objects.tell_all(&supervisor.home))?;
            link.send_home(image, leader.process.outer, seen)
        }
        None => Ok(Err(Reason::failed("its connection is lost"))),
    }
}
