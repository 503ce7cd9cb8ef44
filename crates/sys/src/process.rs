//! Starting processes: fork, sessions, and the init of a guest's namespaces
//! (`clone(2)`, `namespaces(7)`, `user_namespaces(7)`).
#![allow(unsafe_code, reason = "fork and what runs in the child before exec")]

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::time::ClockId;
use nix::unistd::{self, chdir};

use crate::privileges;
use crate::proc_text::stat::{self, Field};

/// Returns the CPU time of process `pid`; zero if that has ended.
pub fn cpu_time(pid: i32) -> Duration {
    // The kernel's encoding of that clock. clock_getcpuclockid(3) returns the same, but makes a call to check it.
    const SCHEDULER: i32 = 2;
    let time = ClockId::from_raw(!pid << 3 | SCHEDULER).now();
    time.map_or(Duration::ZERO, Duration::from)
}

/// Which side of a fork we are on.
pub enum Side {
    /// The new process.
    Child,
    /// The old one, with the child's pid.
    Parent(i32),
}

impl Side {
    fn of(ret: impl Into<i64>) -> io::Result<Side> {
        match crate::check(ret)? {
            0 => Ok(Side::Child),
            pid => Ok(Side::Parent(pid as i32)),
        }
    }
}

/// Forks. The child has only the calling thread.
///
/// # Panics
/// If the process has other threads: their locks would stay locked in the child.
pub fn fork() -> io::Result<Side> {
    assert_alone();
    // SAFETY: there is no other thread, so nothing is in an inconsistent state.
    Side::of(unsafe { libc::fork() })
}

pub(crate) fn assert_alone() {
    let threads = std::fs::read_dir("/proc/self/task")
        .map(Iterator::count)
        .unwrap_or(1);
    assert!(threads == 1, "fork with {threads} threads");
}

/// Whether this returns true in another process, which may end by it.
pub fn succeeds_apart(test: fn() -> bool) -> bool {
    // SAFETY: the C library makes its own locks usable in the child, which runs only this test: it
    // opens files and makes system calls.
    match unsafe { libc::fork() } {
        0 => exit_now(i32::from(!test())),
        pid => pid > 0 && wait_for(pid).is_ok_and(|status| status == 0),
    }
}

/// Forks a process whose end sends no signal, and which can be waited for even where SIGCHLD is
/// ignored. It may fork and end, nothing else: the C library in it does not know its thread id.
///
/// # Panics
/// As [`fork`].
pub fn fork_quietly() -> io::Result<Side> {
    assert_alone();
    // SAFETY: without flags the child gets a copy of all memory, as by fork;
    // there is no other thread, so nothing is in an inconsistent state.
    Side::of(unsafe { libc::syscall(libc::SYS_clone, 0, 0, 0, 0, 0) })
}

