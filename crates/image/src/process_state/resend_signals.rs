//! Sends signals again that arrived while the process made calls for the tracer.

use std::io;

use sys::proc_text::set_field;
use sys::ptrace;

/// Signals that stop a process by default.
pub const STOPS: [i32; 4] = [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];

/// Sends signals to process `pid`, in the order of their arrival. SIGCONT cancels stop signals
/// before it, signal(7). A pending SIGCONT does so too; a stop signal sent now would cancel it
/// instead, so it is left out.
///
/// # Errors
/// `ESRCH`: the process has ended.
pub fn resend(pid: i32, signals: &[i32]) -> io::Result<()> {
    // Check before sending any: a stop signal after a SIGCONT of `signals` must stop the process.
    let was_pending =
        signals.iter().any(|signal| STOPS.contains(signal)) && has_pending_sigcont(pid);
    for (index, signal) in signals.iter().enumerate() {
        let is_continued = was_pending || signals[index..].contains(&libc::SIGCONT);
        if !(STOPS.contains(signal) && is_continued) {
            ptrace::kill(pid, *signal)?;
        }
    }
    Ok(())
}

/// Whether a SIGCONT is pending for the process. It arrived after the stop signals, and so cancels
/// them.
fn has_pending_sigcont(pid: i32) -> bool {
    const CONTINUE: u64 = 1 << (libc::SIGCONT - 1);
    // ESRCH: the process has ended.
    let status = sys::proc_text::status(pid);
    let set = |name| set_field(&status, name);
    ["SigPnd:", "ShdPnd:"]
        .into_iter()
        .filter_map(set)
        .any(|set| set & CONTINUE != 0)
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};
    use std::time::{Duration, Instant};

    use super::*;
    use sys::proc_text::stat::{self, Field};

    fn sleeper() -> Child {
        Command::new("sleep").arg("60").spawn().unwrap()
    }

    fn state(pid: i32) -> char {
        stat::field(pid, Field::State).unwrap()
    }

    #[test]
    fn a_process_that_was_continued_is_not_stopped() {
        let mut child = sleeper();
        let pid = child.id() as i32;
        resend(pid, &[libc::SIGSTOP, libc::SIGCONT]).unwrap();
        resend(pid, &[libc::SIGCONT, libc::SIGSTOP]).unwrap();
        let since = Instant::now();
        while state(pid) != 'T' && since.elapsed() < Duration::from_secs(20) {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(state(pid), 'T');
        assert!(!has_pending_sigcont(pid));
        resend(pid, &[libc::SIGSTOP, libc::SIGCHLD, libc::SIGCONT]).unwrap();
        while state(pid) != 'S' && since.elapsed() < Duration::from_secs(20) {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(state(pid), 'S');
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// The signal is blocked, as in a deputy, where all signals are pending until the tracer has
    /// seen them.
    #[test]
    fn a_process_that_is_continued_later_is_stopped() {
        let mut command = Command::new("env");
        let mut child = command
            .args(["--block-signal=CONT", "sleep", "60"])
            .spawn()
            .unwrap();
        let pid = child.id() as i32;
        let comm = || std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap();
        let since = Instant::now();
        while comm() != "sleep\n" && since.elapsed() < Duration::from_secs(20) {
            std::thread::sleep(Duration::from_millis(5));
        }
        resend(pid, &[libc::SIGCONT, libc::SIGSTOP]).unwrap();
        while state(pid) != 'T' && since.elapsed() < Duration::from_secs(20) {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(state(pid), 'T');
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
