//! The init of the guests' namespaces on a host, and its children.
//!
//! Init is the stub program and nothing else. Each body is forked from it with the pid that its
//! process has at home.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use sys::proc_text::stat::{self, Stat};
use sys::process::{Ids, InitSpec};
use sys::ptrace::{self, Stop, options};
use sys::window::{Call, Geometry, Mailbox, Window};
use sys::{memfd, process, stub};
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::deputy::point_at_mailbox;
use crate::inject::batches::{BATCH_TIMEOUT, Maker};
use crate::process_state::clocks::{self, Clocks};
use crate::process_state::rlimits;

/// Mailboxes and buffers of the window that an init and its bodies share. A mailbox is used while a body
/// is made, one at a time, and by each [`Prepared`](crate::restore::precopy_target::Prepared) one.
pub(crate) const GEOMETRY: Geometry = Geometry {
    mailboxes: 3 + PREPARED_MAX,
    data_bytes: 64 * 1024,
};
/// Most bodies that wait for their images.
const PREPARED_MAX: usize = 5;
/// Possible places of the window: one of them is free in any image.
pub(crate) const PLACES: [u64; 3] = [0x1_0000, 0x6_0000_0000, 0x3000_0000_0000];
// Descriptors of init, and so of a body while it is made.
pub(crate) const SOCKET: u64 = 1;
const LAST_PID: u64 = 2;
pub(crate) const CLONE_NEWTIME: u64 = 0x80;
/// Flags for a new thread of the same process, clone(2).
pub(crate) const THREAD_FLAGS: u64 = (libc::CLONE_VM
    | libc::CLONE_FS
    | libc::CLONE_FILES
    | libc::CLONE_SIGHAND
    | libc::CLONE_THREAD
    | libc::CLONE_SYSVSEM) as u64;
/// Tracing options of init and of all bodies.
pub const BODY_OPTIONS: i32 = options::NEWBORN | options::SECCOMP | options::EXITKILL;

/// The init of one guest tree's namespaces.
pub struct Init {
    /// Pid on this node.
    pub pid: i32,
    mailbox: Mailbox,
    pub(crate) window: Arc<Window>,
    pub(crate) socket: UnixStream,
    /// By how much the clocks of its children are ahead of ours.
    clocks: Clocks,
}

impl Init {
    /// Starts and seizes an init. Call this before any other thread exists; the calling thread
    /// becomes the tracer.
    ///
    /// # Errors
    /// The step that the kernel has refused; nothing is left behind.
    pub fn start(inside: Ids, outside: Ids) -> io::Result<Init> {
        let file = memfd::create(c"homenode-window")?;
        let window = Window::create(&file, GEOMETRY)?;
        let mailbox = window
            .take_mailbox()
            .ok_or_else(|| io::Error::other("a new window without a free mailbox"))?;
        let program = stub::init_program(0, GEOMETRY.bytes() as u64, &PLACES, mailbox.offset());
        let (socket, theirs) = UnixStream::pair()?;
        let last_pid = File::options()
            .write(true)
            .open("/proc/sys/kernel/ns_last_pid")?;
        let pid = process::start_init(&InitSpec {
            inside,
            outside,
            program: &program,
            fds: &[file.as_fd(), theirs.as_fd(), last_pid.as_fd()],
        })?;
        ptrace::seize(pid, BODY_OPTIONS)?;
        rlimits::lift_those_of_home(pid)?;
        let mut init = Init {
            pid,
            mailbox,
            window,
            socket,
            clocks: Clocks::default(),
        };
        // With SIGCHLD ignored, children are reaped as soon as the tracer has seen their end.
        init.mailbox.data()[..8].copy_from_slice(&1u64.to_ne_bytes());
        init.mailbox.data()[8..32].fill(0);
        let at = init.data_address();
        let ignore = Call::new(libc::SYS_rt_sigaction, &[libc::SIGCHLD as u64, at, 0, 8]);
        let paths = [b"/\0", process::INIT_PATH.to_bytes_with_nul()].concat();
        init.mailbox.data()[32..][..paths.len()].copy_from_slice(&paths);
        let (root, program) = (at + 32, at + 34);
        let read_only = libc::MS_REMOUNT | libc::MS_RDONLY | libc::MS_BIND;
        let calls = [
            ignore,
            Call::new(libc::SYS_unlink, &[program]),
            Call::new(libc::SYS_mount, &[0, root, 0, read_only, 0]),
        ];
        init.mailbox.post(&calls);
        if !init.mailbox.wait(Some(BATCH_TIMEOUT))
            || (0..calls.len()).any(|call| init.mailbox.result(call) != 0)
        {
            return Err(io::Error::other(
                "the init of the guest's namespaces does not answer",
            ));
        }
        Ok(init)
    }

    /// Forks a child with a pid of our choice, as for a body, and ends both.
    ///
    /// # Errors
    /// The step that the kernel has refused.
    pub fn try_and_end(mut self) -> Result<(), ImageError> {
        let forked = self.set_next_pid(2).and_then(|()| self.fork_with_pid(2));
        forked
            .iter()
            .chain([&self.pid])
            .for_each(|pid| end_all(&[(*pid, *pid)]));
        forked.map(drop)
    }

    /// Whether init is ending. That kills all bodies before their ends are reported.
    pub fn is_ending(&self) -> bool {
        Stat::of(&stat::text(self.pid)).is_exiting()
    }

    /// Takes a mailbox of the window, for one of its descendants.
    pub(crate) fn take_mailbox(&self) -> Result<Mailbox, ImageError> {
        let none = || ImageError::Refused("no free mailbox in the window".into());
        self.window.take_mailbox().ok_or_else(none)
    }

    fn data_address(&self) -> u64 {
        PLACES[0] + self.mailbox.data_offset()
    }

