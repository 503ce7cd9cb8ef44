//! The port of the daemon, TCP and UDP, and what to do if it cannot be had.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use nix::unistd::{Uid, User, geteuid};
use node::api::daemon::Client;
use node::api::paths::ROOT_SOCKET;

/// Takes the port of the daemon, TCP and UDP.
///
/// # Errors
/// It cannot be had; the message says what to do.
pub fn listen(address: SocketAddr) -> anyhow::Result<(TcpListener, UdpSocket)> {
    let failed = |protocol: &str, error: io::Error| {
        let remedy = remedy(address, error.kind());
        anyhow::Error::new(error).context(format!("listen on {address}, {protocol}: {remedy}"))
    };
    let connections = node::listen::connections(address).map_err(|error| failed("TCP", error))?;
    let datagrams = node::listen::datagrams(address).map_err(|error| failed("UDP", error))?;
    Ok((connections, datagrams))
}

fn remedy(address: SocketAddr, error: ErrorKind) -> String {
    let port = address.port();
    match error {
        ErrorKind::AddrInUse if Client::at(Path::new(ROOT_SOCKET)).is_ok() => {
            "root's daemon has it, and serves all users of this machine: `mosctl status`".to_owned()
        }
        ErrorKind::AddrInUse => {
            let other = node::listen::user_of(port).filter(|uid| *uid != geteuid().as_raw());
            let other = other.map(|uid| match User::from_uid(Uid::from_raw(uid)) {
                Ok(Some(user)) => format!(" (user {}'s)", user.name),
                _ => format!(" (user {uid}'s)"),
            });
            format!(
                "another program{} has port {port}: end it (ss -lpn shows it), or set another port, for \
                 instance listen = \"{}\" in the configuration",
                other.unwrap_or_default(),
                SocketAddr::new(address.ip(), port.wrapping_add(1).max(1024))
            )
        }
        ErrorKind::AddrNotAvailable => {
            let ip = address.ip();
            format!("this machine does not have the address {ip}: correct listen")
        }
        ErrorKind::PermissionDenied => "only root may: set a port from 1024 in listen".to_owned(),
        _ => "correct listen in the configuration".to_owned(),
    }
}
