//! What a checkpoint says about a job. Plain data; `check.rs` has its invariants.
//!
//! Checkpoints are kept: a change to these structures, or to [`Image`], needs a new version and a
//! conversion from the former one.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::checkpoint::credentials::Credentials;
use crate::checkpoint::first_release::any_version;
use crate::schema::{FIRST_AT_HOME, Image, MemoryLimit, READ_ONLY, Spent, segment_of};

/// Highest descriptor number.
pub const DESCRIPTOR_MAX: i32 = 1 << 20;
/// Highest id of a timer of timer_create(2): a restart makes all before it, too.
pub const TIMER_ID_MAX: i32 = 1 << 20;
/// Devices without state: opening them again makes no difference.
pub const DEVICES: [&[u8]; 5] = [
    b"/dev/null",
    b"/dev/zero",
    b"/dev/full",
    b"/dev/random",
    b"/dev/urandom",
];

/// A saved job, without the contents of its memory and files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Features that the job [needs](super::processor) of a processor, by the names of `/proc/cpuinfo`.
    pub features: Vec<String>,
    /// Release and version of the kernel.
    pub kernel: String,
    /// The vDSO of that kernel, which the processes call by address. Empty: it was not saved.
    #[serde(with = "serde_bytes")]
    pub vdso: Vec<u8>,
    /// CLOCK_MONOTONIC when all processes were stopped.
    pub monotonic_ns: i64,
    /// CLOCK_BOOTTIME at that moment.
    pub boottime_ns: i64,
    /// Processes, parents before their children. The first becomes the command.
    pub processes: Vec<Process>,
    /// Children that have ended and have not been waited for.
    pub zombies: Vec<Zombie>,
    /// Open file descriptions, each once, however many descriptors refer to it.
    pub open: Vec<OpenFile>,
    /// Regular files that are open, or mapped shared and writable.
    pub files: Vec<RegularFile>,
    /// Pipes and FIFOs.
    pub pipes: Vec<Pipe>,
    /// Connected Unix sockets.
    pub sockets: Vec<SocketPair>,
    /// TCP connections. A socket that no descriptor refers to is closed.
    pub connections: Vec<[Socket; 2]>,
    /// System V segments that are attached.
    pub segments: Vec<Segment>,
    /// Pseudo-terminals whose masters the job has.
    pub terminals: Vec<PseudoTerminal>,
    /// Pids and credentials of those processes of root's job that lack some of root's.
    pub credentials: Vec<(i32, Credentials)>,
    /// What belongs to other users in such a job, and may have to be made again.
    pub owners: Vec<Owner>,
    /// Open files that send signals.
    pub signal_driven: Vec<SignalDriven>,
    /// What the job has made in temporary directories, each directory before its entries.
    pub temporary: Vec<Temporary>,
    /// Options of sockets, by their indices in [`Checkpoint::open`].
    pub socket_options: Vec<(u32, Vec<SocketOption>)>,
    /// Seals of memfds, by their indices in [`Checkpoint::files`].
    pub seals: Vec<(u32, i32)>,
}

/// An option that is set on a socket which has its address or connection, socket(7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SocketOption {
    /// Level, name, and the value for setsockopt(2).
    Integer(i32, i32, i32),
    /// `SO_RCVTIMEO` in microseconds.
    ReceiveTimeout(i64),
    /// `SO_SNDTIMEO` in microseconds.
    SendTimeout(i64),
    /// `SO_LINGER` is on, with these seconds.
    Linger(i32),
}

impl Checkpoint {
    /// Ids of all threads and zombies.
    pub fn ids(&self) -> impl Iterator<Item = i32> {
        let threads = self.processes.iter().flat_map(|of| &of.image.threads);
        let zombies = self.zombies.iter().map(|zombie| zombie.kin.pid);
        threads.map(|thread| thread.tid).chain(zombies)
    }
}

