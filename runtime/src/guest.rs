//! Processes and threads of guests as this host knows them.

mod host_tid;
pub(crate) mod phase;

use std::collections::{HashMap, HashSet, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::Duration;

use image::interrupted_calls::Unfinished;
use image::interrupted_calls::begun::BegunCall;
use image::process_state::cpu_time::CpuTime;
use image::process_state::memory_locks::{Right, Unheld};
use image::process_state::own_filters::Filter;
use protocol::messages::control::{
    BELOW_LOW_WATER, BodyId, HIGH_DESCRIPTORS, MORE_SIGNALS, OPENED_PIPE,
};
use sys::ptrace::{SignalFields, SignalInfo};
use sys::refused_instruction::Code;
use sys::thread::{Ranked, lock};
use syscalls::Row;
use vfs::client::TableId;

use crate::coherence::spaces::{Apart, Change};
use crate::files::unmapped::MappedData;
use crate::forwarding::client::CallLane;
use crate::forwarding::latency::Calls;
use crate::forwarding::workers::Pool;
use crate::guest::phase::{AtomicPhase, Phase};
use crate::guest_memory::{BodyMemory, Common, MemoryFiles};
use crate::lock_order::LINK;
use crate::migration::page_stage::Pages;
use crate::pipes::Shortcuts;
use crate::pipes::reads::Reads;
use crate::signals::pending;
use crate::signals::receivers::Receivers;
pub(crate) use host_tid::HostTid;

/// A program that has used so much CPU time may have read it from a clock that is not traced.
const UNSEEN_NS: u64 = 100_000_000;

/// Effect of a signal, as far as the runtime must know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Disposition {
    #[default]
    Default,
    Ignored,
    Handled,
}

/// Dispositions of all signals, index 1 to 64, and the flags of SIGCHLD that home must know.
#[derive(Debug, Clone)]
pub(crate) struct Dispositions {
    pub(crate) of: [Disposition; 65],
    pub(crate) child_flags: u64,
}

impl Dispositions {
    /// Resets handled signals to their default action, as CLONE_CLEAR_SIGHAND does.
    pub(crate) fn clear_handlers(&mut self) {
        for of in &mut self.of {
            if *of == Disposition::Handled {
                *of = Disposition::Default;
            }
        }
    }
}

/// A signal that was sent into the body and is not yet delivered, with its original details.
#[derive(Clone)]
pub(crate) struct Incoming {
    /// The thread that it is meant for, by its id at home; 0: the process, whichever thread it was sent to.
    pub(crate) tid: i32,
    pub(crate) signal: i32,
    pub(crate) info: SignalInfo,
}

/// A signal or notification that is sent into a body.
#[derive(Clone, Copy)]
pub(crate) enum Sent {
    /// A signal with its details.
    Signal(SignalInfo),
    /// Notification that a signal of this number is pending at home.
    Word(i32),
}

impl Sent {
    /// The signal's number.
    pub(crate) fn signal(&self) -> i32 {
        match self {
            Sent::Signal(info) => info.signal(),
            Sent::Word(signal) => *signal,
        }
    }
}

