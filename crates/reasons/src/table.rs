//! All reasons, one row each: variant, outlook, word in the column `WHY` of `mosps`, sentence.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Outlook::{self, Lasting, Momentary, Transient};
use crate::{Cause, HomeCall, OTHER};

macro_rules! reasons {
    ($($name:ident $(($($field:ident: $type:ty),*))? => $outlook:expr, $word:expr, $text:literal;)*) => {
        /// Why a process stays where it is, migrates home, or is refused. Its `Display` is for the user.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Reason {
            $(#[doc = $text] $name $(($($type),*))?,)*
        }

        #[expect(unused_variables, reason = "a row uses its fields in some columns only")]
        impl Reason {
            /// Whether another attempt can succeed.
            pub fn outlook(&self) -> Outlook {
                match self {
                    $(Reason::$name $(($($field),*))? => $outlook,)*
                }
            }

            /// The word in the column `WHY` of `mosps`.
            pub fn word(&self) -> &str {
                match self {
                    $(Reason::$name $(($($field),*))? => $word,)*
                }
            }
        }

        impl fmt::Display for Reason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Reason::$name $(($($field),*))? => write!(f, $text),)*
                }
            }
        }

        /// The column of words, as it is written here.
        #[cfg(test)]
        pub(crate) const WORDS: &[&str] = &[$(stringify!($word)),*];
    };
}

