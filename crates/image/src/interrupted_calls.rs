//! Calls that a migration has interrupted: they are made again, and must appear to the program as
//! one call.
//!
//! A wait ends at its original time: what is left is computed from its start. A partial write
//! continues with the rest, and so does a call for many messages. For that the call gets other
//! arguments. They are put back when it has returned, so that neither registers nor memory of the
//! program show them. The table of system calls says which calls these are: [`Interruption`].

pub mod begun;
pub mod copies;
pub mod iovec;
pub mod low_water;
pub mod mmsg;
pub mod next_call;
pub mod observed_waits;
pub mod receive_all;
pub mod resume;
pub mod short_reads;
pub mod signal_sources;
pub mod socket_timeout;
pub mod wait_start;

use std::io;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, RESTARTS};
use sys::ptrace::{self, Registers};
use sys::vm;
use syscalls::interruption::{Interruption, Partial, Wait};

use crate::interrupted_calls::iovec::{Read, Vectors, WRITE_BYTES_MAX};
use crate::interrupted_calls::mmsg::PartMessage;
use crate::process_state::registers::from_words;
use crate::schema::Thread;
pub use crate::schema::{FOREVER, Rest, Unfinished};

impl Unfinished {
    /// Adds to the wait of thread `tid` of this node, which is still in it, the memory that an
    /// interruption will overwrite.
    pub(crate) fn with_what_is_overwritten(mut self, tid: i32, args: &[u64; 6]) -> Unfinished {
        let mut bytes = [0; 16];
        let at = remaining_time_address(self.nr, args);
        let is_read = at.is_some_and(|at| memory_of(tid)(at, &mut bytes));
        self.before = is_read.then_some(bytes);
        self
    }

    /// Restores the memory that interruptions have overwritten: the call with these arguments has
    /// ended by itself.
    pub(crate) fn put_back(&self, tid: i32, args: &[u64; 6]) {
        if let Some(at) = remaining_time_address(self.nr, args)
            && let Some(bytes) = self.before
        {
            // EFAULT: the kernel could not write there either.
            let _ = vm::write(tid, at, &bytes);
        }
    }

    /// Converts the end of a wait to another clock, which is ahead of the former one by `ns`.
    pub fn shift(&mut self, ns: i64) {
        if let Rest::Until(end_ns) = &mut self.rest
            && *end_ns != FOREVER
        {
            *end_ns = end_ns.saturating_add_signed(ns);
        }
    }

    /// Whether it is a wait that has an end.
    pub fn has_deadline(&self) -> bool {
        matches!(self.rest, Rest::Until(deadline_ns) if deadline_ns != FOREVER)
    }

    /// A wait for signals that `mask` does not block, such as that of rt_sigsuspend.
    pub fn suspension(mask: u64) -> Unfinished {
        let mut wait = Unfinished::new(libc::SYS_rt_sigsuspend as u32, Rest::Until(FOREVER));
        wait.mask = Some(mask);
        wait
    }

    /// The rest of a transfer of which `done` is complete.
    pub fn transfer(nr: u32, done: u64) -> Unfinished {
        Unfinished::new(nr, Rest::Written(done))
    }

    fn new(nr: u32, rest: Rest) -> Unfinished {
        Unfinished {
            nr,
            rest,
            mask: None,
            before: None,
        }
    }
}

/// Returns the result of call `nr`, whose wait was continued and has ended with `result`. The timeout of a
/// connect(2) that has been made again is reported as EALREADY.
pub fn after_wait(nr: u32, result: i64) -> i64 {
    match i64::from(nr) == libc::SYS_connect && result == -i64::from(libc::EALREADY) {
        true => -i64::from(libc::EINPROGRESS),
        false => result,
    }
}

impl Rest {
    /// Returns the wait that ends first. A write is not a wait.
    pub(crate) fn min(self, other: Rest) -> Rest {
        match (self, other) {
            (Rest::Until(one), Rest::Until(other)) => Rest::Until(one.min(other)),
            _ => self,
        }
    }
}

/// Distance below the stack pointer at which no program keeps data: beyond the red zone, and beyond
/// the gap before a signal frame.
pub const SCRATCH_BELOW: u64 = 1024;

pub(crate) fn scratch_below(stack: u64) -> Option<u64> {
    (stack & !15).checked_sub(SCRATCH_BELOW)
}

