//! Finds out that a TCP connection is lost, and keeps idle ones known to firewalls, which forget them after some minutes.
//!
//! The kernels at both ends do the work (TCP keepalive), so neither a stopped program nor a busy machine counts as silence.

use std::io;
use std::net::TcpStream;

use nix::sys::socket::{setsockopt, sockopt};

/// How a connection is probed. All times are in seconds.
#[derive(Clone, Copy)]
pub(crate) struct Probes {
    after: u32,
    every: u32,
    /// Silence after which it fails, also with data under way. Data that the other end leaves unread count as silence.
    /// 0: it fails after three probes, or as late as TCP gives up.
    timeout: u32,
}

/// For connections that may be idle: a job may have thousands. Firewalls that forget connections soon do so after a minute.
pub(crate) const IDLE: Probes = Probes {
    after: 15,
    every: 5,
    timeout: 0,
};
/// For one that this end can replace. That is quicker than TCP's backoff after any longer outage.
pub(crate) const REPLACEABLE: Probes = Probes { timeout: 5, ..IDLE };
/// For such a one that shows whether the other node is heard.
pub(crate) const EAGER: Probes = Probes {
    after: 1,
    every: 1,
    ..REPLACEABLE
};
/// For one that must not outlast the other node for long, and cannot be replaced.
pub(crate) const LIMITED: Probes = Probes {
    after: 5,
    every: 2,
    timeout: 15,
};

impl Probes {
    pub(crate) fn apply(self, stream: &TcpStream) -> io::Result<()> {
        setsockopt(stream, sockopt::TcpKeepInterval, &self.every)?;
        setsockopt(stream, sockopt::TcpKeepCount, &3)?;
        setsockopt(stream, sockopt::TcpUserTimeout, &(1000 * self.timeout))?;
        setsockopt(stream, sockopt::TcpKeepIdle, &self.after)?;
        Ok(setsockopt(stream, sockopt::KeepAlive, &true)?)
    }
}
