//! Sockets with abstract names. A confined job cannot connect to those of processes outside. Its supervisor has a
//! *door* for each that its tasks need: a path whose open returns a connection.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// Returns the door of the socket with this `name`. No file can have that path.
pub fn path(name: &str) -> PathBuf {
    format!("/dev/null/{name}").into()
}

/// Passes the door of the socket with this `name`, if the direct `attempt` was denied.
///
/// # Errors
/// The attempt's.
pub fn or_door(attempt: io::Result<UnixStream>, name: &str) -> io::Result<UnixStream> {
    attempt.or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied => {
            Ok(OwnedFd::from(File::open(path(name)).or(Err(error))?).into())
        }
        _ => Err(error),
    })
}
