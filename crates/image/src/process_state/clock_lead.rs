//! Gives a traced process a CLOCK_MONOTONIC that is ahead of its kernel's, as a time namespace would. Only root can
//! move a process into one.

use std::io;
use std::time::Duration;

use sys::proc_text::{self, status_field};
use sys::ptrace::{self, Registers};
use sys::vm;
use zerocopy::{FromBytes, IntoBytes};

use crate::interrupted_calls::{arguments, memory_of, now_ns, scratch_below, set_arguments};
use crate::process_state::clocks::DRIFT_MAX;

/// The clocks that have the lead, time_namespaces(7).
const MONOTONIC: [i32; 3] = [
    libc::CLOCK_MONOTONIC,
    libc::CLOCK_MONOTONIC_RAW,
    libc::CLOCK_MONOTONIC_COARSE,
];
/// The calls that set a timer.
pub const TIMERS: [i64; 2] = [libc::SYS_timerfd_settime, libc::SYS_timer_settime];
/// An argument that they do not have. In it a host tells home the guest's CLOCK_MONOTONIC, in nanoseconds.
pub const GUEST_CLOCK: usize = 4;
/// Number of futex_wait(2), which `libc` lacks.
const SYS_FUTEX_WAIT: i64 = 455;

/// An argument of a call under way that points to our copy of its deadline.
pub struct Replaced {
    index: usize,
    own: u64,
}

impl Replaced {
    /// Restores the argument of thread `tid`, which is stopped behind the call.
    ///
    /// # Errors
    /// The thread has ended.
    pub fn put_back(self, tid: i32) -> io::Result<()> {
        set_argument(tid, ptrace::registers(tid)?, self.index, self.own)
    }
}

fn set_argument(tid: i32, mut regs: Registers, index: usize, value: u64) -> io::Result<()> {
    let mut args = arguments(&regs);
    args[index] = value;
    set_arguments(&mut regs, &args);
    ptrace::set_registers(tid, &regs)
}

/// Takes `lead` off the deadline of the call before which thread `tid` is stopped, or adds it to the time that the call
/// behind it has read.
///
/// # Errors
/// The thread has ended.
pub fn shift(tid: i32, lead: Duration) -> io::Result<Option<Replaced>> {
    let regs = ptrace::registers(tid)?;
    let (nr, args, read) = (regs.orig_rax as i64, arguments(&regs), memory_of(tid));
    // struct itimerspec, whose second half is a struct timespec.
    let mut times = [[0u64; 2]; 2];
    if regs.rax as i64 != -i64::from(libc::ENOSYS) {
        if (nr, regs.rax) == (libc::SYS_clock_gettime, 0)
            && MONOTONIC.contains(&(args[0] as i32))
            && read(args[1], times[1].as_mut_bytes())
            && let Some(now) = from_timespec(times[1])
        {
            // EFAULT: another thread has unmapped it.
            let _ = vm::write(tid, args[1], to_timespec(now + lead).as_bytes());
        }
        return Ok(None);
    }
    let Some(index) = monotonic_deadline(tid, nr, &args) else {
        return Ok(None);
    };
    let first = usize::from(!TIMERS.contains(&nr));
    if !read(args[index], times[first..].as_mut_bytes()) {
        return Ok(None);
    }
    times[1] = earlier(times[1], lead);
    let bytes = times[first..].as_bytes();
    let is_put = |at: &u64| vm::write(tid, *at, bytes).is_ok_and(|done| done == bytes.len());
    let Some(copy) = scratch_below(regs.rsp).filter(is_put) else {
        return Ok(None);
    };
    set_argument(tid, regs, index, copy)?;
    let own = args[index];
    Ok(Some(Replaced { index, own }))
}

/// Takes the lead off the deadline of a guest's call that sets a timer, and that its deputy's thread `tid` is about to
/// make. `args` have the guest's clock at [`GUEST_CLOCK`], and offsets into `data`.
pub fn shift_timer(tid: i32, nr: i64, args: &[u64; 6], data: &mut [u8]) -> Option<()> {
    let lead_ns = TIMERS
        .contains(&nr)
        .then(|| args[GUEST_CLOCK].saturating_sub(now_ns()))?;
    let lead = Some(Duration::from_nanos(lead_ns)).filter(|lead| *lead > DRIFT_MAX)?;
    let at = usize::try_from(args[monotonic_deadline(tid, nr, args)?]).ok()?;
    let place = data.get_mut(at..)?.get_mut(16..32)?;
    let time = earlier(FromBytes::read_from_bytes(place).ok()?, lead);
    place.copy_from_slice(time.as_bytes());
    Some(())
}

/// Takes `lead` off a deadline. The kernel reports a wrong one itself, and zero disarms a timer.
fn earlier(time: [u64; 2], lead: Duration) -> [u64; 2] {
    let valid = from_timespec(time).filter(|time| !time.is_zero());
    valid.map_or(time, |time| {
        to_timespec(time.saturating_sub(lead).max(Duration::from_nanos(1)))
    })
}

fn monotonic_deadline(tid: i32, nr: i64, args: &[u64; 6]) -> Option<usize> {
    let (index, clock) = deadline(tid, nr, args)?;
    MONOTONIC.contains(&clock).then_some(index)
}

/// Returns which argument of a call of thread `tid` points to an absolute time, and the clock of that time.
fn deadline(tid: i32, nr: i64, args: &[u64; 6]) -> Option<(usize, i32)> {
    let ints = args.map(|arg| arg as i32);
    // TFD_TIMER_ABSTIME is the same flag.
    let is_absolute = ints[1] & libc::TIMER_ABSTIME != 0;
    let futex_waits = [
        libc::FUTEX_WAIT_BITSET,
        libc::FUTEX_WAIT_REQUEUE_PI,
        libc::FUTEX_LOCK_PI2,
    ];
    match nr {
        // With FUTEX_CLOCK_REALTIME it is none of them.
        libc::SYS_futex if futex_waits.contains(&(ints[1] & !libc::FUTEX_PRIVATE_FLAG)) => {
            Some((3, libc::CLOCK_MONOTONIC))
        }
        libc::SYS_futex_waitv => Some((3, ints[4])),
        SYS_FUTEX_WAIT => Some((4, ints[5])),
        libc::SYS_clock_nanosleep if is_absolute => Some((2, ints[0])),
        libc::SYS_timerfd_settime if is_absolute => {
            let about = proc_text::read(format!("/proc/{tid}/fdinfo/{}", ints[0])).ok()?;
            Some((2, status_field(&about, "clockid:")?.parse().ok()?))
        }
        libc::SYS_timer_settime if is_absolute => {
            let timers = format!("\n{}", proc_text::read(format!("/proc/{tid}/timers")).ok()?);
            let (_, about) = timers.split_once(&format!("\nID: {}\n", ints[0]))?;
            Some((2, status_field(about, "ClockID:")?.parse().ok()?))
        }
        _ => None,
    }
}

/// Returns the time in a `struct timespec`, if that is valid.
pub fn from_timespec(time: [u64; 2]) -> Option<Duration> {
    let [seconds, ns] = time.map(u64::cast_signed);
    (seconds >= 0 && (0..1_000_000_000).contains(&ns))
        .then(|| Duration::new(seconds as u64, ns as u32))
}

fn to_timespec(time: Duration) -> [u64; 2] {
    [time.as_secs(), time.subsec_nanos().into()]
}