/// Bytes of a `struct io_event`.
const EVENT_BYTES: u64 = 32;
/// Number of io_pgetevents(2), which `libc` lacks.
const SYS_IO_PGETEVENTS: i64 = 333;
/// Bytes of a `struct io_uring_getevents_arg`, and the offset of its pointer to the timeout.
const RING_BYTES: usize = 24;
const RING_TIMEOUT: usize = 16;

/// Returns the timeout of a call with these arguments, if it has one that is a duration.
fn duration(nr: u32, args: &[u64; 6]) -> Option<Wait> {
    const FUTEX_COMMAND: u64 = 0x7f;
    /// IORING_ENTER_EXT_ARG; and with IORING_ENTER_ABS_TIMER and IORING_ENTER_EXT_ARG_REG.
    const EXTENDED: u64 = 8;
    const RING_FORMS: u64 = EXTENDED | 32 | 64;
    let timeout = Interruption::of(nr).timeout?;
    let is_given = match timeout {
        Wait::Milliseconds(at) => args[usize::from(at)] as i32 >= 0,
        Wait::Timespec(at) | Wait::TimespecInPlace(at) | Wait::TimevalInPlace(at) => {
            args[usize::from(at)] != 0
        }
        Wait::Ring(_) => args[3] & RING_FORMS == EXTENDED,
        Wait::Deadline => false,
    };
    let is_relative = match i64::from(nr) {
        libc::SYS_futex => args[1] & FUTEX_COMMAND == libc::FUTEX_WAIT as u64,
        libc::SYS_clock_nanosleep => args[1] & libc::TIMER_ABSTIME as u64 == 0,
        _ => true,
    };
    (is_given && is_relative).then_some(timeout)
}

/// Where a call with these arguments writes the time that is left when a signal interrupts it, and
/// only then.
fn remaining_time_address(nr: u32, args: &[u64; 6]) -> Option<u64> {
    let at = match i64::from(nr) {
        libc::SYS_nanosleep => args[1],
        libc::SYS_clock_nanosleep if args[1] & libc::TIMER_ABSTIME as u64 == 0 => args[3],
        _ => 0,
    };
    (at != 0).then_some(at)
}

/// Whether a call with these arguments waits for a duration among them.
pub fn says_how_long(nr: u32, args: &[u64; 6]) -> bool {
    duration(nr, args).is_some()
}

/// Whether the kernel writes the time that is left over the call's timeout.
pub fn is_told_in_place(nr: u32) -> bool {
    matches!(
        Interruption::of(nr).timeout,
        Some(Wait::TimespecInPlace(_) | Wait::TimevalInPlace(_))
    )
}

/// Whether the call may have a timeout, its own or that of its socket.
pub fn is_limited(nr: u32) -> bool {
    let column = Interruption::of(nr);
    column.timeout.is_some() || column.receives.or(column.sends).is_some()
}

/// CLOCK_MONOTONIC in nanoseconds.
pub fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::ZERO, Duration::from);
    now.as_nanos() as u64
}

/// Returns the wait of a call by thread `tid` of this node that began at `since_ns`, if it has an
/// end.
pub fn of_call(tid: i32, nr: u32, args: &[u64; 6], since_ns: u64) -> Option<Unfinished> {
    let word = |at: u64| word_at(at, &memory_of(tid));
    let pair = |at: u64, unit_ns: u64| {
        let rest = word(at.checked_add(8)?)?.checked_mul(unit_ns)?;
        word(at)?.checked_mul(1_000_000_000)?.checked_add(rest)
    };
    let arg = |at: u8| args[usize::from(at)];
    let nanoseconds = match duration(nr, args)? {
        Wait::Milliseconds(at) => u64::from(arg(at) as u32) * 1_000_000,
        Wait::Timespec(at) | Wait::TimespecInPlace(at) => pair(arg(at), 1)?,
        Wait::TimevalInPlace(at) => pair(arg(at), 1000)?,
        Wait::Ring(at) => pair(word(arg(at).checked_add(RING_TIMEOUT as u64)?)?, 1)?,
        Wait::Deadline => return None,
    };
    let deadline_ns = since_ns.checked_add(nanoseconds)?;
    Some(Unfinished::new(nr, Rest::Until(deadline_ns)))
}

/// Reads a word of the program's memory, unless `at` is null.
fn word_at(at: u64, read: Read) -> Option<u64> {
    let mut bytes = [0; 8];
    (at != 0 && read(at, &mut bytes)).then(|| u64::from_ne_bytes(bytes))
}

