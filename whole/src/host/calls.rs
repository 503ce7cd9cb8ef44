//! The system calls that the container's seccomp filter holds back, and the threads that answer them.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use sys::proc_text;
use sys::seccomp::{Listener, Notification};
use sys::thread::lock;

use crate::shared::error;
use crate::shared::locate;

use super::kernel::{Kernel, Located};
use crate::shared::threads;

/// The kernel turns this result into `EINTR`, or makes the call again, as the signal's action says.
const ERESTARTSYS: i32 = 512;
/// How soon a signal ends a wait.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Most threads that wait for the next call.
const IDLE_MAX: usize = 3;

/// What becomes of a call that does not fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The kernel makes it.
    Proceed,
    /// It has been made, and returns 0.
    Done,
    /// It has been made, and returns this length.
    Read(usize),
    /// It has been made, and returns `EINPROGRESS`.
    Begun,
}

/// A call whose thread waits.
pub(super) struct Call<'a> {
    server: &'a Server,
    note: Notification,
}

impl Call<'_> {
    pub(super) fn thread(&self) -> i32 {
        self.note.tid
    }

    pub(super) fn number(&self) -> i64 {
        self.note.nr.into()
    }

    pub(super) fn argument(&self, index: usize) -> u64 {
        self.note.args[index]
    }

    /// Returns the text that an argument points to, if that has fewer than `bytes_max`.
    pub(super) fn text(&self, index: usize, bytes_max: usize) -> io::Result<OsString> {
        let mut bytes = vec![0; bytes_max];
        let count = sys::vm::read(self.thread(), self.argument(index), &mut bytes)?;
        bytes.truncate(
            bytes[..count]
                .iter()
                .position(|byte| *byte == 0)
                .ok_or(error(libc::EFAULT))?,
        );
        Ok(OsString::from_vec(bytes))
    }

    /// The same for a path.
    pub(super) fn path(&self, index: usize) -> io::Result<PathBuf> {
        self.text(index, libc::PATH_MAX as usize).map(PathBuf::from)
    }

    /// Returns a duplicate of the descriptor in this argument.
    pub(super) fn descriptor(&self, index: usize) -> io::Result<OwnedFd> {
        let thread = sys::pidfd::of_thread(self.thread())?;
        let fd = sys::pidfd::getfd(thread.as_fd(), self.argument(index) as i32)?;
        self.check().map(|()| fd)
    }

    /// Gives `act` a link in `/proc` to the descriptor in this argument. The link has that descriptor's permissions.
    pub(super) fn with_link<T>(
        &self,
        index: usize,
        act: impl Fn(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let link = format!("/proc/{}/fd/{}", self.thread(), self.argument(index) as i32);
        act(link.as_ref()).or_else(|failure| match failure.kind() {
            io::ErrorKind::NotFound => Err(error(libc::EBADF)),
            // The process is not dumpable.
            io::ErrorKind::PermissionDenied => {
                act(&crate::shared::by_proc(&self.descriptor(index)?))
            }
            _ => Err(failure),
        })
    }

    /// Opens the file of the descriptor in this argument with `O_PATH`.
    pub(super) fn reopen(&self, index: usize) -> io::Result<OwnedFd> {
        self.with_link(index, |link| locate(link).map(Into::into))
    }

    /// Gives the number of the descriptor in its first argument to another `file`.
    pub(super) fn replace(&self, file: &impl AsFd) -> io::Result<()> {
        let number = self.argument(0) as i32;
        let flags = proc_text::fdinfo::FdInfo::of(self.thread(), number)
            .ok()
            .and_then(|info| info.flags());
        self.server.listener.install_with(
            self.note.id,
            file.as_fd(),
            number,
            flags.unwrap_or(libc::O_CLOEXEC),
        )
    }

    /// Returns the file of its first argument, if that is of the replica.
    pub(super) fn file(&self) -> io::Result<Option<Located>> {
        self.identify(self.reopen(0)?)
    }

    /// Opens a file with `O_PATH`, as its thread would from the directory with the descriptor `start`.
    pub(super) fn open(&self, start: i32, path: &Path, follows: bool) -> io::Result<OwnedFd> {
        let thread = self.thread();
        let link =
            |name: &Path| std::fs::read_link(Path::new(&format!("/proc/{thread}")).join(name));
        // Programs shorten long paths by a descriptor.
        let absolute = match path.strip_prefix("/proc/self/fd").map(Path::components) {
            Ok(mut rest) => link(&PathBuf::from_iter([
                "fd".as_ref(),
                rest.next().ok_or(error(libc::EINVAL))?.as_os_str(),
            ]))?
            .join(rest),
            Err(_) if path.is_absolute() => path.to_owned(),
            Err(_) if start == libc::AT_FDCWD => link("cwd".as_ref())?.join(path),
            Err(_) => link(format!("fd/{start}").as_ref())?.join(path),
        };
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = File::from(rustix::fs::open(
            format!("/proc/{thread}/root"),
            flags,
            Mode::empty(),
        )?);
        let flags = if follows {
            flags
        } else {
            flags | OFlags::NOFOLLOW
        };
        loop {
            match rustix::fs::openat2(
                &root,
                absolute.components().as_path(),
                flags,
                Mode::empty(),
                ResolveFlags::IN_ROOT,
            ) {
                // A rename has happened somewhere meanwhile.
                Err(rustix::io::Errno::AGAIN) => {}
                opened => return Ok(opened?),
            }
        }
    }

    /// Finds out which of the replica's files this is.
    pub(super) fn identify(&self, file: OwnedFd) -> io::Result<Option<Located>> {
        self.server.kernel.identify(file)
    }

    /// Fails if the thread waits no more.
    pub(super) fn check(&self) -> io::Result<()> {
        let waits = self.server.listener.is_valid(self.note.id);
        waits.then_some(()).ok_or(error(libc::EINTR))
    }

    /// Prepares for an effect that must not happen twice.
    pub(super) fn commit(&self) {
        if self.server.loses_answers {
            self.server.listener.hold(self.note.id);
        }
    }

    /// Waits for a result. `is_slow`: the call is one that a signal interrupts.
    pub(super) fn await_result<T>(
        &self,
        result: &mpsc::Receiver<T>,
        is_slow: bool,
    ) -> io::Result<T> {
        let mut doubts = 0;
        loop {
            match result.recv_timeout(LOOK_EVERY) {
                Ok(result) => return Ok(result),
                Err(RecvTimeoutError::Disconnected) => return Err(error(libc::EIO)),
                Err(RecvTimeoutError::Timeout) if is_slow => self.check_signals(&mut doubts)?,
                Err(RecvTimeoutError::Timeout) => self.check()?,
            }
        }
    }

    /// Waits for at least this `time`, unless a signal interrupts the call.
    pub(super) fn sleep(&self, time: Duration) -> io::Result<()> {
        let (until, mut doubts) = (Instant::now() + time, 0);
        while Instant::now() < until || doubts > 0 {
            std::thread::sleep(LOOK_EVERY);
            self.check_signals(&mut doubts)?;
        }
        Ok(())
    }

    /// Fails if the thread has a signal to take. One for the whole process is this thread's if the kernel has woken the thread for it,
    /// after which that sleeps in state D, and no other thread has taken it since the last look.
    fn check_signals(&self, doubts: &mut u32) -> io::Result<()> {
        self.check()?;
        let status = proc_text::status(self.thread());
        let set = |name| proc_text::set_field(&status, name).unwrap_or(0);
        let is_woken =
            proc_text::status_field(&status, "State:").is_some_and(|state| state.starts_with('D'));
        *doubts = match is_woken && set("ShdPnd:") & !set("SigBlk:") != 0 {
            true => *doubts + 1,
            false => 0,
        };
        match set("SigPnd:") & !set("SigBlk:") != 0 || *doubts > 1 {
            true => Err(error(ERESTARTSYS)),
            false => Ok(()),
        }
    }
}

