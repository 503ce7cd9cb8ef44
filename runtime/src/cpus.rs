//! The CPUs on which guests run, and home's questions about them.

use std::collections::HashMap;
use std::sync::Mutex;

use node::resources::cpus;
use protocol::messages::cpus::{CpuNumbers, CpuQuestion, HostCpus};
use serde_json::Value;
use sys::thread::lock;

use crate::host_tid::HostTid;
use crate::threads::Threads;

/// Most threads that are pinned before their bodies exist.
const COMING_MAX: usize = 16 << 10;

/// The CPUs of one job's guests.
pub(crate) struct GuestCpus {
    usable: CpuNumbers,
    /// The pins of threads that are in transit, each with the number of its body.
    coming: Mutex<HashMap<i32, (u64, CpuNumbers)>>,
}

impl GuestCpus {
    /// Keeps `init`, and so all bodies, on the CPUs whose numbers are `below` a bound, if this runtime has any such.
    pub(crate) fn new(init: i32, below: Option<u16>) -> nix::Result<GuestCpus> {
        let mut usable = cpus::affinity(0);
        if let Some(bound) = below
            && usable.first().is_some_and(|first| *first < bound)
            && !usable.split_off(&bound).is_empty()
        {
            cpus::set_affinity(init, &usable)?;
        }
        Ok(GuestCpus {
            usable,
            coming: Mutex::default(),
        })
    }

    pub(crate) fn describe(&self) -> HostCpus {
        HostCpus {
            usable: self.usable.clone(),
            online: &cpus::listed("online") | &self.usable,
        }
    }

    /// Pins thread `tid` of the new body with this `number`, if home has asked for that.
    pub(crate) fn arrive(&self, number: u64, tid: i32, outer: HostTid) {
        let pin = lock(&self.coming).remove(&tid);
        if let Some((_, cpus)) = pin.filter(|(body, cpus)| *body == number && !cpus.is_empty())
            // ESRCH: it has ended. EINVAL: those CPUs have gone offline.
            && let Err(error) = cpus::set_affinity(outer.raw(), &cpus)
        {
            tracing::debug!("pin thread {outer}: {error}");
        }
    }

    pub(crate) fn answer(&self, threads: &Threads, question: CpuQuestion) -> Value {
        match question {
            CpuQuestion::Runnable(pids) => {
                let leaders = pids.into_iter().map(|pid| threads.at_home(pid));
                leaders
                    .map(|leader| leader.map_or(0, |it| cpus::runnable_threads(it.outer.raw())))
                    .collect()
            }
            CpuQuestion::Pin { tid, cpus, body } => {
                let mut all = lock(&self.coming);
                if all.len() < COMING_MAX {
                    all.insert(tid, (body, &cpus & &self.usable));
                }
                Value::Null
            }
        }
    }
}
