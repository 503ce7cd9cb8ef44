//! Sockets without a connection: those that listen, those of datagrams, and fresh ones.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use image::checkpoint::schema::{Address, Endpoint};
use nix::errno::Errno;
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, UnixAddr,
};
use sys::socket::{integer_option, set_integer_option};

use super::{datagrams, tcp, unix};
use crate::checkpoint::descriptors::Found;
use crate::checkpoint::{as_path, duplicate, has_event, shown};

/// Options that only a socket without a connection needs, by level and name. They are set before it is bound.
const OPTIONS: [(i32, i32); 7] = [
    (libc::SOL_SOCKET, libc::SO_REUSEADDR),
    (libc::SOL_SOCKET, libc::SO_REUSEPORT),
    (libc::SOL_SOCKET, libc::SO_BROADCAST),
    (libc::SOL_SOCKET, libc::SO_PASSCRED),
    (libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT),
    (libc::IPPROTO_TCP, libc::TCP_FASTOPEN),
    (libc::IPPROTO_IPV6, libc::IPV6_V6ONLY),
];
/// Longest time for which connections of a job that has ended keep its port: TIME_WAIT, and a little more.
const PORT_TIMEOUT: Duration = Duration::from_secs(70);

/// Describes a socket of [`SocketKind::Endpoint`](super::SocketKind::Endpoint).
pub(in crate::checkpoint) fn describe(found: &Found) -> anyhow::Result<Endpoint> {
    let socket = duplicate(found.pid, found.number)?;
    let option = |name| integer_option(&socket, libc::SOL_SOCKET, name);
    let (family, kind) = (option(libc::SO_DOMAIN)?, option(libc::SO_TYPE)?);
    let unread = match kind == libc::SOCK_DGRAM && has_event(&socket, libc::POLLIN) {
        true if family == libc::AF_UNIX => datagrams::peek(&socket, found)?,
        true => bail!("it has unread datagrams: try again later"),
        false => Vec::new(),
    };
    let backlog = match (option(libc::SO_ACCEPTCONN)?, family) {
        (0, _) => None,
        (_, libc::AF_UNIX) => unix::backlog(found.meta.ino()),
        _ => Some(sys::tcp::progress(socket.as_fd())?.backlog),
    };
    let value = |(level, name)| Some((level, name, integer_option(&socket, level, name).ok()?));
    Ok(Endpoint {
        family,
        kind,
        backlog,
        unread,
        options: OPTIONS.into_iter().filter_map(value).collect(),
        address: match family {
            libc::AF_UNIX => unix_address(&socket, found.pid)?,
            _ => match UdpSocket::from(socket).local_addr()? {
                address if address.port() == 0 && address.ip().is_unspecified() => Address::None,
                address => Address::Internet(address),
            },
        },
    })
}

fn unix_address(socket: &OwnedFd, pid: i32) -> anyhow::Result<Address> {
    let address: UnixAddr = socket::getsockname(socket.as_raw_fd())?;
    let Some(path) = address.path() else {
        let name = address.as_abstract();
        return Ok(name.map_or(Address::None, |name| Address::Abstract(name.to_vec())));
    };
    let path = fs::read_link(format!("/proc/{pid}/cwd"))?.join(path);
    let meta = fs::symlink_metadata(&path).ok();
    let meta = meta.filter(|meta| meta.file_type().is_socket());
    let meta = meta.with_context(|| format!("its name {} is gone", path.display()))?;
    UnixAddr::new(&path).with_context(|| format!("its name is {}", path.display()))?;
    Ok(Address::Path {
        path: path.into_os_string().into_vec(),
        mode: meta.mode() & 0o777,
    })
}

/// Makes a socket, with its address.
///
/// # Errors
/// That address, and why it cannot be had.
pub(in crate::checkpoint) fn make(saved: &Endpoint) -> anyhow::Result<File> {
    let family = AddressFamily::from_i32(saved.family).context("a socket of an unknown family")?;
    let kind = SockType::try_from(saved.kind)?;
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    for (level, name, value) in saved.options.iter().copied() {
        // Another kernel may not have the option for this kind of socket.
        if integer_option(&socket, level, name).is_ok_and(|usual| usual != value) {
            set_integer_option(&socket, level, name, value).context("set an option of a socket")?;
        }
    }
    let (bound, name) = match &saved.address {
        Address::None => (Ok(()), String::new()),
        Address::Internet(address) => (bind_port(&socket, kind, *address), address.to_string()),
        Address::Path { path, mode } => (bind_path(&socket, as_path(path), *mode), shown(path)),
        Address::Abstract(name) => {
            let bound = socket::bind(socket.as_raw_fd(), &UnixAddr::new_abstract(name)?);
            (bound.map_err(io::Error::from), format!("@{}", shown(name)))
        }
    };
    let listens = bound.and_then(|()| match saved.backlog {
        Some(backlog) => {
            let backlog = Backlog::new(backlog.cast_signed()).unwrap_or(Backlog::MAXALLOWABLE);
            Ok(socket::listen(&socket, backlog)?)
        }
        None => Ok(()),
    });
    ensure!(
        !matches!(&listens, Err(error) if error.kind() == io::ErrorKind::AddrInUse),
        "the address {name} is in use: end the saved job first, if it still runs"
    );
    listens.with_context(|| format!("bind a socket to {name}"))?;
    Ok(socket.into())
}

/// Binds to a port. Waits if only connections that have been closed keep it.
fn bind_port(socket: &OwnedFd, kind: SockType, address: SocketAddr) -> io::Result<()> {
    let since = Instant::now();
    let is_open = || (tcp::ports_in_use().iter()).any(|(own, _)| *own == address.port());
    loop {
        match socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address)) {
            Err(Errno::EADDRINUSE)
                if kind == SockType::Stream && since.elapsed() < PORT_TIMEOUT && !is_open() =>
            {
                std::thread::sleep(Duration::from_millis(250));
            }
            bound => return Ok(bound?),
        }
    }
}

/// Binds to a path. Replaces a socket there to which nothing is bound any more.
fn bind_path(socket: &OwnedFd, path: &Path, mode: u32) -> io::Result<()> {
    // A socket of datagrams makes no connection that a server would see; one of another type gives EPROTOTYPE.
    let is_stale = || {
        let asked = std::os::unix::net::UnixDatagram::unbound().and_then(|own| own.connect(path));
        asked.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    if fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket()) && is_stale() {
        fs::remove_file(path)?;
    }
    // The name gets the permissions of the socket, less the mask: it is never more open than it was.
    let mode = Permissions::from_mode(mode & 0o777);
    File::from(socket.try_clone()?).set_permissions(mode.clone())?;
    socket::bind(socket.as_raw_fd(), &UnixAddr::new(path)?)?;
    fs::set_permissions(path, mode)
}
