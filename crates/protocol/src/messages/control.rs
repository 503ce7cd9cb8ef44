//! Messages of a job's control lane, and their encoding.
//!
//! The control lane is the one lane per host on which either side sends without being asked. Its
//! frames are of [`Kind::Control`](crate::Kind::Control) and hold exactly one message. Variants are
//! numbered by their order: any change raises the version of jobs.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::LaneError;
use crate::messages::shared_objects::{FromHome, FromHost};
use reasons::Reason;

/// Largest encoded message in bytes.
pub const CONTROL_BYTES_MAX: usize = 64 * 1024;

/// Most memory that decoding one message may allocate, in bytes. The decoder counts integers at
/// their full width, up to 16 bytes for one encoded byte: less would refuse messages that could be
/// encoded.
const DECODED_BYTES_MAX: usize = 16 * CONTROL_BYTES_MAX;

/// Most buckets of one histogram, and of one message's histograms together
/// unless it holds only one.
pub const BUCKETS_MAX: usize = 4096;

/// Size of the kernel's `siginfo_t` in bytes.
pub const SIGINFO_BYTES: usize = 128;

/// Signals that may wait at home until the body takes them, bit n-1 for signal n: not those that
/// cannot be blocked, and those that stop and continue a process. A fault of the body itself never goes home.
pub const HELD_MAX: u64 = {
    const OTHERS: [i32; 6] = [
        9,  // SIGKILL
        18, // SIGCONT
        19, // SIGSTOP
        20, // SIGTSTP
        21, // SIGTTIN
        22, // SIGTTOU
    ];
    let mut set = u64::MAX;
    let mut index = 0;
    while index < OTHERS.len() {
        set &= !(1 << (OTHERS[index] - 1));
        index += 1;
    }
    set
};

/// One body of a process. A process gets a new body with each migration to a host, and with each program that it executes there.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BodyId {
    /// The process.
    pub pid: i32,
    /// The `placement` of the image that the body was made of, which rises within a job. A child has the number of its parent.
    pub number: u64,
}

impl BodyId {
    /// Returns the body of the child `pid` that this body forks.
    #[must_use]
    pub fn child(self, pid: i32) -> BodyId {
        BodyId { pid, ..self }
    }
}

impl fmt::Debug for BodyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.pid, self.number)
    }
}

/// From the home proxy to the runtime. Pids and tids are those at home, which the guest sees too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToHost {
    /// Fetch the image of this process and run it.
    Place {
        /// The body.
        body: BodyId,
    },
    /// Deliver a signal.
    Signal {
        /// The process.
        pid: i32,
        /// The thread, or 0 for the process.
        tid: i32,
        /// Number of the signal, rising per process.
        seq: u64,
        /// The original `siginfo_t`.
        #[serde(with = "serde_bytes")]
        info: [u8; SIGINFO_BYTES],
    },
    /// End this process at once.
    Kill {
        /// The process.
        pid: i32,
    },
    /// Stop all threads of this process until it is thawed.
    Freeze {
        /// The body.
        body: BodyId,
    },
    /// Let a frozen process run.
    Thaw {
        /// The body.
        body: BodyId,
    },
    /// End every process and the runtime.
    Shutdown,
    /// Stop this process and send its image home. Home holds back its signals
    /// from now on.
    CallHome {
        /// The body.
        body: BodyId,
        /// Number of this recall, unique within the job. The image has it as its `placement`.
        recall: u64,
        /// Memory that need not travel with the image.
        apart: Apart,
        /// What home wants of it.
        intent: Intent,
    },
    /// This process continues where it is.
    Remain {
        /// The body.
        body: BodyId,
        /// Number of the recall that home cancels; `None`: it refuses a request of the host.
        recall: Option<u64>,
        /// The reason.
        refusal: Reason,
    },
    /// A signal waits at home, where it is to be taken when the body is open for it.
    Waits {
        /// The process.
        pid: i32,
        /// The thread, or 0 for the process.
        tid: i32,
        /// As that of [`Signal`](Self::Signal), in one order with it.
        seq: u64,
        /// Number of the signal, one of [`HELD_MAX`].
        signal: i32,
    },
    /// Make room for pages of this process, which may come before its image, and take them.
    Prepare {
        /// The process.
        pid: i32,
        /// Number of its departure.
        departure: u64,
    },
    /// Not all processes arrive that share memory and have left with this number: answer for those
    /// that have arrived and do not run that they cannot.
    Withdraw {
        /// Number of their departure.
        departure: u64,
    },
    /// A process is about to come: open a lane for the files that it has mapped, and have them at hand.
    Files {
        /// For [`Kind::Files`](crate::Kind::Files).
        number: u64,
    },
    /// Forked processes are about to come: open a lane for the pages that they have in common.
    Template {
        /// For [`Which::Template`](super::pages::Which::Template).
        number: u64,
    },
    /// About a [shared object](crate::messages::shared_objects).
    Object {
        /// Number of the object, unique within the job.
        object: u64,
        /// The message about it.
        news: FromHome,
    },
    /// As [`Kill`](Self::Kill), for a deputy that waits at its end for [`ToHome::Flushed`].
    KillAndFlush {
        /// The process.
        pid: i32,
    },
}

