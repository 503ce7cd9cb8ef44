//! Answers the notified calls of a confined job, on a thread of its home proxy.
//!
//! A call proceeds only if Landlock judges it, or if its registers alone decide. Whatever rests on a path, and is not covered
//! by Landlock, the supervisor does itself.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, umask};
use node::api::door;
use node::api::job_setup::{Confinement, Right};
use sys::seccomp::{Listener, Notification};
use sys::thread::lock;

use crate::caller::{Caller, link_to, path_of};
use crate::calls::{self, Action, At, Name, OpenFlags};
use crate::grants::Index;
use crate::hints::{Denial, Denials, Layout, quoted};
use crate::own_shm::{self, SHM};
use crate::{attributes, domain};

const UNIX_SOCKETS: &str = "Unix sockets, which only Linux 7.1 can confine";

/// The supervisor of one job.
pub struct Supervisor {
    listener: Listener,
    grants: Index,
    job: Confinement,
    has_unix_sockets: bool,
    has_inner_domain: AtomicBool,
    denials: Mutex<Denials>,
    /// Files of the home proxy that a deputy's thread is about to open, by its id.
    loans: Mutex<HashMap<i32, File>>,
    doors: Mutex<HashMap<PathBuf, Door>>,
}

/// What the open of a path gives the job, beyond its domain.
enum Door {
    /// A connection to the socket with this abstract name.
    Socket(String),
    /// A file of the home proxy, for reading.
    File(Weak<File>),
}

enum Answer {
    Proceed,
    Done,
    Open(Opening),
    Connect(String),
    File(Arc<File>),
}

/// An open that the supervisor makes instead of the caller.
struct Opening {
    path: PathBuf,
    flags: OFlag,
    mode: Mode,
}

/// One call that is being answered.
struct Call<'a> {
    of: &'a Supervisor,
    caller: Caller,
}

impl Supervisor {
    /// Takes the `listener` of the filter of `job`.
    pub fn new(job: &Confinement, listener: OwnedFd) -> Supervisor {
        Supervisor {
            listener: Listener::new(listener),
            grants: Index::of(&job.grants),
            job: job.clone(),
            has_unix_sockets: domain::covers_unix_sockets(),
            has_inner_domain: AtomicBool::new(false),
            denials: Mutex::default(),
            loans: Mutex::default(),
            doors: Mutex::default(),
        }
    }

    /// Whether a process of the job may have a Landlock domain of its own, within the job's.
    pub fn has_inner_domain(&self) -> bool {
        self.has_inner_domain.load(SeqCst)
    }

    /// Lets thread `tid` open `file` for reading by its name in this process's `/proc/PID/fd`, while `open` runs. Landlock
    /// keeps the job out of there.
    pub fn lend<T>(&self, tid: i32, file: &File, open: impl FnOnce() -> T) -> T {
        if let Ok(file) = file.try_clone() {
            lock(&self.loans).insert(tid, file);
        }
        let opened = open();
        lock(&self.loans).remove(&tid);
        opened
    }

    /// Lets the job pass the [door] of the socket with this abstract `name`.
    pub fn admit_to_socket(&self, name: String) {
        lock(&self.doors).insert(door::path(&name), Door::Socket(name));
    }

    /// Lets the job open `file` for reading by its name in this process's `/proc/PID/fd`, until it is closed here.
    pub fn admit_to_file(&self, file: &Arc<File>) {
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        lock(&self.doors).insert(path.into(), Door::File(Arc::downgrade(file)));
    }

    /// Returns lines that tell the user what has been denied, and how to allow it.
    pub fn hints(&self) -> Vec<String> {
        let layout = Layout::of(self.job.work.clone().into());
        lock(&self.denials).lines(&layout, &self.grants)
    }

    /// Serves until the job's last process has ended.
    pub fn run(&self) {
        // Only the umask of the caller is to count.
        if unshare(CloneFlags::CLONE_FS).is_ok() {
            umask(Mode::empty());
        }
        let may_lose_answers = sys::features::loses_answers();
        std::thread::scope(|scope| {
            loop {
                match self.listener.receive() {
                    Ok(call) => {
                        if may_lose_answers {
                            self.listener.hold(call.id);
                        }
                        self.serve(&call, scope);
                    }
                    Err(_) if self.listener.is_over() => return,
                    Err(_) => {}
                }
            }
        });
    }

