//! Prefetched answers: home executes the read-only calls that will probably follow a call, and
//! sends their results with the answer.
//!
//! A compiler asks for every directory above each file that it includes, and would wait for home
//! each time. What followed a call before will mostly follow it again, in any process of the job.
//!
//! A prefetched answer is valid only for the very next calls of the process. Any other call to home
//! by any of its threads, a signal, or a short time invalidates it. So the program sees what it
//! would have seen by asking a moment earlier, which it cannot tell apart. A process that
//! [shares memory](super::sharing) could, and gets none.

mod predictor;

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use foldhash::quality::FixedState;
use protocol::LaneError;
use protocol::messages::prefetch::{self, GUESS_BYTES_MAX};
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS};
use sys::thread::lock;
use syscalls::marshal::Marshalled;
use syscalls::read_only;
use syscalls::row::Row;

pub(crate) use predictor::Table;

use super::round_trip;

/// Returns how long a prefetched answer is valid: one tick of the scheduler, which a program may lose natively between
/// the kernel's answer and its next step, and the time that it would lose by asking.
pub(crate) fn lifetime() -> Duration {
    Duration::from_millis(4) + round_trip::time()
}

const ENOENT: i64 = -(libc::ENOENT as i64);

/// Results of interrupted calls.
const INTERRUPTED: [i64; 5] = [
    -(libc::EINTR as i64),
    ERESTARTSYS,
    ERESTARTNOINTR,
    ERESTARTNOHAND,
    ERESTART_RESTARTBLOCK,
];

/// An encoded call. Two calls are the same if their bytes are.
#[derive(Debug)]
pub(crate) struct Guess {
    key: u64,
    bytes: Box<[u8]>,
}

