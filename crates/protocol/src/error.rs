//! Errors of a lane, and the state in which each leaves it.

use std::io;

/// Failure of a lane operation.
///
/// After every variant but [`TooLarge`](Self::TooLarge) and [`Misuse`](Self::Misuse) the direction
/// that failed is finished: drop the lane. A send that failed says nothing about whether the other
/// side received the frame.
#[derive(Debug, thiserror::Error)]
pub enum LaneError {
    /// The connection ended: the other side closed it or died, or [`Closer::close`](crate::Closer)
    /// was called here, or an earlier call on this lane failed. A record that was cut off by the
    /// end is discarded.
    #[error("the connection is closed")]
    Closed,
    /// The kernel refused an operation.
    #[error("connection: {doing}: {source}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The other side has been silent for too long: its node was switched off, or cannot be reached.
    #[error("it no longer answers")]
    Silent,
    /// The other side does not know the secret, or sent something malformed, oversized, altered,
    /// repeated or out of order. The connection has been shut down; count and log it.
    #[error("protocol error: {0}")]
    Refused(&'static str),
    /// The other side is another program: it does not speak this protocol at all.
    #[error("the other side does not speak this protocol")]
    Stranger,
    /// The other side speaks another version of this protocol. Nothing else that it sent has been
    /// read.
    #[error(
        "protocol version differs: {ours} here, {theirs} on the other node; install the same Homenode on both"
    )]
    Version {
        /// Version spoken here.
        ours: u16,
        /// Version the other side announced.
        theirs: u16,
    },
    /// The handshake was not complete within [`HANDSHAKE_TIMEOUT`](crate::HANDSHAKE_TIMEOUT).
    #[error("the handshake timed out after {} s", crate::HANDSHAKE_TIMEOUT.as_secs())]
    TimedOut,
    /// The payload exceeds its bound. Nothing was sent; the lane is usable.
    #[error("{bytes} bytes to send, at most {bytes_max} are allowed")]
    TooLarge {
        /// Size that was asked for.
        bytes: usize,
        /// Largest size allowed, [`PAYLOAD_BYTES_MAX`](crate::PAYLOAD_BYTES_MAX) or
        /// [`CONTROL_BYTES_MAX`](crate::messages::control::CONTROL_BYTES_MAX).
        bytes_max: usize,
    },
    /// The calling code broke a rule of this crate. Nothing was sent; the lane is usable.
    #[error("internal error in the use of a connection: {0}")]
    Misuse(&'static str),
}

impl LaneError {
    /// Whether nothing has answered, as opposed to an answer that says no.
    pub fn is_silence(&self) -> bool {
        use io::ErrorKind::{
            AddrNotAvailable, HostUnreachable, NetworkDown, NetworkUnreachable, PermissionDenied,
            TimedOut,
        };
        match self {
            LaneError::Io { source, .. } => [
                TimedOut,
                HostUnreachable,
                NetworkUnreachable,
                NetworkDown,
                AddrNotAvailable,
                PermissionDenied,
            ]
            .contains(&source.kind()),
            error => matches!(error, LaneError::Silent | LaneError::TimedOut),
        }
    }

    /// Sorts an I/O failure of an established connection: a connection that is gone is
    /// [`Closed`](Self::Closed), one that the kernel has given up [`Silent`](Self::Silent), everything
    /// else [`Io`](Self::Io).
    pub(crate) fn of_stream(doing: &'static str, source: io::Error) -> LaneError {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected};
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        match source.kind() {
            BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected => LaneError::Closed,
            TimedOut | HostUnreachable | NetworkUnreachable => LaneError::Silent,
            _ => LaneError::Io { doing, source },
        }
    }
}
