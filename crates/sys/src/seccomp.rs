//! The filter of a body and the listener that receives its calls: `seccomp(2)`,
//! `seccomp_unotify(2)`.
//!
//! The filter is assembled by seccompiler, which knows two actions and no USER_NOTIF: its mismatch
//! action is built as a TRACE placeholder and rewritten. Calls that need no conditions are found
//! before, by `search`.
#![allow(unsafe_code, reason = "ioctls with raw structures")]

mod search;
pub mod traced;
pub mod watch;

use crate::thread::lock;
use search::Found;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Mutex;

use crate::features;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};

/// `(argument & mask) == value`, or without a mask `argument != value`.
pub struct Condition {
    /// Argument index, 0 to 5.
    pub arg: u8,
    /// Bits compared.
    pub mask: Option<u64>,
    /// Value to compare with.
    pub value: u64,
}

/// Actions of the filter for the system calls it names.
pub struct Rules {
    /// Executed natively if all conditions hold.
    pub allow: Vec<(u32, Vec<Condition>)>,
    /// Stop for the tracer.
    pub trace: Vec<u32>,
    /// Stop for the tracer with this in the lower half of argument 0.
    pub trace_with: Vec<(u32, u32)>,
    /// Executed natively, too.
    pub allow_about: Option<DescriptorCalls>,
}

/// Calls about a descriptor, which is argument 0.
#[derive(Debug, Clone, Copy)]
pub struct DescriptorCalls {
    /// The lowest descriptor that is meant.
    pub from: u32,
    /// Numbers of the calls, and the command in argument 1 if only that is meant.
    pub calls: &'static [(u32, Option<u32>)],
}

impl DescriptorCalls {
    /// Whether call `nr` is among them with some arguments.
    fn contain(&self, nr: u32) -> bool {
        self.calls.iter().any(|(other, _)| *other == nr)
    }

    /// Instructions that return `action` for these calls. The number of the call is loaded before
    /// and behind them.
    fn returning(&self, action: u32) -> Vec<seccompiler::sock_filter> {
        let mut all = Vec::new();
        for (nr, command) in self.calls {
            let tests = if command.is_some() { 2 } else { 0 };
            all.push(op(JUMP_EQUAL, 0, 4 + tests, *nr));
            all.push(op(LOAD, 0, 0, FIRST_ARGUMENT));
            all.push(op(JUMP_NOT_LESS, 0, 1 + tests, self.from));
            if let Some(command) = command {
                all.push(op(LOAD, 0, 0, FIRST_ARGUMENT + 8));
                all.push(op(JUMP_EQUAL, 0, 1, *command));
            }
            all.push(op(RETURN, 0, 0, action));
            all.push(op(LOAD, 0, 0, 0));
        }
        all
    }
}

const PLACEHOLDER: u16 = 0x7a7a;
const X32_BIT: u32 = 0x4000_0000;
const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
/// Offset of the lower half of argument 0 in `struct seccomp_data`.
const FIRST_ARGUMENT: u32 = 16;
const LOAD: u16 = 0x20;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_NOT_LESS: u16 = 0x35;
const JUMP: u16 = 0x05;
const RETURN: u16 = 0x06;

fn op(code: u16, jt: u8, jf: u8, k: u32) -> seccompiler::sock_filter {
    seccompiler::sock_filter { code, jt, jf, k }
}