/// Forks the first process of new `namespaces`, flags of clone(2). The C library in it does not know its thread id,
/// so it must start no thread; in its children all is well again.
///
/// # Panics
/// As [`fork`].
pub fn fork_into(namespaces: i32) -> io::Result<Side> {
    assert_alone();
    let flags = namespaces & (NAMESPACES | libc::CLONE_NEWUSER) | libc::SIGCHLD;
    // SAFETY: with no flags but those of namespaces the child gets a copy of all memory, as by fork;
    // there is no other thread, so nothing is in an inconsistent state.
    Side::of(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
}

/// Gives `signal` its default action.
pub fn default_action(signal: i32) {
    // SAFETY: the default action needs no handler.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}

/// Lets the program of `command` begin in a session of its own, with no signal blocked. It outlives its `terminal`, if it gets one.
pub fn in_own_session(command: &mut std::process::Command, terminal: Option<std::os::fd::RawFd>) {
    let prepare = move || {
        unistd::setsid()?;
        if let Some(terminal) = terminal {
            // SAFETY: no pointers are passed.
            crate::check(unsafe { libc::ioctl(terminal, libc::TIOCSCTTY, 0) })?;
            // SAFETY: SIG_IGN needs no handler.
            unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
        }
        Ok(nix::sys::signal::SigSet::empty().thread_set_mask()?)
    };
    // SAFETY: those are plain system calls, which take no lock.
    unsafe { std::os::unix::process::CommandExt::pre_exec(command, prepare) };
}

/// Waits for the end of child `pid`. Returns the raw wait status.
pub fn wait_for(pid: i32) -> io::Result<i32> {
    let mut status = 0;
    loop {
        // SAFETY: `status` is a live local.
        let ret = unsafe { libc::waitpid(pid, &mut status, libc::__WALL) };
        match crate::check(ret) {
            Ok(_) => return Ok(status),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns the ids of the threads of process `pid`, the leader's first; none if it is gone.
pub fn threads(pid: i32) -> Vec<i32> {
    let tids = crate::proc_text::numbers_in(format!("/proc/{pid}/task"));
    tids.into_iter().flatten().collect()
}

/// Whether the leading thread of process `pid` has ended, and has not been reaped.
pub fn has_lost_leader(pid: i32) -> bool {
    stat::field(pid, Field::State) == Some('Z')
}

/// Returns a thread by which `/proc` shows the descriptors of process `pid`. A leader that has exited shows none.
pub fn living_thread(pid: i32) -> i32 {
    let has_descriptors = |tid: &i32| {
        std::fs::read_dir(format!("/proc/{tid}/fd")).map_or(true, |mut all| all.next().is_some())
    };
    if has_descriptors(&pid) {
        return pid;
    }
    threads(pid)
        .into_iter()
        .find(has_descriptors)
        .unwrap_or(pid)
}

/// Ends the process at once, without running destructors or flushing.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: ends the process; nothing runs after it.
    unsafe { libc::_exit(code) }
}

/// Own session, and /dev/null for the standard descriptors that are named.
pub fn detach(keep_stderr: bool) -> io::Result<()> {
    // Fails only for a group leader.
    unistd::setsid()?;
    discard(0..if keep_stderr { 2 } else { 3 })
}

/// Puts /dev/null in the place of these standard descriptors.
pub fn discard(standard: std::ops::Range<RawFd>) -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    for fd in standard.take_while(|fd| *fd <= 2) {
        place(null.as_fd(), fd)?;
    }
    Ok(())
}

/// Closes every descriptor from `first` on.
pub fn close_from(first: u32) {
    // SAFETY: the caller gives up all descriptors from `first` on; used
    // before anything has been opened that is still needed.
    unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) };
}

/// Has the next exec close every descriptor that is open now.
pub fn close_all_on_exec() -> io::Result<()> {
    for fd in crate::proc_text::numbers_in("/proc/self/fd".to_owned())? {
        // SAFETY: no pointers are passed, and the descriptor stays open.
        unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    Ok(())
}

/// Lets `tracer` trace us where Yama restricts it (ptrace_scope 1).
pub fn allow_tracer(tracer: i32) {
    // SAFETY: no pointers are passed. EINVAL without Yama: nothing to allow.
    unsafe { libc::prctl(libc::PR_SET_PTRACER, tracer as libc::c_ulong, 0, 0, 0) };
}

/// Whether `fd` is inherited over exec.
fn set_inheritable(fd: BorrowedFd<'_>, inherit: bool) -> io::Result<()> {
    let flags = if inherit {
        FdFlag::empty()
    } else {
        FdFlag::FD_CLOEXEC
    };
    Ok(fcntl(fd, FcntlArg::F_SETFD(flags)).map(drop)?)
}

/// Descriptor number given to us by the program that started us.
///
/// `None` if it is not open. Call at most once for each number, before any
/// descriptor of our own is opened.
pub fn inherited(fd: RawFd) -> Option<OwnedFd> {
    // SAFETY: no pointers are passed.
    let flags = unsafe { libc::fcntl(fd, libc::F_GETFD) };
    if flags < 0 {
        return None;
    }
    // SAFETY: the descriptor is open, and the caller guarantees that it has no other owner.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    set_inheritable(fd.as_fd(), false).ok()?;
    Some(fd)
}

/// Compares a resource of two processes, kcmp(2). Only `KCMP_FILE` uses the descriptors.
fn have_same(kind: i32, (one, fd): (i32, i32), (other, other_fd): (i32, i32)) -> io::Result<bool> {
    // SAFETY: no pointers are passed.
    let ret = unsafe { libc::syscall(libc::SYS_kcmp, one, other, kind, fd, other_fd) };
    crate::check(ret).map(|order| order == 0)
}

/// Whether two processes have the same memory, as by vfork(2): kcmp(2). An
/// error where the kernel cannot tell, or one of them has ended.
pub fn have_same_memory(one: i32, other: i32) -> io::Result<bool> {
    const KCMP_VM: i32 = 1;
    match have_same(KCMP_VM, (one, 0), (other, 0)) {
        // Containers forbid the call.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            have_same_dump_filter(one, other)
        }
        same => same,
    }
}

/// Whether two processes have the same signal handlers, kcmp(2). `false` where the kernel does not tell.
pub fn have_same_handlers(one: i32, other: i32) -> bool {
    const KCMP_SIGHAND: i32 = 4;
    have_same(KCMP_SIGHAND, (one, 0), (other, 0)).unwrap_or(false)
}

/// As [`have_same_memory`], by a setting that belongs to the memory: which parts a core file gets, core(5). It is changed
/// for a moment.
fn have_same_dump_filter(one: i32, other: i32) -> io::Result<bool> {
    /// Private pages of files on persistent memory (DAX).
    const RAREST: u32 = 1 << 7;
    let path = |pid: i32| format!("/proc/{pid}/coredump_filter");
    let read = |pid: i32| {
        let text = crate::proc_text::read(path(pid))?;
        // Empty: it has no memory any more.
        u32::from_str_radix(text.trim(), 16).map_err(|_| io::Error::from_raw_os_error(libc::ESRCH))
    };
    let write = |value: u32| std::fs::write(path(one), format!("{value:#x}"));
    let before = read(one)?;
    if read(other)? != before {
        return Ok(false);
    }
    write(before ^ RAREST)?;
    let after = read(other);
    write(before)?;
    Ok(after? != before)
}

/// Whether two processes or threads have the same descriptors, as by CLONE_FILES: kcmp(2). An
/// error where the kernel does not say, or one of them has ended.
pub fn have_same_descriptors(one: i32, other: i32) -> io::Result<bool> {
    const KCMP_FILES: i32 = 2;
    have_same(KCMP_FILES, (one, 0), (other, 0))
}

/// Whether two descriptors, each a pid and a number, share position and flags, as by dup(2) or fork(2):
/// kcmp(2). An error where the kernel cannot tell, or a process has ended.
pub fn have_same_open_file(one: (i32, i32), other: (i32, i32)) -> io::Result<bool> {
    const KCMP_FILE: i32 = 0;
    have_same(KCMP_FILE, one, other)
}

/// prctl(2) option that no kernel has; a runtime answers it with 1.
pub const JOB_QUERY: u64 = 0x4d4f_5349;

/// Whether this process is the body of a guest, whose /proc shows nothing of the supervisor.
pub fn is_guest() -> bool {
    // SAFETY: no pointers are passed; EINVAL where the option is unknown.
    unsafe { libc::prctl(JOB_QUERY as i32, 0, 0, 0, 0) == 1 }
}

/// Ids of the caller.
#[derive(Debug, Clone, Copy)]
pub struct Ids {
    /// Effective user id.
    pub uid: u32,
    /// Effective group id.
    pub gid: u32,
}

/// Our effective ids.
pub fn ids() -> Ids {
    let (uid, gid) = (unistd::geteuid().as_raw(), unistd::getegid().as_raw());
    Ids { uid, gid }
}

/// The program of the guests' init, which has to remove this name. TOMOYO on older kernels lets no file without a name be executed.
pub const INIT_PATH: &CStr = c"/homenode-init";

/// Parameters of the init of a guest's namespaces.
pub struct InitSpec<'a> {
    /// Ids the guest sees.
    pub inside: Ids,
    /// Ids it has on this host.
    pub outside: Ids,
    /// The program ([`crate::stub::init_program`]).
    pub program: &'a [u8],
    /// Descriptors it starts with, as numbers 0, 1, 2 …, and no others.
    pub fds: &'a [BorrowedFd<'a>],
}