/// Returns the signal mask among the arguments of a call.
fn mask_of_call(nr: u32, args: &[u64; 6], read: Read) -> Option<u64> {
    let word = |at: u64| word_at(at, read);
    match i64::from(nr) {
        libc::SYS_rt_sigsuspend => word(args[0]),
        libc::SYS_ppoll => word(args[3]),
        libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 => word(args[4]),
        libc::SYS_pselect6 | SYS_IO_PGETEVENTS => word(word(args[5])?),
        _ => None,
    }
}

/// Completes `known`, what is known of the interrupted call of stopped thread `tid`, by the signal
/// mask of its wait. If nothing is known, the wait has all its time before it.
pub fn with_mask(tid: i32, known: Option<Unfinished>) -> io::Result<Option<Unfinished>> {
    let regs = ptrace::registers(tid)?;
    let is_interrupted = regs.orig_rax as i64 >= 0
        && (RESTARTS.contains(&(regs.rax as i64)) || regs.rax as i64 == -i64::from(libc::EINTR));
    let nr = regs.orig_rax as u32;
    let mask = match known {
        Some(known) if known.mask.is_some() => return Ok(Some(known)),
        _ if is_interrupted => mask_of_call(nr, &arguments(&regs), &memory_of(tid)),
        _ => None,
    };
    let Some(mask) = mask else {
        return Ok(known);
    };
    // If nobody knows when the wait began, it begins now. Without an end it would begin anew at every move, and a
    // process that moves often would wait for ever.
    let mut unfinished = known
        .filter(|known| known.nr == nr)
        .or_else(|| of_call(tid, nr, &arguments(&regs), now_ns()))
        .unwrap_or(Unfinished::new(nr, Rest::Until(FOREVER)));
    unfinished.mask = Some(mask);
    Ok(Some(unfinished))
}

/// Returns the wait of a call that began at `since_ns` on a socket with this limit.
pub fn of_socket(nr: u32, limit: Duration, since_ns: u64) -> Option<Unfinished> {
    let deadline_ns = since_ns.checked_add(limit.as_nanos().try_into().ok()?)?;
    Some(Unfinished::new(nr, Rest::Until(deadline_ns)))
}

pub(crate) fn hexadecimal(word: &str) -> Option<u64> {
    u64::from_str_radix(word.strip_prefix("0x")?, 16).ok()
}

/// Stack pointer of a thread of this node that waits for the answer to a notification. A signal wakes such a thread for a
/// moment, in which the kernel does not tell; on a busy node that moment is long.
pub fn stack_pointer(tid: i32) -> Option<u64> {
    const RUNNING_MAX: Duration = Duration::from_secs(5);
    let since = Instant::now();
    loop {
        let text = sys::proc_text::read(format!("/proc/{tid}/syscall")).ok()?;
        if !text.starts_with("running") || since.elapsed() > RUNNING_MAX {
            return hexadecimal(text.split_whitespace().nth(7)?);
        }
        std::thread::sleep(Duration::from_micros(100));
    }
}

/// Reads the memory of thread `tid` of this node.
pub fn memory_of(tid: i32) -> impl Fn(u64, &mut [u8]) -> bool {
    move |at, into| vm::read_exact(tid, at, into).is_ok()
}

/// Returns the rest of a call that has written only `bytes`, or received them though it waits for
/// more; `read` reads the program's memory.
pub fn of_transfer(nr: u32, args: &[u64; 6], bytes: i64, read: Read) -> Option<Unfinished> {
    let written = u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)?;
    let rest = Unfinished::transfer(nr, written);
    let wanted = match Interruption::of(nr).partial? {
        _ if receive_all::receives(nr) => receive_all::wanted(nr, args, read)?,
        // Only -1 stands for the position of a stream.
        _ if i64::from(nr) == libc::SYS_pwritev2 && args[3] != u64::MAX => return None,
        Partial::Buffer(at) => args[usize::from(at) + 1].min(WRITE_BYTES_MAX),
        Partial::Vectors => Vectors::of(nr, args, read)?.bytes(),
        Partial::Messages => return mmsg::goes_on(nr, args, written, read).then_some(rest),
        Partial::Copy { count, .. } => args[usize::from(count)].min(WRITE_BYTES_MAX),
        // With a timeout the call is short natively, too.
        Partial::Events if duration(nr, args).is_none() => args[1],
        Partial::Events | Partial::DeviceBuffer | Partial::DeviceVectors | Partial::Never => {
            return None;
        }
    };
    (written < wanted).then_some(rest)
}

