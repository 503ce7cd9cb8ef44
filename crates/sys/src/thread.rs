//! Threads of our own, and the state that they share.

#[cfg(debug_assertions)]
use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Default stack of a thread in bytes, as in the standard library.
pub const STACK_BYTES: usize = 2 << 20;
/// Stack of a thread that has its buffers on the heap, in bytes.
pub const SMALL_STACK_BYTES: usize = 128 * 1024;

/// Time slice of threads that [prefer latency](prefer_latency). The usual one is 0.7 ms or more.
const SHORT_SLICE_NS: u64 = 300_000;

static PREFERS_LATENCY: AtomicBool = AtomicBool::new(false);

/// Locks `mutex`. A panic of another holder does not matter: all shared state is consistent between statements.
pub fn lock<L: Lock + ?Sized>(mutex: &L) -> L::Guard<'_> {
    mutex.acquire()
}

/// Starts a thread. `name` is its role and has at most 15 bytes: the kernel shows no more.
///
/// # Errors
/// The kernel's: there may be no more threads.
pub fn spawn<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    debug_assert!(name.len() <= 15, "{name}");
    let thread = Builder::new().name(name.to_owned());
    thread.stack_size(stack_bytes).spawn(|| {
        shorten_slice();
        work()
    })
}

/// Lets this thread, and those that [`spawn`] starts later, preempt computing threads when they wake up. That needs no
/// privilege, and gives them no larger share of a core. Linux before 6.12 ignores it.
pub fn prefer_latency() {
    PREFERS_LATENCY.store(true, Ordering::Relaxed);
    shorten_slice();
}

/// The scheduler runs the thread with the earliest deadline, which follows from its time slice: sched_setattr(2).
#[allow(unsafe_code, reason = "no crate wraps these two calls")]
fn shorten_slice() {
    if !PREFERS_LATENCY.load(Ordering::Relaxed) {
        return;
    }
    // SAFETY: the structure consists of integers.
    let mut own: libc::sched_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most the given size.
    let is_read = unsafe {
        libc::syscall(
            libc::SYS_sched_getattr,
            0,
            &raw mut own,
            size_of_val(&own),
            0,
        )
    } == 0;
    // Children must not inherit the slice, but the flag for that would also take a higher priority from them.
    if is_read && own.sched_policy == libc::SCHED_OTHER as u32 && own.sched_nice >= 0 {
        (own.sched_runtime, own.sched_flags) =
            (SHORT_SLICE_NS, libc::SCHED_FLAG_RESET_ON_FORK as u64);
        // SAFETY: the kernel only reads the structure. After a failure the thread has the usual slice.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const own, 0) };
    }
}

/// Locks that [`lock`] accepts.
pub trait Lock {
    /// Access to what it protects, until dropped.
    type Guard<'a>
    where
        Self: 'a;

    /// Waits for it.
    fn acquire(&self) -> Self::Guard<'_>;
}

impl<T: ?Sized> Lock for Mutex<T> {
    type Guard<'a>
        = MutexGuard<'a, T>
    where
        T: 'a;

    fn acquire(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Lock for Ranked<T> {
    type Guard<'a>
        = RankedGuard<'a, T>
    where
        T: 'a;

    fn acquire(&self) -> RankedGuard<'_, T> {
        // Check before waiting, so that every wrong order is reported, not only one that deadlocks.
        #[cfg(debug_assertions)]
        self.rank.check();
        RankedGuard {
            value: self.mutex.acquire(),
            _held: self.held(),
        }
    }
}

impl<L: Lock + ?Sized> Lock for Arc<L> {
    type Guard<'a>
        = L::Guard<'a>
    where
        Self: 'a;

    fn acquire(&self) -> L::Guard<'_> {
        L::acquire(self)
    }
}

/// Place of a lock in its program's order of locks. A thread waits for a lock only if its level is above those of all
/// locks that the thread holds. Builds with debug assertions check it.
#[derive(Debug)]
#[cfg_attr(
    not(debug_assertions),
    allow(dead_code, reason = "only the check reads it")
)]
pub struct Rank {
    level: u8,
    name: &'static str,
}

#[cfg(debug_assertions)]
thread_local! {
    /// Ranks of the locks that this thread holds, in the order in which it took them.
    static HELD: RefCell<Vec<&'static Rank>> = const { RefCell::new(Vec::new()) };
}

