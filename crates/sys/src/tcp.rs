//! State of a TCP connection as the kernel knows it: `TCP_INFO`, tcp(7).

use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, connect, getsockopt, socket, sockopt,
};

/// Positions in `struct tcp_info`, in units of four bytes.
const UNACKNOWLEDGED: usize = 6;
const BACKLOG: usize = 7;
const LAST_DATA_MS: usize = 13;
const LAST_ACK_MS: usize = 14;
const BYTES_ACKED: usize = 30;
const BYTES_RECEIVED: usize = 32;
const NOT_SENT: usize = 36;
const MIN_RTT_US: usize = 37;
const DELIVERY_RATE: usize = 40;
/// State of a connection that has ended, in the first byte.
const CLOSED: u8 = 7;
const CLOSE_WAIT: u8 = 8;

/// Reads the first `WORDS` words of `struct tcp_info`.
fn info<const WORDS: usize>(socket: BorrowedFd<'_>) -> io::Result<[u32; WORDS]> {
    crate::socket::option(socket, libc::IPPROTO_TCP, libc::TCP_INFO)
}

/// Returns the time since data or an acknowledgement have arrived, also if the connection has been lost since.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn unheard_for(socket: BorrowedFd<'_>) -> io::Result<Duration> {
    let info = info::<{ LAST_ACK_MS + 1 }>(socket)?;
    Ok(Duration::from_millis(
        info[LAST_ACK_MS].min(info[LAST_DATA_MS]).into(),
    ))
}

/// Returns the time since data have arrived. Unlike acknowledgements, those need a process at the other end.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn without_data_for(socket: BorrowedFd<'_>) -> io::Result<Duration> {
    let info = info::<{ LAST_DATA_MS + 1 }>(socket)?;
    Ok(Duration::from_millis(info[LAST_DATA_MS].into()))
}

/// Has a lost segment sent again after 60 ms instead of 200, from Linux 6.15 on. No later segment reveals the loss of a call or a reply.
/// Acknowledgements are delayed by 40 ms, so a shorter time would take them for losses.
pub fn retransmit_early(socket: BorrowedFd<'_>) {
    const TCP_RTO_MIN_US: i32 = 45;
    // An older kernel keeps its default.
    let _ = crate::socket::set_integer_option(socket, libc::IPPROTO_TCP, TCP_RTO_MIN_US, 60_000);
}

/// Whether the other side has closed the connection in an orderly way, and this side has not.
///
/// # Errors
/// The kernel's: it is no TCP socket.
pub fn is_closed_by_peer(socket: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(info::<1>(socket)?[0].to_ne_bytes()[0] == CLOSE_WAIT)
}

/// Whether the machine at `address` itself refuses a connection, within a second. ECONNREFUSED does not tell: a firewall on the way
/// causes it too, but by an ICMP message, which stays in the socket's error queue.
pub fn is_refused_by(address: SocketAddr) -> bool {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    socket(family, SockType::Stream, flags, None).is_ok_and(|own| {
        let mut polled = [PollFd::new(own.as_fd(), PollFlags::POLLOUT)];
        connect(own.as_raw_fd(), &SockaddrStorage::from(address))
            == Err(nix::errno::Errno::EINPROGRESS)
            && poll(&mut polled, 1000_u16) == Ok(1)
            && getsockopt(&own, sockopt::SocketError) == Ok(libc::ECONNREFUSED)
            && poll(&mut polled, 0_u16).is_ok()
            && polled[0]
                .revents()
                .is_some_and(|events| !events.contains(PollFlags::POLLERR))
    })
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
    fn an_end_is_told_from_a_connection_in_use() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let stream = TcpStream::connect(address)?;
        assert!(!is_closed_by_peer(stream.as_fd())? && !is_refused_by(address));
        drop((listener.accept()?, listener));
        assert_eq!(stream.peek(&mut [0])?, 0);
        assert!(is_closed_by_peer(stream.as_fd())? && is_refused_by(address));
        assert!(unheard_for(stream.as_fd()).is_ok());
        assert!(unheard_for(std::fs::File::open("/dev/null")?.as_fd()).is_err());
        Ok(())
    }
}
