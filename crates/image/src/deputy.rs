//! The deputy: what stays at home of a process whose user code runs elsewhere.
//!
//! A window is mapped into the original process, its threads are pointed at the stub, and its
//! memory is dropped, except the pages with arguments and environment, so that `ps` still shows
//! them.

pub mod peak;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use reasons::Reason;
use sys::limits::{self, Raised, UNLIMITED};
use sys::pidfd;
use sys::ptrace::{self, Registers, Stop};
use sys::window::{Call, Geometry, Mailbox, Window};

use crate::ImageError;
use crate::inject::ALL_SIGNALS_BUT_TRAP;
use crate::inject::answers::Answers;
use crate::inject::batches::Maker;
use crate::inject::{Injector, Loan, is_sent};
use crate::process_state::pending_signals::{forgotten, queue_own, take_all};
use crate::process_state::robust_futexes::SharedFutex;
use crate::process_state::{
    cpu_time, cpu_timers, landlock, memory_locks, memory_policy, robust_futexes,
};
use crate::schema::{
    CpuTimers, Image, Keys, LOWEST_ADDRESS, MemorySettings, PAGE_BYTES, PendingSignal, Policy,
    SignalAction, Spent, TASK_END, ThreadSettings, is_paged,
};

/// Mailboxes and buffers of a deputy: room for 16 threads or children before
/// another window is needed, and for the largest call with its structures.
pub const GEOMETRY: Geometry = Geometry {
    mailboxes: 16,
    data_bytes: 5 << 19,
};

/// Possible places of the window in a deputy; the first free one is taken.
pub const PLACES: [u64; 5] = [
    0x1_0000_0000,
    0x10_0000_0000,
    0x100_0000_0000,
    0x4000_0000_0000,
    0x6000_0000_0000,
];
/// Distance between the windows of one deputy.
pub const WINDOW_STRIDE: u64 = 64 << 20;
/// Most windows of one deputy: 64 × 16 threads and children at once.
pub const WINDOWS_MAX: u64 = 64;
/// Flags of SIGCHLD that apply where the children are: at home.
pub const CHILD_FLAGS: u64 = (libc::SA_NOCLDSTOP | libc::SA_NOCLDWAIT) as u64;
/// Limit of open files with room for all mapped files of a process.
const DESCRIPTORS: u64 = 1 << 16;

/// A mapped window and the leader's mailbox in it.
pub struct Deputised {
    /// The window as mapped in this process.
    pub window: Arc<Window>,
    /// Address of the window in the deputy.
    pub address: u64,
    /// Mailbox of the thread. A batch that drops the memory is running in it: wait for its end before
    /// the first call.
    pub mailbox: Mailbox,
    /// Signals that arrived meanwhile, to be handled as if they arrived now.
    pub signals: Vec<i32>,
    /// State that only the process itself can read.
    pub told: Told,
}

/// State that a process which has just executed a program reads about itself and its only thread.
pub struct Told {
    spent: [Spent; 2],
    of_memory: MemorySettings,
    of_thread: ThreadSettings,
    cpu_timers: CpuTimers,
    /// Whether it has a Landlock domain that this process lacks.
    pub is_restricted: bool,
}

impl Told {
    fn ask(thread: &mut impl Answers) -> io::Result<Told> {
        Ok(Told {
            spent: [
                cpu_time::ask(thread, libc::RUSAGE_SELF)?,
                cpu_time::ask(thread, libc::RUSAGE_THREAD)?,
            ],
            of_memory: MemorySettings::ask(thread)?,
            of_thread: ThreadSettings::ask(thread)?,
            cpu_timers: CpuTimers::ask(thread)?,
            is_restricted: landlock::is_restricted(thread)?,
        })
    }

    /// Adds the state to the image of the process.
    pub fn put(self, image: &mut Image) {
        [image.spent, image.threads[0].spent] = self.spent;
        image.settings = self.of_memory;
        image.threads[0].settings = self.of_thread;
        image.cpu_timers = self.cpu_timers;
    }
}

/// First address and end of the memory in which AddressSanitizer describes that of its program. It
/// cannot be elsewhere.
pub const SHADOW: (u64, u64) = (0x7fff_8000, 0x1000_7fff_8000);