/// Assembles the filter. All that `rules` do not name is notified, calls by
/// another ABI (int 0x80, x32) included.
///
/// # Errors
/// A rule seccompiler cannot express, in its own words.
pub fn assemble(rules: &Rules) -> Result<Vec<[u8; 8]>, String> {
    let about = rules.allow_about.as_ref();
    let needs_argument = |nr: u32| {
        rules.trace_with.iter().any(|(other, _)| *other == nr)
            || about.is_some_and(|calls| calls.contain(nr))
    };
    let (tested, always): (Vec<_>, Vec<_>) = rules
        .allow
        .iter()
        .partition(|(nr, when)| !when.is_empty() || needs_argument(*nr));
    let program = chain(&tested)?;

    let notify = libc::SECCOMP_RET_USER_NOTIF;
    let is_in = |list: &[&(u32, Vec<Condition>)], nr| list.iter().any(|(other, _)| *other == nr);
    let found = |nr: u32| {
        if rules.trace.contains(&nr) {
            Found::Action(libc::SECCOMP_RET_TRACE)
        } else if is_in(&always, nr) {
            Found::Action(libc::SECCOMP_RET_ALLOW)
        } else if is_in(&tested, nr) || needs_argument(nr) {
            Found::Further
        } else {
            Found::Action(notify)
        }
    };
    let allowed = rules.allow.iter().map(|(nr, _)| *nr);
    let traced = rules.trace.iter().copied();
    let traced = traced.chain(rules.trace_with.iter().map(|(nr, _)| *nr));
    let others = about.into_iter().flat_map(|about| about.calls);
    let others = others.map(|(nr, _)| *nr);
    let end = allowed
        .chain(traced)
        .chain(others)
        .max()
        .map_or(0, |last| last + 1);
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        op(RETURN, 0, 0, notify),
        op(LOAD, 0, 0, 0),
        op(JUMP_NOT_LESS, 0, 1, X32_BIT),
        op(RETURN, 0, 0, notify),
    ];
    all.extend(search::by_number(found, end));
    all.extend(about.map_or_else(Vec::new, |about| about.returning(libc::SECCOMP_RET_ALLOW)));
    for (nr, value) in &rules.trace_with {
        all.push(op(JUMP_EQUAL, 0, 4, *nr));
        all.push(op(LOAD, 0, 0, FIRST_ARGUMENT));
        all.push(op(JUMP_EQUAL, 0, 1, *value));
        all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_TRACE));
        all.push(op(LOAD, 0, 0, 0));
    }
    let rewritten = libc::SECCOMP_RET_TRACE | u32::from(PLACEHOLDER);
    all.extend(program.into_iter().map(|mut i| {
        if i.code == RETURN && i.k == rewritten {
            i.k = notify;
        }
        i
    }));
    if all.len() > 4096 {
        return Err(format!("{} instructions, the kernel takes 4096", all.len()));
    }
    Ok(all.into_iter().map(bytes_of).collect())
}

/// A filter by which a traced process stops before these calls. It changes nothing else.
pub fn stopping(calls: &DescriptorCalls) -> Vec<[u8; 8]> {
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
        op(LOAD, 0, 0, 0),
    ];
    all.extend(calls.returning(libc::SECCOMP_RET_TRACE));
    all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    all.into_iter().map(bytes_of).collect()
}

/// Bits of `SECCOMP_RET_DATA` that distinguish the stops of [`counting`] from others.
pub const COUNTING_MARK: u16 = 0x6e6f;

/// A filter by which a traced process stops when it asks for CPU time or about this filter, marked with
/// [`COUNTING_MARK`]. It changes nothing else.
pub fn counting() -> Vec<[u8; 8]> {
    const UPPER_HALF: u32 = 4;
    let stop = libc::SECCOMP_RET_TRACE | u32::from(COUNTING_MARK);
    let mut all = vec![
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
        op(LOAD, 0, 0, 0),
    ];
    for nr in [libc::SYS_getrusage, libc::SYS_times] {
        all.push(op(JUMP_EQUAL, 0, 1, nr as u32));
        all.push(op(RETURN, 0, 0, stop));
    }
    for (nr, first_argument) in [
        (libc::SYS_clock_gettime, libc::CLOCK_PROCESS_CPUTIME_ID),
        (libc::SYS_clock_gettime, libc::CLOCK_THREAD_CPUTIME_ID),
        (libc::SYS_prctl, libc::PR_GET_SECCOMP),
        (libc::SYS_prctl, libc::PR_GET_NO_NEW_PRIVS),
        (libc::SYS_prctl, libc::PR_SET_NO_NEW_PRIVS),
    ] {
        all.push(op(JUMP_EQUAL, 0, 4, nr as u32));
        all.push(op(LOAD, 0, 0, FIRST_ARGUMENT));
        all.push(op(JUMP_EQUAL, 0, 1, first_argument as u32));
        all.push(op(RETURN, 0, 0, stop));
        all.push(op(LOAD, 0, 0, 0));
    }
    // Argument with the address for the usage.
    for (nr, argument) in [(libc::SYS_wait4, 3), (libc::SYS_waitid, 4)] {
        let half = FIRST_ARGUMENT + 8 * argument;
        all.push(op(JUMP_EQUAL, 0, 5, nr as u32));
        all.push(op(LOAD, 0, 0, half));
        all.push(op(JUMP_EQUAL, 0, 2, 0));
        all.push(op(LOAD, 0, 0, half + UPPER_HALF));
        all.push(op(JUMP_EQUAL, 1, 0, 0));
        all.push(op(RETURN, 0, 0, stop));
        all.push(op(LOAD, 0, 0, 0));
    }
    all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    all.into_iter().map(bytes_of).collect()
}

