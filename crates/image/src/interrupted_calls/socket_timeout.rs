//! Calls whose wait is limited by their socket: SO_RCVTIMEO and SO_SNDTIMEO, socket(7). To shorten
//! such a wait the limit of the socket is lowered, and restored when the call has returned.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use nix::sys::time::TimeVal;
use sys::pidfd;
use sys::proc_text::status_number;
use syscalls::interruption::Interruption;

/// Which limit of its socket ends a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// SO_RCVTIMEO.
    Receives,
    /// SO_SNDTIMEO.
    Sends,
}

impl Direction {
    /// Returns the descriptors of a call that may be sockets, each with the direction of its timeout.
    pub fn of_sockets(nr: u32, args: &[u64; 6]) -> impl Iterator<Item = (u64, Direction)> {
        let column = Interruption::of(nr);
        let both = [
            (column.receives, Direction::Receives),
            (column.sends, Direction::Sends),
        ];
        both.into_iter()
            .filter_map(|(at, direction)| Some((args[usize::from(at?)], direction)))
    }

    /// Name of the option at level SOL_SOCKET.
    pub fn option(self) -> i32 {
        match self {
            Direction::Receives => libc::SO_RCVTIMEO,
            Direction::Sends => libc::SO_SNDTIMEO,
        }
    }
}

/// Converts the rest of a limit to a value for the option, where zero would mean no limit.
pub fn as_limit(left: Duration) -> Duration {
    left.max(Duration::from_micros(1))
}

/// A socket of a process of this node.
pub(crate) struct Socket {
    file: OwnedFd,
    direction: Direction,
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Returns a copy of descriptor `fd` of thread `tid`.
pub(crate) fn descriptor_of(tid: i32, fd: i32) -> Option<OwnedFd> {
    let process = pidfd::open(status_number(tid, "Tgid:")?).ok()?;
    pidfd::getfd(process.as_fd(), fd).ok()
}

impl Socket {
    /// The socket of call `nr` by thread `tid`.
    pub(crate) fn of(tid: i32, nr: u32, args: &[u64; 6]) -> Option<Socket> {
        Direction::of_sockets(nr, args).find_map(|(fd, direction)| {
            // By its name first: closing a copy of a file may wait for its server.
            std::fs::read_link(format!("/proc/{tid}/fd/{}", fd as i32))
                .ok()
                .filter(|name| name.to_string_lossy().starts_with("socket:"))?;
            let file = descriptor_of(tid, fd as i32)?;
            getsockopt(&file, sockopt::SockType).ok()?;
            Some(Socket { file, direction })
        })
    }

    /// Returns the descriptor, for calls that take a number.
    pub(crate) fn as_raw(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Limit of the socket, if it has one.
    pub(crate) fn limit(&self) -> Option<Duration> {
        let limit = match self.direction {
            Direction::Receives => getsockopt(&self.file, sockopt::ReceiveTimeout),
            Direction::Sends => getsockopt(&self.file, sockopt::SendTimeout),
        };
        let limit = limit.ok()?;
        let seconds = u64::try_from(limit.tv_sec()).ok()?;
        let limit = Duration::new(seconds, limit.tv_usec() as u32 * 1000);
        (!limit.is_zero()).then_some(limit)
    }

    fn set(&self, limit: Duration) -> nix::Result<()> {
        let limit = TimeVal::new(limit.as_secs() as i64, i64::from(limit.subsec_micros()));
        match self.direction {
            Direction::Receives => setsockopt(&self.file, sockopt::ReceiveTimeout, &limit),
            Direction::Sends => setsockopt(&self.file, sockopt::SendTimeout, &limit),
        }
    }
}

/// A socket with a lowered limit. Dropping this restores the former one.
pub(crate) struct Limited {
    socket: Socket,
    own: Duration,
}

impl Limited {
    /// Lowers the limit of a socket to `left`. `None`: it has no limit any more.
    pub(crate) fn to(socket: Socket, left: Duration) -> Option<Limited> {
        let own = socket.limit()?;
        socket.set(as_limit(left)).ok()?;
        Some(Limited { socket, own })
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        // Cannot fail: it is a socket, and the limit was valid before.
        let _ = self.socket.set(self.own);
    }
}
