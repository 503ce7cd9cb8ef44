//! Lanes that reach a job by the port of the node daemon: the daemon accepts the connection, and
//! hands it to the job over a Unix socket. So one open port suffices for all jobs.
//!
//! The socket has an abstract name with the id that the job has given its host, which cannot be
//! guessed. Whoever connects still has to prove the secret of the host to the job.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use anyhow::Context;
use nix::sys::socket::{UnixAddr, getsockopt, sockopt::PeerCredentials};
use sys::confinement;

/// Beginning of the abstract name; the id follows, in hexadecimal.
const NAME: &str = "homenode-lanes-";
/// Longest time that the daemon may take to hand a connection over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The socket on which a job takes the lanes of one host.
#[derive(Debug)]
pub struct Taker(UnixListener);

impl Taker {
    /// Listens for lanes of the host with this id, in hexadecimal.
    ///
    /// # Errors
    /// The kernel's.
    pub fn listen(id: &str) -> io::Result<Taker> {
        let name = SocketAddr::from_abstract_name(format!("{NAME}{id}"))?;
        UnixListener::bind_addr(&name).map(Taker)
    }

    /// The connections, as the daemon hands them over.
    pub fn incoming(&self) -> impl Iterator<Item = io::Result<TcpStream>> {
        self.0.incoming().map(|daemon| take(&daemon?))
    }

    /// Ends [`incoming`](Self::incoming) in another thread with an error.
    pub fn close(&self) {
        // Fails only if the socket is closed already.
        let _ = nix::sys::socket::shutdown(self.0.as_raw_fd(), nix::sys::socket::Shutdown::Both);
    }
}

fn take(daemon: &UnixStream) -> io::Result<TcpStream> {
    let sender = getsockopt(daemon, PeerCredentials)?.uid();
    // A restarted job may have a user namespace without root.
    let root = if confinement::has_user(0) {
        0
    } else {
        confinement::NOBODY
    };
    if sender != root && sender != nix::unistd::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    daemon.set_read_timeout(Some(HAND_OVER_TIMEOUT))?;
    let (_, mut connections) = sys::fdpass::receive(daemon.as_fd(), &mut [0; 1])?;
    let connection = connections.pop().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(TcpStream::from(connection))
}

/// Hands a connection to the job that has given a host this id.
///
/// # Errors
/// There is no such job on this node any more.
pub fn hand_over(id: &str, connection: &TcpStream) -> anyhow::Result<()> {
    let name = UnixAddr::new_abstract(format!("{NAME}{id}").as_bytes())?;
    let job =
        crate::api::daemon::connect_to(&name).context("the job of this connection has ended")?;
    sys::fdpass::send(job.as_fd(), &[0], &[connection.as_fd()])
        .context("pass a connection to its job")?;
    let _ = job.shutdown(Shutdown::Write);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_connection_reaches_the_job_with_its_id() {
        let id = format!("test-{}", std::process::id());
        let taker = Taker::listen(&id).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        hand_over(&id, &listener.accept().unwrap().0).unwrap();
        client.write_all(b"hello").unwrap();
        let mut taken = taker.incoming().next().unwrap().unwrap();
        let mut said = [0; 5];
        taken.read_exact(&mut said).unwrap();
        assert_eq!(&said, b"hello");
        taker.close();
        assert!(taker.incoming().next().unwrap().is_err());
        let error = hand_over("nobody", &taken).unwrap_err().to_string();
        assert_eq!(error, "the job of this connection has ended");
    }
}