impl Guess {
    pub(crate) fn of(encoded: &[u8]) -> Guess {
        Guess {
            key: key(encoded),
            bytes: encoded.into(),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Hash of an encoded call. A collision costs a wrong prediction, never a wrong answer.
fn key(encoded: &[u8]) -> u64 {
    FixedState::default().hash_one(encoded)
}

/// Longest path of calls that is told apart from others: a program that repeats the same checks for
/// ever would otherwise learn a new path with each call.
const WAY_STEPS_MAX: u32 = 256;

/// A thread's last calls, as far as they predict the next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Last {
    /// Hash of the call itself; 0: it predicts nothing.
    call: u64,
    /// System call number plus 1.
    kind: u64,
    /// The call is read-only.
    looks: bool,
    /// Hash of the read-only call before it; 0: there was none.
    before: u64,
    /// Hash of the last file that was opened and of all read-only calls since: it predicts the next
    /// call where several files share directories. 0: no file was opened, or too many calls have
    /// followed.
    way: u64,
    /// Number of calls in `way`.
    steps: u32,
}

impl Last {
    /// State after a further call with this number.
    pub(crate) fn then(self, nr: u32, encoded: &[u8], looks: bool) -> Last {
        let call = key(encoded);
        let next = match looks {
            true => self.then_look(call),
            false => self.then_another(),
        };
        Last {
            call,
            kind: u64::from(nr) + 1,
            ..next
        }
    }

    /// State after this call has opened a file, for which `absence` is the existence check.
    pub(crate) fn opened(self, absence: &[u8]) -> Last {
        Last {
            way: key(absence),
            steps: 0,
            ..self
        }
    }

    /// State after an open of a missing file, for which `absence` is the existence check.
    pub(crate) fn then_absent(self, absence: &[u8]) -> Last {
        self.then_look(key(absence))
    }

    /// State after a call that predicts nothing.
    pub(crate) fn then_another(self) -> Last {
        Last {
            before: self.looked(),
            way: self.way,
            steps: self.steps,
            ..Last::default()
        }
    }

    /// State after a predicted call.
    fn then_guess(self, guess: &Guess) -> Last {
        self.then_look(guess.key)
    }

    fn then_look(self, call: u64) -> Last {
        let is_known = self.way != 0 && self.steps < WAY_STEPS_MAX;
        Last {
            call,
            kind: 0,
            looks: true,
            before: self.looked(),
            way: if is_known { both(self.way, call) } else { 0 },
            steps: self.steps + u32::from(is_known),
        }
    }

    fn looked(self) -> u64 {
        match self.looks {
            true => self.call,
            false => self.before,
        }
    }

    /// Hash of this call and the one before. For a call that is not read-only only its number
    /// counts: it mostly concerns another file each time.
    fn both(self) -> u64 {
        both(self.before, if self.looks { self.call } else { self.kind })
    }
}

/// Hash of two numbers, in this order.
fn both(one: u64, other: u64) -> u64 {
    FixedState::default().hash_one((one, other))
}

/// How far a process has got: calls that it has sent home, and signals that were sent into it.
pub(crate) type Step = (u64, u64);

/// The call that a worker is about to send, as far as predictions depend on it.
#[derive(Default)]
pub(crate) struct NextCall {
    /// The call as it travels, if read-only calls may follow it; else empty. Used once.
    encoded: Vec<u8>,
    /// Encoding of the call that is being sent; empty as above.
    sent: Vec<u8>,
    /// For an open for reading: the encoded existence check on the same path. Otherwise empty.
    absence: Vec<u8>,
    opens_to_write: bool,
    /// The thread's last call before this one.
    before: Last,
}

impl NextCall {
    /// Forgets the call before: another is about to be marshalled.
    pub(crate) fn clear(&mut self) {
        self.encoded.clear();
        self.absence.clear();
    }

    /// Learns the marshalled `call`, which follows `last`. Returns home's answer if that has come
    /// before the call, for a process that is at `step`.
    pub(crate) fn answer<'a>(
        &mut self,
        row: &Row,
        args: &[u64; 6],
        call: &Marshalled,
        (last, foretold, step): (&mut Last, &'a mut Foretold, Step),
        table: &Mutex<Table>,
    ) -> Option<(i64, &'a [u8])> {
        if !read_only::leads(row.nr, args) || call.input_bytes() > GUESS_BYTES_MAX / 2 {
            return None;
        }
        call.encode(&mut self.encoded);
        let looks = read_only::only_looks(row.nr, args);
        let before = *last;
        self.opens_to_write = read_only::opens_to_write(row.nr, args);
        if read_only::opens_to_read(row.nr, args) {
            self.before = before;
            self.absence.extend_from_slice(&self.encoded);
            read_only::ask_whether_it_exists(&mut self.absence);
            if let Some((ENOENT, _)) = foretold.take(&self.absence, step) {
                *last = before.then_absent(&self.absence);
                let mut table = lock(table);
                table.follows(before, &self.absence);
                table.came_true();
                self.encoded.clear();
                return Some((ENOENT, &[]));
            }
        }
        *last = before.then(row.nr, &self.encoded, looks);
        if !self.absence.is_empty() {
            *last = last.opened(&self.absence);
        }
        if !looks {
            return None;
        }
        let answer = foretold.take(&self.encoded, step);
        let mut table = lock(table);
        table.follows(before, &self.encoded);
        if answer.is_some() {
            table.came_true();
            self.encoded.clear();
        }
        answer
    }

    /// The call is about to be sent. Returns the calls that will probably follow it.
    pub(crate) fn followers(&mut self, last: &mut Last, table: &Mutex<Table>) -> Vec<Arc<Guess>> {
        std::mem::swap(&mut self.encoded, &mut self.sent);
        self.encoded.clear();
        if self.sent.is_empty() {
            *last = last.then_another();
            return Vec::new();
        }
        lock(table).after(*last)
    }

    /// Whether the call that is being sent opens a file for reading.
    pub(crate) fn opens(&self) -> bool {
        !self.sent.is_empty() && !self.absence.is_empty()
    }

    /// Whether it opens a file for writing.
    pub(crate) fn opens_to_write(&self) -> bool {
        !self.sent.is_empty() && self.opens_to_write
    }

    /// Home has answered ENOENT: if the call was to open a file for reading, the existence check on
    /// its path can be predicted.
    pub(crate) fn learn_absence(&self, last: &mut Last, table: &Mutex<Table>) {
        if !self.absence.is_empty() {
            *last = self.before.then_absent(&self.absence);
            lock(table).follows(self.before, &self.absence);
        }
    }
}

/// Answers that home has sent in advance.
#[derive(Default)]
pub(crate) struct Foretold {
    step: Step,
    since: Option<Instant>,
    /// Calls, their results, and where their data are in `data`.
    answers: Vec<(Arc<Guess>, i64, Range<usize>)>,
    data: Vec<u8>,
}

impl Foretold {
    /// Discards all answers.
    pub(crate) fn clear(&mut self) {
        self.answers.clear();
        self.data.clear();
    }

    /// Discards the answers about descriptor `fd`, which the guest has changed without home. It is that of a regular
    /// file, whose `inode` may be known.
    pub(crate) fn forget_descriptor(&mut self, fd: i32, inode: Option<u64>) {
        self.answers.retain(|(guess, result, at)| {
            let answer = (*result, &self.data[at.clone()]);
            !read_only::depends_on_descriptor(&guess.bytes, answer, fd, inode)
        });
    }

    /// Keeps the answers to `guesses`, as many as there are in `bytes`, for a process that was at
    /// `step`.
    ///
    /// # Errors
    /// `bytes` is malformed; all answers are discarded.
    pub(crate) fn keep(
        &mut self,
        guesses: &[Arc<Guess>],
        bytes: &[u8],
        step: Step,
    ) -> Result<(), LaneError> {
        self.clear();
        self.step = step;
        self.since = Some(Instant::now());
        let mut rest = bytes;
        for guess in guesses {
            if rest.is_empty() {
                break;
            }
            let (result, data, after) = prefetch::answer(rest).inspect_err(|_| self.clear())?;
            rest = after;
            if INTERRUPTED.contains(&result) {
                // The call would have waited, on a slow file system: it is repeated when the
                // program makes it.
                continue;
            }
            let start = self.data.len();
            self.data.extend_from_slice(data);
            let at = start..self.data.len();
            self.answers.push((Arc::clone(guess), result, at));
        }
        match rest.is_empty() {
            true => Ok(()),
            false => Err(LaneError::Refused("more answers than predicted calls"))
                .inspect_err(|_| self.clear()),
        }
    }

    /// Returns the answer to this call, if it is known and valid for a process that is at `step`.
    pub(crate) fn take(&mut self, encoded: &[u8], step: Step) -> Option<(i64, &[u8])> {
        if self.answers.is_empty() {
            return None;
        }
        let is_fresh = self.since.is_some_and(|since| since.elapsed() < lifetime());
        if self.step != step || !is_fresh {
            self.clear();
            return None;
        }
        let mut answers = self.answers.iter();
        let at = answers.position(|(guess, ..)| *guess.bytes == *encoded)?;
        let (_, result, data) = self.answers.get(at)?;
        Some((*result, self.data.get(data.clone())?))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

    use super::*;

    fn foretold(step: Step) -> Foretold {
        let guesses = [b"first", b"other"].map(|call| Arc::new(Guess::of(call)));
        let mut bytes = Vec::new();
        prefetch::push_answer(-2, &mut bytes, |_| {});
        prefetch::push_answer(7, &mut bytes, |out| out.extend_from_slice(b"content"));
        let mut foretold = Foretold::default();
        foretold.keep(&guesses, &bytes, step).unwrap();
        foretold
    }

    #[test]
    fn an_answer_is_given_as_long_as_nothing_happens() {
        let mut foretold = foretold((1, 1));
        assert_eq!(foretold.take(b"another", (1, 1)), None);
        for _ in 0..2 {
            assert_eq!(foretold.take(b"other", (1, 1)), Some((7, &b"content"[..])));
        }
        assert_eq!(foretold.take(b"first", (1, 1)), Some((-2, &b""[..])));
    }

    #[test]
    fn answers_are_dropped_after_a_change() {
        let mut foretold = foretold((1, 1));
        assert_eq!(foretold.take(b"other", (1, 2)), None);
        assert_eq!(foretold.take(b"other", (1, 1)), None);
    }

    #[test]
    fn answers_are_dropped_in_time() {
        let mut foretold = foretold((1, 1));
        std::thread::sleep(lifetime());
        assert_eq!(foretold.take(b"other", (1, 1)), None);
    }

    #[test]
    fn more_answers_than_guesses_are_refused() {
        let mut bytes = Vec::new();
        prefetch::push_answer(0, &mut bytes, |_| {});
        let mut foretold = Foretold::default();
        assert!(foretold.keep(&[], &bytes, (0, 0)).is_err());
        assert!(foretold.keep(&[], &bytes[..3], (0, 0)).is_err());
        assert!(foretold.keep(&[], &[], (0, 0)).is_ok());
    }
}
