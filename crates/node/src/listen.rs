//! Listening to other nodes. `0.0.0.0` stands for all addresses of this machine, those of IPv6 too.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrIn6, bind, listen, setsockopt, socket,
    sockopt,
};

/// A listener for connections to `address`.
///
/// # Errors
/// The address is in use, or none of this machine's.
pub fn connections(address: SocketAddr) -> io::Result<TcpListener> {
    match of_both(address, SockType::Stream) {
        Some(socket) => {
            listen(&socket, Backlog::MAXCONN)?;
            Ok(TcpListener::from(socket))
        }
        None => TcpListener::bind(address),
    }
}

/// A socket for datagrams to and from `address`. Send to what [`reachable`] returns.
///
/// # Errors
/// As [`connections`].
pub fn datagrams(address: SocketAddr) -> io::Result<UdpSocket> {
    match of_both(address, SockType::Datagram) {
        Some(socket) => Ok(UdpSocket::from(socket)),
        None => UdpSocket::bind(address),
    }
}

/// The user whose program listens on this port; `None`: that cannot be seen.
#[must_use]
pub fn user_of(port: u16) -> Option<u32> {
    let tcp = sys::proc_text::tcp_sockets().map(|it| (it.local_address, it.remote_address, it.uid));
    let udp = [procfs::net::udp(), procfs::net::udp6()]
        .into_iter()
        .flatten()
        .flatten();
    let mut all = tcp.chain(udp.map(|it| (it.local_address, it.remote_address, it.uid)));
    all.find_map(|(own, peer, user)| (own.port() == port && peer.port() == 0).then_some(user))
}

/// The address `to`, as a socket that is bound to `own` has to name it: ipv6(7), `IPV6_V6ONLY`.
#[must_use]
pub fn reachable(to: SocketAddr, own: SocketAddr) -> SocketAddr {
    match (to.ip(), own.ip()) {
        (IpAddr::V4(to_v4), IpAddr::V6(_)) => (to_v4.to_ipv6_mapped(), to.port()).into(),
        _ => to,
    }
}

/// A socket that is bound to this port of all addresses. `None`: `address` is a certain one, the kernel has no
/// IPv6, or the port is in use.
fn of_both(address: SocketAddr, kind: SockType) -> Option<OwnedFd> {
    if address.ip() != Ipv4Addr::UNSPECIFIED {
        return None;
    }
    let socket = socket(AddressFamily::Inet6, kind, SockFlag::SOCK_CLOEXEC, None).ok()?;
    setsockopt(&socket, sockopt::Ipv6V6Only, &false).ok()?;
    if kind == SockType::Stream {
        // As the standard library does: connections of a former process may still be ending.
        setsockopt(&socket, sockopt::ReuseAddr, &true).ok()?;
    }
    let all = SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, address.port(), 0, 0);
    bind(socket.as_raw_fd(), &SockaddrIn6::from(all)).ok()?;
    Some(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    const ALL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

    /// Addresses of this machine that it has; a kernel may be without IPv6.
    fn own() -> impl Iterator<Item = IpAddr> {
        let both = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        both.into_iter()
            .filter(|address: &IpAddr| TcpListener::bind((*address, 0)).is_ok())
    }

    #[test]
    fn connections_come_to_addresses_of_both_kinds() {
        let listener = connections(ALL).unwrap();
        let port = listener.local_addr().unwrap().port();
        for address in own() {
            let client = TcpStream::connect((address, port)).unwrap();
            let (server, from) = listener.accept().unwrap();
            assert_eq!(from.ip().to_canonical(), address);
            assert_eq!(server.local_addr().unwrap().ip().to_canonical(), address);
            drop(client);
        }
    }

    #[test]
    fn datagrams_go_to_addresses_of_both_kinds() {
        let [one, other] = [(); 2].map(|()| datagrams(ALL).unwrap());
        let port = other.local_addr().unwrap().port();
        for address in own() {
            let to = reachable((address, port).into(), one.local_addr().unwrap());
            one.send_to(b"hello", to).unwrap();
            let mut packet = [0; 9];
            let (bytes, from) = other.recv_from(&mut packet).unwrap();
            assert_eq!(&packet[..bytes], b"hello");
            assert_eq!(from.ip().to_canonical(), address);
        }
    }

    #[test]
    fn who_listens_is_known() {
        let listener = connections(ALL).unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(user_of(port), Some(nix::unistd::geteuid().as_raw()));
        drop(listener);
        assert_eq!(user_of(port), None);
    }

    #[test]
    fn a_certain_address_is_taken_alone() {
        let listener = connections((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
    }
}