/// The rest of a call, with changed arguments.
#[derive(Debug, PartialEq, Eq)]
pub struct Shortened {
    /// Arguments of the call.
    pub args: [u64; 6],
    /// Address and bytes to write to the program's memory first.
    pub memory: Option<(u64, Vec<u8>)>,
    /// Part that was done before, to be added to the result.
    pub done: u64,
    /// The message with whose rest a call for many begins.
    message: Option<PartMessage>,
}

impl Shortened {
    /// A call with these arguments, of which nothing was done before.
    fn with(args: [u64; 6]) -> Shortened {
        Shortened {
            args,
            memory: None,
            done: 0,
            message: None,
        }
    }

    /// Writes `memory` to thread `tid` of this node. Returns whether that succeeded. It fails if
    /// the program has no stack there: then the call waits for the whole time, or its write returns
    /// short.
    pub fn put(&self, tid: i32) -> bool {
        let memory = self.memory.as_ref();
        memory.is_none_or(|(at, bytes)| vm::write(tid, *at, bytes).is_ok_and(|n| n == bytes.len()))
            && self.message.is_none_or(|message| message.put(tid))
    }

    /// Returns the result of the whole call, if its rest had `result`.
    pub fn whole(done: u64, result: i64) -> i64 {
        match result {
            _ if done == 0 => result,
            0.. => result.wrapping_add(done as i64),
            // An error after a partial write is not returned: the bytes are written.
            _ => done as i64,
        }
    }
}

/// Returns the rest of a call with `args`, made at `now_ns` by a thread whose stack pointer is
/// `stack`; `read` reads the program's memory.
pub fn shorten(
    unfinished: &Unfinished,
    args: &[u64; 6],
    stack: u64,
    now_ns: u64,
    read: Read,
) -> Option<Shortened> {
    let scratch = scratch_below(stack);
    match unfinished.rest {
        Rest::Until(FOREVER) => None,
        Rest::Until(deadline_ns) => {
            let left = Duration::from_nanos(deadline_ns.saturating_sub(now_ns));
            rest_of_wait(unfinished.nr, *args, left, scratch, read)
        }
        Rest::Written(done) => rest_of_transfer(unfinished.nr, *args, done, scratch, read),
    }
}

/// Returns the call that waits for the time `left`. It may use the memory at `scratch`.
fn rest_of_wait(
    nr: u32,
    args: [u64; 6],
    left: Duration,
    scratch: Option<u64>,
    read: Read,
) -> Option<Shortened> {
    let pair = |rest: u32| {
        let words = [left.as_secs(), u64::from(rest)].map(u64::to_ne_bytes);
        words.concat()
    };
    let arg = |at: u8| args[usize::from(at)];
    let (at, value, bytes) = match duration(nr, &args)? {
        Wait::Milliseconds(at) => {
            // Round up: a wait must never end early.
            let milliseconds = left.as_nanos().div_ceil(1_000_000);
            (at, milliseconds.min(i32::MAX as u128) as u64, None)
        }
        Wait::Timespec(at) => (at, scratch?, Some(pair(left.subsec_nanos()))),
        Wait::TimespecInPlace(at) => (at, arg(at), Some(pair(left.subsec_nanos()))),
        Wait::TimevalInPlace(at) => (at, arg(at), Some(pair(left.subsec_nanos().div_ceil(1000)))),
        Wait::Ring(at) => {
            let mut bytes = vec![0; RING_TIMEOUT];
            read(arg(at), &mut bytes).then_some(())?;
            bytes.extend((scratch? + RING_BYTES as u64).to_ne_bytes());
            bytes.extend(pair(left.subsec_nanos()));
            (at, scratch?, Some(bytes))
        }
        Wait::Deadline => return None,
    };
    let mut rest = Shortened::with(args);
    rest.args[usize::from(at)] = value;
    rest.memory = bytes.map(|bytes| (value, bytes));
    Some(rest)
}