/// Turns process `pid`, captured as `image` and stopped right after an execve, into a deputy and
/// resumes it with all signals blocked. `future`: memory that the program is going to map.
///
/// # Errors
/// The process is unchanged and stopped. It may continue natively.
pub fn deputise(
    pid: i32,
    image: &Image,
    future: Option<(u64, u64)>,
) -> Result<Deputised, ImageError> {
    let address = place(image, 1, future).ok_or(ImageError::Stays {
        pid,
        reason: Reason::NoRoomForWindow,
    })?;
    let step = |doing| ImageError::step(doing, pid);
    let _limits = raise_limits(pid)?;
    let old = ptrace::registers(pid).map_err(step("read the registers"))?;
    let mask = ptrace::signal_mask(pid).map_err(step("read the signal mask"))?;
    ptrace::set_signal_mask(pid, ALL_SIGNALS_BUT_TRAP).map_err(step("block the signals"))?;
    let mut signals = Vec::new();
    let made = map_window(pid, &old, address, &mut signals);
    let restore = || -> io::Result<()> {
        ptrace::set_registers(pid, &old)?;
        ptrace::set_signal_mask(pid, mask)
    };
    let (window, fd) = match made {
        Ok(made) => made,
        Err(error) => {
            // Fails only if the process has ended, which its exit will report.
            let _ = restore();
            return Err(error);
        }
    };
    let mut mailbox = window
        .take_mailbox()
        .ok_or_else(|| ImageError::Refused("a new window without a free mailbox".into()))?;
    let mut regs = old;
    point_at_mailbox(&mut regs, address, address + mailbox.offset());
    ptrace::set_registers(pid, &regs).map_err(step("point the thread at the stub"))?;
    ptrace::set_signal_mask(pid, u64::MAX).map_err(step("block the signals"))?;
    ptrace::resume(pid, 0).map_err(step("start the stub"))?;
    let told = Maker::new(pid, address, &mut mailbox).ask(|thread| Told::ask(thread))?;
    mailbox.data()[..cpu_timers::BYTES].fill(0);
    let zeros = address + mailbox.data_offset();
    let mut calls: Vec<Call> = told.cpu_timers.disarming(zeros).collect();
    calls.extend(drop_memory(image, address, window.bytes() as u64, fd));
    mailbox.post(&calls);
    Ok(Deputised {
        window,
        address,
        mailbox,
        signals,
        told,
    })
}

/// A window of a deputy.
pub struct Standing {
    /// The window as mapped in this process.
    pub window: Arc<Window>,
    /// Address of the window in the deputy.
    pub address: u64,
}

/// A deputy that was a running process.
pub struct Stood {
    /// Windows of the deputy.
    pub windows: Vec<Standing>,
    /// Window (an index) and mailbox of each thread of the image.
    pub mailboxes: Vec<(usize, Mailbox)>,
    /// Signals that were pending and are not in `Image::held`: they are pending here no longer. The
    /// host must receive them before the body runs.
    pub pending: Vec<PendingSignal>,
    /// Memory policies, by the index of their mapping in the image.
    pub policies: Vec<(usize, Policy)>,
    /// Protection keys that the program has allocated.
    pub keys: Keys,
    /// Whether a thread has a Landlock domain that this process lacks.
    pub is_restricted: bool,
}

