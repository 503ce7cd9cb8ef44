//! Answers the notified calls of a confined job, on a thread of its home proxy.
//!
//! A call proceeds only if Landlock judges it, or if its registers alone decide. Whatever rests on a path, and is not covered
//! by Landlock, the supervisor does itself.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::Mode;
use node::api::job::shown;
use node::api::job_setup::{Confinement, Right};
use sys::seccomp::{Listener, Notification};
use sys::thread::lock;

use crate::caller::{Caller, link_to, path_of};
use crate::calls::{self, Action, At, Name, OpenFlags};
use crate::grants::Index;
use crate::{attributes, domain};

/// Most denials that are named.
const NAMED_MAX: usize = 20;
/// The directory in which the C library makes semaphores and shared memory.
pub const SHM: &str = "/dev/shm";

/// The supervisor of one job.
pub struct Supervisor {
    listener: Listener,
    grants: Index,
    job: Confinement,
    has_unix_sockets: bool,
    has_inner_domain: AtomicBool,
    /// What has been said.
    named: Mutex<HashSet<String>>,
    /// Files of the home proxy that a deputy's thread is about to open, by its id.
    loans: Mutex<HashMap<i32, File>>,
}

enum Answer {
    Proceed,
    Done,
    /// An open file, and the flags of its open.
    Opened(OwnedFd, i32),
}

