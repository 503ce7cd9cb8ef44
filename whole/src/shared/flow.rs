//! The messages of a stream, and the ids that name it.
#![expect(
    missing_docs,
    reason = "public only for the tests' hostile host and fuzzer"
)]

use replica::Seq;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sys::terminal::{Modes, Size};

/// Counts a container's jobs from 1.
pub type JobId = u64;

/// Counts a container's questions.
pub type Ticket = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StreamId {
    /// A job, and an index into its streams.
    Inherited(JobId, u16),
    /// The connection that this question has asked for.
    Outgoing(Ticket),
    /// A connection that home has accepted.
    Incoming(u64),
    /// A descriptor that has been passed over a connection.
    Passed {
        connection: u64,
        is_incoming: bool,
        number: u32,
    },
}

impl StreamId {
    /// Returns the id of a descriptor that is passed over this stream. `None`: it is no connection.
    pub(crate) fn passed(self, number: u32) -> Option<StreamId> {
        let (StreamId::Outgoing(connection) | StreamId::Incoming(connection)) = self else {
            return None;
        };
        Some(StreamId::Passed {
            connection,
            is_incoming: matches!(self, StreamId::Incoming(_)),
            number,
        })
    }

    /// Returns the stream that takes in the steps of this stream.
    pub(crate) fn carrier(self) -> StreamId {
        match self {
            StreamId::Passed {
                connection,
                is_incoming: true,
                ..
            } => StreamId::Incoming(connection),
            StreamId::Passed { connection, .. } => StreamId::Outgoing(connection),
            own => own,
        }
    }
}

/// What the receiver of a passed descriptor gets.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Passed {
    /// A pipe that it reads.
    Input,
    /// A pipe that it writes.
    Output,
    Socket,
    Terminal(Modes, Size),
}

/// What has become of a file that gives no more bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Closing {
    /// The socket is still open.
    Shutdown,
    Close,
    /// The connection has failed.
    Reset,
}

/// One step of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum Flow {
    /// Bytes, which are passed on when home has applied the log up to `after`. Those that are only `peeked` are
    /// credited when the job has read them.
    Data {
        after: Seq,
        bytes: ByteBuf,
        is_peeked: bool,
    },
    /// No more bytes follow.
    End { after: Seq, how: Closing },
    /// So many more bytes have been passed on.
    Credit(u32),
    /// Nobody reads any more.
    Closed,
    /// The next bytes come with these descriptors, whose streams have these numbers.
    Pass(Vec<(u32, Passed)>),
    /// The receiver of a passed terminal has set its modes.
    Modes(Modes),
    /// A passed terminal has another size.
    Size(Size),
}
