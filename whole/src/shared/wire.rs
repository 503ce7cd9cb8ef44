//! What home and a container say to each other. A frame holds any number of messages.
//!
//! There are two lanes. The log has one for itself, so that an upload does not hold up requests.
#![expect(
    missing_docs,
    reason = "public only for the tests' hostile host and fuzzer"
)]

use std::ffi::OsString;
use std::time::Duration;

use replica::inventory::{Expected, Item};
use replica::{Change, Found, Lock, NodeId, Request, Seq, Time, Update};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

pub use crate::shared::encoding::{decode, encode, receive};
pub use crate::shared::flow::{Closing, Flow, JobId, Passed, StreamId, Ticket};
pub use crate::shared::job::{Exit, Spec};
pub use crate::shared::record::Record;
pub use crate::shared::saved::Summary;
pub use crate::shared::sockets::{Binding, Endpoint, Kind, News, Notice, Twin};

/// Changes with any of these messages.
pub const VERSION: u16 = 14;
/// The numbers in the first frame of each lane.
pub const CONTROL_LANE: u64 = 1;
pub const LOG_LANE: u64 = 2;

/// What a call in the container needs of home.
#[derive(Debug, Serialize, Deserialize)]
pub enum Question {
    /// Raises a lock, without waiting.
    Lock(NodeId, Lock),
    TestLock(NodeId, Record),
    /// Does flock(2) on the regular file of an output, without waiting. `EINPROGRESS`: home has not
    /// written all its bytes yet.
    LockOutput(StreamId, replica::Level),
    /// kill(2) with the signal 0.
    Lives(i32),
    /// Opens a named pipe when home has applied the log up to `after`. The answer comes when a process at home has the
    /// other end, and the stream follows it.
    OpenFifo {
        node: NodeId,
        reads: bool,
        after: Seq,
    },
    Bind(Twin, Binding),
    Listen(Twin),
    /// The connection is made with the socket of the `twin`, if there is one. Its stream follows the answer.
    Connect {
        kind: Kind,
        to: Endpoint,
        twin: Option<Twin>,
    },
}

impl Question {
    /// Returns the answer while home is away. Its processes cannot be reached, and exclude nobody.
    pub(crate) fn answer_without_home(&self) -> Answer {
        match self {
            Question::Lock(..)
            | Question::TestLock(..)
            | Question::LockOutput(..)
            | Question::Bind(..)
            | Question::Listen(_) => Ok(None),
            Question::Lives(_) => Err(libc::ESRCH),
            Question::OpenFifo { .. } => Err(libc::ENXIO),
            Question::Connect {
                to: Endpoint::Internet(to),
                ..
            } if !to.ip().to_canonical().is_loopback() => Err(libc::ENETUNREACH),
            Question::Connect { .. } => Err(libc::ECONNREFUSED),
        }
    }
}

/// The lock that [`Question::TestLock`] has found, or an errno.
pub type Answer = Result<Option<Record>, i32>;

/// BLAKE3 of a chunk's bytes.
pub type Digest = [u8; 32];

/// The bytes of a chunk, or their digest if the host is likely to have them.
#[derive(Debug, Serialize, Deserialize)]
pub enum Content {
    Bytes(ByteBuf),
    Known(Digest),
}

/// What a host can do with the digest of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Has {
    /// It may have the bytes in its cache, if home has sent them before.
    Cache,
    /// The same, and its own file of that name has this chunk.
    Own(Digest),
    /// It needs the bytes.
    Nothing,
}

/// A part of one of home's files.
#[derive(Debug, Serialize, Deserialize)]
pub struct Chunk {
    pub content: Content,
    /// Whether it may get a name on the host's disk: its file is not private, and its version vouches for it.
    pub may_be_kept: bool,
}

/// Home's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Welcome {
    pub root: Found,
    pub hostname: ByteBuf,
    /// Tells this home's files from those of others in the host's cache.
    pub identity: [u8; 32],
    /// The ids of home's processes, ascending.
    pub pids: Vec<i32>,
    /// Changes when home reboots.
    pub boot: String,
    /// Whether a detached job is to be cancelled if its handover fails.
    pub cancels: bool,
}

