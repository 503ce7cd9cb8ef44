//! Receives that wait for all of their bytes, recv(2) with MSG_WAITALL. One that came back short
//! only because it was interrupted continues with the rest, as a blocking write does.

use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, SockType, SockaddrLike, SockaddrStorage, getsockname, getsockopt, sockopt,
};

use crate::interrupted_calls::iovec::{Read, Vectors, WRITE_BYTES_MAX};
use crate::interrupted_calls::socket_timeout::Socket;

/// Whether call `nr` receives bytes of a stream, if its socket has one.
pub fn receives(nr: u32) -> bool {
    [libc::SYS_recvfrom, libc::SYS_recvmsg].contains(&i64::from(nr))
}

/// Returns how many bytes a call waits for. `None`: it returns with any.
pub fn wanted(nr: u32, args: &[u64; 6], read: Read) -> Option<u64> {
    let flags = match i64::from(nr) {
        libc::SYS_recvfrom => args[3],
        libc::SYS_recvmsg => args[2],
        _ => return None,
    } as i32;
    let is_awaited = flags & libc::MSG_WAITALL != 0;
    if !is_awaited || flags & (libc::MSG_PEEK | libc::MSG_DONTWAIT) != 0 {
        return None;
    }
    Some(match i64::from(nr) {
        libc::SYS_recvfrom => args[2].min(WRITE_BYTES_MAX),
        _ => Vectors::of(nr, args, read)?.bytes(),
    })
}

/// Facts that decide whether a receive continues that came back short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The socket has a stream: others return with one message.
    pub is_stream: bool,
    /// Whether the socket is a Unix socket, whose messages may have descriptors.
    pub is_unix: bool,
    /// An error has ended the receive, and is for the next one.
    pub has_failed: bool,
}

impl Source {
    /// Whether the rest can be received. A message with room for control data is received whole:
    /// descriptors that come with the rest would have no place.
    pub fn goes_on(self, nr: u32, args: &[u64; 6], read: Read) -> bool {
        let has_room = nr == libc::SYS_recvmsg as u32
            && Vectors::of(nr, args, read).is_none_or(|message| message.has_control());
        self.is_stream && !self.has_failed && !(self.is_unix && has_room)
    }
}

impl Socket {
    /// Facts about the socket for a receive that came back short.
    pub(crate) fn source(&self) -> nix::Result<Source> {
        let address = getsockname::<SockaddrStorage>(self.as_raw())?;
        let mut polled = [PollFd::new(self.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO)?;
        let events = polled[0].revents().unwrap_or(PollFlags::empty());
        Ok(Source {
            is_stream: getsockopt(self, sockopt::SockType)? == SockType::Stream,
            is_unix: address.family() == Some(AddressFamily::Unix),
            has_failed: events.contains(PollFlags::POLLERR),
        })
    }
}

/// Whether thread `tid` of this node, which is about to receive the rest of a call, can do so.
pub(crate) fn goes_on(tid: i32, nr: u32, args: &[u64; 6], read: Read) -> bool {
    let source = Socket::of(tid, nr, args).and_then(|socket| socket.source().ok());
    source.is_some_and(|source| source.goes_on(nr, args, read))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing(_: u64, _: &mut [u8]) -> bool {
        false
    }

    #[test]
    fn only_calls_that_wait_for_all_want_more() {
        let wanted = |flags: i32| {
            let args = [3, 0x1000, 1 << 21, flags as u64, 0, 0];
            wanted(libc::SYS_recvfrom as u32, &args, &nothing)
        };
        assert_eq!(wanted(libc::MSG_WAITALL), Some(1 << 21));
        assert_eq!(wanted(0), None);
        assert_eq!(wanted(libc::MSG_WAITALL | libc::MSG_PEEK), None);
        assert_eq!(wanted(libc::MSG_WAITALL | libc::MSG_DONTWAIT), None);
        let args = [3, 0x1000, 1 << 21, libc::MSG_WAITALL as u64, 0, 0];
        assert_eq!(super::wanted(libc::SYS_read as u32, &args, &nothing), None);
    }

    #[test]
    fn only_streams_go_on() {
        let source = Source {
            is_stream: true,
            is_unix: true,
            has_failed: false,
        };
        let goes_on = |source: Source| source.goes_on(libc::SYS_recvfrom as u32, &[0; 6], &nothing);
        assert!(goes_on(source));
        assert!(!goes_on(Source {
            is_stream: false,
            ..source
        }));
        assert!(!goes_on(Source {
            has_failed: true,
            ..source
        }));
    }
}
