//! The start of a deputy. It begins before the login, and lists files meanwhile.

use std::io::{PipeReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::shared::local;
use crate::shared::setup::{Access, DEPUTY, Intent};

/// A deputy that waits for its access.
pub(super) struct Starting {
    socket: UnixStream,
    errors: PipeReader,
}

impl Starting {
    /// Starts a deputy that is to serve the `listener`.
    pub(super) fn new(intent: &Intent, listener: UnixListener) -> anyhow::Result<Starting> {
        let (errors, writer) = std::io::pipe().context("make a pipe")?;
        let (socket, of_deputy) = UnixStream::pair().context("make a socket")?;
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0(DEPUTY)
            .arg(&intent.host)
            .stdin(OwnedFd::from(listener))
            .stdout(OwnedFd::from(of_deputy))
            .stderr(writer);
        sys::process::in_own_session(&mut command, None);
        // It outlasts this process, and is no child that `time` or a shell would wait for.
        sys::orphan::fork(move || {
            let _ = command.exec();
            1
        })
        .context("start the deputy")?;
        // If it has ended, its errors say why.
        let _ = local::send(&socket, intent, &[]);
        Ok(Starting { socket, errors })
    }

    /// Returns when the container is ready. Without an `access` the deputy ends.
    pub(super) fn finish(mut self, access: Option<&Access>) -> anyhow::Result<()> {
        // If it has ended, its errors say why.
        let _ = access.map(|access| local::send(&self.socket, access, &[]));
        drop(self.socket);
        let mut why = String::new();
        self.errors
            .read_to_string(&mut why)
            .context("hear from the deputy")?;
        ensure!(why.is_empty(), "{}", why.trim());
        Ok(())
    }
}