/// The user and the group that something belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// What it is.
    pub of: Owned,
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// Something that has an owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owned {
    /// Path of a regular file, a FIFO or a socket.
    Path(Vec<u8>),
    /// Identifier of a System V segment.
    Segment(i32),
}

/// An open file description with `O_ASYNC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalDriven {
    /// Index in [`Checkpoint::open`].
    pub open: u32,
    /// Pid of the first process that has it.
    pub holder: i32,
    /// The process or thread that is signalled; 0: none.
    pub recipient: i32,
    /// That is a thread of the holder.
    pub is_thread: bool,
    /// The signal; 0: SIGIO.
    pub signal: i32,
}

/// Bytes of the checkpoint's file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Offset from the start of the file.
    pub offset: u64,
    /// Length.
    pub bytes: u64,
}

impl Extent {
    /// These bytes of `file`; none if it is too short.
    pub fn of(self, file: &[u8]) -> &[u8] {
        let rest = file.get(self.offset as usize..).unwrap_or_default();
        rest.get(..self.bytes as usize).unwrap_or_default()
    }
}

/// The place of a process among the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kin {
    /// Pid.
    pub pid: i32,
    /// Pid of the parent; `None`: that is not in the checkpoint.
    pub parent: Option<i32>,
    /// Process group; `None`: that of mosexec.
    pub group: Option<i32>,
    /// Session; `None`: that of mosexec.
    pub session: Option<i32>,
    /// Signal that the parent receives at its end.
    pub exit_signal: u8,
}

/// A child that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zombie {
    /// Its relatives.
    pub kin: Kin,
    /// Wait status.
    pub status: i32,
}

/// A saved process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Process {
    /// Its relatives.
    pub kin: Kin,
    /// Path of the program.
    pub program: String,
    /// Auxiliary vector, getauxval(3). Empty: it was not saved.
    pub auxiliary: Vec<[u64; 2]>,
    /// Working directory.
    pub directory: Vec<u8>,
    /// File mode creation mask.
    pub umask: u32,
    /// Value of personality(2).
    pub personality: u32,
    /// The process cannot gain privileges any more, prctl(2) PR_SET_NO_NEW_PRIVS.
    pub no_new_privileges: bool,
    /// All resource limits.
    pub limits: Vec<MemoryLimit>,
    /// Timers.
    pub timers: Timers,
    /// CPU time of the children that it has waited for.
    pub children_spent: Spent,
    /// Names of the threads, in the image's order.
    pub names: Vec<Vec<u8>>,
    /// Descriptors, by number.
    pub descriptors: Vec<Descriptor>,
    /// The image. Numbers of its shared memory from [`FIRST_AT_HOME`] on are [files](shared_file), or
    /// [segments](segment_of).
    #[serde(with = "any_version")]
    pub image: Image,
    /// Contents of the image's pages.
    pub pages: Extent,
}

/// Index in [`Checkpoint::files`] of the shared memory with this number, if that is a file.
pub fn shared_file(number: u64) -> Option<usize> {
    (number >= FIRST_AT_HOME && segment_of(number).is_none())
        .then_some((number & !(FIRST_AT_HOME | READ_ONLY)) as usize)
}

/// A segment of System V shared memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// Identifier.
    pub id: i32,
    /// Key; `None`: it is marked for removal.
    pub key: Option<i32>,
    /// Permissions.
    pub mode: u32,
    /// Length.
    pub bytes: u64,
    /// The parts that may not be zeros: offsets in the segment, and data.
    pub content: Vec<(u64, Extent)>,
}

/// Timers of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers {
    /// ITIMER_REAL, ITIMER_VIRTUAL and ITIMER_PROF, each a `struct itimerval`.
    pub interval: [[u64; 4]; 3],
    /// Timers of timer_create(2), by id.
    pub posix: Vec<PosixTimer>,
}

