//! Sends the images of stopped processes home.

use std::sync::Arc;

use image::Image;
use image::capture::peak_memory;
use image::postcopy::working_set::split_later;
use image::process_state::clocks::Clocks;
use image::process_state::shared_memory::{self, Group};
use protocol::LaneError;
use protocol::messages::control::ToHome;
use reasons::Reason;
use sys::thread::lock;

use super::capture::capture;
use crate::guest::phase::Phase;
use crate::guest::{Process, Thread};
use crate::host_tid::HostTid;
use crate::inbox::Order;
use crate::supervisor::Supervisor;
use crate::tracer::Tracer;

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
            let others = self.processes().filter(|other| !group.contains(&other.pid));
            let others = Vec::from_iter(others.map(|other| other.outer));
            let Some(body) = self.bodies.get_mut(pid) else {
                return self.give_up(group, &Reason::GroupChanged);
            };
            match capture(
                &self.supervisor,
                body,
                &threads,
                (group, &mut memory),
                &others,
            ) {
                Ok(image) => images.push((process, threads, image)),
                Err(error) if error.has_ended() => {
                    return self.give_up(group, &Reason::GroupChanged);
                }
                Err(error) => return self.give_up(group, &error.reason()),
            }
        }
        let mut has_large = false;
        for (process, _, image) in &images {
            if let Some(body) = self.bodies.get_mut(&process.pid) {
                body.find_written();
                has_large |= body.is_too_large(image);
            }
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
                .shared_memory
                .number_of(inode)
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
        let Some(body) = self.bodies.get_mut(&pid) else {
            return;
        };
        body.cut_unchanged(&mut image);
        if image.group.is_empty()
            && let Some(preceding) = body.preceded()
        {
            preceding.outgoing.cut(&mut image);
            image.departure = preceding.number;
        }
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
        process.reports.send_statistics(&self.supervisor.home);
        if let Some(peak_bytes) = peak_memory::of(process.outer.raw()) {
            self.tell(&ToHome::Used {
                pid,
                user_ns: 0,
                system_ns: 0,
                peak_bytes,
                events: [0; 6],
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
    if let Some(apart) = leader.process.memory.apart() {
        apart.coherence.write_back_for_image();
    }
    match lock(&leader.link).as_mut() {
        Some(link) => {
            link.put_after_changes(supervisor.shared_memory.objects.tell_all(&supervisor.home))?;
            link.send_home(image, leader.process.outer, seen)
        }
        None => Ok(Err(Reason::failed("its connection is lost"))),
    }
}
