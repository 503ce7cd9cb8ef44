//! Descriptors over a Unix socket: `SCM_RIGHTS`, unix(7).
#![allow(unsafe_code, reason = "received descriptors get an owner")]

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::sys::socket::{ControlMessage, MsgFlags, recvmsg, sendmsg};

/// Most descriptors in one message (the kernel's SCM_MAX_FD).
pub const FDS_MAX: usize = 253;
const CONTROL_BYTES: usize = 16 + FDS_MAX * 4 + 8;

/// Control buffer with the alignment of `cmsghdr`.
#[repr(C, align(8))]
struct Control([u8; CONTROL_BYTES]);

/// Sends `bytes` with duplicates of `fds` attached. `bytes` must not be empty.
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    assert!(fds.len() <= FDS_MAX && !bytes.is_empty());
    let numbers = Vec::from_iter(fds.iter().map(AsRawFd::as_raw_fd));
    let rights = (!fds.is_empty()).then_some(ControlMessage::ScmRights(&numbers));
    let (parts, flags) = ([IoSlice::new(bytes)], MsgFlags::MSG_NOSIGNAL);
    if sendmsg::<()>(socket.as_raw_fd(), &parts, rights.as_slice(), flags, None)? == bytes.len() {
        Ok(())
    } else {
        Err(io::Error::from(io::ErrorKind::WriteZero))
    }
}

/// Receives a message of at most `into.len()` bytes and the descriptors with it.
///
/// Returns the length; zero means that the peer has closed.
pub fn receive(socket: BorrowedFd<'_>, into: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut control = Control([0; CONTROL_BYTES]);
    let (mut parts, flags) = ([IoSliceMut::new(into)], MsgFlags::MSG_CMSG_CLOEXEC);
    let bytes = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control.0), flags)?.bytes;
    // nix hides a control message that is cut short, as at the limit of descriptors, and those that came would leak.
    // struct cmsghdr has four words, and begins with the length, which is still 0 if there is none.
    let (words, _) = control.0.as_chunks();
    let numbers = words
        .iter()
        .take(u32::from_ne_bytes(words[0]) as usize / 4)
        .skip(4);
    // SAFETY: the kernel installed this descriptor for us in this message.
    let fds = numbers.map(|number| unsafe { OwnedFd::from_raw_fd(i32::from_ne_bytes(*number)) });
    Ok((bytes, fds.collect()))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use nix::fcntl::{FcntlArg, fcntl};

    use super::*;

    #[test]
    fn descriptors_arrive_with_their_message_and_close_on_exec() -> io::Result<()> {
        let (ours, theirs) = std::os::unix::net::UnixDatagram::pair()?;
        for count in [0, 1, 2, FDS_MAX] {
            send(ours.as_fd(), b"abc", &vec![ours.as_fd(); count])?;
            let (bytes, fds) = receive(theirs.as_fd(), &mut [0; 8])?;
            assert_eq!((bytes, fds.len()), (3, count));
            assert!(
                fds.iter()
                    .all(|fd| fcntl(fd, FcntlArg::F_GETFD) == Ok(libc::FD_CLOEXEC))
            );
        }
        Ok(())
    }
}
