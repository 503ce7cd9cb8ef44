//! The CPUs on which guests run, and home's questions about them: `docs/design/cpus.md`.

mod readers;

use std::collections::HashMap;
use std::fs::File;
use std::sync::{Arc, Mutex, OnceLock};

use image::Image;
use image::schema::{Backing, FileIdentity};
use node::resources::cpus;
use protocol::messages::cpus::{CpuNumbers, CpuQuestion, HostCpus};
use protocol::messages::supervisor_setup::RuntimeSetup;
use reasons::Reason;
use serde_json::Value;
use sys::thread::lock;

use crate::host_tid::HostTid;
use crate::threads::Threads;

/// Most contents that are remembered. The others are searched again.
const REMEMBERED_MAX: usize = 16 << 10;

/// The CPUs of one job's guests.
pub(crate) struct GuestCpus {
    usable: CpuNumbers,
    /// Those whose numbers home has, unless that is all of them.
    low: Option<CpuNumbers>,
    /// Whether a program that begins here is kept on them, too, if it reads the number of its CPU.
    confines_new: bool,
    /// Whether the content with a digest is such a reader.
    readers: Mutex<HashMap<[u8; 32], Arc<OnceLock<bool>>>>,
}

impl GuestCpus {
    pub(crate) fn new(setup: &RuntimeSetup) -> GuestCpus {
        let usable = cpus::affinity(0);
        let low = (setup.home_cpus).map(|end| CpuNumbers::from_iter(usable.range(..end).copied()));
        let low = low.filter(|low| *low != usable);
        GuestCpus {
            confines_new: !setup.uses_all_cpus && low.as_ref().is_some_and(|low| !low.is_empty()),
            usable,
            low,
            readers: Mutex::default(),
        }
    }

    pub(crate) fn describe(&self) -> HostCpus {
        HostCpus {
            usable: self.usable.clone(),
        }
    }

    /// Whether the process of `image`, which has these `files`, is to be [confined](Self::confine). That reads them.
    pub(crate) fn needs_low(&self, image: &Image, files: &[Arc<File>]) -> bool {
        let has_moved = image.departure != 0;
        let executed = (image.mappings.iter()).filter(|of| of.prot & libc::PROT_EXEC != 0);
        let mut executed = executed.filter_map(|mapping| match mapping.backing {
            Backing::File { file, .. } => Some(file as usize),
            _ => None,
        });
        (self.confines_new || has_moved && self.low.is_some())
            && executed.any(|index| self.is_reader(&image.files[index], &files[index]))
    }

    /// Checks that a process can be confined.
    ///
    /// # Errors
    /// All CPUs of guests have numbers that home lacks.
    pub(crate) fn check_low(&self) -> Result<(), Reason> {
        match self.low.as_ref().is_some_and(CpuNumbers::is_empty) {
            true => Err(Reason::ReadsCpuNumber),
            false => Ok(()),
        }
    }

    /// Keeps a thread, and what it creates, on the CPUs whose numbers home has.
    pub(crate) fn confine(&self, outer: HostTid) {
        // ESRCH: it has ended. EINVAL: those CPUs have gone offline.
        if let Some(Err(error)) =
            (self.low.as_ref()).map(|low| cpus::set_affinity(outer.raw(), low))
        {
            tracing::debug!("pin thread {outer}: {error}");
        }
    }

    /// Process `pid` is about to map `file` as code.
    pub(crate) fn before_code(
        &self,
        threads: &Threads,
        pid: i32,
        identity: &FileIdentity,
        file: &File,
    ) {
        if self.confines_new && self.is_reader(identity, file) {
            (threads.of(pid).iter()).for_each(|thread| self.confine(thread.outer));
        }
    }

    /// Confines a new thread whose `parent` has been confined since it began to create that.
    pub(crate) fn inherit(&self, parent: HostTid, child: HostTid) {
        if self.confines_new && self.low == Some(cpus::affinity(parent.raw())) {
            self.confine(child);
        }
    }

    fn is_reader(&self, identity: &FileIdentity, file: &File) -> bool {
        let mut all = lock(&self.readers);
        if all.len() >= REMEMBERED_MAX {
            all.clear();
        }
        let known = Arc::clone(all.entry(identity.digest).or_default());
        drop(all);
        *known.get_or_init(|| identity.is_large() || readers::is_reader(file).unwrap_or(true))
    }
}

pub(crate) fn answer(threads: &Threads, CpuQuestion::Runnable(pids): CpuQuestion) -> Value {
    let leaders = pids.into_iter().map(|pid| threads.at_home(pid));
    leaders
        .map(|leader| leader.map_or(0, |it| cpus::runnable_threads(it.outer.raw())))
        .collect()
}