/// Turns a running process, captured as `image`, into a deputy. The tracer has stopped all threads;
/// `image` has them in the order of their mailboxes. Afterwards all signals of the threads are blocked.
/// The process still has its memory: [`to_drop`].
///
/// # Errors
/// [`ImageError::Stays`]: the process is unchanged and stopped. Another error: it has ended, or is
/// lost.
pub fn deputise_running(image: &Image) -> Result<Stood, ImageError> {
    let pid = image.pid;
    let step = |doing| ImageError::step(doing, pid);
    let count = image.threads.len().div_ceil(GEOMETRY.mailboxes);
    // As long as the process has its memory, there must be room for further windows beside it.
    let first = place(image, WINDOWS_MAX, None)
        .or_else(|| place(image, count as u64, None))
        .ok_or(ImageError::Stays {
            pid,
            reason: Reason::NoRoomForWindow,
        })?;
    let _limits = raise_limits(pid).map_err(|error| error.leaves_whole(pid))?;
    let lines = crate::capture::maps::read(pid).map_err(step("read the mappings"));
    let lines = lines.map_err(|error| error.leaves_whole(pid))?;
    let mut injector =
        Injector::begin(pid, Loan::of(pid, &lines)?).map_err(step("take over the main thread"))?;
    if image.has_locks() {
        // Unlock before mapping the windows: otherwise they would be locked too.
        let unlocked = injector.call(libc::SYS_munlockall, &[]);
        unlocked.map_err(step("unlock its memory"))?;
    }
    let windows = (0..count as u64)
        .map(|index| map_window_by(&mut injector, pid, first + index * WINDOW_STRIDE))
        .collect::<Result<Vec<_>, _>>();
    if windows.is_err() {
        for index in 0..count as u64 {
            let unmapped =
                injector.take_back(first + index * WINDOW_STRIDE, GEOMETRY.bytes() as u64);
            unmapped.map_err(step("remove the window"))?;
        }
        let locked = memory_locks::restore_by(&mut injector, image);
        locked.map_err(step("lock its memory"))?;
    }
    injector.end_keeping_signals(pid)?;
    let windows = windows.map_err(|error| error.leaves_whole(pid))?;
    let mut mailboxes = Vec::new();
    for (index, thread) in image.threads.iter().enumerate() {
        let standing = &windows[index / GEOMETRY.mailboxes];
        let mailbox = standing
            .window
            .take_mailbox()
            .ok_or_else(|| ImageError::Refused("a new window without a free mailbox".into()))?;
        let step = |doing| ImageError::step(doing, thread.tid);
        ptrace::set_signal_mask(thread.tid, u64::MAX).map_err(step("block the signals"))?;
        let mut regs = ptrace::registers(thread.tid).map_err(step("read the registers"))?;
        point_at_mailbox(
            &mut regs,
            standing.address,
            standing.address + mailbox.offset(),
        );
        ptrace::set_registers(thread.tid, &regs).map_err(step("point it at the stub"))?;
        ptrace::resume(thread.tid, 0).map_err(step("start the stub"))?;
        mailboxes.push((index / GEOMETRY.mailboxes, mailbox));
    }
    let pending = forget_process(image, &windows, &mut mailboxes)?;
    let (mut policies, mut keys) = (Vec::new(), Keys::default());
    if let Some((window, mailbox)) = mailboxes.first_mut() {
        let mut leader = Maker::new(pid, windows[*window].address, mailbox);
        policies = memory_policy::ask_deputy(&mut leader, image)?;
        keys = Keys::ask_deputy(&mut leader)?;
    }
    let mut is_restricted = false;
    for (thread, (window, mailbox)) in image.threads.iter().zip(&mut mailboxes) {
        is_restricted |= landlock::restricts_deputy(thread.tid, windows[*window].address, mailbox)?;
    }
    Ok(Stood {
        windows,
        mailboxes,
        pending,
        policies,
        keys,
        is_restricted,
    })
}