/// Why home recalls a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Intent {
    /// For its image: to keep it, or for another host.
    #[default]
    Image,
    /// To run it. The host refuses with [`Reason::LacksRegisters`] before it sends any page.
    Return,
    /// Only to learn whether it could return. The host refuses with [`Reason::Snapshot`] if so.
    Examination,
}

/// Memory of a process on its way home that travels apart from its image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Apart {
    /// Whether pages may follow when it runs there already.
    pub later: Option<Follow>,
    /// Pages that travel before the process.
    pub before: Before,
}

/// Pages that travel home before their process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Before {
    /// None: it comes at once.
    #[default]
    None,
    /// Pages may be sent first, while the process continues: [`ToHome::Precedes`].
    May(Follow),
    /// The pages that were sent with this number have arrived.
    Are(u64),
    /// Home keeps the image as a snapshot. Pages may be left out that were not written since the last one.
    Unchanged {
        /// Number of the snapshot that home has.
        since: u64,
        /// Number of this one.
        number: u64,
        /// With more bytes of written pages the process stays, for the reason [`Reason::TooLarge`].
        bytes_max: u64,
        /// Whether the process stays afterwards. Then all guests of the host that have paged objects belong to its group.
        stays: bool,
    },
}

/// Which pages may come apart from the image, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// In the lanes' [`Opening`](crate::messages::pages::Opening).
    pub number: u64,
    /// Below this size all pages travel in the image.
    pub bytes_min: u64,
}