const NAMESPACES: i32 = libc::CLONE_NEWPID
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUTS;

/// Starts the init of new user, pid, mount (empty root), net, ipc and uts
/// namespaces. Returns its pid here. It is our child and dies with the calling
/// thread.
///
/// # Errors
/// What the kernel refused, with the step in words. Nothing is left behind.
pub fn start_init(spec: &InitSpec<'_>) -> io::Result<i32> {
    let mut up = io::pipe()?;
    let mut down = io::pipe()?;
    let helper = match fork()? {
        Side::Child => {
            let code = match become_helper(spec, &mut up.1, &mut down.0) {
                Ok(()) => 0,
                Err((step, error)) => {
                    let errno = error.raw_os_error().unwrap_or(libc::EIO);
                    let _ = writeln!(up.1, "E{errno} {step}");
                    1
                }
            };
            exit_now(code)
        }
        Side::Parent(pid) => pid,
    };
    drop(up.1);
    drop(down.0);
    let result = direct_helper(spec, helper, &mut up.0, &mut down.1);
    // After an error the helper still waits to be told to go on: this ends it.
    drop(down.1);
    let _ = wait_for(helper);
    result
}

fn direct_helper(
    spec: &InitSpec<'_>,
    helper: i32,
    up: &mut PipeReader,
    down: &mut PipeWriter,
) -> io::Result<i32> {
    let (tag, _) = report(up)?;
    if tag != 'U' {
        return Err(io::Error::other("the helper reports out of order"));
    }
    let write = |file: &str, text: String| {
        std::fs::write(format!("/proc/{helper}/{file}"), text).map_err(|e| {
            io::Error::new(e.kind(), format!("write {file} of the user namespace: {e}"))
        })
    };
    write("setgroups", "deny".into())?;
    write(
        "uid_map",
        format!("{} {} 1", spec.inside.uid, spec.outside.uid),
    )?;
    write(
        "gid_map",
        format!("{} {} 1", spec.inside.gid, spec.outside.gid),
    )?;
    down.write_all(b"M\n")?;
    // The helper reports init's pid, and init that it stands on its empty root,
    // right before its exec; in either order.
    let (mut pid, mut stands) = (None, false);
    loop {
        match report(up)? {
            ('P', number) => pid = number.parse().ok(),
            _ => stands = true,
        }
        if let (Some(pid), true) = (pid, stands) {
            // Closed when init executes its program. Before that a supervisor without CAP_SYS_PTRACE, such as
            // root in a container, may not trace it.
            return match next_report(up)? {
                None => Ok(pid),
                Some(_) => Err(io::Error::other("the helper reports out of order")),
            };
        }
    }
}

