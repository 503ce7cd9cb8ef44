//! The files of Unix sockets and of named pipes.

use std::os::fd::OwnedFd;

use replica::{Kind, Name, NodeId};
use rustix::fs::{AtFlags, Mode};
use rustix::io::{Errno, Result};
use socket2::{SockAddr, Socket};

use super::content::errno;
use crate::deputy::mirror::Mirror;
use crate::shared::by_proc;

impl Mirror {
    /// Opens the file of a socket with `O_PATH`.
    pub(crate) fn open_socket(&mut self, id: NodeId) -> Result<OwnedFd> {
        match self.restat(id)?.identity.kind {
            Kind::Socket => self.check_writable(id).and_then(|()| self.locate(id)),
            _ => Err(Errno::CONNREFUSED),
        }
    }

    /// Opens a named pipe with `O_PATH`. Reading it changes it, too.
    pub(crate) fn open_fifo(&mut self, id: NodeId) -> Result<OwnedFd> {
        match self.restat(id)?.identity.kind {
            Kind::Fifo if !self.denied(id).writing => self.locate(id),
            _ => Err(Errno::ACCESS),
        }
    }

    /// Binds a `socket` to a file that the job has made. No socket can be bound to an existing file, so a new file takes its place.
    pub(crate) fn bind_socket(&mut self, id: NodeId, socket: &Socket) -> Result<()> {
        let former = self.restat(id)?;
        if id < NodeId::FIRST_OF_HOST || former.identity.kind != Kind::Socket {
            return Err(Errno::INVAL);
        }
        let place = self.place(id)?;
        let dir = self.open_directory(place.dir)?;
        let name = format!(".homenode-socket-{}", std::process::id());
        let name = Name::new(name.as_bytes()).ok_or(Errno::INVAL)?;
        // The file gets the mode of its socket.
        rustix::fs::fchmod(socket, Mode::from_raw_mode(former.mode.into()))?;
        self.begin_change(place.dir)?;
        let bound = SockAddr::unix(by_proc(&dir).join(name.as_os_str()))
            .and_then(|address| socket.bind(&address))
            .map_err(errno);
        let replaced = bound.and_then(|()| {
            rustix::fs::renameat(&dir, name.as_bytes(), &dir, place.name.as_bytes()).inspect_err(
                |_| _ = rustix::fs::unlinkat(&dir, name.as_bytes(), AtFlags::empty()),
            )?;
            let status = self.status_at(&place)?.ok_or(Errno::NOENT)?;
            self.reidentify(id, status.identity)?;
            self.known_mut(id)?.stamp = status.stamp;
            Ok(())
        });
        self.settle();
        replaced
    }
}
