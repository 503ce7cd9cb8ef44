//! Timers of a process. They stay at home when it migrates, so only checkpoints hold them.

use std::io;

use sys::proc_text::status_field;
use sys::window::Mailbox;

use crate::ImageError;
use crate::checkpoint::schema::{PosixTimer, Timers};
use crate::inject::answers::Answers;
use crate::inject::batches::Maker;
use crate::inject::{Injector, ask_main_thread};
use crate::proc_files::proc_string;
use crate::schema::Image;

impl Timers {
    /// Reads the timers of stopped process `pid`.
    ///
    /// # Errors
    /// The process has ended, or has no room for injected calls.
    pub fn of(pid: i32) -> Result<Timers, ImageError> {
        let mut timers = Timers::listed(pid)?;
        ask_main_thread(pid, "read the timers", |thread| timers.ask(thread))?;
        Ok(timers)
    }

    /// Reads the timers of a guest with this `image`. The leader of its deputy is idle in `mailbox` of the window at
    /// `place`.
    ///
    /// # Errors
    /// The process has ended.
    pub fn of_deputy(
        image: &Image,
        place: u64,
        mailbox: &mut Mailbox,
    ) -> Result<Timers, ImageError> {
        let mut timers = Timers::listed(image.pid)?;
        let mut leader = Maker::new(image.pid, place, mailbox);
        let mut words = |nr, of: u64| leader.ask(|batch| batch.words(nr, &[of], 1));
        let [virtual_time, profiling] = image.cpu_timers.0;
        let real = words(libc::SYS_getitimer, libc::ITIMER_REAL as u64)?;
        timers.interval = [real, virtual_time, profiling].map(running);
        for timer in &mut timers.posix {
            timer.setting = words(libc::SYS_timer_gettime, timer.id as u64)?;
        }
        Ok(timers)
    }

    /// The timers of process `pid`, without their settings.
    fn listed(pid: i32) -> Result<Timers, ImageError> {
        let step = || ImageError::step("list the timers", pid);
        let listed = proc_string(pid, "timers").map_err(step())?;
        Ok(Timers {
            posix: parse(&listed).ok_or_else(|| step()(io::ErrorKind::InvalidData.into()))?,
            ..Timers::default()
        })
    }

    fn ask(&mut self, leader: &mut Injector) -> io::Result<()> {
        for (which, timer) in (0..).zip(&mut self.interval) {
            *timer = running(leader.words(libc::SYS_getitimer, &[which], 1)?);
        }
        for timer in &mut self.posix {
            timer.setting = leader.words(libc::SYS_timer_gettime, &[timer.id as u64], 1)?;
        }
        Ok(())
    }

    /// Sets the timers in a process that has never had any. `tid_of` translates a saved thread id.
    pub(super) fn set(
        &self,
        leader: &mut Maker<'_>,
        tid_of: impl Fn(i32) -> i32,
    ) -> Result<(), ImageError> {
        let mut next_id = 0;
        for timer in &self.posix {
            let kind = u64::from(timer.notify as u32) << 32 | u64::from(timer.signal as u32);
            // struct sigevent.
            let event = [timer.value, kind, tid_of(timer.tid) as u64, 0, 0, 0, 0, 0];
            let args = [
                timer.clock as u64,
                leader.lend_words(&event),
                leader.data_address(),
            ];
            // The kernel numbers the timers of a process in sequence.
            for unused in next_id..timer.id {
                leader.add(libc::SYS_timer_create, &args, "make a timer");
                leader.add(
                    libc::SYS_timer_delete,
                    &[unused as u64],
                    "skip the id of a timer",
                );
            }
            leader.add(libc::SYS_timer_create, &args, "make a timer");
            let args = [timer.id as u64, 0, leader.lend_words(&timer.setting), 0];
            leader.add(libc::SYS_timer_settime, &args, "set a timer");
            leader.run()?;
            next_id = timer.id + 1;
        }
        for (which, timer) in (0..).zip(&self.interval) {
            let args = [which, leader.lend_words(timer), 0];
            leader.add(libc::SYS_setitimer, &args, "set a timer");
        }
        leader.run()
    }
}

/// An interval timer whose signal is pending is stopped until the signal is taken, and continues with its interval
/// then. Returns it as it is set for that.
fn running(mut timer: [u64; 4]) -> [u64; 4] {
    if timer[2..] == [0, 0] {
        timer.copy_within(0..2, 2);
    }
    timer
}

/// Parses proc_pid_timers(5). The timers are sorted by id, and lack their settings.
fn parse(listed: &str) -> Option<Vec<PosixTimer>> {
    let timer = |entry: &str| {
        let (signal, value) = status_field(entry, "signal:")?.split_once('/')?;
        let (how, whom) = status_field(entry, "notify:")?.split_once('/')?;
        let tid = whom.strip_prefix("tid.");
        Some(PosixTimer {
            id: entry.lines().next()?.parse().ok()?,
            clock: status_field(entry, "ClockID:")?.parse().ok()?,
            value: u64::from_str_radix(value, 16).ok()?,
            signal: signal.parse().ok()?,
            notify: match (how, tid) {
                ("none", _) => libc::SIGEV_NONE,
                (_, Some(_)) => libc::SIGEV_THREAD_ID,
                (_, None) => libc::SIGEV_SIGNAL,
            },
            tid: tid.map_or(Some(0), |tid| tid.parse().ok())?,
            setting: [0; 4],
        })
    };
    // "ClockID: " ends like the first line of an entry.
    let listed = format!("\n{listed}");
    let mut timers: Vec<_> = listed
        .split("\nID: ")
        .skip(1)
        .map(timer)
        .collect::<Option<_>>()?;
    timers.sort_unstable_by_key(|timer| timer.id);
    Some(timers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_are_read_as_the_kernel_lists_them() {
        let listed = "ID: 4\nsignal: 32/00007f0000000010\nnotify: signal/tid.12\nClockID: 1\n\
                      ID: 0\nsignal: 14/0000000000000000\nnotify: signal/pid.11\nClockID: 0\n";
        let timers = parse(listed).expect("two timers");
        let seen =
            |timer: &PosixTimer| (timer.id, timer.clock, timer.signal, timer.notify, timer.tid);
        assert_eq!(seen(&timers[0]), (0, 0, 14, libc::SIGEV_SIGNAL, 0));
        assert_eq!(seen(&timers[1]), (4, 1, 32, libc::SIGEV_THREAD_ID, 12));
        assert_eq!(timers[1].value, 0x7f00_0000_0010);
        assert_eq!(parse(""), Some(Vec::new()));
        assert_eq!(parse("ID: 1\n"), None);
    }
}