/// How a thread was notified of a signal that is pending at home.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Received {
    /// The signal is about to be delivered.
    Delivered(i32),
    /// sigtimedwait has returned it.
    Waited {
        /// Where the signal's details go; 0: nowhere.
        at: u64,
        /// The rest of a call that the thread continues.
        rest: Option<Unfinished>,
    },
}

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
    pub(crate) dispositions: Mutex<Dispositions>,
    /// Signals that were sent into the body and are not yet delivered.
    pub(crate) incoming: Mutex<VecDeque<Incoming>>,
    pub(crate) receivers: Mutex<Receivers>,
    /// Number of signals that were ever sent into the body.
    pub(crate) arrivals: AtomicU64,
    /// Signals that stay pending at home until the body takes them, bit n-1 for signal n. The body
    /// is only notified of them.
    pub(crate) held: AtomicU64,
    /// Number of the last signal from home that has been sent into the body.
    signals: Mutex<u64>,
    signals_changed: Condvar,
    /// How many times [`Process::changed`] was called.
    changes: AtomicU64,
    /// Locked while a signal is sent into the body.
    pub(crate) executing: Mutex<Executing>,
    /// Messages that the guest's user has had about this process.
    pub(crate) said: Mutex<HashSet<String>>,
    /// Do not report the exit: the process has migrated, or home knows already.
    pub(crate) silent: AtomicBool,
    pub(crate) phase: AtomicPhase,
    /// A thread that is to stop got a result before a signal that is pending at home: the process
    /// receives the signal there.
    pub(crate) is_owed_signal: AtomicBool,
    /// Instructions that no node's processor executes.
    pub(crate) refused: Mutex<HashSet<Code>>,
    /// Shared by all processes that have the same memory.
    pub(crate) memory_shared: Arc<Common>,
    /// A child of vfork: its parent waits for the shared memory until the child executes a program
    /// or ends.
    pub(crate) borrows_memory: bool,
    /// Calls since the last report to home. `None`: there are no statistics.
    pub(crate) calls: Option<Mutex<Calls>>,
    /// How far the pages have arrived. Shared by all processes that have the same memory.
    pub(crate) pages: Arc<Pages>,
    /// Its descriptor table.
    pub(crate) table: TableId,
    /// Whether it has ever had a second thread here.
    pub(crate) has_threads: AtomicBool,
    /// CPU time that the process had used before it arrived.
    pub(crate) spent: CpuTime,
    /// Reads of CPU time are traced. Otherwise the process may read clocks without the tracer.
    pub(crate) is_counted: bool,
    /// The process has asked for its CPU time.
    pub(crate) asks_cpu_time: AtomicBool,
    /// Whether it could lock more memory than its limit says when it came.
    pub(crate) lock_right: Right,
    /// The soft RLIMIT_SIGPENDING of its deputy, once that was needed.
    pub(crate) queue_limit: Mutex<Option<u64>>,
    /// Locks that it had when it came, if this node cannot hold them.
    pub(crate) unheld_locks: Option<Unheld>,
    /// The process has high descriptors ([`syscalls::descriptors`]), or may soon have some.
    pub(crate) has_high: AtomicBool,
    /// The body's filters do not let calls about high descriptors pass.
    pub(crate) is_guarded: AtomicBool,
    /// Seccomp filters that the program has installed itself.
    pub(crate) filters: Mutex<Vec<Filter>>,
    /// Shortcuts of the pipes that it has open.
    pub(crate) shortcuts: Shortcuts,
    /// Place of the program's vDSO.
    pub(crate) vdso: Range<u64>,
    /// Changes whenever the credentials of the process may have: see [`new_rights`].
    pub(crate) rights: AtomicU64,
}

/// Returns a value for [`Process::rights`] that no process has had before.
pub(crate) fn new_rights() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Threads that are in execve. Signals are deferred until it returns, as natively: a signal that is
/// sent into the body of a replaced program is lost.
#[derive(Default)]
pub(crate) struct Executing {
    /// Number of threads.
    pub(crate) threads: u32,
    /// A signal has been deferred.
    pub(crate) is_awaited: bool,
}

impl Process {
    pub(crate) fn new(
        body: BodyId,
        outer: HostTid,
        pool: Arc<Pool>,
        dispositions: Dispositions,
        memory_shared: Arc<Common>,
        stats: bool,
    ) -> Process {
        Process {
            pid: body.pid,
            body,
            outer,
            pool,
            dispositions: Mutex::new(dispositions),
            incoming: Mutex::new(VecDeque::new()),
            receivers: Mutex::default(),
            arrivals: AtomicU64::new(0),
            held: AtomicU64::new(0),
            signals: Mutex::new(0),
            signals_changed: Condvar::new(),
            changes: AtomicU64::new(0),
            executing: Mutex::default(),
            said: Mutex::default(),
            silent: AtomicBool::new(false),
            phase: AtomicPhase::default(),
            is_owed_signal: AtomicBool::new(false),
            refused: Mutex::default(),
            memory_shared,
            borrows_memory: false,
            calls: stats.then(Mutex::default),
            pages: Arc::default(),
            table: 0,
            has_threads: false.into(),
            spent: CpuTime::default(),
            is_counted: false,
            asks_cpu_time: AtomicBool::new(false),
            lock_right: Right::No,
            queue_limit: Mutex::default(),
            unheld_locks: None,
            has_high: AtomicBool::new(false),
            is_guarded: AtomicBool::new(false),
            filters: Mutex::default(),
            shortcuts: Shortcuts::default(),
            vdso: 0..0,
            rights: new_rights().into(),
        }
    }

