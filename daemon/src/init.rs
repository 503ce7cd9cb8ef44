//! `mosd` as process 1 of a container: it inherits all orphans and must reap them, pid_namespaces(7).
//!
//! The daemon waits for children of its own, so it runs as a child of this init.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::Context;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Runs this program again, passes signals on to it, and reaps all children until it ends. Returns its status as a
/// shell shows it.
///
/// # Errors
/// The daemon cannot be started.
pub fn supervise() -> anyhow::Result<ExitCode> {
    let mut args = std::env::args_os();
    let program = std::env::current_exe().context("find this program (mount /proc)")?;
    let daemon = Command::new(program)
        .arg0(args.next().unwrap_or_default())
        .args(args)
        .spawn()
        .context("start the daemon as a child of process 1")?;
    let daemon = Pid::from_raw(daemon.id() as i32);
    // Block after the start: the daemon would inherit the mask.
    let signals = SigSet::all();
    signals.thread_block().context("block signals")?;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == daemon => return Ok((code as u8).into()),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == daemon => {
                return Ok((128 + signal as u8).into());
            }
            Ok(WaitStatus::StillAlive) => match signals.wait() {
                // EINVAL: a real-time signal, which has no name in `nix`.
                Ok(Signal::SIGCHLD) | Err(_) => {}
                // ESRCH: its end is seen next.
                Ok(signal) => drop(kill(daemon, signal)),
            },
            // EINVAL: a child was reaped that such a signal has ended.
            Ok(_) | Err(nix::Error::EINVAL) => {}
            Err(error) => return Err(error).context("wait for the daemon"),
        }
    }
}