/// Reads one line: a tag, and what belongs to it.
fn report(from: &mut PipeReader) -> io::Result<(char, String)> {
    next_report(from)?
        .ok_or_else(|| io::Error::other("the init of the guest's namespaces died while starting"))
}

/// As [`report`]; `None`: there are no more.
fn next_report(from: &mut PipeReader) -> io::Result<Option<(char, String)>> {
    let mut line = String::new();
    let mut byte = [0];
    while from.read(&mut byte)? == 1 && byte[0] != b'\n' && line.len() < 200 {
        line.push(char::from(byte[0]));
    }
    let mut rest = line.chars();
    match rest.next() {
        None => Ok(None),
        Some('E') => {
            let (errno, step) = rest.as_str().split_once(' ').unwrap_or(("", "start"));
            let error = io::Error::from_raw_os_error(errno.parse().unwrap_or(libc::EIO));
            Err(io::Error::new(error.kind(), format!("{step}: {error}")))
        }
        Some(tag) => Ok(Some((tag, rest.as_str().to_owned()))),
    }
}

type Step<T> = Result<T, (&'static str, io::Error)>;

fn step<T>(what: &'static str, result: Result<T, impl Into<io::Error>>) -> Step<T> {
    result.map_err(|error| (what, error.into()))
}

/// The helper enters the user namespace, so that init is born into it. Runs after fork in a process of one thread.
fn become_helper(spec: &InitSpec<'_>, up: &mut PipeWriter, down: &mut PipeReader) -> Step<()> {
    step(
        "new user namespace (on Ubuntu see kernel.apparmor_restrict_unprivileged_userns; \
          else user.max_user_namespaces)",
        unshare(CloneFlags::CLONE_NEWUSER),
    )?;
    step("tell the parent", up.write_all(b"U\n"))?;
    step("wait for the parent", down.read_exact(&mut [0; 2]))?;
    keep_capabilities_over_exec()?;
    let (uid, gid) = (spec.inside.uid.into(), spec.inside.gid.into());
    step("set group id", unistd::setresgid(gid, gid, gid))?;
    step("set user id", unistd::setresuid(uid, uid, uid))?;
    raise_ambient_capabilities()?;
    let entered = unshare(CloneFlags::from_bits_retain(NAMESPACES));
    step("new pid, mount, net, ipc and uts namespaces", entered)?;
    let flags = libc::CLONE_PARENT | libc::SIGCHLD;
    // SAFETY: without CLONE_VM a raw clone with no stack behaves as fork; this
    // process has one thread.
    let ret = unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) };
    let pid = step("fork init", crate::check(ret))?;
    if pid == 0 {
        let Err((what, error)) = become_init(spec, up);
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        let _ = up.write_all(format!("E{errno} {what}\n").as_bytes());
        exit_now(1);
    }
    // In one write: init reports on the same pipe.
    step(
        "tell the parent",
        up.write_all(format!("P{pid}\n").as_bytes()),
    )
}