/// Removes everything that the process has registered with the kernel. Returns the signals that
/// were pending, except those that stay pending at home.
fn forget_process(
    image: &Image,
    windows: &[Standing],
    mailboxes: &mut [(usize, Mailbox)],
) -> Result<Vec<PendingSignal>, ImageError> {
    const SIG_IGN: u64 = 1;
    const ROBUST_LIST_BYTES: u64 = 24;
    let handled = image.actions.iter().filter(|a| a.action[0] > SIG_IGN);
    let default: Vec<SignalAction> = handled
        .map(|a| {
            let flags = match a.signal {
                libc::SIGCHLD => a.action[1] & CHILD_FLAGS,
                _ => 0,
            };
            SignalAction {
                signal: a.signal,
                action: [0, flags, 0, 0],
            }
        })
        .collect();
    let (mut pending, mut waiting) = (Vec::new(), Vec::new());
    let futexes = robust_futexes::shared(image);
    for (thread, (window, mailbox)) in image.threads.iter().zip(&mut *mailboxes) {
        let mut maker = Maker::new(thread.tid, windows[*window].address, mailbox);
        maker.unregister_sequences(thread);
        // If the process is killed before it has a body, this kernel releases the futexes in the memory that it has
        // kept.
        let is_own = |futex: &SharedFutex| futex.tid == thread.tid && !is_paged(futex.object);
        if !futexes.iter().any(is_own) {
            let nothing = [0, ROBUST_LIST_BYTES];
            maker.add(
                libc::SYS_set_robust_list,
                &nothing,
                "forget the robust list",
            );
        }
        maker.add(libc::SYS_set_tid_address, &[0], "forget the tid's address");
        maker.run()?;
        take_all(&mut maker, !image.held, &mut pending)?;
        take_all(&mut maker, forgotten(&default) & image.held, &mut waiting)?;
    }
    let Some((window, mailbox)) = mailboxes.first_mut() else {
        return Ok(pending);
    };
    let mut maker = Maker::new(image.pid, windows[*window].address, mailbox);
    maker.set_actions(&default);
    maker.run()?;
    image.cpu_timers.disarm(&mut maker)?;
    for (thread, (window, mailbox)) in image.threads.iter().zip(mailboxes) {
        let mut maker = Maker::new(thread.tid, windows[*window].address, mailbox);
        queue_own(&mut maker, image.pid, &waiting)?;
    }
    Ok(pending)
}

/// Ranges of a deputy made of `image` that are dropped once they are no longer needed: its memory
/// except the pages of arguments and environment. Windows, and what the deputy's threads map for
/// their calls, lie elsewhere.
pub fn to_drop(image: &Image) -> Vec<(u64, u64)> {
    let kept = arguments(image).unwrap_or_default();
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    let parts = image.mappings.iter().flat_map(|m| {
        [
            (m.start, m.end.min(kept.0.max(m.start))),
            (m.start.max(kept.1.min(m.end)), m.end),
        ]
    });
    for (start, end) in parts.filter(|(start, end)| start < end) {
        match ranges.last_mut() {
            Some(last) if start <= last.1 => last.1 = last.1.max(end),
            _ => ranges.push((start, end)),
        }
    }
    ranges
}

/// Makes a window at `address`, by calls of a stopped thread.
pub(crate) fn map_window_by(
    injector: &mut Injector,
    pid: i32,
    address: u64,
) -> Result<Standing, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    let bytes = GEOMETRY.bytes() as u64;
    let at = injector
        .put(b"homenode-window\0")
        .map_err(step("name the window"))?;
    let mut call = |nr, args: &[u64], doing| match injector.call(nr, args) {
        Ok(result) if result >= 0 => Ok(result as u64),
        Ok(errno) => Err(no_window(pid, doing, errno)),
        Err(error) => Err(ImageError::step(doing, injector.tid())(error)),
    };
    let flags = u64::from(sys::memfd::flags());
    let fd = call(libc::SYS_memfd_create, &[at, flags], "make the window")?;
    let made = call(libc::SYS_ftruncate, &[fd, bytes], "size the window").and_then(|_| {
        let flags = (libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE) as u64;
        let args = [address, bytes, 7, flags, fd, 0];
        call(libc::SYS_mmap, &args, "map the window")
    });
    let window = made.and_then(|_| {
        let process = pidfd::open(pid).map_err(step("open the process"))?;
        let file = pidfd::getfd(process.as_fd(), fd as i32).map_err(step("fetch the window"))?;
        Window::create(&File::from(file), GEOMETRY).map_err(step("map the window here"))
    });
    call(libc::SYS_close, &[fd], "close the window's descriptor")?;
    Ok(Standing {
        window: window?,
        address,
    })
}

/// Explains why process `pid` could not make its window; `errno` is the negative result of a call.
fn no_window(pid: i32, doing: &str, errno: i64) -> ImageError {
    let reason = match io::Error::from_raw_os_error(-errno as i32) {
        // The file is our own, so only a rule against executable memory can deny this.
        error if error.kind() == io::ErrorKind::PermissionDenied => Reason::Mdwe,
        error => Reason::Failed(format!("{doing}: {error}")),
    };
    ImageError::Stays { pid, reason }
}