    fn serve<'a>(&'a self, notified: &Notification, scope: &'a std::thread::Scope<'a, '_>) {
        let Notification {
            id, tid, nr, args, ..
        } = *notified;
        let call = Call {
            of: self,
            caller: Caller { tid, args },
        };
        let answer = match calls::action(nr.into(), &args).filter(|_| notified.is_native()) {
            Some(action) => call.answer(nr.into(), action),
            None => call.deny("the calls of 32-bit programs", Errno::ENOSYS),
        };
        let sent = answer.and_then(|answer| match answer {
            Answer::Proceed => self.listener.proceed(id),
            Answer::Done => self.listener.answer(id, 0),
            Answer::Connect(name) => {
                let socket = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
                self.listener
                    .answer_with(id, socket.as_fd(), libc::O_CLOEXEC)
            }
            Answer::File(file) => self.listener.answer_with(id, file.as_fd(), libc::O_CLOEXEC),
            // Neither a FIFO nor a lease may block the supervisor: its holder may have to make calls.
            Answer::Open(opening) => match self.open(id, &opening, OFlag::O_NONBLOCK) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && !opening.flags.contains(OFlag::O_NONBLOCK) =>
                {
                    let wait = move || self.fail(id, self.open(id, &opening, OFlag::empty()));
                    std::thread::Builder::new()
                        .spawn_scoped(scope, wait)
                        .map(drop)
                }
                sent => sent,
            },
        });
        self.fail(id, sent);
    }

    /// Answers call `id` with a file.
    fn open(&self, id: u64, opening: &Opening, more: OFlag) -> io::Result<()> {
        let flags = opening.flags | more | OFlag::O_CLOEXEC;
        let file = open(&opening.path, flags, opening.mode)?;
        fcntl(&file, FcntlArg::F_SETFL(opening.flags))?;
        self.listener
            .answer_with(id, file.as_fd(), opening.flags.bits())
    }

    /// Answers call `id` with the error, if there is one.
    fn fail(&self, id: u64, sent: io::Result<()>) {
        if let Err(error) = sent {
            // ENOENT: the caller was killed.
            let _ = self
                .listener
                .answer(id, -i64::from(error.raw_os_error().unwrap_or(libc::EINVAL)));
        }
    }
}

