//! CPU time that was used on other nodes, with the other counts of getrusage(2), and the calls that return them.
//!
//! Each kernel counts only what it has seen. The CPU time of a process migrates with it. The tracer
//! adds it to the result at the end of getrusage(2), and of clock_gettime(2) for the caller's own
//! time.

use std::io;

use sys::proc_text::stat::{Field, Stat};
use sys::ptrace::Registers;
use sys::{proc_text, vm};

use crate::inject::answers::Answers;
pub use crate::schema::{Counts, Spent};

const SECOND_NS: u64 = 1_000_000_000;
const MICROSECOND_NS: u64 = 1000;
/// Tick of times(2) and /proc: USER_HZ is 100 on all x86-64 kernels.
pub const TICK_NS: u64 = SECOND_NS / 100;
/// The words of a `struct rusage`, and the indices of the peak, in KiB, and of the [events](Counts::events).
const USAGE_WORDS: usize = 18;
const PEAK_AT: usize = 4;
const EVENTS_AT: [usize; 6] = [8, 9, 11, 12, 16, 17];
const KIB: u64 = 1024;

/// CPU time of a call's caller on other nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Elsewhere {
    /// The process, with its ended threads.
    pub process: Spent,
    /// The calling thread.
    pub thread: Spent,
    /// The children that the process has waited for.
    pub children: Spent,
    /// CPU time of the process here when it last left. The kernel has counted on since with
    /// fractions of ticks that it does not show.
    pub counted_before: Spent,
}

impl Spent {
    /// Sum of both modes.
    pub fn total_ns(&self) -> u64 {
        self.user_ns.saturating_add(self.system_ns)
    }

    /// Sum of both, with the higher peak.
    pub fn plus(&self, other: Spent) -> Spent {
        Spent {
            user_ns: self.user_ns.saturating_add(other.user_ns),
            system_ns: self.system_ns.saturating_add(other.system_ns),
            counts: Counts {
                peak_bytes: self.counts.peak_bytes.max(other.counts.peak_bytes),
                events: std::array::from_fn(|at| {
                    self.counts.events[at].saturating_add(other.counts.events[at])
                }),
            },
        }
    }

    /// Undoes [`plus`](Self::plus), except for the peak.
    pub fn minus(&self, other: Spent) -> Spent {
        Spent {
            user_ns: self.user_ns.saturating_sub(other.user_ns),
            system_ns: self.system_ns.saturating_sub(other.system_ns),
            counts: Counts {
                events: std::array::from_fn(|at| {
                    self.counts.events[at].saturating_sub(other.counts.events[at])
                }),
                ..self.counts
            },
        }
    }

    /// Converts microseconds of user and system.
    pub fn from_us([user, system]: [u64; 2]) -> Spent {
        Spent {
            user_ns: user.saturating_mul(MICROSECOND_NS),
            system_ns: system.saturating_mul(MICROSECOND_NS),
            counts: Counts::default(),
        }
    }

    /// Converts the words of a `struct rusage`.
    pub fn of_rusage(words: [u64; USAGE_WORDS]) -> Spent {
        let us = |s: u64, us: u64| s.saturating_mul(1_000_000).saturating_add(us);
        Spent {
            counts: Counts {
                peak_bytes: words[PEAK_AT].saturating_mul(KIB),
                events: EVENTS_AT.map(|at| words[at]),
            },
            ..Spent::from_us([us(words[0], words[1]), us(words[2], words[3])])
        }
    }

    /// CPU time of process `pid` on this node, in ticks as /proc and times(2) show it.
    ///
    /// # Errors
    /// There is no such process.
    pub fn in_ticks(pid: i32) -> io::Result<Spent> {
        let stat = proc_text::read(format!("/proc/{pid}/stat"))?;
        let stat = Stat::of(&stat);
        let ns = |field| {
            let ticks = stat.get::<u64>(field);
            let ticks = ticks.ok_or(io::ErrorKind::InvalidData)?;
            Ok::<u64, io::Error>(ticks.saturating_mul(TICK_NS))
        };
        Ok(Spent {
            user_ns: ns(Field::UserTicks)?,
            system_ns: ns(Field::SystemTicks)?,
            counts: Counts::default(),
        })
    }

