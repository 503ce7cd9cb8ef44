//! ssh runs in a session of its own, where no signal for the job reaches it. To ask for a password it has a pseudo-terminal, which
//! is connected to the user's terminal while it prompts.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, poll};
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{LocalFlags, OutputFlags, SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{getpgrp, tcgetpgrp};
use node::supervisor_process::children;

/// Interval at which it is checked whether ssh prompts.
const LOOK_MS: u8 = 20;
/// Held by the login that is connected to the user's terminal.
static TURN: Mutex<()> = Mutex::new(());

/// Returns the user's terminal, if this process is in its foreground.
pub(super) fn terminal() -> Option<File> {
    let terminal = File::options()
        .read(true)
        .write(true)
        .open("/dev/tty")
        .ok()?;
    (tcgetpgrp(&terminal) == Ok(getpgrp())).then_some(terminal)
}

/// The pseudo-terminal of one ssh.
pub(super) struct Prompts {
    shared: Arc<Shared>,
    slave: File,
    relay: Option<JoinHandle<()>>,
}

struct Shared {
    master: PtyMaster,
    has_asked: AtomicBool,
    is_over: AtomicBool,
}

impl Prompts {
    /// Makes one with the settings of the user's `terminal`.
    pub(super) fn like(terminal: &File) -> io::Result<Prompts> {
        let master =
            posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        grantpt(&master).and_then(|()| unlockpt(&master))?;
        let slave = File::options()
            .read(true)
            .write(true)
            .custom_flags(OFlag::O_NOCTTY.bits())
            .open(ptsname_r(&master)?)?;
        let mut settings = tcgetattr(terminal)?;
        settings.output_flags.remove(OutputFlags::OPOST);
        settings
            .local_flags
            .insert(LocalFlags::ICANON | LocalFlags::ECHO);
        tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
        Ok(Prompts {
            shared: Arc::new(Shared {
                master,
                has_asked: false.into(),
                is_over: false.into(),
            }),
            slave,
            relay: None,
        })
    }

    pub(super) fn slave(&self) -> RawFd {
        self.slave.as_raw_fd()
    }

    /// Relays the prompts of process `pid` until [`end`](Self::end).
    pub(super) fn begin(&mut self, pid: u32) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        self.relay = Some(sys::thread::spawn(
            "prompts",
            sys::thread::SMALL_STACK_BYTES,
            move || shared.relay(pid),
        )?);
        Ok(())
    }

    /// Leaves the user's terminal as it was. Returns whether ssh has used it.
    pub(super) fn end(&mut self) -> bool {
        self.shared.is_over.store(true, SeqCst);
        self.relay.take().map(JoinHandle::join);
        self.shared.has_asked.load(SeqCst)
    }
}

impl Shared {
    fn relay(&self, pid: u32) {
        // After Ctrl-C the terminal is restored from the background. Blocking a signal cannot fail.
        let _ = SigSet::from(Signal::SIGTTOU).thread_block();
        while !self.is_over.load(SeqCst) {
            if !is_readable(&self.master, LOOK_MS) && !is_prompting(pid, 0) {
                continue;
            }
            self.has_asked.store(true, SeqCst);
            let Some(user) = Connected::to_user() else {
                std::thread::sleep(Duration::from_millis(LOOK_MS.into()));
                continue;
            };
            while (is_prompting(pid, 0) && !self.is_over.load(SeqCst)
                || is_readable(&self.master, 0))
                && user.take_keys().is_some()
            {
                copy_some(&self.master, &user.terminal);
                if is_readable(&user.terminal, LOOK_MS) && is_prompting(pid, 0) {
                    copy_some(&user.terminal, &self.master);
                }
            }
        }
    }
}

/// The user's terminal while it passes each key on.
struct Connected {
    terminal: File,
    usual: Termios,
    _turn: MutexGuard<'static, ()>,
}

impl Connected {
    fn to_user() -> Option<Connected> {
        let (_turn, terminal) = (TURN.try_lock().ok()?, terminal()?);
        Some(Connected {
            usual: tcgetattr(&terminal).ok()?,
            terminal,
            _turn,
        })
    }

    fn raw(&self) -> Termios {
        let mut raw = self.usual.clone();
        raw.local_flags
            .remove(LocalFlags::ICANON | LocalFlags::ECHO);
        raw
    }

    /// To be repeated: after Ctrl-Z the shell leaves the echo on. `None`: the terminal is another job's.
    fn take_keys(&self) -> Option<()> {
        terminal().and_then(|own| tcsetattr(own, SetArg::TCSANOW, &self.raw()).ok())
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let modes = |of: Termios| (of.input_flags, of.local_flags, of.control_chars);
        // Otherwise the shell has set it up for itself. It may also be gone.
        if tcgetattr(&self.terminal).map(modes) == Ok(modes(self.raw())) {
            let _ = tcsetattr(&self.terminal, SetArg::TCSANOW, &self.usual);
        }
    }
}

fn is_readable(file: &impl AsFd, within_ms: u8) -> bool {
    poll(
        &mut [PollFd::new(file.as_fd(), PollFlags::POLLIN)],
        within_ms,
    ) == Ok(1)
}

fn copy_some(mut from: impl Read, mut to: impl Write) {
    let mut bytes = [0; 1024];
    // There may be nothing to read, and either terminal may be gone.
    let _ = from
        .read(&mut bytes)
        .and_then(|count| to.write_all(&bytes[..count]));
}

/// Whether this process or a descendant waits for the user: ssh has `/dev/tty` open only then.
pub(super) fn is_prompting(pid: u32, depth: u32) -> bool {
    sys::proc_text::links(pid.cast_signed()).any(|(_, path)| path.as_os_str() == "/dev/tty")
        || sys::proc_text::read(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.contains("askpa"))
        || depth < 4
            && children(pid)
                .into_iter()
                .any(|child| is_prompting(child, depth + 1))
}