type Handler = Box<dyn Fn(&Call<'_>) -> io::Result<Verdict> + Send + Sync>;

struct Server {
    listener: Listener,
    kernel: Arc<Kernel>,
    handler: Handler,
    idle_threads: AtomicUsize,
    loses_answers: bool,
    /// Otherwise only a killed thread misses its answer, and its id may become another thread's.
    is_interruptible: bool,
    threads: Mutex<Callers>,
    served: Condvar,
}

/// Before Linux 5.19 a signal interrupts any call that waits here, and the thread may make it again.
#[derive(Default)]
struct Callers {
    /// The threads of which a call is being served.
    busy: HashSet<i32>,
    /// Calls that were made, but whose threads have not heard so.
    untold: HashMap<i32, (Notification, Verdict)>,
}

/// Starts the threads that answer the calls of a job, whose files this `kernel` has. They end with its last process.
pub(super) fn serve(
    listener: OwnedFd,
    kernel: &Arc<Kernel>,
    handler: impl Fn(&Call<'_>) -> io::Result<Verdict> + Send + Sync + 'static,
) -> io::Result<()> {
    let server = Arc::new(Server {
        listener: Listener::new(listener),
        kernel: Arc::clone(kernel),
        handler: Box::new(handler),
        idle_threads: 0.into(),
        loses_answers: sys::features::loses_answers(),
        is_interruptible: !sys::features::has_wait_killable(),
        threads: Mutex::default(),
        served: Condvar::new(),
    });
    server.add_thread()
}

impl Server {
    fn add_thread(self: &Arc<Self>) -> io::Result<()> {
        let server = Arc::clone(self);
        threads::spawn("calls", move || server.run())
    }

    /// A call may wait for long, so another thread is always ready for the next.
    fn run(self: &Arc<Self>) {
        while self.idle_threads.fetch_add(1, SeqCst) < IDLE_MAX {
            let received = self.listener.receive();
            let was_last = self.idle_threads.fetch_sub(1, SeqCst) == 1;
            match received {
                Ok(note) => {
                    if was_last {
                        // After a failure the next call waits for this one.
                        let _ = self.add_thread();
                    }
                    self.answer(note);
                }
                Err(_) if self.listener.is_over() => return,
                Err(_) => {}
            }
        }
        self.idle_threads.fetch_sub(1, SeqCst);
    }

    fn answer(&self, note: Notification) {
        let mut callers = threads::wait(&self.served, &self.threads, |callers| {
            !callers.busy.contains(&note.tid)
        });
        callers.busy.insert(note.tid);
        let earlier = callers.untold.remove(&note.tid);
        drop(callers);
        let verdict = match earlier {
            Some((earlier, verdict)) if (earlier.nr, earlier.args) == (note.nr, note.args) => {
                Ok(verdict)
            }
            _ => (self.handler)(&Call { server: self, note }),
        };
        let told = match &verdict {
            Ok(Verdict::Proceed) => self.listener.proceed(note.id),
            Ok(Verdict::Done) => self.listener.answer(note.id, 0),
            Ok(Verdict::Read(bytes)) => self.listener.answer(note.id, *bytes as i64),
            Ok(Verdict::Begun) => self.listener.answer(note.id, (-libc::EINPROGRESS).into()),
            Err(error) => self.listener.answer(
                note.id,
                (-error.raw_os_error().unwrap_or(libc::EINVAL)).into(),
            ),
        };
        let mut callers = lock(&self.threads);
        callers.busy.remove(&note.tid);
        if let (Err(_), Ok(verdict @ (Verdict::Done | Verdict::Begun))) = (told, verdict)
            && self.is_interruptible
        {
            callers.untold.insert(note.tid, (note, verdict));
        }
        self.served.notify_all();
    }
}
