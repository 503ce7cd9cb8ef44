//! Limits how many inotify instances the jobs of one user have. The user's own programs need the rest of
//! fs.inotify.max_user_instances, which is 128 by default.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The right to one instance: an abstract socket name, which the kernel frees when this process ends.
pub(super) struct Seat {
    _name: UnixDatagram,
}

/// Takes one of the `count` seats for `purpose`: the first that is free, whose number is returned.
pub(super) fn take(purpose: &str, count: usize) -> io::Result<(Seat, usize)> {
    let bind = |seat| {
        let name = format!("homenode-{purpose}-{}-{seat}", nix::unistd::geteuid());
        let _name = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).ok()?).ok()?;
        Some((Seat { _name }, seat))
    };
    let seat = (0..count).find_map(bind);
    seat.ok_or_else(|| io::Error::other("too many other jobs watch files"))
}