/// From the runtime to the home proxy. Pids and tids as in [`ToHost`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToHome {
    /// The runtime is ready for guests.
    Ready {
        /// Number of the host node.
        node: u32,
        /// The runtime's pid on that node.
        pid: u32,
        /// Whether pages may follow a process that comes here.
        post_copy: bool,
        /// Whether its guests can share memory with guests of other hosts.
        shares_pages: bool,
        /// Its processor.
        processor: super::processor::HostProcessor,
        /// Its CPUs.
        cpus: super::cpus::HostCpus,
    },
    /// A signal waits for a thread that is in a forwarded call: interrupt the call.
    Interrupt {
        /// The thread.
        tid: i32,
        /// Request number of the call; if it has been answered, there is nothing to do.
        request: u64,
    },
    /// The body has ended.
    BodyExited {
        /// The body.
        body: BodyId,
        /// As `wait(2)` reports it.
        wait_status: i32,
    },
    /// One thread of a body has ended.
    ThreadExited {
        /// The body.
        body: BodyId,
        /// The thread.
        tid: i32,
    },
    /// A stop signal with default disposition waits: the home kernel is to decide on it.
    StopSelf {
        /// The process.
        pid: i32,
        /// Number of the signal.
        signal: i32,
    },
    /// This process cannot run on the host.
    Cannot {
        /// The body.
        body: BodyId,
        /// Why not.
        reason: Reason,
    },
    /// The body has been made and runs.
    Running {
        /// The body.
        body: BodyId,
    },
    /// Part of a process's statistics, sent before its end is reported; parts add up. Sent only
    /// when statistics are requested.
    Statistics {
        /// The process.
        pid: i32,
        /// Calls executed at home.
        forwarded: Vec<Latencies>,
        /// Calls that the host examined and executed itself: number, count.
        native: Vec<(u32, u64)>,
    },
    /// Something that the user of this process should read.
    Say {
        /// The process.
        pid: i32,
        /// In words, one line.
        text: String,
    },
    /// This process has to go home.
    AskReturn {
        /// The body.
        body: BodyId,
        /// Why.
        reason: Reason,
    },
    /// This process, which was recalled, continues where it is.
    Remains {
        /// The body.
        body: BodyId,
        /// Number of the recall.
        recall: u64,
        /// The reason.
        refusal: Reason,
    },
    /// The pages of this process, which runs, do not come.
    Starved {
        /// The body.
        body: BodyId,
        /// Why.
        reason: Reason,
    },
    /// A body has ended, and has used this CPU time since it arrived. Sent before its end is
    /// reported, and if the process continues because it has executed a program. Also sent for a
    /// process that leaves, without its CPU time: the image has that.
    Used {
        /// The process.
        pid: i32,
        /// In user mode.
        user_ns: u64,
        /// In the kernel.
        system_ns: u64,
        /// Most memory that it has had there at any time, in bytes.
        peak_bytes: u64,
        /// Minor and major page faults, blocks read and written, voluntary and involuntary context switches.
        events: [u64; 6],
    },

    /// This recalled body waits for another process that shares its memory: recall that one, too.
    GoesAlong {
        /// The body.
        body: BodyId,
        /// Number of the recall.
        recall: u64,
        /// Pid of the other process.
        other: i32,
    },
    /// This process, which was recalled, continues on the host while its memory is sent home.
    Precedes {
        /// The body.
        body: BodyId,
        /// The number that home has given for that.
        number: u64,
    },
    /// The memory that can be sent before this process has been sent, or cannot be: recall the
    /// process again.
    Preceded {
        /// The body.
        body: BodyId,
        /// Number of that transfer.
        number: u64,
    },
    /// About a [shared object](crate::messages::shared_objects).
    Object {
        /// Number of the object, from home.
        object: u64,
        /// The message about it.
        news: FromHost,
    },
    /// A signal is about to end this process, which would leave a core file: it waits for home's
    /// decision where it is to end.
    Crashed {
        /// The body.
        body: BodyId,
    },
    /// The processor does not know an instruction of this process, whose thread is stopped there. Home
    /// recalls the process if another node may execute it, and answers
    /// [`Remain`](ToHost::Remain) with [`Reason::NoProcessor`] if none does.
    Refused {
        /// The body.
        body: BodyId,
        /// Code at the address of the instruction, which may be shorter.
        instruction: [u8; 15],
    },
    /// This host is about to end: take all guests back, and then send [`Shutdown`](ToHost::Shutdown).
    Closing,
    /// A signal came while the process executed a program that runs at home: send it again. Its details
    /// do not matter, since it was not blocked, and an execve resets the handlers.
    Undelivered {
        /// The process.
        pid: i32,
        /// Number of the signal.
        signal: i32,
    },
    /// The parent of this child was killed while it forked, so the child gets no body.
    Unborn {
        /// The child.
        pid: i32,
    },
    /// Which guests handle or ignore the signals of a terminal's keys. Home decides by that while this host is silent.
    KeyHandlers {
        /// Each such process with each such signal.
        handlers: Vec<(i32, i32)>,
    },
    /// To [`ToHost::KillAndFlush`]: no body of this process runs, and all that it has written precedes this.
    Flushed {
        /// The process.
        pid: i32,
    },
    /// The runtime runs. A stopped or frozen one is silent, though its kernel answers.
    Heartbeat,
}

