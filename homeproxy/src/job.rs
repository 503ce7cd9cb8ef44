//! The job: one command and all its descendants.
//!
//! It composes the services that its threads share: the tracer, the lanes of its hosts, and the socket for tools. State that
//! only the tracer's thread uses belongs to a [feature](crate::features).

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::postcopy::working_set::LATER_BYTES_MIN;
use image::process_state::mapped_files::Digests;
use node::api::job_setup::Setup;
use node::privacy::Privacy;
use reasons::Reason;
use sys::ready::Bell;

use crate::accounting::cpu_time::Accounts;
use crate::accounting::fact::Fact;
use crate::accounting::idle_time::IdleTime;
use crate::accounting::ledger::Ledger;
use crate::accounting::narrator::Narrator;
use crate::accounting::obstacles::{Obstacle, Obstacles};
use crate::confined::Confined;
use crate::cpus::Cpus;
use crate::debuggers;
use crate::delegations::Delegations;
use crate::delegations::Inherited;
use crate::delegations::history::History;
use crate::file_facts::privacy;
use crate::files::copies::Copies;
use crate::files::lease_breaks::LeaseBreaks;
use crate::files::mapped_files::Mapped;
use crate::files::transfer::FilesAhead;
use crate::hosts::{Host, Hosts};
use crate::inbox::{Inbox, Order};
use crate::migration::deputy_memory::DeputyMemory;
use crate::migration::to_home::postcopy::Arrivals;
use crate::migration::to_home::precopy::Approaches;
use crate::migration::to_host::precopy::Precopies;
use crate::migration::to_host::templates::Templates;
use crate::numbers::Numbers;
use crate::process::deputies::Deputies;
use crate::process::write_errors::WriteErrors;
use crate::procfs::Procfs;
use crate::shared_files::SharedFiles;
use crate::signals::pending::SignalWatch;
use crate::user_message;

/// Progress of a job through the numbers of `--move-at`.
#[derive(Default)]
pub(crate) struct CountedMoves {
    pub(crate) calls: AtomicU64,
    /// The highest count of calls so far.
    pub(crate) reached: AtomicU64,
    /// Held during a move, so that none is refused because of the one before.
    pub(crate) turn: Mutex<()>,
}

/// Starts the threads that serve a new host. They use all layers, and yet the tracer and its features start hosts.
pub(crate) type Attend = fn(&Arc<Job>, &Arc<Host>) -> anyhow::Result<()>;

/// The state of a job.
pub(crate) struct Job {
    /// Setup from mosexec.
    pub(crate) setup: Arc<Setup>,
    /// `None`: it is not confined.
    pub(crate) confined: Option<Arc<Confined>>,
    /// Time of its start.
    pub(crate) began: Instant,
    /// Nodes on which its programs may run besides home.
    pub(crate) hosts: Arc<Hosts>,
    pub(crate) attend: Attend,
    /// Orders to the tracer.
    pub(crate) inbox: Arc<Inbox>,
    /// Processes whose code runs elsewhere.
    pub(crate) deputies: Arc<Deputies>,
    /// History of its processes.
    pub(crate) ledger: Arc<Ledger>,
    /// Tells the user where they run.
    pub(crate) narrator: Arc<Narrator>,
    /// What has kept it from spreading.
    pub(crate) obstacles: Arc<Obstacles>,
    /// CPU time that its processes have used elsewhere.
    pub(crate) accounts: Arc<Accounts>,
    /// System calls that were forwarded.
    pub(crate) calls: AtomicU64,
    pub(crate) counted_moves: CountedMoves,
    /// Errors of writes that had returned already.
    pub(crate) write_errors: Arc<WriteErrors>,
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
    /// Rights over files that hosts hold.
    pub(crate) delegations: Arc<Delegations>,
    /// What its programs have used the last time.
    pub(crate) history: History,
    /// The directory for what outlasts it, if it has one.
    pub(crate) cache: Option<std::path::PathBuf>,
    /// Notices when another process wants to write a leased file.
    pub(crate) lease_breaks: Arc<LeaseBreaks>,
    /// Mapped files that are copied to a host before their process.
    pub(crate) files_ahead: FilesAhead,
    /// Which files are private.
    pub(crate) privacy: Arc<Privacy>,
    /// The copies of mapped files that are under way.
    pub(crate) copies: Copies,

    /// Numbers for migrations and snapshots.
    pub(crate) placements: Arc<Numbers>,
    /// From how many bytes on pages may follow a process that migrates.
    pub(crate) later_bytes_min: u64,

    /// Maps and unmaps memory in deputies.
    pub(crate) memory: Arc<DeputyMemory>,
    /// Post-copy of processes that have come home.
    pub(crate) arrivals: Arrivals,
    /// Pre-copy of processes that are to leave home.
    pub(crate) precopies: Precopies,
    /// Pre-copy of processes that are to come home.
    pub(crate) approaches: Approaches,
    /// Memory that forked processes have in common, on their hosts.
    pub(crate) templates: Arc<Templates>,
}

