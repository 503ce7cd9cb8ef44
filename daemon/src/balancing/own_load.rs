//! This node's load vector, made of its measurements.

use std::collections::VecDeque;
use std::sync::Arc;

use cluster::load::{Damped, Features, JOBS_VERSION, Load, NodeId};
use node::resources::baseline;
use node::resources::memory::{self, Counted, Memory};
use node::supervisor_process;
use sys::thread::lock;

use super::measure::{Meter, Wanting};
use super::pace::Pace;
use crate::{Daemon, unix_seconds};

/// Load measurements for each measurement of memory.
const MEMORY_EACH: u64 = 2;
/// Load measurements for which demand must have lasted before anything leaves because of it. A move is dearer than a burst.
const SUSTAINED: usize = 8;

pub(crate) struct OwnLoad {
    daemon: Arc<Daemon>,
    me: NodeId,
    meter: Meter,
    /// Features of this node's processors.
    features: Features,
    memory_meter: memory::Meter,
    memory_pace: Pace,
    /// As it was measured last.
    memory: Memory,
    /// Jobs of other nodes that have guests here now. The runtime of a job stays when its last guest
    /// has gone, since others may follow.
    guest_jobs: u32,
    damped: Damped,
    /// The last [`SUSTAINED`] measurements of demand.
    recent: VecDeque<Wanting>,
    seq: u64,
}

impl OwnLoad {
    pub(crate) fn new(daemon: &Arc<Daemon>) -> OwnLoad {
        OwnLoad {
            daemon: Arc::clone(daemon),
            me: daemon.me.node_id(),
            meter: Meter::new(daemon.config.guests.cpus.clone(), daemon.config.speed),
            features: baseline::features(&sys::processor::features()),
            memory_meter: memory::Meter::of_machine(daemon.config.memory),
            memory_pace: Pace::new(),
            memory: Memory::default(),
            guest_jobs: 0,
            damped: Damped::default(),
            recent: VecDeque::new(),
            // Mostly higher than in the life before: then its vectors count at once.
            seq: unix_seconds() << 20,
        }
    }

    /// Once in each [`cluster::load::MEASURE_EVERY`]. Returns this node's load vector.
    pub(crate) fn measure(&mut self) -> Load {
        if self.seq.is_multiple_of(MEMORY_EACH)
            && let Some(began) = self.memory_pace.begin()
        {
            self.measure_memory();
            if self.memory.is_ample() {
                self.memory_pace.end(began);
            }
        }
        let runtimes: Vec<u32> = {
            let runtimes = lock(&self.daemon.runtimes);
            runtimes.iter().map(|running| running.pid).collect()
        };
        let wanting = self.meter.sample(&runtimes);
        self.damped.measure(wanting.all);
        self.recent.push_front(wanting);
        self.recent.truncate(SUSTAINED);
        // The two figures of a sample are not taken at the same moment, so a guest may look like one of the node's own.
        let own = self
            .recent
            .iter()
            .map(|of| of.all - of.guests)
            .fold(f64::INFINITY, f64::min);
        let own = self.vector(own);
        lock(&self.daemon.links).is_overloaded = own.runnable > f32::from(own.cores) + 1.0;
        let least = self.recent.iter().min_by(|a, b| a.all.total_cmp(&b.all));
        let mut view = lock(&self.daemon.view);
        (view.own, view.wanting) = (Some(own), *least.unwrap_or(&wanting));
        own
    }

    /// Memory of this node, with that of guests and of its own jobs' processes.
    fn measure_memory(&mut self) {
        let mut counted = Vec::new();
        let mut guest_jobs = 0;
        for running in lock(&self.daemon.runtimes).iter() {
            let moving = supervisor_process::is_filling(running.pid);
            let guests = supervisor_process::guests(running.pid);
            guest_jobs += u32::from(!guests.is_empty());
            let guests = guests.into_iter();
            counted.extend(guests.map(|pid| Counted { pid, moving }));
        }
        self.guest_jobs = guest_jobs;
        // Guests' leftovers of processes that run elsewhere are not needed much longer.
        let own = lock(&self.daemon.looked);
        counted.extend(own.iter().map(|(pid, looked)| Counted {
            pid: pid.cast_unsigned(),
            moving: looked.leaving || looked.here != self.me,
        }));
        drop(own);
        self.memory = self.memory_meter.measure(&counted);
    }

    fn vector(&mut self, own: f64) -> Load {
        self.seq += 1;
        let memory = self.memory;
        Load {
            node: self.me,
            seq: self.seq,
            speed: self.meter.speed as f32,
            cores: self.meter.cores,
            runnable: self.damped.exported() as f32,
            runnable_own: own.max(0.0) as f32,
            memory: memory.total.max(1),
            memory_free: memory.free,
            memory_growth: memory.growth as f32,
            memory_pressure: memory.pressure as f32,
            guests: self.guest_jobs,
            guests_max: match self.daemon.unable {
                Some(_) => 0,
                None => self.daemon.config.guests.jobs_max,
            },
            features: self.features,
            version: JOBS_VERSION,
            closed: self.daemon.is_closed(),
        }
    }
}
