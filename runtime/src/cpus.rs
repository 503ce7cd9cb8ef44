//! The CPUs on which guests run, and home's questions about them.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use node::resources::cpu_quota::Quota;
use node::resources::cpus::{self, DIRECTORY};
use protocol::messages::cpus::{CpuNumbers, CpuQuestion, HostCpus, TOPOLOGY_FILES_MAX};
use serde_json::{Value, json};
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
            quota: Quota::own().map(|quota| quota.cores.ceil() as u16),
            online: &cpus::listed("online") | &self.usable,
        }
    }

    /// Pins thread `tid` of the new body with this `number`, if home has asked for that.
    pub(crate) fn arrive(&self, number: u64, tid: i32, outer: HostTid) {
        let pin = lock(&self.coming).remove(&tid);
        if let Some((_, cpus)) = pin.filter(|(body, _)| *body == number) {
            self.pin(outer, &cpus);
        }
    }

    fn pin(&self, outer: HostTid, wanted: &CpuNumbers) {
        let cpus = Some(wanted & &self.usable).filter(|cpus| !cpus.is_empty());
        // ESRCH: it has ended. EINVAL: those CPUs have gone offline.
        if let Err(error) = cpus::set_affinity(outer.raw(), cpus.as_ref().unwrap_or(&self.usable)) {
            tracing::debug!("pin thread {outer}: {error}");
        }
    }

    pub(crate) fn answer(&self, threads: &Threads, question: CpuQuestion) -> Value {
        let read = |path| sys::proc_text::read(path).unwrap_or_default();
        match question {
            CpuQuestion::Description => json!(read("/proc/cpuinfo")),
            CpuQuestion::Times => {
                let text = read("/proc/stat");
                let lines = text.split_inclusive('\n');
                json!(String::from_iter(
                    lines.filter(|line| line.starts_with("cpu"))
                ))
            }
            CpuQuestion::Topology => json!(topology()),
            CpuQuestion::Runnable(pids) => {
                let leaders = pids.into_iter().map(|pid| threads.at_home(pid));
                leaders
                    .map(|leader| leader.map_or(0, |it| cpus::runnable_threads(it.outer.raw())))
                    .collect()
            }
            CpuQuestion::Pin { tid, cpus, coming } => {
                if let Some(number) = coming {
                    let mut all = lock(&self.coming);
                    if all.len() < COMING_MAX {
                        all.insert(tid, (number, &cpus & &self.usable));
                    }
                } else if let Some(thread) = threads.at_home(tid) {
                    self.pin(thread.outer, &cpus);
                }
                Value::Null
            }
        }
    }
}

/// Reads the files that say which CPUs share a core, a cache or a package.
fn topology() -> Vec<(PathBuf, String)> {
    let mut paths = vec![PathBuf::from("smt")];
    for cpu in cpus::listed("online") {
        let parts = [
            "online",
            "cpu_capacity",
            "topology",
            "cache",
            "cpufreq/cpuinfo_max_freq",
        ];
        paths.extend(parts.map(|part| format!("cpu{cpu}/{part}").into()));
    }
    let mut files = Vec::new();
    while let Some(path) = paths.pop().filter(|_| files.len() < TOPOLOGY_FILES_MAX) {
        let whole = Path::new(DIRECTORY).join(&path);
        match fs::read_dir(&whole) {
            Ok(entries) => {
                let plain = entries.flatten().filter(|entry| !entry.path().is_symlink());
                paths.extend(plain.map(|entry| path.join(entry.file_name())));
            }
            Err(_) => files.extend(fs::read_to_string(whole).map(|text| (path, text))),
        }
    }
    files
}
