//! The guard: the home proxy's parent, which notifies the user if the proxy dies.
//!
//! The deputies die with the proxy, so no other process is left to report why. The guard holds the
//! command's standard error as long as the command lives, and no longer: its reader then sees the
//! end of file as natively.

use std::fs;
use std::io::{PipeWriter, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use sys::pidfd;
use sys::proc_text::stat::{self, Field};
use sys::process::{self, Side};

/// Descriptor number of the command's standard error in the guard.
const STDERR: i32 = 3;
/// Time for the other processes of a cancelled job to end. The pipe of its jobserver is removed only if none has it open.
const CANCEL_TIME: Duration = Duration::from_secs(1);

/// Starts the proxy of process `command` by `become_proxy`, writes its pid to
/// `pid_to`, and waits for its end. Returns the exit code of this process.
pub(crate) fn guard(
    command: i32,
    mut pid_to: PipeWriter,
    become_proxy: impl FnOnce() -> i32,
) -> i32 {
    let proxy = match process::fork() {
        Ok(Side::Parent(proxy)) => proxy,
        Ok(Side::Child) => return become_proxy(),
        Err(_) => return 1,
    };
    // A batch system ends a job by a signal to all of its processes, and the caller has files to remove after that.
    // Blocking a signal cannot fail.
    let _ = (Signal::SIGTERM | Signal::SIGINT | Signal::SIGHUP).thread_block();
    // It ends after the command, and so must keep no mount busy. A regular file is found again by its name.
    let _ = std::env::set_current_dir("/");
    let file = fs::canonicalize("/proc/self/fd/2")
        .ok()
        .filter(|path| path.is_file());
    if pid_to.write_all(&proxy.to_ne_bytes()).is_err() {
        return 1;
    }
    drop(pid_to);
    let kept = file.is_none() && process::place(std::io::stderr().as_fd(), STDERR).is_ok();
    let detached = process::detach(false).is_ok();
    process::close_from(STDERR as u32 + u32::from(kept && detached));
    let has_outlived = command_outlived_by(proxy, command);
    if has_outlived {
        // The proxy serves what the command has left behind.
        process::close_from(STDERR as u32);
    }
    let killed = process::wait_for(proxy)
        .ok()
        .filter(|status| libc::WIFSIGNALED(*status));
    let signal = killed.map(|status| libc::WTERMSIG(status));
    if let Some(signal) = signal.filter(|_| !has_outlived) {
        // Killed together: the deputies die when their tracer does.
        say(
            &file.unwrap_or_else(|| format!("/proc/self/fd/{STDERR}").into()),
            proxy,
            signal,
        );
    }
    process::close_from(STDERR as u32);
    if signal == Some(libc::SIGTERM) {
        std::thread::sleep(CANCEL_TIME);
    }
    0
}

/// Waits for the command's or the proxy's end. Whether the proxy is still alive.
fn command_outlived_by(proxy: i32, command: i32) -> bool {
    if let (Ok(command), Ok(proxy)) = (pidfd::open(command), pidfd::open(proxy)) {
        pidfd::await_end(&[command.as_fd(), proxy.as_fd()]);
    }
    // The tracees are killed while the tracer's thread becomes a zombie.
    let state = stat::field(proxy, Field::State);
    !matches!(state, None | Some('Z' | 'X'))
}

/// Writes to the command's standard error.
fn say(stderr: &Path, proxy: i32, signal: i32) {
    let text = format!(
        "mosexec: the home proxy (process {proxy}) was killed by signal {signal}: \
         the guests of this command end\n"
    );
    // A reader that is gone wants no message.
    let _ = fs::File::options()
        .append(true)
        .open(stderr)
        .and_then(|mut stderr| stderr.write_all(text.as_bytes()));
}
