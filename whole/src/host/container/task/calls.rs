//! What a task may do: compute, use files, and use what it has made itself. Any other call drops it before the call has
//! an effect.
#![expect(non_upper_case_globals, reason = "the names of system calls")]

use std::ffi::OsString;
use std::io;
use std::mem::offset_of;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use nix::unistd::{self, Pid};
use node::api::task::Dropped;
use replica::Kind;
use sys::process::Ids;
use sys::seccomp::watch::{self, Action, When};
use sys::seccomp::{Listener, Notification};
use sys::signal_sets;

use super::held::Descriptors;
use super::view::{Found, View, is_of_task};
use crate::shared::transaction::{Access, Terms};

/// The calls that reach nothing but the task's own processes and descriptors, or tell of the host's processor and clock.
const FREE: &str = "read write futex mmap munmap mprotect close fstat lseek brk madvise pread64 pwrite64 readv writev
    preadv pwritev preadv2 pwritev2 close_range mremap msync mincore
    rt_sigprocmask rt_sigreturn rt_sigpending rt_sigtimedwait rt_sigsuspend sigaltstack restart_syscall
    pipe pipe2 dup dup2 dup3 select pselect6 poll ppoll epoll_create epoll_create1 epoll_ctl epoll_wait epoll_pwait
    epoll_pwait2 eventfd eventfd2 signalfd signalfd4 memfd_create sendfile splice tee copy_file_range ftruncate
    fallocate fadvise64 readahead fstatfs fgetxattr flistxattr getcwd umask socketpair listen accept accept4
    sendto recvfrom sendmsg recvmsg sendmmsg recvmmsg shutdown getsockname getpeername getsockopt setsockopt
    pause nanosleep clock_nanosleep clock_gettime clock_getres gettimeofday time times alarm getitimer setitimer
    timer_settime timer_gettime timer_getoverrun timer_delete timerfd_create timerfd_settime
    timerfd_gettime fork vfork exit wait4 waitid getpid gettid getppid getuid geteuid getgid getegid
    getresuid getresgid getgroups capget getrlimit getrusage arch_prctl set_tid_address set_robust_list rseq
    futex_waitv membarrier getrandom uname sysinfo getcpu sched_yield sched_getaffinity sched_getparam
    sched_getscheduler sched_get_priority_max sched_get_priority_min get_mempolicy set_mempolicy mbind
    pkey_alloc pkey_free pkey_mprotect";
/// The commands that are free, too.
const OF_FCNTL: [i32; 10] = {
    use libc::*;
    [
        F_DUPFD,
        F_DUPFD_CLOEXEC,
        F_GETFD,
        F_SETFD,
        F_GETFL,
        F_SETFL,
        F_GETPIPE_SZ,
        F_SETPIPE_SZ,
        F_ADD_SEALS,
        F_GET_SEALS,
    ]
};
const OF_IOCTL: [libc::Ioctl; 7] = {
    use libc::*;
    [
        TCGETS, TCGETS2, TIOCGWINSZ, FIONREAD, FIONBIO, FIOCLEX, FIONCLEX,
    ]
};
const OF_PRCTL: [i32; 7] = {
    use libc::*;
    [
        PR_SET_NAME,
        PR_GET_NAME,
        PR_SET_VMA,
        PR_CAPBSET_READ,
        PR_GET_DUMPABLE,
        PR_SET_THP_DISABLE,
        PR_SET_PTRACER,
    ]
};
/// The flags of clone(2) that make namespaces or siblings.
const LEAVING: u64 = 0x7e02_0000 | libc::CLONE_PARENT as u64;