impl ToHome {
    /// The body that the message is about. `None`: it is about the host, or holds for a process whichever body that has by now:
    /// reports of what it has used, its signals, and text for its user.
    pub fn body(&self) -> Option<BodyId> {
        match self {
            ToHome::BodyExited { body, .. }
            | ToHome::ThreadExited { body, .. }
            | ToHome::Cannot { body, .. }
            | ToHome::Running { body, .. }
            | ToHome::AskReturn { body, .. }
            | ToHome::Remains { body, .. }
            | ToHome::Starved { body, .. }
            | ToHome::GoesAlong { body, .. }
            | ToHome::Precedes { body, .. }
            | ToHome::Preceded { body, .. }
            | ToHome::Crashed { body, .. }
            | ToHome::Refused { body, .. } => Some(*body),
            ToHome::Ready { .. }
            | ToHome::Interrupt { .. }
            | ToHome::StopSelf { .. }
            | ToHome::Statistics { .. }
            | ToHome::Say { .. }
            | ToHome::Used { .. }
            | ToHome::Object { .. }
            | ToHome::Undelivered { .. }
            | ToHome::Unborn { .. }
            | ToHome::Closing
            | ToHome::Heartbeat
            | ToHome::Flushed { .. }
            | ToHome::KeyHandlers { .. } => None,
        }
    }

    /// The number of the recall that the message answers.
    pub fn recall(&self) -> Option<u64> {
        match self {
            ToHome::Remains { recall, .. } | ToHome::GoesAlong { recall, .. } => Some(*recall),
            _ => None,
        }
    }
}

/// Latencies of one system call, as a histogram.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies {
    /// Number of the call.
    pub nr: u32,
    /// The longest, exactly, in microseconds.
    pub max_us: u32,
    /// Upper bound in microseconds and count of each bucket that is not empty;
    /// at most [`BUCKETS_MAX`].
    pub buckets: Vec<(u32, u32)>,
}

/// Appends the encoded message to `out`, for instance to what [`Lane::begin`](crate::Lane::begin)
/// returned.
///
/// # Errors
/// [`TooLarge`](LaneError::TooLarge) beyond [`CONTROL_BYTES_MAX`], [`Misuse`](LaneError::Misuse)
/// for a type that cannot be encoded. `out` is then as it was.
pub fn encode<T: Serialize>(message: &T, out: &mut Vec<u8>) -> Result<(), LaneError> {
    let start = out.len();
    let encoded = encoding::encode(message, out);
    let bytes = out.len() - start;
    let error = match encoded {
        Ok(_) if bytes <= CONTROL_BYTES_MAX => return Ok(()),
        Ok(_) => LaneError::TooLarge {
            bytes,
            bytes_max: CONTROL_BYTES_MAX,
        },
        Err(_) => LaneError::Misuse("message of a type that cannot be encoded"),
    };
    out.truncate(start);
    Err(error)
}

/// Decodes a message that fills `bytes` exactly. For the messages of this module it never panics
/// and allocates at most 16 times [`CONTROL_BYTES_MAX`], whatever the bytes are.
///
/// # Errors
/// [`Refused`](LaneError::Refused): drop the lane it came on.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, LaneError> {
    if bytes.len() > CONTROL_BYTES_MAX {
        return Err(LaneError::Refused("control message longer than allowed"));
    }
    encoding::decode_all::<T, DECODED_BYTES_MAX>(bytes)
        .or(Err(LaneError::Refused("malformed control message")))
}