/// Capabilities of a non-root user survive setresuid.
fn keep_capabilities_over_exec() -> Step<()> {
    const NO_SETUID_FIXUP: libc::c_ulong = 1 << 2;
    // SAFETY: no pointers are passed.
    let ret = unsafe { libc::prctl(libc::PR_SET_SECUREBITS, NO_SETUID_FIXUP, 0, 0, 0) };
    step("keep capabilities", crate::check(ret).map(drop))
}

/// Capabilities survive the exec of a program without file capabilities.
fn raise_ambient_capabilities() -> Step<()> {
    let sets = step("read capabilities", privileges::get())?;
    let sets = sets.map(|[effective, permitted, _]| [effective, permitted, permitted]);
    step("inherit capabilities", privileges::set(sets))?;
    for cap in (0..64).filter(|cap| sets[*cap as usize / 32][1] >> (cap % 32) & 1 == 1) {
        step("raise ambient capabilities", privileges::raise_ambient(cap))?;
    }
    Ok(())
}

/// Moves onto an empty root, arranges the descriptors, becomes the stub program.
fn become_init(spec: &InitSpec<'_>, up: &mut PipeWriter) -> Step<std::convert::Infallible> {
    step("die with the parent", prctl::set_pdeathsig(Signal::SIGKILL))?;
    // Fails only for a group leader.
    let _ = unistd::setsid();
    // Ignored signals would be inherited by every body. The C library refuses
    // its own two, which posix_spawn leaves ignored: so without it.
    let default = [0u64; 4];
    for signal in 1..=64 {
        // SAFETY: `default` is a kernel sigaction with SIG_DFL and no flags; fails for signals
        // whose action cannot be set.
        unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, &raw const default, 0, 8) };
    }
    empty_root(spec.program)?;
    // Everything moves up first, so that no dup2 below overwrites a source.
    let base = 200;
    let sources: Vec<RawFd> = spec
        .fds
        .iter()
        .map(AsRawFd::as_raw_fd)
        .chain([up.as_raw_fd()])
        .collect();
    for (index, fd) in sources.iter().enumerate() {
        // SAFETY: plain numbers; this process has one thread and exec follows.
        let ret = unsafe { libc::dup2(*fd, base + index as i32) };
        step("arrange descriptors", crate::check(ret))?;
    }
    let count = spec.fds.len() as i32;
    for index in 0..count {
        // SAFETY: as above.
        let ret = unsafe { libc::dup2(base + index, index) };
        step("arrange descriptors", crate::check(ret))?;
    }
    // SAFETY: as above. Nothing between is used any more.
    let ret = unsafe { libc::syscall(libc::SYS_close_range, count, base + count - 1, 0) };
    step("close descriptors", crate::check(ret))?;
    // SAFETY: as above.
    let ret = unsafe { libc::syscall(libc::SYS_close_range, base + count + 1, u32::MAX, 0) };
    step("close descriptors", crate::check(ret))?;
    // SAFETY: the descriptor is open, and has no other owner.
    let moved = unsafe { PipeWriter::from_raw_fd(base + count) };
    // The former descriptor is closed already.
    std::mem::forget(std::mem::replace(up, moved));
    let told = set_inheritable((*up).as_fd(), false).and_then(|()| up.write_all(b"X\n"));
    step("tell the parent", told)?;
    step(
        "execute the stub program",
        unistd::execve::<&CStr, &CStr>(INIT_PATH, &[], &[]),
    )
}