/// Sets the registers of a thread that is about to serve the mailbox at address `mailbox` of the window
/// at `window`.
pub fn point_at_mailbox(regs: &mut Registers, window: u64, mailbox: u64) {
    regs.rip = window;
    regs.r12 = mailbox;
    regs.r13 = 0;
    // The stub needs no stack. The thread may have been on its signal stack, which cannot be
    // changed while the stack pointer is in it.
    regs.rsp = 0;
    regs.orig_rax = u64::MAX;
    regs.eflags &= !0x400;
}

/// Raises the limits of process `pid` that would prevent a window, until the result is dropped:
/// more descriptors, a file and a mapping of the window's size, and locked memory.
///
/// # Errors
/// [`ImageError::Stays`] if a limit cannot be raised: the window would fail too.
pub fn raise_limits(pid: i32) -> Result<Vec<Raised>, ImageError> {
    let bytes = GEOMETRY.bytes() as u64;
    // Descriptors above the soft limit may be open from before that was lowered.
    let files = limits::get(pid, limits::RLIMIT_NOFILE).map_or(0, |limit| limit.hard);
    let wanted = [
        (limits::RLIMIT_NOFILE, files.max(DESCRIPTORS)),
        (limits::RLIMIT_FSIZE, bytes),
        (limits::RLIMIT_AS, UNLIMITED),
        (limits::RLIMIT_MEMLOCK, UNLIMITED),
    ];
    let raise = |(resource, wanted)| Raised::to(pid, resource, wanted);
    let raised: Vec<Raised> = wanted
        .into_iter()
        .map(raise)
        .collect::<io::Result<_>>()
        .map_err(ImageError::step("raise the limits", pid))?;
    // Exceeding this limit causes a signal too, not only an error.
    match limits::get(pid, limits::RLIMIT_FSIZE) {
        Ok(limit) if limit.soft < bytes => Err(ImageError::Stays {
            pid,
            reason: Reason::FileSizeLimit(limit.soft, bytes),
        }),
        _ => Ok(raised),
    }
}

/// Finds the first place for `count` windows that overlaps neither a mapping of `image` nor `future`.
fn place(image: &Image, count: u64, future: Option<(u64, u64)>) -> Option<u64> {
    let bytes = (count - 1) * WINDOW_STRIDE + GEOMETRY.bytes() as u64;
    let mappings = image.mappings.iter().map(|m| (m.start, m.end));
    let taken: Vec<(u64, u64)> = mappings.chain(future).collect();
    let is_free = |at: &u64| {
        taken
            .iter()
            .all(|(start, end)| end <= at || *start >= at + bytes)
    };
    PLACES.into_iter().find(is_free)
}

/// Runs a few instructions in the process that create a memfd and map it. Returns our own mapping,
/// and the number of the descriptor in the process.
fn map_window(
    pid: i32,
    old: &Registers,
    address: u64,
    signals: &mut Vec<i32>,
) -> Result<(Arc<Window>, u64), ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    let code = map_window_code(address);
    let mut saved = vec![0; code.len().next_multiple_of(8)];
    let n = sys::vm::read(pid, old.rip, &mut saved).map_err(step("read the entry point"))?;
    if n != saved.len() {
        return Err(ImageError::Stays {
            pid,
            reason: Reason::EntryAtEnd,
        });
    }
    ptrace::poke(pid, old.rip, &code).map_err(step("write to the entry point"))?;
    let result = run_to_trap(pid, signals);
    ptrace::poke(pid, old.rip, &saved).map_err(step("restore the entry point"))?;
    let regs = result?;
    if regs.rax != address {
        return Err(no_window(pid, "map the window", regs.rax as i64));
    }
    let process = pidfd::open(pid).map_err(step("open the process"))?;
    let file = pidfd::getfd(process.as_fd(), regs.r14 as i32).map_err(step("fetch the window"))?;
    let window =
        Window::create(&File::from(file), GEOMETRY).map_err(step("map the window here"))?;
    Ok((window, regs.r14))
}

fn run_to_trap(pid: i32, signals: &mut Vec<i32>) -> Result<Registers, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    loop {
        ptrace::resume(pid, 0).map_err(step("run"))?;
        match ptrace::await_stop(pid).map_err(step("wait"))? {
            Stop::Signal(libc::SIGTRAP) if !is_sent(pid).map_err(step("read a signal"))? => {
                return ptrace::registers(pid).map_err(step("read the registers"));
            }
            Stop::Signal(signal) => signals.push(signal),
            _ => {}
        }
    }
}