reasons! {
    // What the user has asked for.
    Asked => Lasting, OTHER, "it was asked to";
    Locked => Lasting, "locked", "it is locked (--lock)";
    BesideTasks => Lasting, OTHER, "under --tasks only a long program that cannot be a task moves";
    HomeOnly => Lasting, "home-only", "it was started with --home";
    Together => Lasting, "shared-memory", "it was started with --together";
    AskedHome => Lasting, OTHER, "home is where it was asked to run";

    // Where a new program starts.
    Chosen(why: String) => Lasting, OTHER, "{why}";
    HasSlot => Transient, OTHER, "it computes, and finishes soonest there";
    NoHost => Transient, "no-host", "no other node accepts guests, or none has joined yet";
    Probe => Transient, OTHER, "the program is new, so it is measured at home first";
    Helper => Lasting, OTHER, "serving it on another node would cost home about as much as running it";
    Drives => Lasting, OTHER, "it starts the programs of a parallel job";
    CannotWait => Transient, OTHER, "it could not wait for a slot";
    StoppedAtExecve => Transient, OTHER, "it was asked to move, or to be saved";
    Restarted => Transient, OTHER, "it was restarted from a checkpoint";

    // Hosts.
    NodeNotStarted(node: String) => Transient, OTHER, "node {node} has not been started";
    NodeStarting(node: String) => Transient, OTHER, "node {node} is starting";
    NodeSilent(node: String) => Transient, "silent-host", "node {node} does not answer, and the job waits for it";
    HostLimit(limit: String) => Lasting, "host-limit", "it was near its host's limit of {limit}";
    ClockAhead(seconds: u64) => Lasting, "clock", "its monotonic clock is {seconds} s ahead, since home has slept";
    NodeClosing(node: String) => Transient, "no-host", "node {node} sends its guests away";
    NodeUnable(node: String, why: String) => Transient, "no-host", "node {node} cannot take guests: {why}";
    NodeLost(node: String, why: String) => Transient, OTHER, "node {node} is lost ({why})";
    NodeRevoked(node: String) => Transient, OTHER, "node {node} was revoked";
    BodyLost(node: String, pid: i32, why: String) => Transient, OTHER, "node {node} has lost process {pid} ({why})";
    HostFailed(cause: Cause) => Transient, &cause.word, "its host could not run it: {cause}";
    ProxyLimit(name: String, soft: u64, least: u64) => Lasting, "limit", "the limit of {name} is {soft}, guests need {least}";
    TooManyThreads => Lasting, "threads", "its job would have more threads than Homenode can serve on other nodes";

    // The state of the process.
    NoSuchProcess => Lasting, OTHER, "there is no such process in the job";
    NotStarted => Transient, OTHER, "it has not started";
    Ended => Transient, OTHER, "it has ended";
    Executed => Transient, OTHER, "it has executed another program meanwhile";
    Stopped => Transient, "stopped", "it is stopped";
    LostLeader => Lasting, "no-main-thread", "its main thread has ended";
    MemoryOf(pid: i32) => Lasting, "vfork", "it has the memory of process {pid}";
    MemoryOfParent => Lasting, "vfork", "it has the memory of its parent";
    BeginsToTrace => Lasting, OTHER, "it begins to trace";
    DoesNotStop => Momentary, "threads", "one of its threads does not stop";
    InCall => Momentary, "threads", "one of its threads is in a call";
    ThreadExiting => Momentary, "threads", "one of its threads is still exiting";
    InRestartedCall(tid: i32) => Lasting, OTHER, "thread {tid} is in a wait that a signal has interrupted";
    InVdso(tid: i32) => Lasting, OTHER, "thread {tid} does not return from reading a clock";
    Amx(tid: i32) => Lasting, "amx", "thread {tid} has data in its AMX registers";

    // Other migrations.
    ThereAlready => Transient, OTHER, "it is there already";
    LeavingAlready => Transient, OTHER, "it is leaving already";
    InTransit => Transient, OTHER, "it is in transit";
    InTransitAlready => Transient, OTHER, "it is in transit already";
    Moving => Momentary, OTHER, "it is moving already";
    MigratingHome => Transient, OTHER, "it is migrating home already";
    MigratingTo(node: String) => Transient, OTHER, "it is migrating to node {node} already";
    Diverted(cause: Cause) => Transient, &cause.word, "it has to migrate home: {cause}";
    Overtaken(cause: Cause) => Transient, &cause.word, "it cannot go there now: {cause}";
    NoBody => Momentary, OTHER, "it is not running on its host now";
    RecallOver => Momentary, OTHER, "its recall is over";
    MemoryInTransit => Momentary, OTHER, "its memory is still in transit";
    Precopy => Transient, OTHER, "its memory is copied first";

    // What works only at home.
    Called(call: HomeCall) => Lasting, &call.word, "it called {call}";
    VforkOfDebugger => Lasting, OTHER, "its program can trace, and called vfork";
    CoreFile => Lasting, OTHER, "a signal ends it, which leaves a core file";
    NoCoreFile => Lasting, OTHER, "it leaves no core file";
    IsInit => Lasting, OTHER, "it is process 1 of a container; start that with --init";
    Setuid => Lasting, "setuid", "it runs with privileges gained from its file (setuid)";
    Is32Bit => Lasting, "32-bit", "it is a 32-bit program";
    PidNamespace => Lasting, "namespace", "it is in a pid namespace of its own";
    ChildrenNamespace => Lasting, "namespace", "its children are in another pid namespace";
    UserNamespace => Lasting, "namespace", "it is in a user namespace of its own";
    TimeNamespace => Lasting, "namespace", "it has a time namespace of its own";
    Seccomp => Lasting, "seccomp", "it runs under a seccomp filter of its own";
    CpuTimer => Lasting, "cpu-timer", "it has a timer of CPU time";
    IoUring => Lasting, "io_uring", "it has an io_uring open";
    PerfEvent => Lasting, "perf_event", "it has a counter of events (perf_event_open) open";
    Userfaultfd => Lasting, "userfaultfd", "it has a userfaultfd open";
    Mdwe => Lasting, "mdwe", "it forbids new executable memory (PR_SET_MDWE)";
    FileSizeLimit(soft: u64, bytes: u64) => Lasting, "limit", "its limit of file size is {soft}, a window has {bytes} bytes";
    NoRoomForFilter(error: String) => Lasting, OTHER, "it has many descriptors, and no room for a filter: {error}";
    FilesLimit => Lasting, "limit", "its limit of open files has been lowered";

    // Processors.
    NoProcessor => Transient, "cpu-features", "no node of the job has a processor that executes its instruction";
    LacksInstruction(node: String) => Lasting, "cpu-features", "the processors of node {node} lack an instruction of its program";
    RefusedBy(nodes: String) => Lasting, "cpu-features", "its program uses instructions that the processors of node {nodes} lack";
    LacksRegisters(which: String) => Lasting, "cpu-features", "it has data in {which}, which home's processor lacks, so it cannot return home";
    InHandler => Lasting, "cpu-features", "it is in a signal handler, and the other processor could not restore the registers that the signal has saved";
    CompilesForHome => Lasting, "cpu-features", "it compiles for home's processor (=native), which its host cannot show exactly";

    // Its memory.
    FillsPages => Lasting, "userfaultfd", "it has pages that the program itself fills (userfaultfd) in its memory";
    WatchesPages => Lasting, "userfaultfd", "it has pages that the program itself watches (userfaultfd) in its memory";
    ShadowStack => Lasting, OTHER, "it has a shadow stack in its memory";
    Sealed => Lasting, OTHER, "it has sealed mappings in its memory";
    HugePages => Lasting, OTHER, "it has reserved huge pages (hugetlbfs) in its memory";
    PageZero => Lasting, OTHER, "it has memory at addresses that only a privileged process may use (MMAP_PAGE_ZERO)";
    Hidden => Lasting, OTHER, "it has data in memory without read access, which this kernel hides (boot option proc_mem.force_override)";
    TooMuchMemory(mib: u64) => Lasting, OTHER, "{mib} MiB would have to be moved";
    NothingToPrecopy => Lasting, OTHER, "it has no memory that can be copied before it migrates";
    KeysInUse => Lasting, OTHER, "its memory protection keys are in use there";
    NoRoomForWindow => Lasting, OTHER, "its address space has no room for the window";
    NoRoomForVdso => Lasting, OTHER, "its address space has no room for another vDSO";
    NoSyscallInstruction => Lasting, OTHER, "its address space has no system call instruction";
    NoWritableMemory => Lasting, OTHER, "its address space has no writable memory";
    EntryAtEnd => Lasting, OTHER, "its entry point is at the end of a mapping";
    OverlapsWindow => Lasting, OTHER, "its memory now overlaps the window";
    MapsWindow(at: u64) => Lasting, "mapped-file", "it has mapped {at:x}, where its window is at home";

    // Mapped files.
    MappedFile(path: String, why: String) => Lasting, "mapped-file", "it has mapped {path}: {why}";
    MappedFileWritten => Lasting, "mapped-file", "a process writes a file that it has mapped";
    MappedFileChanged(path: String) => Lasting, OTHER, "{path} has changed since it was mapped";
    OpenedAtHome(path: String) => Lasting, "shared-file", "a process at home opens {path}";
    OpenAtHome(pid: i32, path: String) => Lasting, OTHER, "process {pid} at home has {path} open";
    PassedOn(pid: i32, path: String) => Lasting, OTHER, "process {pid} may pass {path} on";
    MappedAtHome(pid: i32, path: String) => Lasting, OTHER, "process {pid} maps {path} at home";
    MappedOn(node: String) => Lasting, OTHER, "processes on node {node} have it mapped, too";

    // Shared memory.
    DeviceMemory(path: String) => Lasting, "shared-memory", "it has shared memory ({path})";
    SharesFile(path: String, cause: Cause) => cause.outlook, "shared-memory", "it shares memory with a file ({path}): {cause}";
    Unshareable(why: String) => Lasting, "shared-memory", "{why}";
    SharesWith(pid: i32) => Lasting, "shared-memory", "it shares memory with process {pid}";
    Sharer(pid: i32, cause: Cause) => cause.outlook, "shared-memory", "it shares memory with process {pid}: {cause}";
    SharerBusy => Momentary, OTHER, "that is busy";
    SharerJustCame => Momentary, OTHER, "that has just come";
    SharerLeaves(pid: i32) => Lasting, "shared-memory", "it shares memory with process {pid}, which leaves";
    SomeSharerLeaves => Lasting, "shared-memory", "it shares memory with a process that leaves";
    SharerCameHome(pid: i32) => Lasting, "shared-memory", "it shares memory with process {pid}, which has migrated home";
    TakenAlong(node: String) => Transient, OTHER, "it migrates to node {node} with others, whose memory it shares";
    GroupInterrupted => Transient, "stopped", "a process that shares its memory is stopped";
    // That one may be waiting for this one to continue it.
    GroupStopped => Lasting, "stopped", "a process that shares its memory is stopped";
    GroupChanged => Momentary, OTHER, "a process that shared its memory has ended meanwhile";
    Gathering => Momentary, OTHER, "processes that share its memory are coming home";
    SharesNoPages(node: String) => Lasting, "shared-memory", "node {node} cannot share memory with other nodes: that needs userfaultfd, and shared memory in small pages";
    PagedStack => Lasting, OTHER, "it has a stack in memory that it shares with other nodes";
    AttachingAtHome(tid: i32) => Lasting, "shared-memory", "process {tid} at home maps its shared memory, too";
    AttachedAtHome(pid: i32) => Lasting, "shared-memory", "process {pid} at home has its shared memory attached, too";
    SharedFileGrown => Lasting, "shared-memory", "a file in shared memory has grown too large";
    SharingTooSlow => Lasting, "shared-memory", "synchronising its shared memory at each system call is too slow";
    Thrashes => Lasting, "shared-memory", "its shared memory thrashes between nodes";
    SharesNoMore => Lasting, OTHER, "it shares no memory with other nodes any more";

    // Snapshots and checkpoints.
    Snapshot => Transient, OTHER, "its snapshot is taken";
    TooLarge => Transient, OTHER, "it has not run long enough for a snapshot of this size";
    SlowSnapshots => Lasting, "snapshots", "its snapshots take over a quarter of its time (--survive)";
    Writing => Momentary, OTHER, "its output is still being written";
    Repeats => Lasting, OTHER, "it repeats the work of a lost node";
    BeingSaved => Transient, OTHER, "a checkpoint is being taken";

    // Only `mostop` shows the guests of other nodes.
    Guest(node: String, pid: i32) => Lasting, "guest", "its home is node {node}, as process {pid}";
    Failed(error: String) => Lasting, OTHER, "{error}";
    FailedForNow(error: String) => Momentary, OTHER, "{error}";

    // A call that is right only while the process is at home.
    Sealing => Lasting, "shared-memory", "a memfd that it has mapped is being sealed";
    MapFiles => Lasting, OTHER, "a directory /proc/PID/map_files is in use";

    Personality => Lasting, "personality", "its personality (setarch) changes how memory is mapped";

    // Tasks.
    IsTask(node: String) => Lasting, "task", "it stands for its task on node {node}";
    NoTask(why: String) => Lasting, OTHER, "{why}";

    ReadsCpuNumber => Lasting, OTHER, "it may index a table by the number of its CPU, and that node offers only numbers that home lacks";
}
