//! Descriptors by which the kernel reports events: eventfd(2), signalfd(2), timerfd_create(2).

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use anyhow::{Context, ensure};
use image::checkpoint::schema::Target;
use nix::sys::eventfd::{EfdFlags, EventFd};
use sys::proc_text::fdinfo::FdInfo;

use super::Found;
use crate::checkpoint::duplicate;

/// Longest time from the expiry of a timer until the kernel has counted that.
const INTERRUPT_LATENCY: Duration = Duration::from_millis(1);

fn number(info: &FdInfo, name: &str, radix: u32) -> anyhow::Result<u64> {
    info.number(name, radix)
        .with_context(|| format!("Linux does not report {name}"))
}

pub(super) fn counter(found: &Found) -> anyhow::Result<Target> {
    let semaphore = found.info.field("eventfd-semaphore:");
    ensure!(
        semaphore.is_some(),
        "Linux reports only since 6.5 whether it is a semaphore"
    );
    Ok(Target::Counter {
        count: number(&found.info, "eventfd-count:", 16)?,
        is_semaphore: semaphore == Some("1"),
    })
}

pub(crate) fn make_counter(count: u64, is_semaphore: bool) -> io::Result<OwnedFd> {
    let mut kind = EfdFlags::EFD_CLOEXEC;
    kind.set(EfdFlags::EFD_SEMAPHORE, is_semaphore);
    let mut counter = File::from(OwnedFd::from(EventFd::from_flags(kind)?));
    counter.write_all(&count.to_ne_bytes())?;
    Ok(counter.into())
}

pub(super) fn signals(found: &Found) -> anyhow::Result<Target> {
    Ok(Target::Signals(number(&found.info, "sigmask:", 16)?))
}

pub(super) fn timer(found: &Found) -> anyhow::Result<Target> {
    // Asking counts the expirations of a periodic timer, and starts it again: so fdinfo is read afterwards.
    let setting = sys::events::timer_setting(duplicate(found.pid, found.number)?.as_fd())?;
    if setting[2..] == [0, 0] {
        std::thread::sleep(INTERRUPT_LATENCY);
    }
    let info = Found::read(found.pid, found.number)?.info;
    let expirations = number(&info, "ticks:", 10)?;
    Ok(Target::Timer {
        clock: number(&info, "clockid:", 10)? as i32,
        expirations,
        setting: reconcile(setting, expirations),
    })
}

/// Corrects a `struct itimerspec` by the `expirations` that were read after it: the timer may have expired in between.
fn reconcile(setting: [u64; 4], expirations: u64) -> [u64; 4] {
    match setting {
        _ if expirations == 0 => setting,
        [0, 0, ..] => [0; 4],
        // No time left would mean that it is disarmed.
        [seconds, nanos, 0, 0] => [seconds, nanos, seconds, nanos],
        _ => setting,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_that_expires_while_it_is_read_neither_stops_nor_expires_twice() {
        assert_eq!(reconcile([0, 9, 0, 0], 1), [0, 9, 0, 9]);
        assert_eq!(reconcile([0, 0, 0, 5], 1), [0; 4]);
        assert_eq!(reconcile([0, 9, 0, 5], 1), [0, 9, 0, 5]);
        assert_eq!(reconcile([0, 9, 0, 0], 0), [0, 9, 0, 0], "disarmed");
    }
}