    /// Adds this to a `struct rusage` at the start of `usage`, if that is complete.
    pub fn add_to_rusage(&self, usage: &mut [u8]) {
        let of = |ns: u64| (ns / SECOND_NS, ns % SECOND_NS / MICROSECOND_NS);
        let Some(usage) = usage.get_mut(..8 * USAGE_WORDS) else {
            return;
        };
        add(
            &mut usage[..16],
            of(self.user_ns),
            SECOND_NS / MICROSECOND_NS,
        );
        add(
            &mut usage[16..32],
            of(self.system_ns),
            SECOND_NS / MICROSECOND_NS,
        );
        let (words, _) = usage.as_chunks_mut::<8>();
        let peak = u64::from_ne_bytes(words[PEAK_AT]).max(self.counts.peak_bytes / KIB);
        words[PEAK_AT] = peak.to_ne_bytes();
        for (at, more) in EVENTS_AT.into_iter().zip(self.counts.events) {
            words[at] = u64::from_ne_bytes(words[at])
                .wrapping_add(more)
                .to_ne_bytes();
        }
    }

    /// Adds this to the first two numbers of ticks: half a `struct tms`, or the end of the
    /// `siginfo_t` of a SIGCHLD.
    pub fn add_to_ticks(&self, ticks: &mut [u8]) {
        self.add_to_ticks_since(Spent::default(), ticks);
    }

    /// As [`Spent::add_to_ticks`], for ticks that are known to be at least `before`.
    fn add_to_ticks_since(&self, before: Spent, ticks: &mut [u8]) {
        let (pair, _) = ticks.as_chunks_mut::<8>();
        let more = [
            (self.user_ns, before.user_ns),
            (self.system_ns, before.system_ns),
        ];
        for (word, (ns, before_ns)) in pair.iter_mut().zip(more) {
            let told_ns = u64::from_ne_bytes(*word).saturating_mul(TICK_NS);
            let sum_ns = told_ns.max(before_ns).saturating_add(ns);
            *word = (sum_ns / TICK_NS).to_ne_bytes();
        }
    }

    fn add_to_timespec(&self, time: &mut [u8; 16]) {
        let ns = self.total_ns();
        add(time, (ns / SECOND_NS, ns % SECOND_NS), SECOND_NS);
    }
}

/// Adds to 16 bytes of seconds and fractions; a second has `parts` of them.
fn add(time: &mut [u8], (seconds, more): (u64, u64), parts: u64) {
    let (words, _) = time.as_chunks_mut::<8>();
    if let [s, p] = words {
        let sum = u64::from_ne_bytes(*p).wrapping_add(more);
        *p = (sum % parts).to_ne_bytes();
        let sum = u64::from_ne_bytes(*s)
            .wrapping_add(seconds)
            .wrapping_add(sum / parts);
        *s = sum.to_ne_bytes();
    }
}

/// Asks for the CPU time of a thread, or of its process.
pub(crate) fn ask(thread: &mut impl Answers, who: i32) -> io::Result<Spent> {
    if who == libc::RUSAGE_THREAD {
        // getrusage(2) counts up to the last tick. Reading the thread's clock updates both.
        let clock = libc::CLOCK_THREAD_CPUTIME_ID as u64;
        let [_, _] = thread.words(libc::SYS_clock_gettime, &[clock], 1)?;
    }
    let words = thread.words(libc::SYS_getrusage, &[who as u64], 1)?;
    Ok(Spent::of_rusage(words))
}

/// Whether a call, stopped by the filter, returns CPU time.
pub fn is_read_by(nr: u64) -> bool {
    [libc::SYS_getrusage, libc::SYS_clock_gettime].contains(&(nr as i64))
}

/// Lets thread `tid` make such a call, before which the filter has stopped it, and adds the CPU
/// time on other nodes. Afterwards the thread is stopped at the end of the call.
///
/// # Errors
/// The thread has ended, or its memory cannot be accessed.
pub fn read_by(tid: i32, elsewhere: &Elsewhere) -> io::Result<()> {
    add_to_result(tid, &crate::inject::finish_call(tid)?, elsewhere)
}