/// One call that is being answered.
struct Call<'a> {
    of: &'a Supervisor,
    caller: Caller,
    say: &'a dyn Fn(i32, &str),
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
            named: Mutex::default(),
            loans: Mutex::default(),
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

    /// Serves until the job's last process has ended. `say` writes a line for the user, on behalf of a thread.
    pub fn run(&self, say: impl Fn(i32, &str)) {
        let may_lose_answers = sys::features::loses_answers();
        loop {
            match self.listener.receive() {
                Ok(call) => {
                    if may_lose_answers {
                        self.listener.hold(call.id);
                    }
                    self.serve(&call, &say);
                }
                Err(_) if self.listener.is_over() => return,
                Err(_) => {}
            }
        }
    }

    fn serve(&self, notified: &Notification, say: &dyn Fn(i32, &str)) {
        let Notification {
            id, tid, nr, args, ..
        } = *notified;
        let call = Call {
            of: self,
            caller: Caller { tid, args },
            say,
        };
        let answer = match calls::action(nr.into(), &args).filter(|_| notified.is_native()) {
            Some(action) => call.answer(nr.into(), action),
            None => call.deny(
                "system calls of 32-bit programs are not allowed: run them without --confine",
                Errno::ENOSYS,
            ),
        };
        let sent = answer.and_then(|answer| match answer {
            Answer::Proceed => self.listener.proceed(id),
            Answer::Done => self.listener.answer(id, 0),
            Answer::Opened(file, flags) => self.listener.answer_with(id, file.as_fd(), flags),
        });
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
        let allowed_if =
            |may: bool, errno: Errno| may.then_some(Answer::Proceed).ok_or(errno.into());
        match action {
            Action::Open(at, flags) => self.open(at, flags).unwrap_or(Ok(Answer::Proceed)),
            Action::Execute(at) => {
                let _ = caller
                    .path(at)
                    .and_then(|path| self.check(&caller.open(at, &path)?, &[Right::Read]));
                Ok(Answer::Proceed)
            }
            Action::Names(names) => self.names(nr, names).unwrap_or(Ok(Answer::Proceed)),
            Action::Change(at, attribute) => {
                let file = caller.open(at, &caller.path(at)?)?;
                let kind = file.metadata()?.file_type();
                if kind.is_char_device()
                    || kind.is_block_device()
                    || !self.check(&file, &[Right::Write])?
                {
                    return Err(Errno::EPERM.into());
                }
                attributes::change(caller, at, attribute, &file).map(|()| Answer::Done)
            }
            Action::Process(index) => {
                allowed_if(is_of_job(caller.args[index] as i32)?, Errno::EPERM)
            }
            Action::Socket => match first {
                libc::AF_UNIX => allowed_if(self.of.has_unix_sockets, Errno::EACCES),
                libc::AF_INET | libc::AF_INET6 if !job.net => {
                    self.deny("the network is not allowed: add --allow-net", Errno::EACCES)
                }
                libc::AF_INET | libc::AF_INET6 => Ok(Answer::Proceed),
                family => allowed_if(family == libc::AF_NETLINK && job.net, Errno::EACCES),
            },
            // One of datagrams could send to any path.
            Action::SocketPair => {
                let is_connected = matches!(second & 0xf, libc::SOCK_STREAM | libc::SOCK_SEQPACKET);
                allowed_if(
                    first == libc::AF_UNIX && (is_connected || self.of.has_unix_sockets),
                    Errno::EACCES,
                )
            }
            Action::Ipc if self.of.grants.allows(SHM.as_ref(), Right::Write) => Ok(Answer::Proceed),
            // EACCES would mean that this key is taken: PostgreSQL tries the next one for ever.
            Action::Ipc => self.deny(
                "System V IPC and message queues are not allowed: add --allow /dev/shm",
                Errno::ENOSYS,
            ),
            Action::Filter => allowed_if(
                second as u64 & libc::SECCOMP_FILTER_FLAG_NEW_LISTENER == 0,
                Errno::EBUSY,
            ),
            Action::Restrict => {
                self.of.has_inner_domain.store(true, SeqCst);
                Ok(Answer::Proceed)
            }
            Action::Refuse(errno) => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// Returns the answer to an open; `None`: it is the kernel's.
    fn open(&self, at: At, flags: OpenFlags) -> Option<io::Result<Answer>> {
        let (caller, path) = (&self.caller, self.caller.path(at).ok()?);
        let (flags, mode) = match flags {
            OpenFlags::In(index) => (
                caller.args[index] as i32,
                Some(Mode::from_bits_truncate(caller.args[index + 1] as u32)),
            ),
            OpenFlags::How(index) => (
                i32::from_ne_bytes(*caller.bytes(caller.args[index], 4).ok()?.first_chunk()?),
                None,
            ),
            OpenFlags::Fixed(flags) => (flags, None),
        };
        (flags & libc::O_PATH == 0).then_some(())?;
        let instead = |path: &Path, more: OFlag, mode| {
            // A FIFO must not block the supervisor.
            let file = open(
                path,
                OFlag::from_bits_retain(flags) | more | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC,
                mode,
            )?;
            fcntl(&file, FcntlArg::F_SETFL(OFlag::from_bits_retain(flags)))?;
            Ok(Answer::Opened(file, flags))
        };
        if let Some(lent) = lock(&self.of.loans).get(&caller.tid)
            && flags & libc::O_ACCMODE == libc::O_RDONLY
        {
            return Some(instead(&link_to(lent), OFlag::empty(), Mode::empty()));
        }
        // tmpfile(3) ignores TMPDIR.
        let is_nameless = path == Path::new("/tmp") && flags & libc::O_TMPFILE == libc::O_TMPFILE;
        if let Some((own, mode)) = self
            .in_own_shm(&path)
            .or(is_nameless.then(|| self.of.job.tmp.clone().into()))
            .zip(mode)
        {
            return Some(instead(&own, OFlag::O_NOFOLLOW, mode));
        }
        let rights: &[Right] = match flags & libc::O_ACCMODE {
            libc::O_RDONLY if flags & libc::O_DIRECTORY != 0 => &[Right::List],
            libc::O_RDONLY => &[Right::Read],
            libc::O_WRONLY => &[Right::Write],
            _ => &[Right::Write, Right::Read],
        };
        let is_new_only = flags & libc::O_CREAT != 0 && flags & libc::O_EXCL != 0;
        match caller.open(
            At {
                follows: flags & libc::O_NOFOLLOW == 0,
                ..at
            },
            &path,
        ) {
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
        match (nr, own.as_deref()) {
            (libc::SYS_unlink | libc::SYS_unlinkat, Some([name])) => {
                Some(fs::remove_file(name).map(|()| Answer::Done))
            }
            (libc::SYS_link, Some([from, to])) => {
                Some(fs::hard_link(from, to).map(|()| Answer::Done))
            }
            _ => {
                names
                    .iter()
                    .zip(&paths)
                    .for_each(|((at, name), path)| self.check_name(*at, path, *name));
                None
            }
        }
    }

    /// Returns the job's own file for a name of shm_open(3) or sem_open(3): those of other processes are not its business.
    fn in_own_shm(&self, path: &Path) -> Option<PathBuf> {
        let name = path
            .file_name()
            .filter(|_| path.parent() == Some(SHM.as_ref()))?;
        let own = Path::new(self.of.job.shm.as_ref()?);
        (own != path).then(|| own.join(name))
    }

    /// Names the directory of `path`, if the job may not change this name in it.
    fn check_name(&self, at: At, path: &Path, name: Name) {
        let exists = || {
            self.caller
                .open(
                    At {
                        follows: false,
                        ..at
                    },
                    path,
                )
                .is_ok()
        };
        let directory = self
            .caller
            .open(at, path.parent().unwrap_or(path))
            .and_then(|directory| path_of(&directory));
        if let Ok(Some(directory)) = directory
            && !self.of.grants.allows(&directory, Right::Write)
            && (name == Name::Replace || exists() == (name == Name::Remove))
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
        if path.starts_with("/proc") {
            // Pids differ in the next run, and a right to all of /proc would reach other processes.
            return self.tell(
                "writing in /proc is not allowed: run it without --confine if it needs that",
            );
        }
        let path = quoted(path.as_os_str());
        self.tell(&match right {
            Right::List | Right::Read => {
                format!("reading {path} is not allowed: add --allow-read {path}")
            }
            Right::Write | Right::All => {
                format!("writing {path} is not allowed: add --allow {path}")
            }
        });
    }

    fn deny(&self, why: &str, errno: Errno) -> io::Result<Answer> {
        self.tell(why);
        Err(errno.into())
    }

    fn tell(&self, line: &str) {
        let mut named = lock(&self.of.named);
        if named.len() <= NAMED_MAX && named.insert(line.to_owned()) {
            (self.say)(
                self.caller.tid,
                if named.len() > NAMED_MAX {
                    "further denials are not named"
                } else {
                    line
                },
            );
        }
    }
}

/// Returns a path as a shell takes it: the job chooses the name, and the user may paste the line.
fn quoted(path: &OsStr) -> String {
    let text = shown(&path.to_string_lossy());
    match text
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+".contains(c))
    {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Whether this process traces thread `tid`.
fn is_of_job(tid: i32) -> io::Result<bool> {
    let status = sys::proc_text::read(format!("/proc/{tid}/status")).map_err(|_| Errno::ESRCH)?;
    let tracer = status
        .lines()
        .find_map(|line| line.strip_prefix("TracerPid:"));
    Ok(tracer.is_some_and(|tracer| Path::new("/proc/self/task").join(tracer.trim()).exists()))
}
