//! The wall clock. Times are not translated between home and a host: a small difference is waited out, and a large one is refused.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use replica::Time;
use rustix::fs::{Timespec, Timestamps};

/// The largest difference that is waited out.
pub(crate) const DIFFERENCE_MAX: Duration = Duration::from_secs(2);

pub(crate) fn read(clock: ClockId) -> Time {
    let time = |now: nix::sys::time::TimeSpec| Time {
        seconds: now.tv_sec(),
        nanos: now.tv_nsec() as u32,
    };
    clock.now().map(time).unwrap_or_default()
}

pub(crate) fn now() -> Time {
    read(ClockId::CLOCK_REALTIME)
}

/// Waits until `clock` shows the other node's `time`, so that later changes here get later times.
///
/// # Errors
/// The seconds by which the other node's clock is ahead, if that is too much.
pub(crate) fn await_time(clock: ClockId, time: Time) -> Result<(), f64> {
    loop {
        match u128::try_from(time.nanos_after(read(clock))) {
            Ok(ahead) if ahead > DIFFERENCE_MAX.as_nanos() => return Err(ahead as f64 / 1e9),
            Ok(ahead) => std::thread::sleep(
                Duration::from_nanos(ahead as u64).max(Duration::from_micros(500)),
            ),
            Err(_) => return Ok(()),
        }
    }
}

/// Says that the host's clock is ahead by so many `seconds`, or behind.
pub(crate) fn complaint(seconds: f64) -> String {
    let way = if seconds > 0.0 { "ahead of" } else { "behind" };
    format!(
        "its clock is {:.1} s {way} this machine's, so builds would misjudge which files are new: set both clocks, as with \
         `timedatectl set-ntp true`",
        seconds.abs()
    )
}

/// Returns the argument of utimensat(2). Without an `atime` that stays, and without an `mtime` that becomes the present.
pub(crate) fn timestamps(atime: Option<Time>, mtime: Option<Time>) -> Timestamps {
    let spec = |time: Option<Time>, absent| {
        time.map_or(
            Timespec {
                tv_sec: 0,
                tv_nsec: absent,
            },
            |time| Timespec {
                tv_sec: time.seconds,
                tv_nsec: time.nanos.into(),
            },
        )
    };
    Timestamps {
        last_access: spec(atime, rustix::fs::UTIME_OMIT),
        last_modification: spec(mtime, rustix::fs::UTIME_NOW),
    }
}

/// Returns the time since the first call, by the monotonic clock.
pub(crate) fn elapsed() -> Duration {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    FIRST.elapsed()
}
