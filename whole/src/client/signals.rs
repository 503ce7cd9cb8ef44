//! The signals that mosexec gets in the command's place.
//!
//! No signal tells whether it was sent to a process or to its group. So a child in the same group is asked whether it has got the signal,
//! too. The kernel serves a group's youngest process first.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use sys::limits::{self, Limit};
use sys::process::{self, Side};
use sys::signal_sets::{self, Pending, block, kill, of};

/// All but those by which the terminal stops this process for its own reads and writes.
pub(super) const CAUGHT: u64 = !(1 << (libc::SIGTTIN - 1) | 1 << (libc::SIGTTOU - 1));
/// A witness that is silent for so long has been stopped with its group.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

pub(super) struct Signals {
    pending: Pending,
    witness: i32,
    socket: UnixStream,
}

impl Signals {
    /// [`CAUGHT`] must be blocked, but for those that are `left` to their actions.
    pub(super) fn catch(left: u64) -> io::Result<Signals> {
        let (socket, of_witness) = UnixStream::pair()?;
        let Side::Parent(witness) = process::fork()? else {
            let _ = testify(of_witness);
            process::exit_now(0)
        };
        socket.set_read_timeout(Some(ANSWER_WITHIN))?;
        Ok(Signals {
            pending: Pending::open(CAUGHT & !left & !of(libc::SIGCHLD))?,
            witness,
            socket,
        })
    }

    /// Returns the next signal, and whether the whole group has got it.
    pub(super) fn take(&mut self) -> Option<(i32, bool)> {
        let signal = self.pending.take()?;
        let mut answer = [0];
        let mut hear = |mut socket: &UnixStream| socket.read_exact(&mut answer);
        let asked = self.socket.write_all(&[signal as u8]).and_then(|()| {
            hear(&self.socket)
                .or_else(|_| kill(self.witness, libc::SIGCONT).and_then(|()| hear(&self.socket)))
        });
        Some((signal, asked.is_err() || answer[0] != 0))
    }

    /// Stops this process by `signal`. Returns when it continues.
    pub(super) fn stop(&self, signal: i32) {
        let is_stop = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU].contains(&signal);
        raise(if is_stop { signal } else { libc::SIGSTOP });
    }

    /// Ends this process by `signal`, without a core file of its own.
    pub(super) fn die_of(&mut self, signal: i32) -> ! {
        self.dismiss();
        let _ = limits::set(0, limits::RLIMIT_CORE, Limit { soft: 0, hard: 0 });
        let _ = nix::sys::prctl::set_dumpable(false);
        if ![libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU].contains(&signal) {
            raise(signal);
        }
        process::exit_now(128 + signal)
    }

    fn dismiss(&mut self) {
        // ECHILD: SIGCHLD is ignored.
        let _ = kill(self.witness, libc::SIGKILL).and_then(|()| process::wait_for(self.witness));
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.dismiss();
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pending.as_fd()
    }
}

/// Lets a signal have its default action.
fn raise(signal: i32) {
    process::default_action(signal);
    // It is our own pid.
    let _ = kill(std::process::id().cast_signed(), signal);
    block(block(CAUGHT & !of(signal)));
}

/// Answers for each signal whether it is pending here, until the socket ends.
fn testify(socket: UnixStream) -> io::Result<()> {
    block(u64::MAX);
    // It must keep none of the job's pipes open.
    process::place(socket.as_fd(), 0)?;
    std::mem::forget(socket);
    process::close_from(1);
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut signal = [0];
    loop {
        socket.read_exact(&mut signal)?;
        let is_pending = Pending::open(signal_sets::of(signal[0].into()))?
            .take()
            .is_some();
        socket.write_all(&[is_pending.into()])?;
    }
}