/// An address at which no program can execute instructions: it belongs to the kernel. A tracer that
/// makes a call in a program may pretend that it comes from here. `SETREGS` at the stop before the
/// call does that, and the filters see it.
pub const NOWHERE: u64 = 0xffff_8000_0000_0000;

/// The front of a filter that lets calls from [`NOWHERE`] pass.
pub fn passing_from_nowhere() -> Vec<u8> {
    const UPPER_HALF_OF_ADDRESS: u32 = 12;
    passing(&[(UPPER_HALF_OF_ADDRESS, (NOWHERE >> 32) as u32)])
}

/// The front of a filter that lets call `nr` pass if these arguments, given by their indices, have
/// these values.
pub fn passing_call(nr: i64, args: &[(u32, u64)]) -> Vec<u8> {
    let mut words = vec![(4, AUDIT_ARCH_X86_64), (0, nr as u32)];
    for (index, value) in args {
        let lower = FIRST_ARGUMENT + 8 * index;
        words.extend([(lower, *value as u32), (lower + 4, (value >> 32) as u32)]);
    }
    passing(&words)
}

/// The front of a filter that lets calls pass whose `struct seccomp_data` has these words: offset and
/// value.
fn passing(words: &[(u32, u32)]) -> Vec<u8> {
    const LOAD_NUMBER: u16 = 0x00;
    let mut all = Vec::new();
    for (index, (offset, value)) in words.iter().enumerate() {
        let behind_return = 2 * (words.len() - index) - 1;
        all.push(op(LOAD, 0, 0, *offset));
        all.push(op(JUMP_EQUAL, 0, behind_return as u8, *value));
    }
    all.push(op(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    // What follows begins as if nothing stood before it.
    all.push(op(LOAD_NUMBER, 0, 0, 0));
    all.into_iter().flat_map(bytes_of).collect()
}

/// Whether a filter needs nobody's answer: neither a tracer's nor a listener's. If it returns a
/// computed value nobody can tell.
pub fn decides_alone(program: &[u8]) -> bool {
    const CLASS: u16 = 0x07;
    const ACTION: u32 = 0xffff_0000;
    const ALONE: [u32; 6] = [
        libc::SECCOMP_RET_KILL_PROCESS,
        libc::SECCOMP_RET_KILL_THREAD,
        libc::SECCOMP_RET_TRAP,
        libc::SECCOMP_RET_ERRNO,
        libc::SECCOMP_RET_LOG,
        libc::SECCOMP_RET_ALLOW,
    ];
    program
        .as_chunks::<8>()
        .0
        .iter()
        .all(|[a, b, _, _, value @ ..]| {
            let code = u16::from_ne_bytes([*a, *b]);
            let action = u32::from_ne_bytes(*value) & ACTION;
            code & CLASS != RETURN || code == RETURN && ALONE.contains(&action)
        })
}

fn bytes_of(i: seccompiler::sock_filter) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..2].copy_from_slice(&i.code.to_ne_bytes());
    bytes[2] = i.jt;
    bytes[3] = i.jf;
    bytes[4..].copy_from_slice(&i.k.to_ne_bytes());
    bytes
}

/// A filter that allows these calls, with a placeholder for all others.
fn chain(allow: &[&(u32, Vec<Condition>)]) -> Result<BpfProgram, String> {
    let mut map: BTreeMap<i64, Vec<SeccompRule>> = BTreeMap::new();
    for (nr, conditions) in allow {
        let entry = map.entry(i64::from(*nr)).or_default();
        if conditions.is_empty() {
            continue;
        }
        let conditions = conditions
            .iter()
            .map(|c| {
                let compare = c.mask.map_or(SeccompCmpOp::Ne, SeccompCmpOp::MaskedEq);
                SeccompCondition::new(c.arg, SeccompCmpArgLen::Qword, compare, c.value)
            })
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| e.to_string())?;
        entry.push(SeccompRule::new(conditions).map_err(|e| e.to_string())?);
    }
    let placeholder = SeccompAction::Trace(u32::from(PLACEHOLDER));
    let filter = SeccompFilter::new(map, placeholder, SeccompAction::Allow, TargetArch::x86_64)
        .map_err(|e| e.to_string())?;
    filter
        .try_into()
        .map_err(|e: seccompiler::BackendError| e.to_string())
}