impl Call<'_> {
    fn answer(&self, nr: i64, action: Action) -> io::Result<Answer> {
        let (caller, job) = (&self.caller, &self.of.job);
        let [first, second] = [0, 1].map(|index| caller.args[index] as i32);
        let allowed_if = |may: bool, what: &str, errno| match may {
            true => Ok(Answer::Proceed),
            false => self.deny(what, errno),
        };
        let lacks = |denial, errno: Errno| {
            self.note(denial);
            Err(errno.into())
        };
        match action {
            Action::Open(at, flags) => self.open(at, flags).unwrap_or(Ok(Answer::Proceed)),
            Action::Truncate => self.truncate().unwrap_or(Ok(Answer::Proceed)),
            Action::Inquire(at, inquiry) => {
                match caller.path(at).ok().and_then(|path| self.in_own_shm(&path)) {
                    Some(own) => own_shm::answer(caller, inquiry, &caller.open(at, &own)?)
                        .map(|()| Answer::Done),
                    None => Ok(Answer::Proceed),
                }
            }
            Action::Execute(at) => {
                let _ = caller
                    .path(at)
                    .and_then(|path| self.check(&caller.open(at, &path)?, &[Right::Read]));
                Ok(Answer::Proceed)
            }
            Action::Names(names) => self.names(nr, names).unwrap_or(Ok(Answer::Proceed)),
            Action::Change(at, attribute) => {
                let path = caller.path(at)?;
                let file = caller.open(at, &self.in_own_shm(&path).unwrap_or(path))?;
                let kind = file.metadata()?.file_type();
                // A job may write some devices, but not open them to others.
                let is_device = kind.is_char_device() || kind.is_block_device();
                if is_device && !matches!(attribute, calls::Attribute::Times(_))
                    || !self.check(&file, &[Right::Write])?
                {
                    return Err(Errno::EPERM.into());
                }
                attributes::change(caller, at, attribute, &file).map(|()| Answer::Done)
            }
            Action::Process(index) => allowed_if(
                is_of_job(caller.args[index] as i32)?,
                calls::OTHER_PROCESSES,
                Errno::EPERM,
            ),
            Action::Socket => match first {
                libc::AF_UNIX => allowed_if(self.of.has_unix_sockets, UNIX_SOCKETS, Errno::EACCES),
                libc::AF_INET | libc::AF_INET6 | libc::AF_NETLINK if job.net => Ok(Answer::Proceed),
                libc::AF_INET | libc::AF_INET6 | libc::AF_NETLINK => {
                    lacks(Denial::Network, Errno::EACCES)
                }
                _ => self.deny("sockets of other families than Unix and IP", Errno::EACCES),
            },
            // One of datagrams could send to any path.
            Action::SocketPair => {
                let is_connected = matches!(second & 0xf, libc::SOCK_STREAM | libc::SOCK_SEQPACKET);
                allowed_if(
                    first == libc::AF_UNIX && (is_connected || self.of.has_unix_sockets),
                    UNIX_SOCKETS,
                    Errno::EACCES,
                )
            }
            Action::Ipc if self.of.grants.allows(SHM.as_ref(), Right::Write) => Ok(Answer::Proceed),
            // EACCES would mean that this key is taken: PostgreSQL tries the next one for ever.
            Action::Ipc => lacks(Denial::Ipc, Errno::ENOSYS),
            Action::Filter => allowed_if(
                second as u64 & libc::SECCOMP_FILTER_FLAG_NEW_LISTENER == 0,
                "a seccomp filter with a listener",
                Errno::EBUSY,
            ),
            Action::Restrict => {
                self.of.has_inner_domain.store(true, SeqCst);
                Ok(Answer::Proceed)
            }
            Action::Refuse(errno, what) => self.deny(what, Errno::from_raw(errno)),
            Action::Absent => Err(Errno::ENOSYS.into()),
        }
    }

    /// Returns the answer to an open; `None`: it is the kernel's.
    fn open(&self, at: At, flags: OpenFlags) -> Option<io::Result<Answer>> {
        let (caller, path) = (&self.caller, self.caller.path(at).ok()?);
        let mode_in = |index: usize| Some(Mode::from_bits_truncate(caller.args[index] as u32));
        let (flags, mode) = match flags {
            OpenFlags::In(index) => (caller.args[index] as i32, mode_in(index + 1)),
            OpenFlags::How(index) => {
                let how = caller.bytes(caller.args[index], 4).ok()?;
                (i32::from_ne_bytes(*how.first_chunk()?), None)
            }
            OpenFlags::Fixed(flags) => (flags, mode_in(1)),
        };
        (flags & libc::O_PATH == 0).then_some(())?;
        let instead = |path, more: OFlag, mode| {
            let flags = OFlag::from_bits_retain(flags) | more;
            Ok(Answer::Open(Opening { path, flags, mode }))
        };
        if let Some(lent) = lock(&self.of.loans).get(&caller.tid)
            && flags & libc::O_ACCMODE == libc::O_RDONLY
        {
            return Some(instead(link_to(lent), OFlag::empty(), Mode::empty()));
        }
        match lock(&self.of.doors).get(&path) {
            Some(Door::Socket(name)) => return Some(Ok(Answer::Connect(name.clone()))),
            Some(Door::File(file)) => return file.upgrade().map(Answer::File).map(Ok),
            None => {}
        }
        // tmpfile(3) ignores TMPDIR.
        let is_nameless = path == Path::new("/tmp") && flags & libc::O_TMPFILE == libc::O_TMPFILE;
        if let Some((own, mode)) = self
            .in_own_shm(&path)
            .or(is_nameless.then(|| self.of.job.tmp.clone().into()))
            .zip(mode)
        {
            return Some(instead(own, OFlag::O_NOFOLLOW, mode - umask_of(caller.tid)));
        }
        let rights: &[Right] = match flags & libc::O_ACCMODE {
            libc::O_RDONLY if flags & libc::O_DIRECTORY != 0 => &[Right::List],
            libc::O_RDONLY => &[Right::Read],
            libc::O_WRONLY => &[Right::Write],
            _ => &[Right::Write, Right::Read],
        };
        let is_new_only = flags & libc::O_CREAT != 0 && flags & libc::O_EXCL != 0;
        let follows = flags & libc::O_NOFOLLOW == 0;
        match caller.open(At { follows, ..at }, &path) {
            Ok(file) if !is_new_only => drop(self.check(&file, rights)),
            Err(_) if flags & libc::O_CREAT != 0 => self.check_name(at, &path, Name::Make),
            _ => {}
        }
        None
    }

    /// Returns the answer to a call that changes directories; `None`: it is the kernel's.
    fn names(&self, nr: i64, names: &[(At, Name)]) -> Option<io::Result<Answer>> {
        let paths = names
            .iter()
            .map(|(at, _)| self.caller.path(*at).ok())
            .collect::<Option<Vec<_>>>()?;
        let own: Option<Vec<_>> = paths.iter().map(|path| self.in_own_shm(path)).collect();
        if let Some(changed) = own.and_then(|own| own_shm::change(nr, &self.caller.args, &own)) {
            return Some(changed.map(|()| Answer::Done));
        }
        for ((at, name), path) in names.iter().zip(&paths) {
            self.check_name(*at, path, *name);
        }
        None
    }

    /// Returns the answer to truncate(2); `None`: it is the kernel's.
    fn truncate(&self) -> Option<io::Result<Answer>> {
        let (caller, at) = (&self.caller, calls::path(0));
        let path = caller.path(at).ok()?;
        let Some(own) = self.in_own_shm(&path) else {
            let _ = self.check(&caller.open(at, &path).ok()?, &[Right::Write]);
            return None;
        };
        let flags = OFlag::O_WRONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let file = open(&own, flags, Mode::empty());
        let cut = file.and_then(|file| nix::unistd::ftruncate(file, caller.args[1].cast_signed()));
        Some(cut.map(|()| Answer::Done).map_err(Into::into))
    }

    fn in_own_shm(&self, path: &Path) -> Option<PathBuf> {
        own_shm::translated(self.of.job.shm.as_ref()?.as_ref(), path)
    }

    /// Names the directory of `path`, if the job may not change this name in it.
    fn check_name(&self, at: At, path: &Path, name: Name) {
        let follows = false;
        let exists = || self.caller.open(At { follows, ..at }, path).is_ok();
        let directory = self
            .caller
            .open(at, path.parent().unwrap_or(path))
            .and_then(|directory| path_of(&directory));
        if let Ok(Some(directory)) = directory
            && !self.of.grants.allows(&directory, Right::Write)
            // That is how an `O_TMPFILE` gets its name, open(2).
&& !(name == Name::Link && directory.starts_with("/proc"))
&& (name == Name::Replace || exists() == (name != Name::Make))
        {
            self.name(&directory, Right::Write);
        }
    }

    /// Returns whether the job has these `rights` to `file`, and names it if not.
    fn check(&self, file: &File, rights: &[Right]) -> io::Result<bool> {
        let Some(path) = path_of(file)? else {
            return Ok(true);
        };
        let lacking = rights
            .iter()
            .find(|right| !self.of.grants.allows(&path, **right));
        Ok(lacking.inspect(|right| self.name(&path, **right)).is_none())
    }

    fn name(&self, path: &Path, right: Right) {
        let was_granted =
            |(granted, has): &(_, Right)| path == granted && [right, Right::All].contains(has);
        self.note(match (right, path.parent()) {
            // Pids differ in the next run, and a right to all of /proc would reach other processes.
            _ if path.starts_with("/proc") => Denial::Other("writing in /proc".to_owned()),
            (_, Some(directory)) if self.of.job.grants.iter().any(was_granted) => {
                let (path, directory) = (quoted(path), quoted(directory));
                Denial::Other(format!("{path}, which was replaced while the job ran, without a right to all of {directory}"))
            }
            (Right::List | Right::Read, _) => Denial::Read(path.to_owned()),
            (Right::Write | Right::All, _) => Denial::Write(path.to_owned()),
        });
    }

    fn deny(&self, what: &str, errno: Errno) -> io::Result<Answer> {
        self.note(Denial::Other(what.to_owned()));
        Err(errno.into())
    }

    fn note(&self, denial: Denial) {
        lock(&self.of.denials).note(denial);
    }
}

fn umask_of(tid: i32) -> Mode {
    let mask = sys::proc_text::umask(&sys::proc_text::status(tid));
    Mode::from_bits_truncate(mask.unwrap_or(0o077))
}

/// Whether this process traces thread `tid`.
fn is_of_job(tid: i32) -> io::Result<bool> {
    let status = sys::proc_text::read(format!("/proc/{tid}/status")).map_err(|_| Errno::ESRCH)?;
    let tracer = sys::proc_text::status_field(&status, "TracerPid:");
    Ok(tracer.is_some_and(|tracer| Path::new("/proc/self/task").join(tracer).exists()))
}
