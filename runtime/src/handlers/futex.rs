//! futex(2) on a paged object. This host reads and changes the word while it has the page; home keeps the waiters
//! of all hosts.
//!
//! Locks with priority inheritance follow the kernel's rules for their word. No priority is passed on: it means
//! nothing on another machine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::clocks::Clocks;
use libc::{FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAITERS};
use nix::time::{ClockId, clock_gettime};
use protocol::messages::coherence::{Access, Question, Spot};
use reasons::HomeCall;
use sys::errno::{ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS};
use syscalls::GuestMemory;

use crate::call::Verdict;
use crate::coherence::access::{Absent, Then};
use crate::coherence::spaces::Apart;
use crate::coherence::{Asked, Coherence};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::TRY_LOCK;
use crate::signalling;

/// Bits of a waiter or waker that names none, and the count that wakes all.
const ALL: u32 = u32::MAX;
/// Interval at which a waiting thread is checked for signals that the runtime has not sent.
const SIGNALS_LOOK: Duration = Duration::from_secs(1);

/// Interval at which a thread that waits for a lock checks that its owner lives.
const OWNER_LOOK: Duration = Duration::from_millis(100);

/// Time for which a lock whose owner has ended at home may still be released. A kill ends the deputy first; the robust list is
/// walked when the body ends.
const OWNER_GRACE: Duration = Duration::from_secs(2);

/// A count, or an errno or a restart code below zero.
type Outcome = Result<i64, i64>;

const fn error(errno: i32) -> i64 {
    -(errno as i64)
}

/// Serves a futex call of a guest that runs apart.
pub(super) fn call(
    worker: &mut Worker,
    thread: &Thread,
    apart: &Apart,
    args: &[u64; 6],
) -> Verdict {
    let operation = args[1] as i32;
    let command = operation & libc::FUTEX_CMD_MASK;
    let has_second = matches!(
        command,
        libc::FUTEX_REQUEUE
            | libc::FUTEX_CMP_REQUEUE
            | libc::FUTEX_WAKE_OP
            | libc::FUTEX_WAIT_REQUEUE_PI
            | libc::FUTEX_CMP_REQUEUE_PI
    );
    let word = apart.find(thread.outer, args[0]);
    let second = if has_second {
        apart.find(thread.outer, args[4])
    } else {
        word
    };
    match (word, second) {
        (None, None) => Verdict::Native,
        (Some(word), Some(second)) if operation & libc::FUTEX_PRIVATE_FLAG == 0 => {
            let is_realtime = operation & libc::FUTEX_CLOCK_REALTIME != 0;
            let call = Call {
                thread,
                coherence: &apart.coherence,
                args,
                is_realtime,
            };
            Verdict::Answer(
                call.make(worker, command, word, second)
                    .unwrap_or_else(|error| error),
            )
        }
        _ => worker.migrate_home(
            thread,
            HomeCall::described(
                "futex",
                "futex for its own threads, in memory that it shares with other nodes",
            ),
        ),
    }
}

struct Call<'a> {
    thread: &'a Thread,
    coherence: &'a Coherence,
    args: &'a [u64; 6],
    is_realtime: bool,
}