/// A timer of timer_create(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PosixTimer {
    /// Id.
    pub id: i32,
    /// `CLOCK_*`.
    pub clock: i32,
    /// `sigev_value`.
    pub value: u64,
    /// `sigev_signo`.
    pub signal: i32,
    /// `sigev_notify`.
    pub notify: i32,
    /// Receiving thread, with SIGEV_THREAD_ID.
    pub tid: i32,
    /// `struct itimerspec`.
    pub setting: [u64; 4],
}

/// A descriptor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// Number of the descriptor.
    pub number: i32,
    /// Closed by an execve.
    pub close_on_exec: bool,
    /// Index in [`Checkpoint::open`].
    pub open: u32,
    /// Locks that the process holds by it.
    pub locks: Vec<FileLock>,
    /// The interest list of an epoll instance, with the first descriptor that refers to that.
    pub watches: Vec<Watch>,
}

/// A lock on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileLock {
    /// The call that has taken it.
    pub kind: LockKind,
    /// A write lock.
    pub is_exclusive: bool,
    /// First byte.
    pub start: i64,
    /// Length; 0: up to any end of the file.
    pub bytes: i64,
}

/// Kinds of locks, fcntl_locking(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockKind {
    /// flock(2).
    Whole,
    /// F_SETLK.
    OfProcess,
    /// F_OFD_SETLK.
    OfOpenFile,
}

/// An entry in the interest list of an epoll instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// Number of the watched descriptor.
    pub number: i32,
    /// `EPOLL*`.
    pub events: u32,
    /// The program's own data.
    pub data: u64,
}

/// An open file description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFile {
    /// What is open.
    pub target: Target,
    /// `O_*`.
    pub flags: u32,
    /// File offset.
    pub position: u64,
}

/// The object behind an open file description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A descriptor that mosexec was started with.
    Inherited {
        /// Its number in mosexec.
        number: i32,
        /// Index in [`Checkpoint::files`], if it is output to a file with a name.
        file: Option<u32>,
    },
    /// The controlling terminal.
    Terminal,
    /// Index in [`Checkpoint::files`].
    File(u32),
    /// Path of a directory.
    Directory(Vec<u8>),
    /// Path of one of [`DEVICES`].
    Device(Vec<u8>),
    /// Index in [`Checkpoint::pipes`].
    Pipe(u32),
    /// One socket of a pair.
    Socket {
        /// Index in [`Checkpoint::sockets`].
        pair: u32,
        /// The second of the two.
        is_second: bool,
    },
    /// An eventfd(2).
    Counter {
        /// Value.
        count: u64,
        /// EFD_SEMAPHORE.
        is_semaphore: bool,
    },
    /// An epoll(7) instance.
    Epoll,
    /// One socket of a TCP connection.
    Connection {
        /// Index in [`Checkpoint::connections`].
        index: u32,
        /// The second of the two.
        is_second: bool,
    },
    /// A socket without a connection.
    Endpoint(Endpoint),
    /// A signalfd(2) with this mask.
    Signals(u64),
    /// A timer of timerfd_create(2).
    Timer {
        /// `CLOCK_*`.
        clock: i32,
        /// Expirations that have not been read.
        expirations: u64,
        /// `struct itimerspec`.
        setting: [u64; 4],
    },
    /// A pidfd of the saved process with this pid.
    Process(i32),
    /// Path of a file or directory of `/proc`.
    Proc(Vec<u8>),
    /// One end of a pseudo-terminal.
    PseudoTerminal {
        /// Index in [`Checkpoint::terminals`].
        index: u32,
        /// The master.
        is_master: bool,
    },
    /// Path of a FIFO that is open for reading, and waits for a writer.
    Fifo(Vec<u8>),
}

/// Settings of a pseudo-terminal, termios(3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PseudoTerminal {
    /// Input, output, control and local modes.
    pub modes: [u32; 4],
    /// Special characters.
    pub characters: [u8; 32],
}