    /// Whether one thread uses its memory: a child of vfork has that of its parent.
    pub(crate) fn is_alone(&self) -> bool {
        !self.has_threads.load(Ordering::SeqCst) && Arc::strong_count(&self.memory_shared) == 1
    }

    /// Whether the program may know its CPU time, having used `spent` here.
    pub(crate) fn asks_cpu_time(&self, spent: CpuTime) -> bool {
        let unseen = !self.is_counted && spent.total_ns() >= UNSEEN_NS;
        unseen || self.asks_cpu_time.load(Ordering::SeqCst)
    }

    /// Reports that signal number `seq` from home has been sent into the body.
    pub(crate) fn signal_sent(&self, seq: u64) {
        let mut last = lock(&self.signals);
        *last = (*last).max(seq);
        self.signals_changed.notify_all();
    }

    /// Applies the number that comes with each answer of home: that of the last signal, and flags.
    pub(crate) fn apply_signal_number(&self, number: u64) {
        if number & HIGH_DESCRIPTORS != 0 {
            self.has_high.store(true, Ordering::SeqCst);
        }
        self.await_signals(number & !(HIGH_DESCRIPTORS | OPENED_PIPE | BELOW_LOW_WATER));
    }

    /// Waits until all signals up to `seq` have been sent into the body: a result must not overtake
    /// a signal that home sent before it. [`MORE_SIGNALS`] in `seq` says that another signal is
    /// pending at home: then waits until a later one has come, or the threads are about to stop
    /// because the process migrates.
    pub(crate) fn await_signals(&self, seq: u64) {
        /// Interval at which the wait checks whether the body still exists.
        const CHECK_INTERVAL: Duration = Duration::from_secs(1);
        if seq == 0 {
            return;
        }
        let told = seq & !MORE_SIGNALS;
        let is_behind = |last: &u64| match told == seq {
            true => *last < seq,
            false => *last <= told && !self.is_leaving(),
        };
        let mut last = lock(&self.signals);
        loop {
            let waited = self
                .signals_changed
                .wait_timeout_while(last, CHECK_INTERVAL, |last| is_behind(last));
            let (now, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            last = now;
            if !timeout.timed_out() || pending::sets(self.outer).is_none() {
                if told != seq && *last <= told {
                    self.is_owed_signal.store(true, Ordering::SeqCst);
                }
                return;
            }
        }
    }

    /// Whether `signal` stays pending at home until the body takes it.
    pub(crate) fn holds(&self, signal: i32) -> bool {
        (1..=64).contains(&signal) && self.held.load(Ordering::SeqCst) & 1 << (signal - 1) != 0
    }

    /// Waits until a signal has been sent into the body, or for `limit`.
    pub(crate) fn await_change(&self, limit: Duration) {
        drop(
            self.signals_changed
                .wait_timeout(lock(&self.signals), limit),
        );
    }

    /// Wakes the waiting threads: a signal has been sent into the body, or the process is about to
    /// migrate.
    pub(crate) fn changed(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.shortcuts.disturb();
        self.wake();
    }

    /// How many times that has happened.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Waits until `is_so` after a [`wake`](Self::wake), or for `limit`.
    pub(crate) fn await_that(&self, limit: Duration, is_so: impl Fn() -> bool) {
        drop(
            self.signals_changed
                .wait_timeout_while(lock(&self.signals), limit, |_| !is_so()),
        );
    }

    /// Its memory, if it runs apart from processes with which it shares some.
    pub(crate) fn apart(&self) -> Option<&Apart> {
        self.memory_shared.apart.as_ref()
    }

    /// Has the waiting threads check again what they wait for.
    pub(crate) fn wake(&self) {
        // Take the lock once: a thread that has just checked must be waiting when it is notified.
        drop(lock(&self.signals));
        self.signals_changed.notify_all();
    }

    /// Whether the process is captured as soon as its threads are stopped.
    pub(crate) fn is_leaving(&self) -> bool {
        self.phase.get() >= Phase::Stopping
    }

    /// Whether all its threads are stopped for a capture, or were.
    pub(crate) fn is_captured(&self) -> bool {
        self.phase.get() >= Phase::Stopped
    }
}

/// A call that waits with a temporary signal mask: ppoll, pselect6, epoll_pwait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TemporaryMask {
    /// The signal mask.
    pub(crate) mask: u64,
    /// Address of the mask in the guest.
    pub(crate) at: u64,
}