/// A system call that waits for our answer.
#[derive(Debug, Clone, Copy)]
pub struct Notification {
    /// Names this notification in the answer.
    pub id: u64,
    /// Calling thread, in our pid namespace.
    pub tid: i32,
    /// Number.
    pub nr: i32,
    /// `AUDIT_ARCH_*`: identifies calls by another ABI.
    pub arch: u32,
    /// Address after the system call instruction.
    pub ip: u64,
    /// Arguments.
    pub args: [u64; 6],
}

impl Notification {
    /// Whether the call was made by the x32 ABI, or its number is wild.
    pub fn is_x32(&self) -> bool {
        self.arch == AUDIT_ARCH_X86_64 && (self.nr as u32) >= X32_BIT
    }

    /// Whether the call was made by the 64-bit ABI of x86-64.
    pub fn is_native(&self) -> bool {
        self.arch == AUDIT_ARCH_X86_64 && (self.nr as u32) < X32_BIT
    }
}

/// The supervisor's end of a filter.
pub struct Listener {
    fd: OwnedFd,
    /// Held by the one thread that polls, on kernels where receiving does not
    /// end with the last process: two must not poll for one notification, since
    /// the second would then receive for ever.
    polling: Option<Mutex<()>>,
    /// Whether the filter is a [`traced`] one, which notifies next to nothing.
    pub is_traced: bool,
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Listener {
    /// Wraps the descriptor that `SECCOMP_FILTER_FLAG_NEW_LISTENER` made, and
    /// asks the scheduler to run supervisor and supervised in turn on one core
    /// (Linux 6.6; older kernels do without).
    pub fn new(fd: OwnedFd) -> Listener {
        const SET_FLAGS: libc::Ioctl = 0x4008_2104;
        // SAFETY: the request takes its flags by value.
        unsafe { libc::ioctl(fd.as_raw_fd(), SET_FLAGS, 1u64) };
        let polling = (!features::receive_wakes_at_the_end()).then(Mutex::default);
        Listener {
            fd,
            polling,
            is_traced: false,
        }
    }

    /// The same for one thread that polls it before each [`receive`](Self::receive), which then never waits.
    pub fn polled(fd: OwnedFd) -> Listener {
        Listener {
            polling: None,
            ..Listener::new(fd)
        }
    }

    /// Waits at most `timeout` until a call is notified. Returns whether one is.
    pub fn is_notified(&self, timeout: std::time::Duration) -> bool {
        self.poll(timeout.as_millis() as i32) & libc::POLLIN != 0
    }

    /// Sleeps until a call is notified.
    ///
    /// `ENOENT`: the caller was killed or interrupted meanwhile, or the last
    /// process under the filter has ended ([`Listener::is_over`]). `EINTR`: a
    /// signal to this thread.
    pub fn receive(&self) -> io::Result<Notification> {
        let _turn = match &self.polling {
            None => None,
            Some(turn) => {
                let turn = lock(turn);
                if self.poll(-1) & libc::POLLIN == 0 {
                    return Err(io::Error::from_raw_os_error(libc::ENOENT));
                }
                Some(turn)
            }
        };
        // Room for `struct seccomp_notif` and later versions of it.
        let mut words = [0u64; 64];
        // SAFETY: `words` is live, zeroed, aligned, and larger than the
        // kernel's structure.
        let ret = unsafe {
            libc::ioctl(
                self.fd.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_RECV as libc::Ioctl,
                &raw mut words,
            )
        };
        crate::check(ret)?;
        let [id, tid, call, ip, ..] = words;
        Ok(Notification {
            id,
            tid: tid as i32,
            nr: call as i32,
            arch: (call >> 32) as u32,
            ip,
            args: std::array::from_fn(|index| words[4 + index]),
        })
    }

    /// Whether a notification is waiting, without sleeping.
    pub fn is_ready(&self) -> bool {
        self.poll(0) & libc::POLLIN != 0
    }

    /// Whether the last process under the filter has ended.
    pub fn is_over(&self) -> bool {
        self.poll(0) & libc::POLLHUP != 0
    }

    fn poll(&self, timeout_ms: i32) -> i16 {
        let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
        // After EINTR no event is reported.
        let _ = poll(
            &mut fds,
            PollTimeout::try_from(timeout_ms).unwrap_or(PollTimeout::NONE),
        );
        fds[0].revents().map_or(0, |events| events.bits())
    }

    /// Whether the caller of `id` still waits, so that what was read from its
    /// memory came from it and not from a process that reused its thread id.
    pub fn is_valid(&self, id: u64) -> bool {
        // SAFETY: `id` is a live local.
        let ret = unsafe {
            libc::ioctl(
                self.fd.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_ID_VALID as libc::Ioctl,
                &raw const id,
            )
        };
        ret == 0
    }

    fn send(&self, id: u64, value: i64, error: i32, flags: u32) -> io::Result<()> {
        let answer = libc::seccomp_notif_resp {
            id,
            val: value,
            error,
            flags,
        };
        // SAFETY: `answer` is a live local of the type the request expects.
        let ret = unsafe {
            libc::ioctl(
                self.fd.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND as libc::Ioctl,
                &raw const answer,
            )
        };
        crate::check(ret).map(drop)
    }

    /// Answers with the result of the call; -errno for failures, -512 and
    /// below for the kernel's own restart codes. `ENOENT`: the caller is gone.
    pub fn answer(&self, id: u64, result: i64) -> io::Result<()> {
        if (-4095..0).contains(&result) {
            self.send(id, 0, result as i32, 0)
        } else {
            self.send(id, result, 0, 0)
        }
    }

    /// Lets the kernel execute the call natively. Only for calls whose arguments are all in
    /// registers, or whose outcome concerns only the caller: another thread can change memory after
    /// it was checked.
    pub fn proceed(&self, id: u64) -> io::Result<()> {
        self.send(id, 0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32)
    }

    /// Makes sure that the caller of `id` gets its answer, on a kernel that
    /// [may lose it](features::loses_answers).
    ///
    /// The caller begins its wait open to signals, and shuts them out only when it is woken after its
    /// call was received. A descriptor that cannot be installed wakes it, and has no other effect.
    pub fn hold(&self, id: u64) {
        // EBADF: no process may have that number. ENOENT: the caller was killed.
        let _ = self.install(id, self.fd.as_fd(), i32::MAX);
    }

    /// Puts a duplicate of `fd` at number `at` in the caller's table.
    pub fn install(&self, id: u64, fd: BorrowedFd<'_>, at: i32) -> io::Result<()> {
        self.install_with(id, fd, at, 0)
    }

    /// The same with the `O_CLOEXEC` of these `flags`.
    pub fn install_with(&self, id: u64, fd: BorrowedFd<'_>, at: i32, flags: i32) -> io::Result<()> {
        self.add(&libc::seccomp_notif_addfd {
            id,
            flags: libc::SECCOMP_ADDFD_FLAG_SETFD as u32,
            srcfd: fd.as_raw_fd() as u32,
            newfd: at as u32,
            newfd_flags: (flags & libc::O_CLOEXEC) as u32,
        })
    }

    /// Answers with a duplicate of `fd`, as an open with these `flags` does. After an error the caller still waits.
    pub fn answer_with(&self, id: u64, fd: BorrowedFd<'_>, flags: i32) -> io::Result<()> {
        self.add(&libc::seccomp_notif_addfd {
            id,
            flags: libc::SECCOMP_ADDFD_FLAG_SEND as u32,
            srcfd: fd.as_raw_fd() as u32,
            newfd: 0,
            newfd_flags: (flags & libc::O_CLOEXEC) as u32,
        })
    }

    fn add(&self, request: &libc::seccomp_notif_addfd) -> io::Result<()> {
        let (fd, command) = (
            self.fd.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_ADDFD as libc::Ioctl,
        );
        // SAFETY: `request` is live, and of the type that the command expects.
        let ret = unsafe { libc::ioctl(fd, command, std::ptr::from_ref(request)) };
        crate::check(ret).map(drop)
    }
}