impl Call<'_> {
    fn make(&self, worker: &mut Worker, command: i32, word: Spot, second: Spot) -> Outcome {
        let [_, _, value, other, _, third] = self.args.map(|arg| arg as u32);
        let takes_clock = matches!(
            command,
            libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_LOCK_PI2
        );
        let clock = Some(if self.is_realtime {
            ClockId::CLOCK_REALTIME
        } else {
            ClockId::CLOCK_MONOTONIC
        });
        match command {
            _ if self.is_realtime && !takes_clock => Err(error(libc::ENOSYS)),
            _ if (word.offset | second.offset) & 3 != 0 => Err(error(libc::EINVAL)),
            libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAKE_BITSET if third == 0 => {
                Err(error(libc::EINVAL))
            }
            libc::FUTEX_WAIT => self.wait(word, value, ALL, self.deadline(None)?),
            libc::FUTEX_WAIT_BITSET => self.wait(word, value, third, self.deadline(clock)?),
            libc::FUTEX_WAKE => Ok(self.wake(word, ALL, value)),
            libc::FUTEX_WAKE_BITSET => Ok(self.wake(word, third, value)),
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE | libc::FUTEX_CMP_REQUEUE_PI
                if (value | other) > i32::MAX as u32 =>
            {
                Err(error(libc::EINVAL))
            }
            libc::FUTEX_REQUEUE => self.requeue(word, None, value, Some((second, other))),
            libc::FUTEX_CMP_REQUEUE => {
                self.requeue(word, Some(third), value, Some((second, other)))
            }
            libc::FUTEX_WAKE_OP => self.wake_op((word, value), (second, other), third),
            libc::FUTEX_LOCK_PI => self.lock(
                worker,
                word,
                true,
                self.deadline(Some(ClockId::CLOCK_REALTIME))?,
            ),
            libc::FUTEX_LOCK_PI2 => self.lock(worker, word, true, self.deadline(clock)?),
            libc::FUTEX_TRYLOCK_PI => self.lock(worker, word, false, None),
            libc::FUTEX_UNLOCK_PI => self.unlock(word),
            libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_CMP_REQUEUE_PI if word == second => {
                Err(error(libc::EINVAL))
            }
            libc::FUTEX_WAIT_REQUEUE_PI => {
                self.wait_and_lock(worker, word, value, second, self.deadline(clock)?)
            }
            libc::FUTEX_CMP_REQUEUE_PI if value != 1 => Err(error(libc::EINVAL)),
            // Each woken thread waits for the lock by itself.
            libc::FUTEX_CMP_REQUEUE_PI => self.requeue(word, Some(third), 1 + other, None),
            _ => Err(error(libc::ENOSYS)),
        }
    }

    /// Returns when the wait ends. Its limit is a time of `clock`, or with `None` a duration.
    fn deadline(&self, clock: Option<ClockId>) -> Result<Option<Instant>, i64> {
        if self.args[3] == 0 {
            return Ok(None);
        }
        let time = self.thread.memory().read_words(self.args[3]);
        let time = time.map_err(|_| error(libc::EFAULT))?;
        let [seconds @ 0..=i64::MAX, nanos @ 0..1_000_000_000] = time.map(u64::cast_signed) else {
            return Err(error(libc::EINVAL));
        };
        let now = match clock {
            None => Duration::ZERO,
            Some(ClockId::CLOCK_MONOTONIC) => {
                let seen =
                    Clocks::now() + Clocks::ahead_in(self.thread.outer.raw()).unwrap_or_default();
                Duration::from_nanos(seen.monotonic_ns as u64)
            }
            Some(clock) => clock_gettime(clock).map_or(Duration::ZERO, Duration::from),
        };
        Ok(Instant::now()
            .checked_add(Duration::new(seconds as u64, nanos as u32).saturating_sub(now)))
    }

    fn with_word(
        &self,
        word: Spot,
        access: Access,
        decide: impl FnOnce(&mut u32) -> Then,
    ) -> Result<Asked, i64> {
        let process = &self.thread.process;
        let (is_leaving, waiter) = (|| process.is_leaving(), Arc::downgrade(process));
        let wake = move || {
            if let Some(process) = waiter.upgrade() {
                process.signals.wakeups.wake();
            }
        };
        match self
            .coherence
            .with_word((word, access), Some(&is_leaving), wake, decide)
        {
            Ok(asked) => Ok(asked),
            Err(Absent::Behind) => Err(error(libc::EFAULT)),
            Err(Absent::Closed) => {
                // The process is about to be recalled, and makes the call at home.
                self.sleep(&Asked::default(), None);
                Err(ERESTARTNOINTR)
            }
        }
    }

    /// Sleeps until home answers or the time is over. Returns `false` if a signal or a move comes first.
    fn sleep(&self, asked: &Asked, deadline: Option<Instant>) -> bool {
        let process = &self.thread.process;
        let wakeups = &process.signals.wakeups;
        let mut seen = wakeups.disturbances();
        let mut may_be_due = signalling::poll_arrivals(self.thread, None);
        loop {
            let left = deadline.map_or(SIGNALS_LOOK, |end| {
                end.saturating_duration_since(Instant::now())
            });
            if asked.result().is_some() || left.is_zero() {
                return true;
            }
            if process.is_leaving() || may_be_due && signalling::is_due(self.thread, None) {
                return false;
            }
            wakeups.wait(left.min(SIGNALS_LOOK), || {
                asked.result().is_some() || wakeups.disturbances() != seen
            });
            (seen, may_be_due) = (wakeups.disturbances(), true);
        }
    }

    /// Waits for the answer to a wait. `interrupted` is the result if a signal or a move ends it.
    fn await_wake(&self, asked: &Asked, deadline: Option<Instant>, interrupted: i64) -> Outcome {
        self.thread.call.note_futex_wait(asked.id);
        let is_over = self.sleep(asked, deadline);
        if asked.result().is_none() {
            // A wake-up may be on its way, which must not be lost.
            self.coherence.cancel(asked.id);
        }
        match asked.wait() {
            woken @ 0.. => Ok(woken),
            other if other != error(libc::EINTR) => Err(other),
            _ => Err(if is_over {
                error(libc::ETIMEDOUT)
            } else {
                interrupted
            }),
        }
    }

    fn wait(&self, word: Spot, expected: u32, bits: u32, deadline: Option<Instant>) -> Outcome {
        let asked = self.with_word(word, Access::Read, |value| match *value == expected {
            true => Then::Ask(Question::Wait(word, bits)),
            false => Then::Return(error(libc::EAGAIN)),
        })?;
        // A handler ends a wait with a time limit in spite of SA_RESTART.
        let interrupted = if self.args[3] == 0 {
            ERESTARTSYS
        } else {
            ERESTARTNOHAND
        };
        self.await_wake(&asked, deadline, interrupted)
    }

    fn wake(&self, word: Spot, bits: u32, count: u32) -> i64 {
        // The kernel wakes one thread also for a lower count.
        let count = (count as i32).max(1) as u32;
        self.coherence.ask(Question::Wake {
            word,
            bits,
            count,
            requeue: None,
        })
    }

    fn requeue(
        &self,
        word: Spot,
        expected: Option<u32>,
        count: u32,
        requeue: Option<(Spot, u32)>,
    ) -> Outcome {
        let asked = self.with_word(word, Access::Read, |value| {
            match expected.is_none_or(|expected| *value == expected) {
                true => Then::Ask(Question::Wake {
                    word,
                    bits: ALL,
                    count,
                    requeue,
                }),
                false => Then::Return(error(libc::EAGAIN)),
            }
        })?;
        Ok(asked.wait())
    }

    fn wake_op(&self, first: (Spot, u32), second: (Spot, u32), encoded: u32) -> Outcome {
        let operate = |value: &mut u32| {
            Then::Return(operate(encoded, value).map_or(error(libc::ENOSYS), i64::from))
        };
        let wake = |(word, count)| self.wake(word, ALL, count);
        match self.with_word(second.0, Access::Write, operate)?.wait() {
            0 => Ok(wake(first)),
            1 => Ok(wake(first) + wake(second)),
            refused => Err(refused),
        }
    }

    /// Takes a lock. One whose owner ends during the wait passes to the caller; one whose owner had ended before gives ESRCH.
    fn lock(
        &self,
        worker: &mut Worker,
        word: Spot,
        waits: bool,
        deadline: Option<Instant>,
    ) -> Outcome {
        const TAKEN: i64 = 1;
        let own = self.thread.tid as u32;
        // The owners that home has last found alive and dead, and the one that it has just been asked about.
        let (mut alive, mut dead, mut checked) = (0, 0, 0);
        let mut dead_since = Instant::now();
        loop {
            let mut unchecked = None;
            let asked =
                self.with_word(word, Access::Write, |value| match *value & FUTEX_TID_MASK {
                    0 => {
                        *value = own | *value & FUTEX_OWNER_DIED;
                        Then::Return(TAKEN)
                    }
                    owner if owner == own => Then::Return(error(libc::EDEADLK)),
                    owner if owner != checked => {
                        unchecked = Some(owner);
                        Then::Return(0)
                    }
                    owner if owner == dead && owner == alive => {
                        *value = own | FUTEX_OWNER_DIED | FUTEX_WAITERS;
                        Then::Return(TAKEN)
                    }
                    owner if owner == dead && dead_since.elapsed() >= OWNER_GRACE => {
                        *value |= FUTEX_WAITERS;
                        Then::Return(error(libc::ESRCH))
                    }
                    owner if !waits && owner != dead => Then::Return(error(libc::EAGAIN)),
                    _ => {
                        *value |= FUTEX_WAITERS;
                        Then::Ask(Question::Wait(word, ALL))
                    }
                })?;
            if let Some(owner) = unchecked {
                if !self.has_ended(worker, owner) {
                    alive = owner;
                } else if dead != owner {
                    (dead, dead_since) = (owner, Instant::now());
                }
                checked = owner;
                continue;
            }
            let look = Instant::now() + OWNER_LOOK;
            // Natively an owner that has ended makes nobody wait, so no time runs out.
            let until = deadline
                .filter(|_| checked != dead)
                .map_or(look, |end| end.min(look));
            match self.await_wake(&asked, Some(until), ERESTARTNOINTR) {
                Ok(TAKEN) => return Ok(0),
                Err(errno) if errno != error(libc::ETIMEDOUT) || until < look => return Err(errno),
                _ => checked = 0,
            }
        }
    }

    /// Asks home's kernel whether thread `owner` has ended, by trying a lock that names it.
    fn has_ended(&self, worker: &mut Worker, owner: u32) -> bool {
        let word = Literal(&owner.to_ne_bytes());
        let args = [OWN, libc::FUTEX_TRYLOCK_PI as u64, 0, 0, 0, 0];
        let verdict = worker.internal_call(self.thread, &TRY_LOCK, &args, &word);
        matches!(verdict, Verdict::Answer(result) if result == error(libc::ESRCH))
    }

    /// Wakes all waiters: those that do not get the lock mark it again.
    fn unlock(&self, word: Spot) -> Outcome {
        let asked = self.with_word(word, Access::Write, |value| {
            if *value & FUTEX_TID_MASK != self.thread.tid as u32 {
                return Then::Return(error(libc::EPERM));
            }
            *value = 0;
            Then::Ask(Question::Wake {
                word,
                bits: ALL,
                count: ALL,
                requeue: None,
            })
        })?;
        Ok(asked.wait().min(0))
    }

    fn wait_and_lock(
        &self,
        worker: &mut Worker,
        word: Spot,
        expected: u32,
        lock: Spot,
        deadline: Option<Instant>,
    ) -> Outcome {
        match self.wait(word, expected, ALL, deadline) {
            Err(ERESTARTSYS | ERESTARTNOHAND) => return Err(ERESTARTNOINTR),
            woken => woken?,
        };
        match self.lock(worker, lock, true, deadline) {
            // As natively: the wake-up is used, so the call is not repeated.
            Err(ERESTARTNOINTR) => Err(error(libc::EAGAIN)),
            locked => locked,
        }
    }
}

/// Applies the operation of FUTEX_WAKE_OP to `value`. Returns what its comparison says of the old value; `None`:
/// it is no valid operation.
fn operate(encoded: u32, value: &mut u32) -> Option<bool> {
    let signed = |shift: u32| (encoded << shift) as i32 >> 20;
    let (operand, compared, old) = (signed(8), signed(20), *value as i32);
    let operand = if encoded >> 31 != 0 {
        1 << (operand & 31)
    } else {
        operand
    };
    let new = [
        operand,
        old.wrapping_add(operand),
        old | operand,
        old & !operand,
        old ^ operand,
    ];
    *value = *new.get(encoded as usize >> 28 & 7)? as u32;
    let order = old.cmp(&compared);
    let holds = [
        order.is_eq(),
        order.is_ne(),
        order.is_lt(),
        order.is_le(),
        order.is_gt(),
        order.is_ge(),
    ];
    holds.get(encoded as usize >> 24 & 15).copied()
}
