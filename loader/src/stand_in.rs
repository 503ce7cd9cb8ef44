//! The mosexec of a restarted job stands in for its command, which is in a pid namespace: signals for it go to
//! the command, and it ends as the command does.
//!
//! The init of the namespace passes both on. It has the same process group, so it can tell a signal for that
//! group, which the command has received already. It ends with the last process of the job.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getpgid};
use sys::process;
use sys::ptrace::{self, Change};

use crate::FAILED;

/// Descriptor of the socket between mosexec and init.
const SOCKET: i32 = 3;
/// First byte of a report that the command was killed; the signal follows. Otherwise its exit code does.
const KILLED: u8 = 1;

/// All signals but those of job control: a shell must see mosexec stop with its process group.
fn passed_on() -> SigSet {
    let mut set = SigSet::all();
    for signal in [Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU] {
        set.remove(signal);
    }
    set
}

/// Keeps signals pending until they can be passed on. Returns the former mask.
pub(crate) fn block_signals() -> nix::Result<SigSet> {
    passed_on().thread_swap_mask(SigmaskHow::SIG_BLOCK)
}

/// Stands in for the command below `init`, to which `socket` leads.
pub(crate) fn be_outside(init: i32, socket: UnixStream) -> ! {
    match await_command(init, socket) {
        Ok([KILLED, signal]) => end_by(signal.into()),
        Ok([_, code]) => process::exit_now(code.into()),
        // Init was killed, and with it all processes of its namespace.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => end_by(libc::SIGKILL),
        Err(_) => process::exit_now(FAILED),
    }
}

fn await_command(init: i32, socket: UnixStream) -> io::Result<[u8; 2]> {
    let (mut socket, signals) = keep_only(socket)?;
    // Without it the job runs all the same.
    let _relay = node::api::relay::start(init);
    while !await_either(&signals, Some(&socket))? {
        while let Some(info) = signals.read_signal()? {
            if info.ssi_signo != libc::SIGCHLD as u32 {
                // Fails if init has ended, which the next read shows.
                let _ = socket.write_all(&[info.ssi_signo as u8]);
            }
        }
    }
    let mut end = [0; 2];
    socket.read_exact(&mut end).map(|()| end)
}

/// Ends this process by `signal`, without a core file beside that of the command.
fn end_by(signal: i32) -> ! {
    // If a step fails, the status is that which a shell would show.
    let _ = nix::sys::prctl::set_dumpable(false);
    process::default_action(signal);
    let _ = ptrace::kill(std::process::id().cast_signed(), signal);
    let _ = SigSet::empty().thread_set_mask();
    process::exit_now(128 + signal)
}

/// Is the init of the namespace, and the parent of `command`. `socket` leads to mosexec.
pub(crate) fn be_init(command: i32, socket: UnixStream) -> ! {
    process::exit_now(serve(command, socket).map_or(FAILED, |()| 0))
}

fn serve(command: i32, socket: UnixStream) -> io::Result<()> {
    let (socket, signals) = keep_only(socket)?;
    // `None`: the command or mosexec has ended.
    let mut socket = Some(socket);
    let mut for_group = Vec::new();
    // ECHILD: nothing is left of the job.
    while let Ok(ended) = ptrace::next_change(|_| {}) {
        if let Some((pid, change)) = ended {
            let end = match change {
                Change::Ended(status) if libc::WIFSIGNALED(status) => {
                    [KILLED, libc::WTERMSIG(status) as u8]
                }
                Change::Ended(status) => [0, libc::WEXITSTATUS(status) as u8],
                Change::Stopped(_) => continue,
            };
            if let Some(mut socket) = socket.take_if(|_| pid == command) {
                // Fails if mosexec has been killed.
                let _ = socket.write_all(&end);
            }
            continue;
        }
        let is_asked = await_either(&signals, socket.as_ref())?;
        while let Some(info) = signals.read_signal()? {
            if !for_group.contains(&info.ssi_signo) {
                for_group.push(info.ssi_signo);
            }
        }
        let Some(stream) = socket.as_mut().filter(|_| is_asked) else {
            continue;
        };
        let mut signal = [0];
        if stream.read_exact(&mut signal).is_err() {
            (socket, signal) = (None, [libc::SIGKILL as u8]);
        }
        let was_for_group = for_group.contains(&signal[0].into());
        for_group.retain(|other| *other != u32::from(signal[0]));
        if !was_for_group || getpgid(Some(Pid::from_raw(command))) != getpgid(None) {
            // Until it is waited for the command has its pid.
            let _ = ptrace::kill(command, signal[0].into());
        }
    }
    Ok(())
}

/// Closes all descriptors but `socket`: readers must see the end of a pipe when the job closes it. Returns the
/// socket, and a descriptor for the blocked signals.
fn keep_only(socket: UnixStream) -> io::Result<(UnixStream, SignalFd)> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    for number in 0..SOCKET {
        process::place(null.as_fd(), number)?;
    }
    process::place(socket.as_fd(), SOCKET)?;
    // Both are closed by number, or replaced.
    std::mem::forget((null, socket));
    process::close_from(SOCKET as u32 + 1);
    let socket = process::inherited(SOCKET).ok_or(io::ErrorKind::NotFound)?;
    let signals = SignalFd::with_flags(&passed_on(), SfdFlags::SFD_NONBLOCK)?;
    Ok((socket.into(), signals))
}

/// Waits for a signal or for input. Returns whether `socket` can be read.
fn await_either(signals: &SignalFd, socket: Option<&UnixStream>) -> io::Result<bool> {
    let both = [Some(signals.as_fd()), socket.map(AsFd::as_fd)]
        .into_iter()
        .flatten();
    let mut both: Vec<_> = both.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
    match poll(&mut both, PollTimeout::NONE) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => {
            Ok(both.get(1).and_then(PollFd::any) == Some(true))
        }
        Err(error) => Err(error.into()),
    }
}