/// A socket that listens, or is not connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// `AF_UNIX`, `AF_INET` or `AF_INET6`.
    pub family: i32,
    /// `SOCK_*`.
    pub kind: i32,
    /// What it is bound to.
    pub address: Address,
    /// Argument of listen(2), if it listens.
    pub backlog: Option<u32>,
    /// Level, name and value of options.
    pub options: Vec<(i32, i32, i32)>,
    /// What a Unix socket has received, and has not been read.
    pub unread: Vec<Datagram>,
}

/// A datagram of a Unix socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Datagram {
    /// `sun_path` of the sender; empty: it has no name.
    pub from: Vec<u8>,
    /// Data.
    pub content: Vec<u8>,
}

/// Address of a socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Address {
    /// It is not bound.
    None,
    /// A name in the file system.
    Path {
        /// The whole path.
        path: Vec<u8>,
        /// Permissions.
        mode: u32,
    },
    /// An abstract name, unix(7).
    Abstract(Vec<u8>),
    /// An address with a port.
    Internet(SocketAddr),
}

/// A regular file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegularFile {
    /// Path; of a deleted file the last one.
    pub path: Vec<u8>,
    /// Length.
    pub bytes: u64,
    /// Permissions.
    pub mode: u32,
    /// What the job does with it.
    pub role: Role,
    /// Tells whether the file at that path is still the same.
    pub fingerprint: Fingerprint,
    /// Its content, without holes: offsets in the file, and data. With it a missing file is made again, and an output that has
    /// been overwritten is reset.
    pub copy: Option<Vec<(u64, Extent)>>,
}

/// An entry that the job has made in a temporary directory. A restart makes it again if it is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Temporary {
    /// Path.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: TemporaryKind,
    /// Permissions.
    pub mode: u32,
    /// User and group.
    pub owner: (u32, u32),
    /// Time of the last modification, in seconds and nanoseconds.
    pub modified: (i64, i64),
    /// Whether a file that has changed gets its content back. Otherwise it may be another program's, or is among the open ones.
    pub is_reset: bool,
}

/// Kinds of such entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TemporaryKind {
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Link(Vec<u8>),
    /// A FIFO.
    Fifo,
    /// A regular file.
    File {
        /// Length.
        bytes: u64,
        /// As [`RegularFile::copy`]. `None`: it is too large, and must be unchanged.
        copy: Option<Vec<(u64, Extent)>>,
    },
}

/// Use of a regular file, which decides what a restart does with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Only read: it must be unchanged.
    Input,
    /// Written: it is cut back to its length.
    Output,
    /// Written as a standard stream only: it is cut back if it is that stream again.
    Stream,
    /// Memory of the job, by a shared mapping: its content is written back.
    Mapped,
    /// Without a name: it is made again.
    Deleted,
    /// Not recorded, as by earlier releases: it must have at least its length.
    Unknown,
}

/// Evidence of a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fingerprint {
    /// None.
    None,
    /// BLAKE3 of a part that ends at [`RegularFile::bytes`].
    Digest {
        /// First byte of that part.
        from: u64,
        /// The hash.
        digest: [u8; 32],
    },
    /// Time of the last modification, in seconds and nanoseconds.
    Modified(i64, i64),
}

/// A pipe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipe {
    /// Path of a FIFO.
    pub path: Option<Vec<u8>>,
    /// Capacity in bytes, F_GETPIPE_SZ.
    pub capacity: i32,
    /// Unread data.
    pub content: Extent,
}

/// Two Unix sockets that are connected to each other. One that no descriptor refers to is closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketPair {
    /// `SOCK_*`.
    pub kind: i32,
    /// The sockets.
    pub ends: [Socket; 2],
}

/// One socket of a pair, or of a TCP connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Socket {
    /// Data that it has received, and that has not been read.
    pub unread: Extent,
    /// SO_SNDBUF, as getsockopt(2) returns it; 0: the default.
    pub send_bytes: u32,
    /// It cannot send any more, shutdown(2).
    pub is_shut: bool,
}