/// memfd_create, ftruncate, mmap; descriptor in r14, result in rax; then int3.
fn map_window_code(address: u64) -> Vec<u8> {
    let bytes = GEOMETRY.bytes() as u32;
    let mut c: Vec<u8> = Vec::new();
    c.extend([0x48, 0x8d, 0x3d]); // lea rdi, [rip + name]
    let name_at = c.len();
    c.extend([0; 4]);
    c.push(0xbe); // mov esi, flags
    c.extend(sys::memfd::flags().to_le_bytes());
    c.extend([0xb8]);
    c.extend(319u32.to_le_bytes()); // memfd_create
    c.extend([0x0f, 0x05]);
    c.extend([0x49, 0x89, 0xc6]); // mov r14, rax
    c.extend([0x48, 0x85, 0xc0, 0x78, 0]); // test rax, rax; js out
    let jump_1 = c.len();
    c.extend([0x4c, 0x89, 0xf7]); // mov rdi, r14
    c.push(0xbe); // mov esi, bytes
    c.extend(bytes.to_le_bytes());
    c.extend([0xb8, 77, 0, 0, 0, 0x0f, 0x05]); // ftruncate
    c.extend([0x48, 0x85, 0xc0, 0x78, 0]);
    let jump_2 = c.len();
    c.extend([0x48, 0xbf]); // mov rdi, address
    c.extend(address.to_le_bytes());
    c.push(0xbe);
    c.extend(bytes.to_le_bytes());
    c.extend([0xba, 7, 0, 0, 0]); // mov edx, read|write|exec
    c.extend([0x41, 0xba]); // mov r10d, MAP_SHARED|MAP_FIXED_NOREPLACE
    c.extend(0x10_0001u32.to_le_bytes());
    c.extend([0x4d, 0x89, 0xf0]); // mov r8, r14
    c.extend([0x45, 0x31, 0xc9]); // xor r9d, r9d
    c.extend([0xb8, 9, 0, 0, 0, 0x0f, 0x05]); // mmap
    c.extend([0x48, 0x85, 0xc0, 0x79, 0]); // test rax, rax; jns out
    let jump_3 = c.len();
    let failed = c.len();
    c.extend([0x49, 0x89, 0xc7]); // mov r15, rax
    c.extend([0x4c, 0x89, 0xf7]); // mov rdi, r14
    c.extend([0xb8, 3, 0, 0, 0, 0x0f, 0x05]); // close
    c.extend([0x4c, 0x89, 0xf8]); // mov rax, r15
    let out = c.len();
    c.push(0xcc);
    let name = c.len();
    c.extend(b"homenode-window\0");
    c[name_at..name_at + 4].copy_from_slice(&((name - name_at - 4) as u32).to_le_bytes());
    c[jump_1 - 1] = (out - jump_1) as u8;
    c[jump_2 - 1] = (failed - jump_2) as u8;
    c[jump_3 - 1] = (out - jump_3) as u8;
    c
}

/// Returns the range of the pages with arguments and environment.
fn arguments(image: &Image) -> Option<(u64, u64)> {
    let (from, to) = (image.mm.arg_start, image.mm.env_end);
    (from != 0 && to > from).then(|| {
        let start = from / PAGE_BYTES * PAGE_BYTES;
        (start, to.next_multiple_of(PAGE_BYTES))
    })
}

/// Calls that close descriptor `fd` and unmap everything but the window and the pages of arguments
/// and environment.
fn drop_memory(image: &Image, window: u64, window_bytes: u64, fd: u64) -> Vec<Call> {
    let mut keep = vec![(window, window + window_bytes)];
    keep.extend(arguments(image));
    keep.sort_unstable();
    let mut calls = vec![Call::new(libc::SYS_close, &[fd])];
    let mut at = LOWEST_ADDRESS;
    for (start, end) in keep.into_iter().chain([(TASK_END, TASK_END)]) {
        if start > at {
            calls.push(Call::new(libc::SYS_munmap, &[at, start - at]));
        }
        at = end;
    }
    calls
}
