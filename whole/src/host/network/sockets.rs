//! Sockets of the container's namespace: making new ones, and reading the calls about those of jobs.

use std::ffi::OsStr;
use std::io;
use std::net::{SocketAddr, SocketAddrV6};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Mutex;

use socket2::{Domain, Protocol, Socket, Type};
use sys::socket::set_integer_option;
use sys::thread::lock;

use crate::host::calls::Call;
use crate::shared::error;
use crate::shared::local;
use crate::shared::sockets::Kind;

const SETTINGS: [(&str, &str); 2] = [
    // It would connect without a call.
    ("ipv4/tcp_fastopen", "0"),
    // Home's kernel guards against late segments. Here they would only keep stand-ins from their addresses.
    ("ipv4/tcp_max_tw_buckets", "0"),
];

/// Sets up the network namespace of this process.
pub(in crate::host) fn configure() {
    for (name, value) in SETTINGS {
        // Only rare programs notice a failure.
        let _ = std::fs::write(format!("/proc/sys/net/{name}"), value);
    }
}

/// Asks the container's init for sockets: only a process within a namespace can make one there.
pub(super) struct Factory(Mutex<UnixStream>);

/// Answers one request of a [`Factory`].
pub(in crate::host) fn make_socket(factory: &UnixStream) -> io::Result<()> {
    let ([domain, kind, protocol], _): ([i32; 3], _) = local::receive(factory)?;
    match Socket::new(domain.into(), kind.into(), Some(protocol.into())) {
        Ok(socket) => local::send(factory, &0, &[socket.as_fd()]),
        Err(error) => local::send(factory, &error.raw_os_error().unwrap_or(libc::EINVAL), &[]),
    }
}

impl Factory {
    pub(super) fn new(init: UnixStream) -> Factory {
        Factory(Mutex::new(init))
    }

    /// Returns a socket that does not block.
    pub(super) fn make(&self, domain: Domain, kind: Type, protocol: i32) -> io::Result<Socket> {
        let init = lock(&self.0);
        local::send(
            &init,
            &[domain.into(), kind.nonblocking().into(), protocol],
            &[],
        )?;
        let (errno, mut files) = local::receive(&init)?;
        files.pop().map(Socket::from).ok_or(error(errno))
    }

    /// Returns a socket that may be bound to any address of this one's family.
    pub(super) fn make_for(&self, address: SocketAddr, kind: Type) -> io::Result<Socket> {
        let socket = self.make(Domain::for_address(address), kind, 0)?;
        set_integer_option(&socket, libc::SOL_IP, libc::IP_FREEBIND, 1)?;
        Ok(socket)
    }
}

/// `None`: it is no socket that is relayed.
pub(super) fn kind(socket: &Socket) -> Option<Kind> {
    let (domain, kind) = (socket.domain().ok()?, socket.r#type().ok()?);
    let is_internet = domain == Domain::IPV4 || domain == Domain::IPV6;
    match socket.protocol().ok()? {
        _ if domain == Domain::UNIX && kind == Type::STREAM => Some(Kind::Stream),
        _ if domain == Domain::UNIX && kind == Type::SEQPACKET => Some(Kind::Packets),
        _ if domain == Domain::UNIX && kind == Type::DGRAM => Some(Kind::Datagram),
        Some(Protocol::TCP) if is_internet && kind == Type::STREAM => Some(Kind::Stream),
        Some(Protocol::UDP) if is_internet && kind == Type::DGRAM => Some(Kind::Datagram),
        _ => None,
    }
}

/// Tells an open socket from all others.
pub(super) fn inode(socket: &Socket) -> io::Result<u64> {
    Ok(rustix::fs::fstat(socket)?.st_ino)
}

/// Returns the address of a socket of the internet.
pub(super) fn own_address(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or(error(libc::EINVAL))
}

/// The address that a call names.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address {
    Internet(SocketAddr),
    Abstract(Vec<u8>),
    Path(PathBuf),
}

impl Address {
    /// `None`: it is of another family than the `socket`, or the kernel refuses it.
    pub(super) fn of(call: &Call<'_>, socket: &Socket) -> io::Result<Option<Address>> {
        let mut room = [0; size_of::<libc::sockaddr_storage>()];
        let Some(bytes @ [_, ..]) = room.get_mut(..call.argument(2) as u32 as usize) else {
            return Ok(None);
        };
        sys::vm::read_exact(call.thread(), call.argument(1), bytes)?;
        Ok(Address::parse(bytes, socket.domain()?.into()))
    }

    fn parse(bytes: &[u8], domain: i32) -> Option<Address> {
        let (family, rest) = bytes.split_first_chunk()?;
        let port = || rest.first_chunk().copied().map(u16::from_be_bytes);
        Some(
            match Some(i32::from(u16::from_ne_bytes(*family))).filter(|family| *family == domain)? {
                libc::AF_INET if bytes.len() >= size_of::<libc::sockaddr_in>() => {
                    Address::Internet((*rest[2..].first_chunk::<4>()?, port()?).into())
                }
                libc::AF_INET6 => {
                    let ip = *rest.get(6..)?.first_chunk::<16>()?;
                    Address::Internet(SocketAddrV6::new(ip.into(), port()?, 0, 0).into())
                }
                libc::AF_UNIX if bytes.len() <= size_of::<libc::sockaddr_un>() => {
                    match rest.split_first()? {
                        (0, name) => Address::Abstract(name.to_vec()),
                        _ => Address::Path(
                            OsStr::from_bytes(rest.split(|byte| *byte == 0).next()?).into(),
                        ),
                    }
                }
                _ => return None,
            },
        )
    }
}

#[test]
fn addresses_are_read_as_the_kernel_reads_them() {
    let v4 = [&[2, 0, 0, 80, 10, 0, 0, 1][..], &[0; 8]].concat();
    let cases: [(&[u8], i32, Option<Address>); 7] = [
        (
            &v4,
            libc::AF_INET,
            Some(Address::Internet(([10, 0, 0, 1], 80).into())),
        ),
        (&v4[..8], libc::AF_INET, None),
        (&v4, libc::AF_INET6, None),
        (&[10, 0, 0, 80], libc::AF_INET6, None),
        (
            b"\x01\0a/b\0rest",
            libc::AF_UNIX,
            Some(Address::Path("a/b".into())),
        ),
        (
            b"\x01\0\0a\0b",
            libc::AF_UNIX,
            Some(Address::Abstract(b"a\0b".to_vec())),
        ),
        (b"\x01\0", libc::AF_UNIX, None),
    ];
    for (bytes, domain, expected) in cases {
        assert_eq!(Address::parse(bytes, domain), expected);
    }
}