/// The rest of shmat(2) or shmdt(2), or of the mmap(2) of a paged object.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Map this copy of a segment.
    Attach {
        segment: Arc<File>,
        /// 0: where the kernel wants.
        at: u64,
        prot: i32,
        /// MAP_FIXED or MAP_FIXED_NOREPLACE, or neither.
        fixed: i32,
    },
    /// Map this file with these arguments of mmap(2).
    Map(Arc<File>, [u64; 6]),
    /// Unmap these ranges, address and length.
    Detach(Vec<(u64, u64)>),
}

/// Registers of the guest that were changed for an internal call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Borrowed {
    pub(crate) nr: u64,
    pub(crate) rdi: u64,
    pub(crate) rsi: u64,
}

/// Work for the tracer at the next stop of a thread, in the order in which it is done.
#[derive(Debug)]
pub(crate) enum Task {
    /// Do this with a System V segment.
    Attach(Attachment),
    /// List the mappings of paged objects again.
    Remap(Change),
    /// The thread has taken a signal, whose details go to this address.
    GiveDetails(u64),
    /// Install this filter: the thread has called seccomp(2).
    Install(Filter),
    /// Install the filter for calls about high descriptors.
    Guard,
    /// Begin to watch what the process writes into shared objects.
    WatchWrites,
    /// Wait for a signal under this mask.
    Suspend(TemporaryMask),
}

impl Task {
    fn rank(&self) -> u8 {
        match self {
            Task::Attach(_) => 0,
            Task::Remap(_) => 1,
            Task::GiveDetails(_) => 2,
            Task::Install(_) => 3,
            Task::Guard => 4,
            Task::WatchWrites => 5,
            Task::Suspend(_) => 6,
        }
    }

    /// Whether it changes mappings, which is done even for a thread that stays stopped.
    pub(crate) fn is_mapping(&self) -> bool {
        matches!(self, Task::Attach(_) | Task::Remap(_))
    }
}

/// The state of a thread's current call.
#[derive(Debug, Default)]
pub(crate) struct CallState {
    /// The call that it is making.
    pub(crate) making: Option<(&'static Row, [u64; 6])>,
    pub(crate) reads: Reads,
    /// Request that is waiting at home.
    pub(crate) request: Option<u64>,
    /// Signal mask in force until the guest's call has returned.
    pub(crate) temporary: Option<TemporaryMask>,
    /// [`Process::arrivals`] when this thread last checked whether a signal is due for it.
    pub(crate) looked: u64,
    /// The last notification was answered with a restart code.
    pub(crate) restarting: bool,
    /// The thread blocks a signal that a terminal has sent to the deputy for this call.
    pub(crate) minds_terminal: bool,
    /// What the tracer is to do at its next stop.
    pub(crate) tasks: Vec<Task>,
    /// Signals that it waits for in rt_sigtimedwait.
    pub(crate) awaited: u64,
    /// The descriptor that the body has got for its last mapping, and the file. Holds if it is alone.
    pub(crate) installed: Option<(i32, Weak<File>)>,
    pub(crate) mapped_data: MappedData,
    /// Whether the object that it maps next may only be read.
    pub(crate) maps_read_only: bool,
    /// Number of its last wait on a futex in a paged object.
    pub(crate) futex: Option<u64>,
    /// File for the mapping that the tracer makes in the thread's name.
    pub(crate) lent: Option<Arc<File>>,
    /// Registers of the thread while it waits so.
    pub(crate) suspended: Option<Borrowed>,
    /// Threads (id at home) whose memory home has let this one access, with [`Process::rights`] of
    /// both at that time.
    pub(crate) may_access: HashMap<i32, [u64; 2]>,
    /// The forwarded call that had begun before the thread arrived, until it is over.
    pub(crate) begun: Option<BegunCall>,
    /// The wait that the thread arrived in: its first call continues it.
    pub(crate) arrived: Option<Unfinished>,
    /// The wait that was interrupted because the process migrates.
    pub(crate) interrupted: Option<Unfinished>,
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
    pub(crate) state: Mutex<CallState>,
    /// Signals that came between the deputy's fork and the body's.
    pub(crate) held_back: Mutex<Vec<Sent>>,
    /// CPU time that the thread had used before it arrived.
    pub(crate) spent: CpuTime,
    memory_files: MemoryFiles,
}

impl Thread {
    pub(crate) fn new(
        tid: i32,
        outer: HostTid,
        process: Arc<Process>,
        mut link: CallLane,
    ) -> Thread {
        link.fences.table = process.table;
        Thread {
            tid,
            outer,
            process,
            link: Ranked::new(&LINK, Some(link)),
            state: Mutex::new(CallState::default()),
            held_back: Mutex::new(Vec::new()),
            spent: CpuTime::default(),
            memory_files: MemoryFiles::default(),
        }
    }