/// The first messages of a detached job's container for each deputy.
#[derive(Debug, Serialize, Deserialize)]
pub enum Handover {
    /// A part of a file of saved changes, at this offset.
    Bytes(u64, ByteBuf),
    /// That file is complete, and the inventory begins with this root. No id of home is higher than the second.
    Root(Expected, NodeId),
    Items(Vec<Item>),
    /// After an inventory the answer is [`ToHost::Adopted`].
    End {
        last_job: JobId,
        /// The last entry of the log that the handover includes.
        reached: Seq,
        /// Whether systemd kills what is left of a login there.
        ends_at_logout: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToHost {
    Welcome(Box<Welcome>),
    /// Home has made the changes of a [`Handover`]. Each pair has the former and the present id of a mount.
    Adopted(Vec<(u64, u64)>),
    Update(Update),
    /// The updates before have answered this request.
    Answered(Request),
    /// The updates before have all changes in an [unchecked](Update::Unchecked) tree of this round, or in all.
    Checked(u64, Option<NodeId>),
    /// One more [`Batch`] is applied, and the updates before have all that it has caused.
    Acknowledged(Seq),
    /// Answers [`ToHome::Fetch`], with the bytes or an errno.
    Chunk {
        node: NodeId,
        index: u64,
        chunk: Result<Chunk, i32>,
    },
    /// A program is about to read these ranges of a file.
    Likely(NodeId, Vec<std::ops::Range<u64>>),
    Start {
        job: JobId,
        spec: Box<Spec>,
        now: Time,
    },
    Stream(StreamId, Flow),
    Answer(Ticket, Answer),
    Network(News),
    /// Asks for [`ToHome::Processes`].
    List,
    /// For the [`Process`] with this id and start.
    Signal {
        pid: i32,
        began: u64,
        signal: i32,
    },
    /// Answers [`ToHome::Shadow`].
    Shadows(Vec<Option<i32>>),
    /// Answers [`ToHome::Ping`]. Home also sends it while it waits for the host, whose heartbeat then goes on.
    Pong,
    /// Asks for a sign of life.
    Ping,
    /// Ends all processes, and the container when their changes are at home.
    End,
}

/// A stream has neither private files, nor variables, nor what strangers can send to the job.
impl super::outbox::Message for ToHost {
    fn is_of_stream(&self) -> bool {
        match self {
            ToHost::Chunk { chunk, .. } => chunk.as_ref().is_ok_and(|chunk| chunk.may_be_kept),
            ToHost::Update(_) | ToHost::Answered(_) | ToHost::Checked(..) => true,
            ToHost::Acknowledged(_) | ToHost::Likely(..) | ToHost::Ping | ToHost::Pong => true,
            _ => false,
        }
    }
}

impl super::outbox::Message for ToHome {
    fn is_of_stream(&self) -> bool {
        false
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToHome {
    /// The container takes jobs.
    Ready {
        now: Time,
        cores: u32,
        /// Of the runtime.
        pid: u32,
        processor: Vec<String>,
    },
    Request(Request),
    /// `is_awaited`: a call waits for it.
    Fetch {
        node: NodeId,
        is_awaited: bool,
        index: u64,
        has: Has,
    },
    /// See [`replica::Replica::take_used`].
    Used(Vec<NodeId>),
    /// See [`replica::Replica::note_open`].
    Open(Vec<NodeId>),
    Stream(StreamId, Flow),
    Ask(Ticket, Question),
    Network(Notice),
    /// The job's first process has ended, and all that it has written to its streams has been sent.
    Ended(JobId, Result<Box<Ending>, String>),
    /// No process is left of the first so many `jobs`, and their changes end with entry `after`.
    Idle {
        jobs: JobId,
        after: Seq,
    },
    /// The host is about to go down, and wants the container to end as soon as it is idle.
    Closing,
    /// The container has ended, and home has applied all its changes.
    Drained,
    /// What jobs wait for, if that has changed.
    Progress(Progress),
    /// The command of a job has stopped, or continues.
    IsStopped(JobId, bool),
    Processes(Vec<Process>),
    /// Asks for the ids of *shadows*: processes at home that stand for these.
    Shadow(Vec<Identity>),
    /// These processes, which have shadows, have ended. Their changes end with this entry.
    Exited(Vec<i32>, Seq),
    /// The first of the files whose content waits for the link, each with its entry of the log, and the number of all.
    Unsent(Vec<(Seq, OsString)>, u64),
    /// The changes that did not reach home and that the host keeps, and why it could not save the latest. It comes
    /// before [`Ready`](Self::Ready), after `--fetch`, and answers [`Update::Withdrawn`].
    Saved {
        summaries: Vec<Summary>,
        failure: Option<String>,
    },
    /// Lines about changes that the host could not log.
    Problems(Vec<String>),
    /// `--confine` has kept a job from changing this file.
    Denied(NodeId),
    /// No job has the end of a named pipe any more that [`Question::OpenFifo`] was for. If that is open, it fails.
    LeaveFifo(NodeId),
    /// A job has passed descriptors that cannot cross.
    Unpassed,
    /// The disk of the host's cache has no room.
    CacheIsFull,
    /// The directories that it has made for `--there`.
    Made(Vec<String>),
    Ping,
    /// Answers [`ToHost::Ping`], and is the host's heartbeat.
    Pong,
    Handover(Handover),
    /// The detached job has ended with this status of waitpid(2).
    Finished(i32),
}

/// The end of a job on the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Ending {
    pub exit: Exit,
    /// The last entry of its changes.
    pub after: Seq,
    pub now: Time,
    /// The time during which some process has waited for home's files.
    pub waited: Duration,
    /// The calls that have had to wait for them.
    pub misses: u64,
    /// The time for which the host's busiest lock has been held.
    pub locked: Duration,
    /// The CPU time that all processes of the host have used meanwhile.
    pub busy: Duration,
    /// Files that it was writing when it was killed, with mosexec or with the container.
    pub incomplete: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Whether calls have mostly waited for home's files since the last message.
    pub is_waiting: bool,
    /// Bytes of content that home does not have yet.
    pub unsent_bytes: u64,
}

/// A process in the container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    pub name: String,
    pub command: String,
    pub directory: Option<String>,
    pub state: char,
    /// In clock ticks since the start of the host's kernel.
    pub began: u64,
    pub age: Duration,
    pub cpu: Duration,
    pub memory_bytes: u64,
    pub threads: u64,
    pub nice: i32,
}

/// What a [`Process`] is known by.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Identity {
    pub pid: i32,
    pub parent: i32,
    pub name: String,
    pub began: u64,
}

/// The message of the log's lane.
#[derive(Debug, Serialize, Deserialize)]
pub struct Batch {
    pub changes: Vec<Change>,
    pub reached: Seq,
}
