//! Options of sockets of all kinds. Those that count before a socket is bound are [the endpoint's](super::endpoints).

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use image::checkpoint::schema::SocketOption;
use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET};
use nix::sys::socket::sockopt::{Linger, ReceiveTimeout, SendTimeout};
use nix::sys::socket::{getsockopt, setsockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use sys::socket::{integer_option, set_integer_option};

/// Options that are saved as getsockopt(2) returns them, by level and name.
const INTEGERS: &[(i32, i32)] = &[
    (SOL_SOCKET, libc::SO_KEEPALIVE),
    (SOL_SOCKET, libc::SO_OOBINLINE),
    (SOL_SOCKET, libc::SO_DONTROUTE),
    (SOL_SOCKET, libc::SO_PASSCRED),
    (SOL_SOCKET, libc::SO_RCVLOWAT),
    (SOL_SOCKET, libc::SO_TIMESTAMP),
    (SOL_SOCKET, libc::SO_TIMESTAMPNS),
    (IPPROTO_TCP, libc::TCP_NODELAY),
    (IPPROTO_TCP, libc::TCP_CORK),
    (IPPROTO_TCP, libc::TCP_KEEPIDLE),
    (IPPROTO_TCP, libc::TCP_KEEPINTVL),
    (IPPROTO_TCP, libc::TCP_KEEPCNT),
    (IPPROTO_TCP, libc::TCP_USER_TIMEOUT),
    (IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT),
    (IPPROTO_IP, libc::IP_TOS),
    (IPPROTO_IP, libc::IP_TTL),
    (IPPROTO_IP, libc::IP_PKTINFO),
    (IPPROTO_IP, libc::IP_RECVERR),
    (IPPROTO_IP, libc::IP_RECVTOS),
    (IPPROTO_IP, libc::IP_RECVTTL),
    (IPPROTO_IP, libc::IP_MTU_DISCOVER),
    (IPPROTO_IPV6, libc::IPV6_TCLASS),
    (IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS),
    (IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
    (IPPROTO_IPV6, libc::IPV6_RECVERR),
    (IPPROTO_IPV6, libc::IPV6_RECVTCLASS),
    (IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER),
    // After IP_TOS, which changes it.
    (SOL_SOCKET, libc::SO_PRIORITY),
];
/// Further ones for datagrams. A stream has values of them that cannot be set.
const OF_DATAGRAMS: &[(i32, i32)] = &[
    (IPPROTO_IP, libc::IP_MULTICAST_TTL),
    (IPPROTO_IP, libc::IP_MULTICAST_LOOP),
    (IPPROTO_IPV6, libc::IPV6_MULTICAST_HOPS),
    (IPPROTO_IPV6, libc::IPV6_MULTICAST_LOOP),
];
/// The option that tells which sizes of buffers the program has set (Linux 5.14), and their bits in it. The kernel
/// tunes the others, unless they are set.
const SO_BUF_LOCK: i32 = 72;
const BUFFERS: [(i32, i32); 2] = [(libc::SO_SNDBUF, 1), (libc::SO_RCVBUF, 2)];

/// Reads the options that `socket` has.
pub(in crate::checkpoint) fn of(socket: &OwnedFd) -> io::Result<Vec<SocketOption>> {
    let get = |level, name| integer_option(socket, level, name).ok();
    let integer = |&(level, name)| Some(SocketOption::Integer(level, name, get(level, name)?));
    let mut options = Vec::from_iter(INTEGERS.iter().filter_map(integer));
    if get(SOL_SOCKET, libc::SO_TYPE) == Some(libc::SOCK_DGRAM) {
        options.extend(OF_DATAGRAMS.iter().filter_map(integer));
    }
    let locked = get(SOL_SOCKET, SO_BUF_LOCK).unwrap_or(0);
    for (name, _) in BUFFERS.into_iter().filter(|(_, bit)| locked & bit != 0) {
        // The kernel doubles what it is given, socket(7).
        let bytes = get(SOL_SOCKET, name).map(|bytes| bytes / 2);
        options.extend(bytes.map(|bytes| SocketOption::Integer(SOL_SOCKET, name, bytes)));
    }
    let linger = getsockopt(socket, Linger)?;
    options.extend((linger.l_onoff != 0).then_some(SocketOption::Linger(linger.l_linger)));
    let microseconds = |time: TimeVal| {
        let whole = time.tv_sec().saturating_mul(1_000_000);
        whole.saturating_add(time.tv_usec())
    };
    options.extend([
        SocketOption::ReceiveTimeout(microseconds(getsockopt(socket, ReceiveTimeout)?)),
        SocketOption::SendTimeout(microseconds(getsockopt(socket, SendTimeout)?)),
    ]);
    Ok(options)
}

/// Sets an `option` of a new `socket`.
pub(in crate::checkpoint) fn set(socket: &File, option: SocketOption) -> io::Result<()> {
    let time = |microseconds: i64| TimeVal::microseconds(microseconds.max(0));
    match option {
        // Another kernel may lack the option, and a connection of IPv6 is one of IPv4 now.
        SocketOption::Integer(level, name, value) => match integer_option(socket, level, name) {
            Ok(usual) if usual != value || is_buffer(level, name) => {
                set_integer_option(socket, level, name, value)
            }
            _ => Ok(()),
        },
        SocketOption::ReceiveTimeout(us) => Ok(setsockopt(socket, ReceiveTimeout, &time(us))?),
        SocketOption::SendTimeout(us) => Ok(setsockopt(socket, SendTimeout, &time(us))?),
        SocketOption::Linger(l_linger) => {
            let l_onoff = 1;
            Ok(setsockopt(
                socket,
                Linger,
                &libc::linger { l_onoff, l_linger },
            )?)
        }
    }
}

fn is_buffer(level: i32, name: i32) -> bool {
    level == SOL_SOCKET && BUFFERS.iter().any(|(buffer, _)| *buffer == name)
}