    /// Makes `pid` the next one that the kernel assigns in the guest's namespace.
    pub fn set_next_pid(&mut self, pid: i32) -> Result<(), ImageError> {
        let text = (pid - 1).to_string();
        self.mailbox.data()[..text.len()].copy_from_slice(text.as_bytes());
        let at = self.data_address();
        self.mailbox.post(&[Call::new(
            libc::SYS_pwrite64,
            &[LAST_PID, at, text.len() as u64, 0],
        )]);
        self.batch_over("set the next pid", pid)
    }

    /// By how much the clocks of future bodies are ahead of ours.
    pub fn clocks(&self) -> Clocks {
        self.clocks
    }

    /// Sets the clocks of future bodies. Existing bodies keep theirs, and so do their children.
    ///
    /// # Errors
    /// The kernel makes no time namespace: bodies would have the clocks of the last one.
    pub fn set_clocks(&mut self, ahead: Clocks) -> Result<(), ImageError> {
        if ahead == self.clocks {
            return Ok(());
        }
        self.mailbox
            .post(&[Call::new(libc::SYS_unshare, &[CLONE_NEWTIME])]);
        self.batch_over("make a time namespace", self.pid)?;
        // If this fails, new children would have the clocks of the last namespace.
        clocks::set_ahead(self.pid, ahead).map_err(ImageError::step("set the clocks", self.pid))?;
        self.clocks = ahead;
        Ok(())
    }

    fn batch_over(&mut self, doing: &'static str, pid: i32) -> Result<(), ImageError> {
        let step = ImageError::step(doing, pid);
        if !self.mailbox.wait(Some(BATCH_TIMEOUT)) {
            return Err(step(io::Error::from(io::ErrorKind::TimedOut)));
        }
        match self.mailbox.result(0) {
            error if error < 0 => Err(step(io::Error::from_raw_os_error(-error as i32))),
            _ => Ok(()),
        }
    }

    /// Forks a child with `pid` in the guest's namespace. Returns its pid here; it is seized and
    /// stopped.
    pub(crate) fn fork_with_pid(&mut self, pid: i32) -> Result<i32, ImageError> {
        let signal = libc::SIGCHLD as u64;
        give_birth(self.pid, PLACES[0], &mut self.mailbox, signal, 0, Some(pid))
    }
}

/// Makes traced thread `parent`, which serves `mailbox` of the window at `place`, clone a child with
/// `signal` and `flags`. The child gets `tid` in the guest's namespace, or any id. Returns its id
/// here; it is seized and stopped.
pub(crate) fn give_birth(
    parent: i32,
    place: u64,
    mailbox: &mut Mailbox,
    signal: u64,
    flags: u64,
    tid: Option<i32>,
) -> Result<i32, ImageError> {
    let step = |doing| ImageError::step(doing, tid.unwrap_or(parent));
    let at = place + mailbox.data_offset();
    let (set_tid, count) = tid.map_or((0, 0), |_| (at + 128, 1));
    // struct clone_args.
    let args: [u64; 11] = [flags, 0, 0, 0, signal, 0, 0, 0, set_tid, count, 0];
    mailbox.data()[..88].copy_from_slice(args.as_bytes());
    mailbox.data()[128..132].copy_from_slice(tid.unwrap_or(0).as_bytes());
    mailbox.post(&[Call::new(libc::SYS_clone3, &[at, 88])]);
    let mut child = 0;
    while child == 0 {
        match ptrace::poll_stop(parent).map_err(step("wait for the parent"))? {
            Some(Stop::Fork) => {
                child = ptrace::event_message(parent).map_err(step("read the child's id"))? as i32;
                ptrace::resume(parent, 0).map_err(step("resume the parent"))?;
            }
            Some(_) => ptrace::resume(parent, 0).map_err(step("resume the parent"))?,
            // Either the event is about to arrive, or the call has failed.
            None if mailbox.wait(Some(Duration::from_micros(20))) => break,
            None => {}
        }
    }
    Maker::new(parent, place, mailbox).await_batch("clone")?;
    if mailbox.result(0) < 0 {
        let errno = -mailbox.result(0) as i32;
        return Err(step("clone")(io::Error::from_raw_os_error(errno)));
    }
    wait_stopped(child)?;
    Ok(child)
}

/// Waits for the stop of thread `tid`, which is about to stop.
pub(crate) fn wait_stopped(tid: i32) -> Result<(), ImageError> {
    ptrace::await_stop(tid)
        .map(drop)
        .map_err(ImageError::step("wait for a thread", tid))
}

/// Ends a body and waits for the ends of its threads; the first is the leader.
pub(crate) fn end_all(threads: &[(i32, i32)]) {
    let Some((leader, _)) = threads.first() else {
        return;
    };
    // ESRCH: the body has ended by itself.
    let _ = ptrace::kill(*leader, libc::SIGKILL);
    // The kernel reports the leader's end last.
    for (tid, _) in threads.iter().rev() {
        ptrace::reap(*tid);
    }
}

/// Returns the range of the window at `place`.
pub(crate) fn window_at(place: u64) -> (u64, u64) {
    (place, place + GEOMETRY.bytes() as u64)
}

/// Points a stopped thread at its mailbox and starts the stub.
pub(crate) fn start_stub(tid: i32, place: u64, mailbox: &Mailbox) -> Result<(), ImageError> {
    let step = |doing| ImageError::step(doing, tid);
    let mut regs = ptrace::registers(tid).map_err(step("read the registers"))?;
    point_at_mailbox(&mut regs, place, place + mailbox.offset());
    ptrace::set_registers(tid, &regs).map_err(step("point the thread at the stub"))?;
    ptrace::resume(tid, 0).map_err(step("start the stub"))
}