impl Rank {
    /// Creates a rank; `name` appears in the failed assertion.
    pub const fn new(level: u8, name: &'static str) -> Rank {
        Rank { level, name }
    }

    /// Checks the order for a lock that is no [`Ranked`] one, and is held as long as the result.
    pub fn enter(&'static self) -> Held {
        #[cfg(debug_assertions)]
        self.check();
        Held::new(self)
    }

    #[cfg(debug_assertions)]
    fn check(&self) {
        HELD.with_borrow(|held| {
            if let Some(above) = held.iter().find(|held| held.level >= self.level) {
                debug_assert!(false, "{} is locked under {}", self.name, above.name);
            }
        });
    }
}

/// Marks that this thread holds a lock of some rank.
#[derive(Debug)]
pub struct Held {
    #[cfg(debug_assertions)]
    rank: &'static Rank,
    /// Guards stay in their thread.
    _thread: PhantomData<*const ()>,
}

impl Held {
    fn new(rank: &'static Rank) -> Held {
        #[cfg(debug_assertions)]
        HELD.with_borrow_mut(|held| held.push(rank));
        #[cfg(not(debug_assertions))]
        let _ = rank;
        Held {
            #[cfg(debug_assertions)]
            rank,
            _thread: PhantomData,
        }
    }
}

#[cfg(debug_assertions)]
impl Drop for Held {
    fn drop(&mut self) {
        HELD.with_borrow_mut(|held| {
            let last = held.iter().rposition(|held| std::ptr::eq(*held, self.rank));
            if let Some(last) = last {
                held.remove(last);
            }
        });
    }
}

/// A mutex with a place in the order of locks. It costs no more than a mutex where that is not checked.
#[derive(Debug)]
pub struct Ranked<T> {
    rank: &'static Rank,
    mutex: Mutex<T>,
}

impl<T> Ranked<T> {
    /// A free lock of this rank.
    pub const fn new(rank: &'static Rank, value: T) -> Ranked<T> {
        let mutex = Mutex::new(value);
        Ranked { rank, mutex }
    }

    /// Locks it if it is free. That cannot deadlock, so any order will do.
    pub fn try_lock(&self) -> Option<RankedGuard<'_, T>> {
        let value = match self.mutex.try_lock() {
            Ok(value) => value,
            Err(TryLockError::Poisoned(error)) => error.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        let _held = self.held();
        Some(RankedGuard { value, _held })
    }

    /// Locks it when its value `is_ready`, or after the time `limit`. Whoever changes the value notifies `changed`.
    pub fn wait(
        &self,
        changed: &Condvar,
        limit: Option<Duration>,
        mut is_ready: impl FnMut(&T) -> bool,
    ) -> RankedGuard<'_, T> {
        let RankedGuard { value, _held } = self.acquire();
        let waits = |value: &mut T| !is_ready(value);
        let value = match limit {
            Some(limit) => {
                changed
                    .wait_timeout_while(value, limit, waits)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
            None => changed
                .wait_while(value, waits)
                .unwrap_or_else(PoisonError::into_inner),
        };
        RankedGuard { value, _held }
    }

    fn held(&self) -> Held {
        Held::new(self.rank)
    }
}

/// Access to what a [`Ranked`] lock protects.
#[derive(Debug)]
pub struct RankedGuard<'a, T> {
    value: MutexGuard<'a, T>,
    _held: Held,
}

impl<T> Deref for RankedGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for RankedGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    static OUTER: Rank = Rank::new(1, "outer");
    static INNER: Rank = Rank::new(2, "inner");

    #[test]
    fn locks_in_their_order() {
        let (outer, inner) = (Ranked::new(&OUTER, 1), Ranked::new(&INNER, 2));
        for _ in 0..2 {
            let first = lock(&outer);
            let second = lock(&inner);
            assert_eq!(*first + *second, 3);
            // Release in another order than the reverse of locking.
            drop(first);
        }
    }

    #[test]
    #[should_panic(expected = "outer is locked under inner")]
    fn a_wrong_order_is_found_without_a_deadlock() {
        let (outer, inner) = (Ranked::new(&OUTER, ()), Ranked::new(&INNER, ()));
        let _inner = lock(&inner);
        let _outer = lock(&outer);
    }

    #[test]
    fn a_lock_that_is_only_tried_may_come_in_any_order() {
        let (outer, inner) = (Ranked::new(&OUTER, ()), Ranked::new(&INNER, ()));
        let _inner = lock(&inner);
        assert!(outer.try_lock().is_some());
    }
}