/// Adds CPU time on other nodes to the result of a call. Thread `tid` is stopped at the end of that
/// call.
///
/// # Errors
/// The thread has ended, or its memory cannot be accessed.
pub fn add_to_result(tid: i32, regs: &Registers, elsewhere: &Elsewhere) -> io::Result<()> {
    if (-4095..0).contains(&(regs.rax as i64)) {
        return Ok(());
    }
    let of = match (regs.orig_rax as i64, regs.rdi as i32) {
        (libc::SYS_getrusage, libc::RUSAGE_SELF)
        | (libc::SYS_clock_gettime, libc::CLOCK_PROCESS_CPUTIME_ID) => elsewhere.process,
        (libc::SYS_getrusage, libc::RUSAGE_CHILDREN) => elsewhere.children,
        _ => elsewhere.thread,
    };
    match regs.orig_rax as i64 {
        libc::SYS_clock_gettime => change(tid, regs.rsi, |time| of.add_to_timespec(time)),
        libc::SYS_getrusage => add_to_usage_at(tid, regs.rsi, of),
        libc::SYS_times => change(tid, regs.rdi, |times: &mut [u8; 32]| {
            let (own, children) = times.split_at_mut(16);
            let before = elsewhere.counted_before;
            elsewhere.process.add_to_ticks_since(before, own);
            elsewhere.children.add_to_ticks(children);
        }),
        _ => Ok(()),
    }
}

/// Adds to the `struct rusage` at this address of process `tid`, unless that is null.
///
/// # Errors
/// The process has ended, or its memory cannot be accessed.
pub fn add_to_usage_at(tid: i32, at: u64, used: Spent) -> io::Result<()> {
    change(tid, at, |usage: &mut [u8; 8 * USAGE_WORDS]| {
        used.add_to_rusage(usage)
    })
}

fn change<const N: usize>(tid: i32, at: u64, by: impl FnOnce(&mut [u8; N])) -> io::Result<()> {
    let mut bytes = [0; N];
    if at != 0 && vm::read(tid, at, &mut bytes)? == N {
        by(&mut bytes);
        vm::write(tid, at, &bytes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words<const N: usize>(values: [u64; N]) -> Vec<u8> {
        values.iter().flat_map(|word| word.to_ne_bytes()).collect()
    }

    const USED: Spent = Spent {
        user_ns: 1_700_000_000,
        system_ns: 30_000_000,
        counts: Counts {
            peak_bytes: 5 << 10,
            events: [1, 2, 3, 4, 5, 6],
        },
    };

    #[test]
    fn parts_carry_into_seconds() {
        let mut usage = [words([2, 400_000, 0, 999_999]), words([0; 14])].concat();
        USED.add_to_rusage(&mut usage);
        assert_eq!(usage[..32], words([4, 100_000, 1, 29_999]));
        let mut time = [0; 16];
        time.copy_from_slice(&words([0, 999_000_000]));
        USED.add_to_timespec(&mut time);
        assert_eq!(time.to_vec(), words([2, 729_000_000]));
    }

    #[test]
    fn events_add_up_and_the_higher_peak_counts() {
        for (own, peak) in [(1, 5), (9, 9)] {
            let mut usage = words([0, 0, 0, 0, own, 0, 0, 0, 10, 10, 0, 10, 10, 0, 0, 0, 10, 10]);
            USED.add_to_rusage(&mut usage);
            assert_eq!(
                usage[32..],
                words([peak, 0, 0, 0, 11, 12, 0, 13, 14, 0, 0, 0, 15, 16])
            );
        }
    }

    #[test]
    fn ticks_are_hundredths() {
        let mut ticks = words([1, 2]);
        USED.add_to_ticks(&mut ticks);
        assert_eq!(ticks, words([171, 5]));
    }

    #[test]
    fn incomplete_results_are_unchanged() {
        let mut short = vec![7; 143];
        USED.add_to_rusage(&mut short);
        assert_eq!(short, vec![7; 143]);
    }

    #[test]
    fn the_kernels_own_count_is_read() {
        let pid = std::process::id() as i32;
        let first = Spent::in_ticks(pid).expect("own CPU time");
        let mut last = first;
        while last.total_ns() == first.total_ns() {
            last = Spent::in_ticks(pid).expect("own CPU time");
        }
        assert!(last.user_ns >= first.user_ns && last.system_ns >= first.system_ns);
        assert!(Spent::in_ticks(-7).is_err());
    }
}
