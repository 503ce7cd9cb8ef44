//! The job: one command and all its descendants.
//!
//! It composes the state of all features, and no feature knows it. Above it stand the threads that
//! serve the job: the tracer, the lanes of its hosts, and the socket for tools.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use image::postcopy::working_set::LATER_BYTES_MIN;
use image::process_state::mapped_files::Digests;
use node::api::job_setup::Setup;
use sys::ready::Bell;
use sys::thread::Ranked;

use crate::accounting::cpu_time::Accounts;
use crate::accounting::journal::Journal;
use crate::accounting::narrator::Narrator;
use crate::deputies::Deputies;
use crate::files::changes::Changes;
use crate::files::lease_breaks::LeaseBreaks;
use crate::files::leases::Leases;
use crate::files::mapped_files::Mapped;
use crate::files::path_cache::PathCache;
use crate::files::private_descriptors::Inherited;
use crate::files::readahead;
use crate::files::shared_files::SharedFiles;
use crate::files::transfer::FilesAhead;
use crate::hosts::Hosts;
use crate::inbox::Inbox;
use crate::lock_order::SAVING;
use crate::migration::deputy_memory::DeputyMemory;
use crate::migration::postcopy_in::Arrivals;
use crate::migration::precopy_in::Approaches;
use crate::migration::precopy_out::Precopies;
use crate::pending_signals::SignalWatch;
use crate::procfs::Procfs;
use crate::tracer::debuggers;

/// The state of a job.
pub(crate) struct Job {
    /// Setup from mosexec.
    pub(crate) setup: Setup,
    /// Time of its start.
    pub(crate) began: Instant,
    /// Nodes on which its programs may run besides home.
    pub(crate) hosts: Hosts,
    /// Orders to the tracer.
    pub(crate) inbox: Arc<Inbox>,
    /// Processes whose code runs elsewhere.
    pub(crate) deputies: Arc<Deputies>,
    /// History of its processes.
    pub(crate) journal: Journal,
    /// Tells the user where they run.
    pub(crate) narrator: Narrator,
    /// CPU time that its processes have used elsewhere.
    pub(crate) accounts: Arc<Accounts>,
    /// System calls that were forwarded.
    pub(crate) calls: AtomicU64,
    /// Signals that stay pending at home.
    pub(crate) signal_watch: Arc<SignalWatch>,
    /// Files of procfs that describe bodies.
    pub(crate) procfs: Procfs,
    /// Programs that can trace others.
    pub(crate) debuggers: debuggers::Known,

    /// Digests of files on this node.
    pub(crate) digests: Arc<Digests>,
    /// Files that guests have mapped.
    pub(crate) mapped: Arc<Mapped>,
    /// Paths of which hosts keep the facts.
    pub(crate) paths: Arc<PathCache>,
    /// Leases on files that are read ahead.
    pub(crate) leases: Arc<Leases>,
    /// Invalidates both.
    pub(crate) changes: Arc<Changes>,
    /// Notices when another process wants to write a leased file.
    pub(crate) lease_breaks: Arc<LeaseBreaks>,
    /// State that lanes need to read files ahead.
    pub(crate) readahead: Arc<readahead::Needs>,
    /// Mapped files that are copied to a host before their process.
    pub(crate) files_ahead: FilesAhead,

    /// Number of the last migration to a host.
    placements: AtomicU64,
    /// From how many bytes on pages may follow a process that migrates.
    pub(crate) later_bytes_min: u64,
    /// Files that the command had open from its start.
    pub(crate) inherited: Inherited,
    /// Maps and unmaps memory in deputies.
    pub(crate) memory: Arc<DeputyMemory>,
    /// Post-copy of processes that have come home.
    pub(crate) arrivals: Arrivals,
    /// Pre-copy of processes that are to leave home.
    pub(crate) precopies: Precopies,
    /// Pre-copy of processes that are to come home.
    pub(crate) approaches: Approaches,
    /// Locked while a checkpoint is taken and written.
    pub(crate) saving: Ranked<()>,
}

impl Job {
    /// An empty job; `refusal`: why no host may be started.
    pub(crate) fn new(setup: Setup, bell: Bell, refusal: Option<String>) -> Job {
        let inbox = Arc::new(Inbox::new(bell));
        let deputies = Arc::new(Deputies::new());
        let accounts = Arc::new(Accounts::default());
        let signal_watch = Arc::new(SignalWatch::new(&deputies, &inbox));
        let digests = Arc::new(Digests::default());
        let paths = Arc::new(PathCache::new(&digests, &deputies));
        let leases = Arc::new(Leases::default());
        let changes = Arc::new(Changes {
            paths: Arc::clone(&paths),
            leases: Arc::clone(&leases),
        });
        let shared = Arc::new(SharedFiles::new(&deputies, &inbox, &changes));
        let mapped = Arc::new(Mapped::within_limits(&digests, &inbox, &shared));
        let lease_breaks = Arc::new(LeaseBreaks::new(&mapped));
        Job {
            began: Instant::now(),
            hosts: Hosts::of(&setup, refusal),
            journal: Journal::new(&setup),
            narrator: Narrator::of(&setup),
            calls: 0.into(),
            procfs: Procfs {
                deputies: Arc::clone(&deputies),
                signals: Arc::clone(&signal_watch),
                accounts: Arc::clone(&accounts),
            },
            debuggers: debuggers::Known::default(),
            readahead: Arc::new(readahead::Needs {
                deputies: Arc::clone(&deputies),
                signals: Arc::clone(&signal_watch),
                leases: Arc::clone(&leases),
                paths: Arc::clone(&paths),
                breaks: Arc::clone(&lease_breaks),
            }),
            files_ahead: FilesAhead::default(),
            placements: 0.into(),
            later_bytes_min: setup.later_min.unwrap_or(LATER_BYTES_MIN),
            inherited: Inherited::of(setup.target),
            memory: Arc::new(DeputyMemory {
                deputies: Arc::clone(&deputies),
                inbox: Arc::clone(&inbox),
            }),
            arrivals: Arrivals::new(setup.post_copy),
            precopies: Precopies::default(),
            approaches: Approaches::default(),
            saving: Ranked::new(&SAVING, ()),
            inbox,
            deputies,
            accounts,
            signal_watch,
            digests,
            mapped,
            paths,
            leases,
            changes,
            lease_breaks,
            setup,
        }
    }

    /// Writes the timeline and the report, if they were asked for and have not been written.
    pub(crate) fn finish_profile(&self) {
        let name = |node| self.hosts.nodes.name(node);
        let lines = self.journal.finish_profile(self.setup.target, &name);
        self.narrator.conclude(lines);
    }

    /// Returns a number for another migration to a host.
    pub(crate) fn next_placement(&self) -> u64 {
        self.placements.fetch_add(1, Ordering::SeqCst) + 1
    }
}
