//! State of a TCP connection as the kernel knows it: `TCP_INFO`, tcp(7).

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// Positions in `struct tcp_info`, in units of four bytes.
const UNACKNOWLEDGED: usize = 6;
const BACKLOG: usize = 7;
const LAST_ACK_MS: usize = 14;
const BYTES_ACKED: usize = 30;
const BYTES_RECEIVED: usize = 32;
const NOT_SENT: usize = 36;
const MIN_RTT_US: usize = 37;
const DELIVERY_RATE: usize = 40;
/// State of a connection that has ended, in the first byte.
const CLOSED: u8 = 7;

/// Reads the first `WORDS` words of `struct tcp_info`.
fn info<const WORDS: usize>(socket: BorrowedFd<'_>) -> io::Result<[u32; WORDS]> {
    crate::socket::option(socket, libc::IPPROTO_TCP, libc::TCP_INFO)
}

/// For how long the other side has acknowledged nothing, while something that was sent to it is not
/// acknowledged, or the kernel has given the connection up; `None`: everything is.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn unanswered_for(socket: BorrowedFd<'_>) -> io::Result<Option<Duration>> {
    let info = info::<{ LAST_ACK_MS + 1 }>(socket)?;
    let silence = Duration::from_millis(u64::from(info[LAST_ACK_MS]));
    let is_over = info[0].to_ne_bytes()[0] == CLOSED;
    Ok((is_over || info[UNACKNOWLEDGED] > 0).then_some(silence))
}

/// Returns the shortest round-trip time of the last minutes, which includes neither queues nor delayed
/// acknowledgements; zero before the first sample.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn min_round_trip(socket: BorrowedFd<'_>) -> io::Result<Duration> {
    let micros = info::<{ MIN_RTT_US + 1 }>(socket)?[MIN_RTT_US];
    let micros = if micros == u32::MAX { 0 } else { micros };
    Ok(Duration::from_micros(micros.into()))
}

/// States of a socket, as far as they differ for its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It accepts connections.
    Listening,
    /// It is connected or connecting, and has not been shut down.
    Sending,
    /// It has been shut down for sending.
    Shut,
    /// It has no connection, or none any more.
    Closed,
}

/// How far a socket has got.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// State.
    pub state: State,
    /// Whether the other side has acknowledged all that was written.
    pub is_delivered: bool,
    /// Argument of listen(2), if it listens.
    pub backlog: u32,
}

/// Returns how far a socket has got.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn progress(socket: BorrowedFd<'_>) -> io::Result<Progress> {
    let info = info::<{ NOT_SENT + 1 }>(socket)?;
    Ok(Progress {
        state: match info[0].to_ne_bytes()[0] {
            // ESTABLISHED, SYN_SENT, SYN_RECV, CLOSE_WAIT.
            1..=3 | 8 => State::Sending,
            CLOSED => State::Closed,
            10 => State::Listening,
            _ => State::Shut,
        },
        is_delivered: info[UNACKNOWLEDGED] == 0 && info[NOT_SENT] == 0,
        backlog: info[BACKLOG],
    })
}

/// What a connection has carried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Carried {
    /// Bytes that the other side has acknowledged.
    pub sent: u64,
    /// Bytes that have arrived.
    pub received: u64,
    /// Latest throughput to the other side in bytes a second; `None` if there was too little to send to tell.
    pub rate: Option<u64>,
}

/// Returns what a connection has carried so far.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn carried(socket: BorrowedFd<'_>) -> io::Result<Carried> {
    let info = info::<{ DELIVERY_RATE + 2 }>(socket)?;
    let long = |at: usize| u64::from(info[at]) | u64::from(info[at + 1]) << 32;
    // tcpi_delivery_rate_app_limited, the lowest bit of the eighth byte.
    let is_app_limited = info[1] >> 24 & 1 != 0;
    Ok(Carried {
        sent: long(BYTES_ACKED),
        received: long(BYTES_RECEIVED),
        rate: (!is_app_limited).then(|| long(DELIVERY_RATE)),
    })
}

/// Returns a throughput to the other side that the connection has reached lately, in bytes a second. If it had little to send, the
/// link may carry more.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn reached_rate(socket: BorrowedFd<'_>) -> io::Result<u64> {
    let info = info::<{ DELIVERY_RATE + 2 }>(socket)?;
    Ok(u64::from(info[DELIVERY_RATE]) | u64::from(info[DELIVERY_RATE + 1]) << 32)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_kernel_that_answers_is_not_silent() -> io::Result<()> {
        use std::io::Write;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut stream = TcpStream::connect(listener.local_addr()?)?;
        stream.write_all(b"x")?;
        // The loopback network acknowledges before the call returns.
        assert_eq!(unanswered_for(stream.as_fd())?, None);
        assert!(unanswered_for(std::fs::File::open("/dev/null")?.as_fd()).is_err());
        Ok(())
    }
}