/// Makes a tmpfs the root, with nothing but `program`; nothing else is mounted. No other place
/// is sure to allow executing a written file. /tmp may be
/// mounted `noexec`, and `vm.memfd_noexec` may forbid it for memory files.
fn empty_root(program: &[u8]) -> Step<()> {
    let mount = |source: &str, target: &str, kind: &str, flags| {
        nix::mount::mount(Some(source), target, Some(kind), flags, None::<&str>)
    };
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    step("make mounts private", mount("none", "/", "", private))?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    step("mount an empty root", mount("none", "/proc", "tmpfs", safe))?;
    step("enter the empty root", chdir("/proc"))?;
    match unistd::pivot_root(".", ".") {
        Ok(()) => step("leave the old root", umount2(".", MntFlags::MNT_DETACH))?,
        // The root is an initramfs, which cannot be exchanged (pivot_root(2)): cover it.
        Err(Errno::EINVAL) => {
            step("cover the root", mount(".", "/", "", MsFlags::MS_MOVE))?;
            step("leave the covered root", unistd::chroot("."))?;
        }
        refused => step("pivot_root", refused)?,
    }
    step("enter the empty root", chdir("/"))?;
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o500)
        .open(&*INIT_PATH.to_string_lossy());
    file.and_then(|mut file| file.write_all(program))
        .map_err(|error| ("write the stub program", error))
}

/// Returns the words of the `struct rusage` of the children that this process has waited for.
pub fn usage_of_children() -> [u64; 18] {
    let mut words = [0u64; 18];
    const { assert!(size_of::<libc::rusage>() == size_of::<[u64; 18]>()) };
    // SAFETY: `words` is a live local of that size. The call cannot fail.
    unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, words.as_mut_ptr().cast()) };
    words
}

/// Duplicates `fd` at number `to`, inherited over exec.
pub fn place(fd: BorrowedFd<'_>, to: RawFd) -> io::Result<()> {
    if fd.as_raw_fd() == to {
        return set_inheritable(fd, true);
    }
    // SAFETY: plain numbers; the caller gives up what was at `to`.
    crate::check(unsafe { libc::dup2(fd.as_raw_fd(), to) }).map(drop)
}
