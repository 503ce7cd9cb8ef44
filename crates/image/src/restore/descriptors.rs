//! Takes the descriptor table of a deputy back to an earlier state.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use crate::ImageError;
use crate::deputy::raise_limits;
use crate::inject::batches::Maker;
use crate::restore::at_home::{Returning, socket_pair};

/// A descriptor as it was.
pub struct Former {
    /// Its number.
    pub fd: i32,
    /// Our copy of it.
    pub file: Arc<File>,
    /// Whether it had `FD_CLOEXEC`.
    pub is_cloexec: bool,
    /// Whether it has been closed since, or is about to be.
    pub is_closed: bool,
}

impl Returning<'_> {
    /// Closes those of the `opened` descriptors that are open, and brings back the `former` ones.
    ///
    /// # Errors
    /// The kernel refuses, or the deputy has ended.
    pub fn restore_descriptors(
        &mut self,
        opened: &[i32],
        former: &[Former],
    ) -> Result<(), ImageError> {
        let Some(leader) = self.threads.first_mut() else {
            return Ok(());
        };
        let _limits = raise_limits(leader.tid)?;
        let mut maker = Maker::new(leader.tid, leader.place, leader.mailbox);
        let closed = Vec::from_iter(former.iter().filter(|former| former.is_closed));
        for fd in opened.iter().chain(closed.iter().map(|former| &former.fd)) {
            let range = [*fd as u64, *fd as u64, 0];
            maker.add(libc::SYS_close_range, &range, "close a descriptor");
        }
        maker.run()?;
        for former in closed {
            let (ours, sockets) = socket_pair(&mut maker)?;
            let file = std::slice::from_ref(&former.file);
            let received = maker.receive_files(ours.as_fd(), sockets[1], file)?;
            for socket in sockets {
                maker.add(libc::SYS_close, &[socket], "close a socket");
            }
            if let Some(&fd) = received.iter().find(|fd| **fd != former.fd as u64) {
                maker.add(
                    libc::SYS_dup2,
                    &[fd, former.fd as u64],
                    "restore a descriptor",
                );
                maker.add(libc::SYS_close, &[fd], "close a descriptor");
            }
            maker.run()?;
        }
        for former in former {
            let args = [
                former.fd as u64,
                libc::F_SETFD as u64,
                former.is_cloexec.into(),
            ];
            maker.add(libc::SYS_fcntl, &args, "restore the flags of a descriptor");
        }
        maker.run()
    }
}
