//! The loopback interface of a new network namespace: netdevice(7).
#![allow(unsafe_code, reason = "the request has no wrapper")]

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;

/// Brings it up, which gives it its addresses.
pub fn bring_up() -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    // struct ifreq: the name, then the flags.
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..2].copy_from_slice(b"lo");
    request[libc::IFNAMSIZ] = libc::IFF_UP as u8;
    // SAFETY: the request reads a struct ifreq, and `request` has its size.
    crate::check(unsafe {
        libc::ioctl(
            socket.as_raw_fd(),
            libc::SIOCSIFFLAGS as _,
            request.as_ptr(),
        )
    })
    .map(drop)
}