/// Installs the filter in this process. Returns the descriptor for its listener.
pub(super) fn trap() -> io::Result<OwnedFd> {
    let number = |name| (0..1024).find(|nr| syscalls::row(*nr).is_some_and(|row| row.name == name));
    let free = FREE
        .split_whitespace()
        .filter_map(number)
        .map(|nr| (nr.into(), When::Always));
    let of = |nr, index, command: u32| (nr, When::Is(index, command));
    let by_descriptor = libc::AT_EMPTY_PATH as u32;
    let rows = [
        of(libc::SYS_newfstatat, 3, by_descriptor),
        of(libc::SYS_statx, 2, by_descriptor),
    ]
    .into_iter()
    // A child may send its parent any signal at its end. Neither SIGCHLD nor 0 has the bit of SIGINT.
    .chain([(
        libc::SYS_clone,
        When::Masked([(0, LEAVING as u32, 0), (0, libc::SIGINT as u32, 0)]),
    )])
    .chain(OF_FCNTL.map(|command| of(libc::SYS_fcntl, 1, command as u32)))
    .chain(OF_IOCTL.map(|command| of(libc::SYS_ioctl, 1, command as u32)))
    .chain(OF_PRCTL.map(|command| of(libc::SYS_prctl, 0, command as u32)))
    .chain(free);
    watch::install_for_all_but(&Vec::from_iter(
        rows.map(|(nr, when)| (nr, when, Action::Allow)),
    ))
}

pub(super) struct Judge<'a> {
    terms: &'a Terms,
    pub(super) view: View,
    pub(super) is_synced: bool,
    /// Until then the calls are Homenode's.
    has_executed: bool,
    /// The id of the last call that has got its answer. The kernel counts them, also those that a signal takes away.
    answered: Option<u64>,
    /// The signals after whose handlers such a call fails with `EINTR`, as it would not at home. The second set has
    /// those that had such a handler when a call was taken away.
    handled: u64,
    suspected: u64,
    /// Whether it may send itself SIGINT, which Python always handles so. Only a terminal has the kernel send that.
    may_interrupt: bool,
    /// The working directory of all its processes, until one leaves that.
    directory: Option<&'a Path>,
    ids: Ids,
}

/// A call whose thread waits, and its working directory if that is known.
struct Call<'a>(&'a Notification, Option<&'a Path>);

impl Call<'_> {
    fn int(&self, index: usize) -> i32 {
        self.0.args[index] as i32
    }

    /// Returns the bytes that an argument points to, up to a zero if they are a text.
    fn bytes<const N: usize>(&self, index: usize) -> [u8; N] {
        let mut bytes = [0; N];
        // The kernel refuses that address, too.
        let _ = sys::vm::read(self.0.tid, self.0.args[index], &mut bytes);
        bytes
    }

    fn link(&self, index: usize) -> String {
        format!("/proc/{}/fd/{}", self.0.tid, self.int(index))
    }

    /// Returns the absolute form of the path in an argument, which begins at the descriptor in the argument `start`.
    fn path(&self, start: Option<usize>, index: usize) -> PathBuf {
        let text = |bytes: &[u8]| Some(bytes[..bytes.iter().position(|byte| *byte == 0)?].to_vec());
        let text = text(&self.bytes::<256>(index)).or_else(|| text(&self.bytes::<4096>(index)));
        self.absolute(start, text.unwrap_or_default())
    }

    fn absolute(&self, start: Option<usize>, text: Vec<u8>) -> PathBuf {
        let path = PathBuf::from(OsString::from_vec(text));
        let link = match start.filter(|index| self.int(*index) != libc::AT_FDCWD) {
            _ if path.is_absolute() => return path,
            Some(index) => self.link(index),
            None if let Some(directory) = self.1 => return directory.join(path),
            None => format!("/proc/{}/cwd", self.0.tid),
        };
        let is_named = |it: &PathBuf| {
            it.is_absolute() && !it.as_os_str().as_encoded_bytes().ends_with(b" (deleted)")
        };
        let start = std::fs::read_link(&link)
            .ok()
            .filter(is_named)
            .unwrap_or(link.into());
        if path.as_os_str().is_empty() {
            start
        } else {
            start.join(path)
        }
    }

    /// The same for a path that begins at the working directory, or at the descriptor before it.
    fn plain(&self, index: usize) -> PathBuf {
        self.path(None, index)
    }

    fn at(&self, index: usize) -> PathBuf {
        self.path(Some(index - 1), index)
    }

    fn follows(&self, flags: usize) -> bool {
        self.int(flags) & libc::AT_SYMLINK_NOFOLLOW == 0
    }

    fn refuse<T>(&self) -> Result<T, Dropped> {
        let row = syscalls::row(self.0.nr.cast_unsigned()).filter(|_| self.0.is_native());
        Err(Dropped::by_rule(match row {
            Some(row) => format!("it calls {}(2) in a way that may concern home", row.name),
            None => format!("it makes the unknown system call {}", self.0.nr),
        }))
    }
}