    /// Memory of the process, accessed through this thread because the leader may have ended.
    pub(crate) fn memory(&self) -> BodyMemory<'_> {
        BodyMemory {
            outer: self.outer,
            files: &self.memory_files,
            common: &self.process.memory_shared,
        }
    }

    /// Queues work for the tracer, in place of earlier work of its kind.
    pub(crate) fn add_task(&self, task: Task) {
        let tasks = &mut lock(&self.state).tasks;
        let replaced = tasks.extract_if(.., |old| old.rank() == task.rank()).next();
        tasks.insert(tasks.partition_point(|old| old.rank() < task.rank()), task);
        drop(replaced);
    }

    /// Takes the queued work that `is_meant`.
    pub(crate) fn take_tasks(&self, is_meant: impl Fn(&Task) -> bool) -> Vec<Task> {
        lock(&self.state)
            .tasks
            .extract_if(.., |task| is_meant(task))
            .collect()
    }

    /// Records the request of a call that is about to wait at home.
    pub(crate) fn begin(&self, request: u64) {
        lock(&self.state).request = Some(request);
    }

    /// The call has returned.
    pub(crate) fn end(&self) {
        lock(&self.state).request = None;
    }
}

/// Threads of all guests on this host, by their id on this node.
#[derive(Default)]
pub(crate) struct Threads(Mutex<HashMap<HostTid, Arc<Thread>>>);

impl Threads {
    pub(crate) fn get(&self, outer: HostTid) -> Option<Arc<Thread>> {
        lock(&self.0).get(&outer).cloned()
    }

    pub(crate) fn add(&self, thread: &Arc<Thread>) {
        lock(&self.0).insert(thread.outer, Arc::clone(thread));
    }

    pub(crate) fn remove(&self, outer: HostTid) -> Option<Arc<Thread>> {
        lock(&self.0).remove(&outer)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Thread>> {
        lock(&self.0).values().cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// Outer ids of all processes. A process whose leader has exited shows its memory only by its other threads,
    /// so these are listed as well.
    pub(crate) fn leaders(&self) -> HashSet<HostTid> {
        let threads: Vec<_> = lock(&self.0).values().cloned().collect();
        let id = |t: &Arc<Thread>| match lock(&t.process.receivers).has_exited(t.process.outer) {
            true => t.outer,
            false => t.process.outer,
        };
        threads.iter().map(id).collect()
    }

    /// The thread with this id at home.
    pub(crate) fn at_home(&self, tid: i32) -> Option<Arc<Thread>> {
        let threads = lock(&self.0);
        let silent = |t: &Arc<Thread>| t.process.silent.load(Ordering::SeqCst);
        threads
            .values()
            .find(|t| t.tid == tid && !silent(t))
            .cloned()
    }

    /// Threads of the process with this pid at home, the leader first.
    pub(crate) fn of(&self, pid: i32) -> Vec<Arc<Thread>> {
        let mut threads: Vec<_> = lock(&self.0)
            .values()
            .filter(|t| t.process.pid == pid)
            .cloned()
            .collect();
        threads.sort_by_key(|t| (t.tid != pid, t.tid));
        threads
    }
}
