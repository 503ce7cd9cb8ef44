//! The buffer that stands for one pipe, as the workers of its readers and writers use it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use protocol::messages::pipes::End;
use sys::thread::lock;

use super::transfer::Transfer;

/// Longest time that a call waits for those of others to return from home, and how often that is tried.
const QUIET_WITHIN: Duration = Duration::from_millis(1);
const TRIES_MAX: u32 = 40;
/// Most bytes that are copied out of a writer at once.
const PIECE_BYTES: usize = 64 << 10;

/// The shortcut of one pipe.
pub(crate) struct Shortcut {
    pub(crate) inode: u64,
    pub(crate) ends: Vec<End>,
    /// It is to end. Outside of the lock, for which the tracer must not wait.
    is_disturbed: AtomicBool,
    keeper: std::thread::Thread,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// Calls may still be using the pipe at home.
    #[default]
    Planned,
    /// The content is on its way here.
    Opening,
    Open,
    /// The content is at home.
    Over,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// Threads that wait for it to open, and how many have given up.
    gathered: Vec<i32>,
    tries: u32,
    content: VecDeque<u8>,
    capacity: usize,
    /// Whether a reader or a writer waits, and has not been woken.
    is_awaited: bool,
    was_read: bool,
}

/// Returns the result of a call, or as an error how many bytes it has written before home has to continue it.
type Outcome = Result<usize, usize>;

impl Shortcut {
    /// The calling thread is its [keeper](crate::pipe_keeper).
    pub(crate) fn new(inode: u64, ends: Vec<End>) -> Shortcut {
        Shortcut {
            inode,
            ends,
            is_disturbed: false.into(),
            keeper: std::thread::current(),
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Has it end: no further byte passes.
    pub(super) fn disturb(&self) {
        self.is_disturbed.store(true, SeqCst);
        self.keeper.unpark();
    }

    pub(crate) fn is_disturbed(&self) -> bool {
        self.is_disturbed.load(SeqCst)
    }

    /// Ends it, and waits until its content is at home.
    pub(crate) fn end(&self) {
        self.disturb();
        drop(
            self.changed
                .wait_while(lock(&self.state), |state| state.phase != Phase::Over),
        );
    }

    /// Returns whether the call of thread `tid` can use the shortcut; otherwise it uses the pipe at home. `is_quiet`
    /// tells whether no other threads than the given ones may be doing that.
    pub(crate) fn enter(&self, tid: i32, is_quiet: impl FnOnce(&[i32]) -> bool) -> bool {
        let mut state = lock(&self.state);
        if state.phase == Phase::Planned {
            state.gathered.push(tid);
            if is_quiet(&state.gathered) {
                state.phase = Phase::Opening;
                self.keeper.unpark();
            }
            let waited = self
                .changed
                .wait_timeout_while(state, QUIET_WITHIN, |state| state.phase == Phase::Planned);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.gathered.retain(|other| *other != tid);
            state.tries += 1;
            if state.tries > TRIES_MAX && state.phase == Phase::Planned {
                self.disturb();
            }
        }
        state.phase != Phase::Planned
    }

    /// Makes a call that has [entered](Self::enter). `piece` is a buffer to reuse.
    pub(crate) fn make(&self, call: &Transfer<'_>, piece: &mut Vec<u8>) -> Outcome {
        let outcome = match call.writes {
            true => self.write(call, piece),
            false => self.read(call).ok_or(0),
        };
        outcome.inspect_err(|_| self.end())
    }

    fn read(&self, call: &Transfer<'_>) -> Option<usize> {
        let mut state = self.when(|state| !state.content.is_empty())?;
        let bytes = call.bytes.min(state.content.len());
        let (front, back) = state.content.as_slices();
        let first = bytes.min(front.len());
        call.store(0, &front[..first])?;
        call.store(first, &back[..bytes - first])?;
        state.content.drain(..bytes);
        state.was_read = true;
        self.wake(state);
        Some(bytes)
    }

    fn write(&self, call: &Transfer<'_>, piece: &mut Vec<u8>) -> Outcome {
        piece.resize(PIECE_BYTES, 0);
        let mut done = 0;
        while done < call.bytes {
            let piece = &mut piece[..PIECE_BYTES.min(call.bytes - done)];
            call.fetch(done, piece).ok_or(done)?;
            let mut rest = &*piece;
            while !rest.is_empty() {
                // A write of up to PIPE_BUF stays in one piece, pipe(7).
                let least = rest.len().min(libc::PIPE_BUF);
                let mut state = self
                    .when(|state| state.content.len() + least <= state.capacity)
                    .ok_or(done)?;
                let (fits, later) =
                    rest.split_at(rest.len().min(state.capacity - state.content.len()));
                state.content.extend(fits);
                (done, rest) = (done + fits.len(), later);
                self.wake(state);
            }
        }
        Ok(done)
    }

    /// Waits until the shortcut is open and `is_ready`. `None`: it ends.
    fn when(&self, is_ready: impl Fn(&State) -> bool) -> Option<MutexGuard<'_, State>> {
        let mut state = lock(&self.state);
        while !self.is_disturbed() {
            if state.phase == Phase::Open && is_ready(&state) {
                return Some(state);
            }
            state.is_awaited = true;
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    fn wake(&self, mut state: MutexGuard<'_, State>) {
        if std::mem::take(&mut state.is_awaited) {
            drop(state);
            self.changed.notify_all();
        }
    }

    /// Whether all calls keep away from the pipe at home.
    pub(crate) fn may_open(&self) -> bool {
        lock(&self.state).phase == Phase::Opening
    }

    /// Opens it, with what was in the pipe.
    pub(crate) fn open(&self, capacity: usize, content: Vec<u8>) {
        *lock(&self.state) = State {
            phase: Phase::Open,
            content: content.into(),
            capacity,
            ..State::default()
        };
        self.changed.notify_all();
    }

    /// Returns whether it was read since this was last asked.
    pub(crate) fn take_was_read(&self) -> bool {
        std::mem::take(&mut lock(&self.state).was_read)
    }

    /// Stops all use, and returns the content.
    pub(crate) fn close(&self) -> Vec<u8> {
        self.disturb();
        std::mem::take(&mut lock(&self.state).content).into()
    }

    /// Lets the waiting calls go home, where the content is.
    pub(crate) fn set_over(&self) {
        self.disturb();
        lock(&self.state).phase = Phase::Over;
        self.changed.notify_all();
    }
}