/// What a call does with a path.
#[derive(Clone, Copy)]
enum Use {
    Look,
    Open(i32),
    Execute,
    /// statfs(2), which an overlay answers for its upper layer.
    Measure,
    Connect,
    Make(Kind),
    Remove,
    Chmod,
    /// It sets the times, or the owner that the file has.
    Touch,
}

impl<'a> Judge<'a> {
    pub(super) fn new(terms: &'a Terms, view: View, directory: &'a Path) -> Judge<'a> {
        Judge {
            terms,
            view,
            is_synced: false,
            has_executed: false,
            answered: None,
            handled: 0,
            suspected: 0,
            may_interrupt: false,
            directory: Some(directory),
            ids: sys::process::ids(),
        }
    }

    /// Answers the next call of a `listener`.
    pub(super) fn serve(&mut self, listener: &Listener, held: &Descriptors) -> Result<(), Dropped> {
        let Ok(call) = listener.receive() else {
            return Ok(());
        };
        if (self.answered).is_some_and(|id| id.wrapping_add(1) != call.id) {
            self.suspected |= self.handled;
        }
        let answered = match self.judge(&call, held)? {
            Some(result) => listener.answer(call.id, result),
            None => listener.proceed(call.id),
        };
        self.answered = answered.map_or(self.answered, |()| Some(call.id));
        Ok(())
    }

    /// Checks that no call can have failed with `EINTR`, if others have `sent` the task these signals.
    pub(super) fn check_interruptions(&self, sent: u64) -> Result<(), Dropped> {
        let unsent = signal_sets::of(libc::SIGINT) & !sent;
        let harmless = if self.may_interrupt { 0 } else { unsent };
        let why = || Dropped::by_chance("a signal has interrupted one of its calls");
        (self.suspected & !harmless == 0)
            .then_some(())
            .ok_or_else(why)
    }

    /// Returns the result of a call. `None`: the kernel makes it.
    fn judge(&mut self, call: &Notification, held: &Descriptors) -> Result<Option<i64>, Dropped> {
        use libc::*;
        let (nr, call) = (i64::from(call.nr), Call(call, self.directory));
        self.directory
            .take_if(|_| nr == SYS_chdir || nr == SYS_fchdir);
        if !self.has_executed {
            self.has_executed = nr == SYS_execve;
            return Ok(None);
        }
        let ids = self.ids;
        let is_own = |id: u32, index| [-1, id.cast_signed()].contains(&call.int(index));
        let is_owner = |index| is_own(ids.uid, index) && is_own(ids.gid, index + 1);
        let (path, follows, what) = match nr {
            _ if !call.0.is_native() => return call.refuse(),
            SYS_openat => (call.at(1), true, Use::Open(call.int(2))),
            SYS_open => (call.plain(0), true, Use::Open(call.int(1))),
            SYS_creat => (call.plain(0), true, Use::Open(O_CREAT | O_WRONLY)),
            SYS_truncate => (call.plain(0), true, Use::Open(O_WRONLY)),
            SYS_stat | SYS_access | SYS_chdir | SYS_getxattr | SYS_listxattr => {
                (call.plain(0), true, Use::Look)
            }
            SYS_lstat | SYS_readlink | SYS_lgetxattr | SYS_llistxattr => {
                (call.plain(0), false, Use::Look)
            }
            SYS_newfstatat | SYS_faccessat2 => (call.at(1), call.follows(3), Use::Look),
            SYS_statx => (call.at(1), call.follows(2), Use::Look),
            SYS_faccessat | SYS_readlinkat => (call.at(1), nr == SYS_faccessat, Use::Look),
            SYS_statfs => (call.plain(0), true, Use::Measure),
            SYS_execve => (call.plain(0), true, Use::Execute),
            SYS_execveat => (call.at(1), true, Use::Execute),
            SYS_mkdir => (call.plain(0), false, Use::Make(Kind::Directory)),
            SYS_mkdirat => (call.at(1), false, Use::Make(Kind::Directory)),
            SYS_symlink => (call.plain(1), false, Use::Make(Kind::Symlink)),
            SYS_symlinkat => (call.at(2), false, Use::Make(Kind::Symlink)),
            SYS_mknodat if call.int(2) as u32 & S_IFMT == S_IFIFO => {
                (call.at(1), false, Use::Make(Kind::Fifo))
            }
            SYS_unlink | SYS_rmdir => (call.plain(0), false, Use::Remove),
            SYS_unlinkat => (call.at(1), false, Use::Remove),
            SYS_chmod => (call.plain(0), true, Use::Chmod),
            SYS_fchmodat => (call.at(1), true, Use::Chmod),
            SYS_fchmodat2 => (call.at(1), call.follows(3), Use::Chmod),
            SYS_fchmod => (call.link(0).into(), true, Use::Chmod),
            SYS_utime | SYS_utimes => (call.plain(0), true, Use::Touch),
            SYS_utimensat => (call.at(1), call.follows(3), Use::Touch),
            SYS_chown | SYS_lchown if is_owner(1) => (call.plain(0), nr == SYS_chown, Use::Touch),
            SYS_fchown if is_owner(1) => (call.link(0).into(), true, Use::Touch),
            SYS_fchownat if is_owner(2) => (call.at(1), call.follows(4), Use::Touch),
            SYS_bind | SYS_connect => {
                let address = call.bytes::<{ size_of::<sockaddr_un>() }>(1);
                let text = address
                    .iter()
                    .take(call.int(2) as usize)
                    .skip(2)
                    .take_while(|byte| **byte != 0);
                let text = Vec::from_iter(text.copied());
                if text.is_empty() {
                    return call.refuse();
                }
                let what = if nr == SYS_bind {
                    Use::Make(Kind::Socket)
                } else {
                    Use::Connect
                };
                (call.absolute(None, text), nr == SYS_connect, what)
            }
            _ => return self.judge_other(&call, held),
        };
        self.use_path(&call, (&path, follows), what).map(|()| None)
    }

    fn use_path(
        &mut self,
        call: &Call<'_>,
        (path, follows): (&Path, bool),
        what: Use,
    ) -> Result<(), Dropped> {
        let view = &mut self.view;
        let found = match what {
            Use::Open(flags) => return view.open(call.0.tid, path, flags),
            Use::Execute => return view.execute(call.0.tid, path),
            _ => view.find(call.0.tid, path, follows)?,
        };
        let Found::Name(path, kind) = found else {
            return Ok(());
        };
        match (what, kind) {
            (Use::Measure, Some(_)) if view.is_covered(&path) => call.refuse(),
            (Use::Connect, Some(_)) | (Use::Chmod, Some(Kind::Directory))
                if view.is_of_home(&path) =>
            {
                call.refuse()
            }
            (Use::Make(Kind::Directory), None) => view
                .check_directory(&path, false)
                .and_then(|()| view.rename(&path, false)),
            (Use::Make(_), None) => view.rename(&path, false),
            (Use::Remove, Some(_)) => view.list(&path).and_then(|()| view.rename(&path, false)),
            (Use::Chmod | Use::Touch, Some(_)) => view.change(&path),
            _ => Ok(()),
        }
    }

    /// Prepares for link(2), or for rename(2) if the call `removes` the first name.
    fn use_paths(
        &mut self,
        call: &Call<'_>,
        from: (PathBuf, bool),
        to: PathBuf,
        removes: bool,
    ) -> Result<(), Dropped> {
        let (view, thread) = (&mut self.view, call.0.tid);
        let (from, Found::Name(to, _)) = (
            view.find(thread, &from.0, from.1)?,
            view.find(thread, &to, false)?,
        ) else {
            return Ok(());
        };
        match from {
            Found::Name(_, None) => Ok(()),
            Found::Name(from, Some(Kind::Directory)) if view.is_of_home(&from) => call.refuse(),
            Found::Name(from, kind) => {
                view.prepare_move(&from, &to)?;
                if kind == Some(Kind::Directory) {
                    view.check_directory(&to, true)
                        .and_then(|()| view.list(&to))?;
                }
                view.rename(&to, true)?;
                if removes {
                    view.rename(&from, false)?;
                }
                Ok(())
            }
            Found::Other => view.rename(&to, true),
        }
    }

    fn use_descriptor(
        &mut self,
        call: &Call<'_>,
        held: &Descriptors,
        lock: Access,
    ) -> Result<(), Dropped> {
        held.exclude(&call.link(0), lock)?;
        let path = call.absolute(Some(0), Vec::new());
        match self.view.find(call.0.tid, &path, true)? {
            _ if path == Path::new("/proc") || path == Path::new("/dev") => call.refuse()?,
            Found::Name(path, _) if lock != Access::None => self.view.lock(&path, lock),
            // Before its first effect a task could have run earlier, and so need not have seen later names.
            Found::Name(path, _) if self.view.has_changes() || held.check()? > 0 => {
                self.view.list(&path)?
            }
            _ => {}
        }
        Ok(())
    }

    fn judge_other(&mut self, call: &Call<'_>, held: &Descriptors) -> Result<Option<i64>, Dropped> {
        use libc::*;
        let (nr, first, ids) = (i64::from(call.0.nr), call.int(0), self.ids);
        let are_own = |id: u32, count| {
            (0..count).all(|index| [-1, id.cast_signed()].contains(&call.int(index)))
        };
        let subject = Pid::from_raw(if first == 0 || nr == SYS_getpgrp {
            call.0.tid
        } else {
            first
        });
        let is_command =
            || std::fs::exists(format!("/proc/{}/task/{subject}", self.terms.pid)).unwrap_or(true);
        let is_of_locks = [
            F_GETLK,
            F_SETLK,
            F_SETLKW,
            F_OFD_GETLK,
            F_OFD_SETLK,
            F_OFD_SETLKW,
        ]
        .contains(&call.int(1));
        let lock = |is_shared| {
            if is_shared {
                Access::Reading
            } else {
                Access::Writing
            }
        };
        // The supervisor's group and session stand for those at home.
        let of_home = |id: nix::Result<Pid>, at_home: i32| {
            Ok((id == Ok(unistd::getpid())).then_some(at_home.into()))
        };
        self.may_interrupt |= match nr {
            SYS_kill | SYS_tkill | SYS_rt_sigqueueinfo | SYS_pidfd_send_signal | SYS_prctl => {
                call.int(1) == SIGINT
            }
            SYS_tgkill | SYS_rt_tgsigqueueinfo => call.int(2) == SIGINT,
            SYS_clone3 => call.bytes::<40>(0)[offset_of!(clone_args, exit_signal)] == SIGINT as u8,
            _ => nr == SYS_timer_create || nr == SYS_clone,
        };
        let is_allowed = match nr {
            SYS_rename => self
                .use_paths(call, (call.plain(0), false), call.plain(1), true)
                .map(|()| true)?,
            SYS_renameat2 if call.int(4) as u32 & !RENAME_NOREPLACE != 0 => false,
            SYS_renameat | SYS_renameat2 => self
                .use_paths(call, (call.at(1), false), call.at(3), true)
                .map(|()| true)?,
            SYS_link => self
                .use_paths(call, (call.plain(0), false), call.plain(1), false)
                .map(|()| true)?,
            SYS_linkat => {
                let follows = call.int(4) & (AT_SYMLINK_FOLLOW | AT_EMPTY_PATH) != 0;
                self.use_paths(call, (call.at(1), follows), call.at(3), false)
                    .map(|()| true)?
            }
            SYS_getdents64 | SYS_getdents => self
                .use_descriptor(call, held, Access::None)
                .map(|()| true)?,
            SYS_flock => self
                .use_descriptor(call, held, lock(call.int(1) & LOCK_EX == 0))
                .map(|()| true)?,
            SYS_fcntl if is_of_locks => {
                let is_shared = i32::from(i16::from_ne_bytes(call.bytes(2))) != F_WRLCK;
                self.use_descriptor(call, held, lock(is_shared))
                    .map(|()| true)?
            }
            SYS_fsync | SYS_fdatasync | SYS_sync_file_range => {
                self.is_synced = true;
                true
            }
            // As on most file systems, and as in all containers.
            SYS_ioctl if call.int(1) as u32 == FICLONE as u32 => {
                return Ok(Some((-EOPNOTSUPP).into()));
            }
            SYS_io_uring_setup => return Ok(Some((-ENOSYS).into())),
            SYS_socket => {
                first == AF_UNIX && [SOCK_STREAM, SOCK_SEQPACKET].contains(&(call.int(1) & 0xf))
            }
            SYS_prctl => first == PR_SET_PDEATHSIG,
            SYS_clone => call.0.args[0] & LEAVING == 0,
            SYS_clone3 => u64::from_ne_bytes(call.bytes(0)) & LEAVING == 0,
            SYS_kill if first < -1 => is_of_task(-first),
            SYS_kill if first == 0 => unistd::getpgid(Some(subject)) != Ok(unistd::getpid()),
            SYS_kill
            | SYS_tkill
            | SYS_tgkill
            | SYS_rt_sigqueueinfo
            | SYS_rt_tgsigqueueinfo
            | SYS_pidfd_open => is_of_task(first),
            SYS_pidfd_send_signal
            | SYS_timer_create
            | SYS_setrlimit
            | SYS_fchdir
            | SYS_exit_group => true,
            SYS_rt_sigaction => {
                let action = call.bytes::<16>(1);
                let [handler, flags] =
                    [0, 1].map(|index| u64::from_ne_bytes(action.as_chunks().0[index]));
                let is_of_fault =
                    [SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGTRAP, SIGABRT].contains(&first);
                if handler > SIG_IGN as u64 && flags & SA_RESTART as u64 == 0 && !is_of_fault {
                    self.handled |= signal_sets::of(first);
                }
                true
            }
            SYS_prlimit64 | SYS_sched_setaffinity => first == 0 || is_of_task(first),
            SYS_getpriority | SYS_setpriority => {
                first == PRIO_PROCESS as i32 && (call.int(1) == 0 || is_of_task(call.int(1)))
            }
            SYS_getpgrp | SYS_getpgid if is_of_task(subject.as_raw()) => {
                return of_home(unistd::getpgid(Some(subject)), self.terms.group);
            }
            SYS_getsid if is_of_task(subject.as_raw()) => {
                return of_home(unistd::getsid(Some(subject)), self.terms.session);
            }
            SYS_setpgid => {
                is_of_task(subject.as_raw())
                    && !is_command()
                    && (call.int(1) == 0
                        || is_of_task(call.int(1)) && call.int(1) != self.terms.pid)
            }
            SYS_setsid => !std::fs::exists(format!("/proc/{}/task/{}", self.terms.pid, call.0.tid))
                .unwrap_or(true),
            SYS_setresuid => are_own(ids.uid, 3),
            SYS_setresgid => are_own(ids.gid, 3),
            SYS_setuid => are_own(ids.uid, 1),
            SYS_setgid => are_own(ids.gid, 1),
            _ => false,
        };
        if is_allowed { Ok(None) } else { call.refuse() }
    }
}

#[test]
fn each_free_call_has_a_row() {
    let names = Vec::from_iter((0..1024).filter_map(syscalls::row).map(|row| row.name));
    let unknown = FREE.split_whitespace().filter(|name| !names.contains(name));
    assert_eq!(Vec::from_iter(unknown), [""; 0]);
}
