//! Tells a host that home's daemon has been killed. A connection that just ends says nothing: home may be back after a sleep.
//!
//! A shell waits for the daemon's end, and then writes zeros to the input of ssh. They fill any packet that the daemon has begun,
//! and make a whole one behind it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::process::{Child, Command, Stdio};

/// That shell. When this is dropped, it ends without a word.
pub(super) struct Farewell(Child);

impl Farewell {
    pub(super) fn prepare(to_ssh: &impl AsRawFd) -> io::Result<Farewell> {
        // An open file of its own, which blocks.
        let output = File::options()
            .write(true)
            .open(format!("/proc/self/fd/{}", to_ssh.as_raw_fd()))?;
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", "read nothing; printf %065536d 0", "homenode-farewell"])
            .stdin(Stdio::piped())
            .stdout(output);
        sys::process::in_own_session(&mut shell, None);
        shell.spawn().map(Farewell)
    }
}

impl Drop for Farewell {
    fn drop(&mut self) {
        // Fails if it has ended.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Whether that shell would be killed with the daemon, when the command of a pid namespace ends. The namespace has
/// been made for one command if the caller's session is older, or is that of its first processes.
pub(super) fn is_in_sandbox() -> bool {
    /// `PROC_PID_INIT_INO` of the kernel.
    const FIRST_NAMESPACE: u64 = 0xEFFF_FFFC;
    node::linger::inode("/proc/self/ns/pid".as_ref()).is_some_and(|(_, own)| own != FIRST_NAMESPACE)
        && nix::unistd::getsid(None).is_ok_and(|session| session.as_raw() <= 2)
}

pub(super) fn is_farewell(packet: &[u8]) -> bool {
    packet.iter().all(|byte| *byte == b'0')
}
