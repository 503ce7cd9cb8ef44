//! Network devices whose packets a program reads and writes, for the cable of benches and tests: the kernel's
//! `Documentation/networking/tuntap.rst`.
#![allow(unsafe_code, reason = "raw ioctls with a buffer of our own")]

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

/// Longest packet in bytes, with its headers: TCP segments of up to 64 KiB pass as one.
pub const PACKET_BYTES_MAX: usize = 65 << 10;

/// Creates an Ethernet device in the network namespace of the calling thread. It ends with the file, which does
/// not block. Each packet begins with a `virtio_net_hdr`, so it can be written to another such device as it is.
///
/// # Errors
/// `ENOENT`: the kernel has no such devices. `EPERM`: `CAP_NET_ADMIN` is missing.
pub fn open(name: &str) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    let device = options
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // struct ifreq: the name with its zero, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let name = &name.as_bytes()[..name.len().min(libc::IFNAMSIZ - 1)];
    request[..name.len()].copy_from_slice(name);
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: `request` is a live local of the size that the command reads and writes.
    let named = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    crate::check(named)?;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6);
    // SAFETY: the argument is a number.
    let set = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) };
    crate::check(set).map(|_| device)
}