/// Returns the call that transfers what is left after `done`. It may use the memory below `scratch`.
fn rest_of_transfer(
    nr: u32,
    args: [u64; 6],
    done: u64,
    scratch: Option<u64>,
    read: Read,
) -> Option<Shortened> {
    let mut rest = Shortened::with(args);
    rest.done = done;
    let left = |at: usize| args[at].min(WRITE_BYTES_MAX).checked_sub(done);
    let mut advance = |at: usize| {
        (rest.args[at], rest.args[at + 1]) = (args[at].wrapping_add(done), left(at + 1)?);
        Some(())
    };
    match Interruption::of(nr).partial? {
        Partial::Buffer(at) => advance(usize::from(at))?,
        Partial::DeviceBuffer => advance(1)?,
        Partial::Vectors | Partial::DeviceVectors => {
            let mut vectors = Vectors::of(nr, &args, read)?;
            vectors.skip(done);
            rest.memory = Some(vectors.give(&mut rest.args, scratch?)?);
        }
        Partial::Messages => match mmsg::Last::if_partial(nr, &args, done, read) {
            Some(last) => {
                let (message, memory) = last.rest(scratch?, read)?;
                (rest.message, rest.memory) = (Some(message), Some(memory));
                mmsg::skip(&mut rest.args, done - 1);
            }
            None => mmsg::skip(&mut rest.args, done),
        },
        Partial::Copy { .. } => rest.args = copies::rest(nr, args, done)?,
        Partial::Events => {
            (rest.args[1], rest.args[2]) = (args[1].checked_sub(done)?, args[2].checked_sub(done)?);
            rest.args[3] = args[3].wrapping_add(done.wrapping_mul(EVENT_BYTES));
        }
        Partial::Never => return None,
    }
    Some(rest)
}

/// Arguments of the call that a thread with these registers makes.
pub fn arguments(regs: &Registers) -> [u64; 6] {
    [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9]
}

/// Replaces those arguments.
pub fn set_arguments(regs: &mut Registers, args: &[u64; 6]) {
    [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9] = *args;
}

/// Whether a thread that is known to have been interrupted in call `nr` is still about to make it, or to repeat it.
pub(crate) fn is_about_to_call(regs: &Registers, nr: u32) -> bool {
    let nr = u64::from(nr);
    if regs.orig_rax as i64 >= 0 {
        regs.orig_rax == nr && RESTARTS.contains(&(regs.rax as i64))
    } else {
        regs.rax == nr
    }
}

/// Whether stopped thread `tid` of this node is about to make that call, or to repeat it. A program may compute
/// with the number of a call where calls have theirs, so its next instruction counts as well.
pub fn is_next(tid: i32, unfinished: &Unfinished) -> bool {
    // ESRCH: the thread has ended.
    let Ok(regs) = ptrace::registers(tid) else {
        return false;
    };
    let mut next = [0; 2];
    regs.orig_rax == u64::from(unfinished.nr) && RESTARTS.contains(&(regs.rax as i64))
        || regs.rax == u64::from(unfinished.nr)
            && memory_of(tid)(regs.rip, &mut next)
            && next == next_call::SYSCALL
}

/// Makes a thread with these registers return from the call that it is about to make.
pub(crate) fn return_from_call(regs: &mut Registers, result: u64) {
    const SYSCALL_BYTES: u64 = 2;
    if (regs.orig_rax as i64) < 0 {
        regs.rip = regs.rip.wrapping_add(SYSCALL_BYTES);
    }
    regs.orig_rax = u64::MAX;
    regs.rax = result;
}

/// Lets a call be repeated from its arguments. Repeated by `restart_syscall(2)`, it would not show
/// its number after another interruption.
pub(crate) fn from_its_arguments(regs: &mut Registers) {
    // Outside a call the program may compute with this number.
    if regs.orig_rax as i64 >= 0 && regs.rax as i64 == ERESTART_RESTARTBLOCK {
        regs.rax = ERESTARTNOHAND as u64;
    }
}

/// Lets a thread that has stopped in a wait without end, or until a point in time, repeat it from
/// its arguments, so that its registers still name the call after a second stop.
pub fn keep_endless(tid: i32) -> io::Result<()> {
    let mut regs = ptrace::registers(tid)?;
    let nr = regs.orig_rax as u32;
    if regs.rax as i64 == ERESTART_RESTARTBLOCK
        && regs.orig_rax as i64 != libc::SYS_restart_syscall
        && of_call(tid, nr, &arguments(&regs), 0).is_none()
    {
        from_its_arguments(&mut regs);
        ptrace::set_registers(tid, &regs)?;
    }
    Ok(())
}

/// Ends a partial write: stopped thread `tid` is about to receive a signal before the rest of the
/// call.
pub fn end_before_signal(tid: i32, unfinished: &Unfinished) -> io::Result<()> {
    let mut regs = ptrace::registers(tid)?;
    if let Rest::Written(done) = unfinished.rest
        && is_about_to_call(&regs, unfinished.nr)
    {
        return_from_call(&mut regs, done);
        ptrace::set_registers(tid, &regs)?;
    }
    Ok(())
}

