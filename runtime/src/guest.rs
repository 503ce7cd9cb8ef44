//! Processes and threads of guests as this host knows them.
//!
//! Both consist of parts. Each part keeps its state to itself, and says what an arrival and a fork make of it. The small parts are
//! in this folder, and the others are modules of their own. No part knows [`Process`] or [`Thread`].

mod chores;
mod cpu_time;
pub(crate) mod current_call;
pub(crate) mod files;
mod filters;
mod mapping;
pub(crate) mod phase;
mod reports;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use image::Image;
use image::process_state::cpu_time::Spent;
use protocol::messages::calls::ResultFlags;
use protocol::messages::control::BodyId;
use sys::thread::Ranked;
use vfs::client::TableId;

use crate::clone::Birth;
use crate::guest_memory::process::{Permissions, ProcessMemory};
use crate::guest_memory::{BodyMemory, MemoryFiles};
use crate::host_tid::HostTid;
use crate::lanes::client::CallLane;
use crate::lock_order::LINK;
use crate::signals::ProcessSignals;
use crate::workers::Pool;
use chores::Chores;
pub(crate) use chores::{Attachment, Chore};
pub(crate) use cpu_time::ProcessCpuTime;
use current_call::CurrentCall;
pub(crate) use current_call::TemporaryMask;
use files::ProcessFiles;
use filters::OwnFilters;
use mapping::ThreadMapping;
use phase::ProcessMigration;
use reports::Reports;

/// A process of a guest.
pub(crate) struct Process {
    /// Pid at home and in the guest's namespace.
    pub(crate) pid: i32,
    /// This body of the process.
    pub(crate) body: BodyId,
    /// Pid on this node.
    pub(crate) outer: HostTid,
    /// Workers that serve the process's calls.
    pub(crate) pool: Arc<Pool>,

    pub(crate) signals: ProcessSignals,
    pub(crate) memory: ProcessMemory,
    pub(crate) files: ProcessFiles,
    pub(crate) migration: ProcessMigration,
    pub(crate) cpu_time: ProcessCpuTime,
    pub(crate) filters: OwnFilters,
    pub(crate) reports: Reports,
    has_threads: AtomicBool,
}

/// What a new body needs beside its image.
pub(crate) struct Arrived {
    pub(crate) outer: HostTid,
    pub(crate) pool: Arc<Pool>,
    pub(crate) memory: ProcessMemory,
    pub(crate) files: ProcessFiles,
    pub(crate) keeps_statistics: bool,
}

impl Process {
    /// The process of `image`.
    pub(crate) fn arrive(image: &Image, arrived: Arrived) -> Process {
        let (pid, number) = (image.pid, image.placement);
        Process {
            pid,
            body: BodyId { pid, number },
            outer: arrived.outer,
            pool: arrived.pool,
            signals: ProcessSignals::arrive(image),
            memory: arrived.memory,
            files: arrived.files,
            migration: ProcessMigration::default(),
            cpu_time: ProcessCpuTime::arrive(image),
            filters: OwnFilters::new(image.filters.clone()),
            reports: Reports::new(pid, arrived.keeps_statistics),
            has_threads: (image.threads.len() > 1).into(),
        }
    }

    /// The child of `birth`, which is `outer` on this node and has this descriptor `table`.
    pub(crate) fn fork(&self, birth: &Birth, outer: HostTid, table: TableId) -> Process {
        Process {
            pid: birth.pid,
            body: self.body.child(birth.pid),
            outer,
            pool: Arc::clone(&self.pool),
            signals: self.signals.fork(birth.clears_handlers()),
            memory: self.memory.fork(birth.inheritance()),
            files: self.files.fork(table),
            migration: ProcessMigration::default(),
            cpu_time: self.cpu_time.fork(),
            filters: OwnFilters::new(self.filters.all()),
            reports: self.reports.fork(birth.pid),
            has_threads: false.into(),
        }
    }

    /// Whether the process has ever had a second thread here.
    pub(crate) fn has_threads(&self) -> bool {
        self.has_threads.load(SeqCst)
    }

    /// Records that a second thread is about to start.
    pub(crate) fn expect_thread(&self) {
        self.has_threads.store(true, SeqCst);
    }

    /// Whether one thread uses its memory: a child of vfork has that of its parent.
    pub(crate) fn is_alone(&self) -> bool {
        !self.has_threads() && self.memory.is_own()
    }

    /// Whether the process is captured as soon as its threads are stopped.
    pub(crate) fn is_leaving(&self) -> bool {
        self.migration.is_leaving()
    }

    /// Applies what comes with each answer of home, before the result is used.
    pub(crate) fn follow_answer(&self, last_signal: u64, flags: ResultFlags) {
        if flags.contains(ResultFlags::HIGH_DESCRIPTORS) {
            self.files.note_high_descriptors();
        }
        if flags.contains(ResultFlags::STALE_MAPPING) {
            /// The recall never arrives for a process that cannot move.
            const RECALL_TIMEOUT: Duration = Duration::from_secs(5);
            (self.signals.wakeups).wait(RECALL_TIMEOUT, || self.is_leaving());
        }
        let has_more = flags.contains(ResultFlags::MORE_SIGNALS);
        self.signals
            .await_sent(self.outer, last_signal, has_more, || self.is_leaving());
    }

    /// Ends the waits of its calls on this host: a signal has been sent into the body, or the process is about to migrate.
    pub(crate) fn disturb(&self) {
        self.signals.wakeups.disturb();
    }
}

/// A thread of a guest.
pub(crate) struct Thread {
    /// Id at home and in the guest's namespace.
    pub(crate) tid: i32,
    /// Id on this node.
    pub(crate) outer: HostTid,
    pub(crate) process: Arc<Process>,
    /// The thread's lane; empty when the thread has ended or has executed a program.
    pub(crate) link: Ranked<Option<CallLane>>,
    /// CPU time that the thread had used before it arrived.
    pub(crate) spent: Spent,

    pub(crate) call: CurrentCall,
    pub(crate) chores: Chores,
    pub(crate) mapping: ThreadMapping,
    pub(crate) permissions: Permissions,
    memory_files: MemoryFiles,
}

impl Thread {
    pub(crate) fn new(
        tid: i32,
        outer: HostTid,
        process: Arc<Process>,
        mut link: CallLane,
    ) -> Thread {
        link.set_table(process.files.table());
        Thread {
            tid,
            outer,
            process,
            link: Ranked::new(&LINK, Some(link)),
            spent: Spent::default(),
            call: CurrentCall::default(),
            chores: Chores::default(),
            mapping: ThreadMapping::default(),
            permissions: Permissions::default(),
            memory_files: MemoryFiles::default(),
        }
    }

    /// Memory of the process, accessed through this thread because the leader may have ended.
    pub(crate) fn memory(&self) -> BodyMemory<'_> {
        self.process.memory.through(self.outer, &self.memory_files)
    }
}