impl Job {
    /// An empty job; `refusal`: why no host may be started.
    pub(crate) fn new(
        setup: Setup,
        bell: Bell,
        refusal: Option<Reason>,
        confined: Option<Arc<Confined>>,
        attend: Attend,
    ) -> Job {
        let inbox = Arc::new(Inbox::new(bell));
        let deputies = Arc::new(Deputies::new());
        let accounts = Arc::new(Accounts::default());
        let signal_watch = Arc::new(SignalWatch::new(&deputies, &inbox));
        let cache = match &setup.confinement {
            Some(job) => job.cache.clone().map(Into::into),
            None => node::cache::of_user(),
        };
        let digests = Arc::new(Digests::kept_in(cache.as_deref()));
        let privacy = Arc::new(privacy::of_job(setup.target));
        let delegations = Arc::new(Delegations::new(
            &digests,
            &privacy,
            cache.as_deref(),
            Inherited::of(setup.target),
        ));
        if confined.is_some() {
            // The job may not read the first, and has its own of the second.
            delegations.exclude(
                cache
                    .iter()
                    .cloned()
                    .chain([confine::own_shm::SHM.into()])
                    .collect(),
            );
        }
        let shared = Arc::new(SharedFiles::new(
            &deputies,
            &inbox,
            {
                let delegations = Arc::clone(&delegations);
                move || delegations.recall_changed()
            },
            setup.survive,
        ));
        let mapped = Arc::new(Mapped::within_limits(&digests, &inbox, &shared));
        let lease_breaks = Arc::new(LeaseBreaks::new(&mapped));
        delegations.meet(&shared, &lease_breaks);
        let obstacles = Obstacles::default();
        if let Some(why) = &refusal {
            obstacles.add(Obstacle::NoHosts(why.to_string()));
        }
        let placements = Arc::default();
        let later_bytes_min = setup.later_min.unwrap_or(LATER_BYTES_MIN);
        Job {
            obstacles: Arc::new(obstacles),
            attend,
            began: Instant::now(),
            hosts: Arc::new(Hosts::of(&setup, refusal)),
            ledger: Arc::new(Ledger::new(&setup)),
            narrator: Arc::new(Narrator::of(&setup)),
            calls: 0.into(),
            counted_moves: CountedMoves::default(),
            write_errors: Arc::new(WriteErrors::new({
                let inbox = Arc::clone(&inbox);
                move || inbox.watch_calls()
            })),
            procfs: Procfs {
                cpus: Arc::new(Cpus::new()),
                deputies: Arc::clone(&deputies),
                signals: Arc::clone(&signal_watch),
                accounts: Arc::clone(&accounts),
            },
            debuggers: debuggers::Known::default(),
            history: History::new(cache.as_deref()),
            cache,
            confined,
            copies: Copies::default(),
            files_ahead: FilesAhead::default(),

            memory: Arc::new(DeputyMemory {
                deputies: Arc::clone(&deputies),
                interrupt: Box::new({
                    let inbox = Arc::clone(&inbox);
                    move |tid, request| inbox.order(Order::Free { tid, request })
                }),
            }),
            arrivals: Arrivals::new(setup.post_copy),
            precopies: Precopies::default(),
            approaches: Approaches::default(),
            templates: Arc::new(Templates::new(&placements, later_bytes_min)),
            placements,
            later_bytes_min,

            inbox,
            deputies,
            accounts,
            signal_watch,
            digests,
            privacy,
            mapped,
            delegations,
            lease_breaks,
            setup: Arc::new(setup),
        }
    }

    /// Writes the statistics and the report of the command, which ends with `status`.
    pub(crate) fn report(&self, status: i32, idle: Option<&IdleTime>) {
        if let Some(confined) = &self.confined {
            confined.command_ends(status != 0 || self.setup.verbose);
        }
        self.finish_profile(idle.filter(|_| libc::WIFEXITED(status)));
        if let Err(error) = self.ledger.finish(self.setup.target, status) {
            user_message::write(self.setup.target, &error);
        }
    }

    /// Saves the history. Writes the closing lines, and the timeline and the report if they were asked for. Only the first call writes.
    pub(crate) fn finish_profile(&self, idle: Option<&IdleTime>) {
        self.history.save();
        let name = |node| self.hosts.nodes.name(node);
        let (setup, was_parallel) = (&self.setup, idle.is_some_and(|idle| idle.was_parallel));
        let idle = idle.filter(|_| !self.obstacles.explain_idle_hosts());
        let mut lines = self.ledger.finish_profile(setup.target, &name, idle);
        if setup.audience == node::progress::Audience::Terminal
            && setup.cluster.is_some()
            && !setup.report
        {
            lines.extend(idle.and_then(|idle| idle.summary(&setup.command)));
        }
        if setup.names_obstacles() {
            lines.extend(self.obstacles.take_lines(was_parallel));
        }
        self.narrator.conclude(lines);
    }

    /// Tells the user that process `pid` moves to `node`, and counts that for the report. Call this before the journal learns of it.
    /// `forced`: why it has had to come home.
    pub(crate) fn announce_move(&self, pid: i32, node: u32, forced: Option<&Reason>) {
        // To its user the near host is home.
        let Some(from) = self
            .ledger
            .stay(pid)
            .map(|stay| stay.node)
            .filter(|from| *from != node)
        else {
            return;
        };
        self.ledger.record(pid, Fact::MoveAnnounced);
        match forced {
            Some(why) => self.narrator.say_of(pid, || format!("moved home: {why}")),
            None => self.narrator.say_moved(
                pid,
                &self.hosts.nodes.name(from),
                &self.hosts.nodes.name(node),
            ),
        }
    }

    /// Whether the guests of `host` have snapshots.
    pub(crate) fn takes_snapshots_on(&self, host: &Host) -> bool {
        host.has_snapshots(self.setup.survive)
    }

    /// Returns a number for another migration to a host.
    pub(crate) fn next_placement(&self) -> u64 {
        self.placements.next()
    }
}