/// Whether a thread of an image is about to repeat call `nr`.
pub fn will_call(thread: &Thread, nr: i64) -> bool {
    let regs = from_words(&thread.registers);
    // A thread that computes may have any number in rax. `syscall` leaves the address behind it in rcx.
    let has_called = regs.orig_rax as i64 >= 0 || regs.rcx == regs.rip.wrapping_add(2);
    has_called && u32::try_from(nr).is_ok_and(|nr| is_about_to_call(&regs, nr))
}

/// Whether a thread of an image is about to make a process that shares its memory and that nobody
/// may trace: LeakSanitizer makes one to trace its program.
pub fn will_be_traced(thread: &Thread) -> bool {
    const FLAGS: u64 = (libc::CLONE_VM | libc::CLONE_UNTRACED) as u64;
    let flags = from_words(&thread.registers).rdi;
    will_call(thread, libc::SYS_clone) && flags & FLAGS == FLAGS
}

/// If a thread with these registers was interrupted in a transfer, moves it back before the call
/// and returns the rest.
pub(crate) fn stand_before_rest(tid: i32, regs: &mut Registers) -> Option<Unfinished> {
    let nr = u32::try_from(regs.orig_rax).ok()?;
    let (args, result) = (arguments(regs), regs.rax as i64);
    let is_cut_read = short_reads::was_cut(tid, nr.into(), &args, result)
        || low_water::was_cut(tid, nr, &args, result);
    let unfinished = match is_cut_read {
        true => Unfinished::transfer(nr, regs.rax),
        false => of_transfer(nr, &args, result, &memory_of(tid))?,
    };
    regs.rax = ERESTARTNOINTR as u64;
    Some(unfinished)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing(_: u64, _: &mut [u8]) -> bool {
        false
    }

    #[test]
    fn the_remaining_time_replaces_the_timeout() {
        let wait = |nr: i64| Unfinished::new(nr as u32, Rest::Until(5_000_000_001));
        let shortened =
            |nr, args: [u64; 6]| shorten(&wait(nr), &args, 0x8008, 3_000_000_000, &nothing);
        let poll = shortened(libc::SYS_poll, [1, 2, 9999, 4, 5, 6]).expect("a timed call");
        assert_eq!((poll.args[2], poll.memory), (2001, None));
        let sleep = shortened(libc::SYS_nanosleep, [0x10, 0x20, 0, 0, 0, 0]).expect("a timed call");
        let bytes = [2u64, 1].map(u64::to_ne_bytes).concat();
        assert_eq!(sleep.args[..2], [0x7c00, 0x20]);
        assert_eq!(sleep.memory.as_ref().map(|(at, _)| *at), Some(0x7c00));
        assert_eq!(sleep.memory.map(|(_, b)| b), Some(bytes));
        let select = shortened(libc::SYS_select, [0, 0, 0, 0, 0x30, 0]).expect("a timed call");
        assert_eq!(select.memory.map(|(at, _)| at), Some(0x30));
        let until = [0, libc::TIMER_ABSTIME as u64, 0x10, 0, 0, 0];
        assert_eq!(shortened(libc::SYS_clock_nanosleep, until), None);
        assert_eq!(shortened(libc::SYS_read, [0; 6]), None);
    }

    #[test]
    fn getrandom_goes_on_with_the_rest() {
        let args = [0x1000, 1000, 0, 0, 0, 0];
        let cut = of_transfer(libc::SYS_getrandom as u32, &args, 256, &nothing).expect("a cut");
        let rest = shorten(&cut, &args, 0, 0, &nothing).expect("a rest");
        assert_eq!(rest.args[..2], [0x1100, 744]);
    }

    #[test]
    fn a_write_goes_on_with_the_rest() {
        let nr = libc::SYS_write as u32;
        let args = [1, 0x1000, 100, 0, 0, 0];
        assert_eq!(of_transfer(nr, &args, 100, &nothing), None);
        assert_eq!(of_transfer(nr, &args, -4, &nothing), None);
        let unfinished = of_transfer(nr, &args, 30, &nothing).expect("an unfinished write");
        let rest = shorten(&unfinished, &args, 0, 0, &nothing).expect("a rest");
        assert_eq!(rest.args[..3], [1, 0x101e, 70]);
        assert_eq!(Shortened::whole(rest.done, 70), 100);
        assert_eq!(Shortened::whole(rest.done, -11), 30);
        assert_eq!(Shortened::whole(0, -11), -11);
    }
}
