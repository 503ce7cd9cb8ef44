//! System calls in batches, made by a thread that runs the stub and serves a mailbox of a window.

use std::io;
use std::time::{Duration, Instant};

use sys::ptrace::{self, Stop};
use sys::seccomp::Listener;
use sys::window::{BATCH_CALLS_MAX, Call, Mailbox};
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::process_state::resend_signals::resend;

/// After this time without an answer the process counts as lost.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two checks whether the thread has stopped.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Offset in a mailbox's data of the bytes that are [lent](Maker::lend). Results of calls lie before it.
const LENT_AT: usize = 16 * 1024;

/// Collects and makes the calls of one thread that serves a mailbox.
pub(crate) struct Maker<'a> {
    /// Thread on this node, for errors and for writing its memory.
    pub(crate) tid: i32,
    /// Address of the window in the process.
    pub(crate) place: u64,
    pub(crate) mailbox: &'a mut Mailbox,
    calls: Vec<(Call, &'static str)>,
    /// Bytes that are lent to those calls.
    lent_bytes: usize,
    /// Signals that arrived meanwhile, because they cannot be blocked or were not.
    taken: Vec<i32>,
}

impl<'a> Maker<'a> {
    pub(crate) fn new(tid: i32, place: u64, mailbox: &'a mut Mailbox) -> Maker<'a> {
        Maker {
            tid,
            place,
            mailbox,
            calls: Vec::new(),
            lent_bytes: 0,
            taken: Vec::new(),
        }
    }

    /// Adds one call; `doing` names it in an error.
    pub(crate) fn add(&mut self, nr: i64, args: &[u64], doing: &'static str) {
        self.calls.push((Call::new(nr, args), doing));
    }

    /// Makes the collected calls. The error is that of the first failed call. Signals that arrived
    /// meanwhile are sent again.
    pub(crate) fn run(&mut self) -> Result<(), ImageError> {
        self.run_for_result().map(drop)
    }

    /// As [`run`](Self::run). Returns the result of the last call.
    pub(crate) fn run_for_result(&mut self) -> Result<i64, ImageError> {
        let done = self.run_all();
        self.finish();
        done
    }

    fn finish(&mut self) {
        self.lent_bytes = 0;
        // ESRCH: the process has ended, which the next wait reports.
        let _ = resend(self.tid, &std::mem::take(&mut self.taken));
    }

    /// Makes one batch, and returns its results.
    fn make(&mut self, batch: &[(Call, &'static str)]) -> Result<Vec<i64>, ImageError> {
        if let Some((_, doing)) = batch.first() {
            recorder::event!("inject {} to {doing}", self.tid);
            self.mailbox
                .post(&Vec::from_iter(batch.iter().map(|(call, _)| *call)));
            self.await_batch(doing)?;
        }
        Ok((0..batch.len())
            .map(|index| self.mailbox.result(index))
            .collect())
    }

    fn run_all(&mut self) -> Result<i64, ImageError> {
        let mut result = 0;
        for batch in std::mem::take(&mut self.calls).chunks(BATCH_CALLS_MAX) {
            for ((call, doing), made) in batch.iter().zip(self.make(batch)?) {
                result = made;
                if (-4095..0).contains(&result) {
                    return Err(ImageError::step(doing, self.tid)(
                        io::Error::from_raw_os_error(-result as i32),
                    ));
                }
                let wanted = call.args[0];
                if call.nr == libc::SYS_mmap as u64 && wanted != 0 && result as u64 != wanted {
                    return Err(ImageError::step(doing, self.tid)(io::Error::other(
                        "mapped elsewhere",
                    )));
                }
            }
        }
        Ok(result)
    }

    /// Makes one call that notifies `listener`, and lets it pass. Returns its result.
    pub(crate) fn run_notified(
        &mut self,
        call: Call,
        listener: &Listener,
        doing: &'static str,
    ) -> Result<i64, ImageError> {
        recorder::event!("inject {} to {doing}", self.tid);
        self.mailbox.post(&[call]);
        if listener.is_traced {
            let passed = super::await_filter(self.tid).and_then(|taken| {
                self.taken.extend(taken);
                ptrace::resume(self.tid, 0)
            });
            passed.map_err(ImageError::step(doing, self.tid))?;
        }
        self.await_that(doing, |mailbox| {
            if !listener.is_traced && listener.is_notified(LOOK_INTERVAL) {
                // ENOENT: a signal has interrupted the call, which the thread repeats.
                let _ = listener
                    .receive()
                    .and_then(|call| listener.proceed(call.id));
            }
            mailbox.wait(Some(LOOK_INTERVAL))
        })?;
        Ok(self.mailbox.result(0))
    }

    pub(crate) fn await_batch(&mut self, doing: &'static str) -> Result<(), ImageError> {
        self.await_that(doing, |mailbox| mailbox.wait(Some(LOOK_INTERVAL)))
    }

    /// Repeats `is_over`, which waits for a moment. Resumes the thread if it stops meanwhile, because of an
    /// earlier interruption or of a signal.
    fn await_that(
        &mut self,
        doing: &'static str,
        is_over: impl Fn(&Mailbox) -> bool,
    ) -> Result<(), ImageError> {
        let (tid, since) = (self.tid, Instant::now());
        let step = |error: io::Error| ImageError::step(doing, tid)(error);
        while !is_over(self.mailbox) {
            match ptrace::poll_stop(tid).map_err(step)? {
                Some(stop) => {
                    if let Stop::Signal(signal) = stop {
                        self.taken.push(signal);
                    }
                    ptrace::resume(tid, 0).map_err(step)?;
                }
                None if since.elapsed() > BATCH_TIMEOUT => {
                    return Err(step(io::ErrorKind::TimedOut.into()));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Makes the collected calls, at most one batch, and returns their results. Failed calls are no
    /// error.
    pub(crate) fn try_all(&mut self) -> Result<Vec<i64>, ImageError> {
        let batch = std::mem::take(&mut self.calls);
        let made = self.make(&batch[..batch.len().min(BATCH_CALLS_MAX)]);
        self.finish();
        made
    }

    /// Address of the mailbox's data.
    pub(crate) fn data_address(&self) -> u64 {
        self.place + self.mailbox.data_offset()
    }

    /// Copies `bytes` into the mailbox, where they stay until the collected calls are made. Returns their address.
    pub(crate) fn lend(&mut self, bytes: &[u8]) -> u64 {
        let offset = LENT_AT + self.lent_bytes;
        self.mailbox.data()[offset..][..bytes.len()].copy_from_slice(bytes);
        self.lent_bytes += bytes.len().next_multiple_of(8);
        self.data_address() + offset as u64
    }

    /// As [`lend`](Self::lend), for words.
    pub(crate) fn lend_words(&mut self, words: &[u64]) -> u64 {
        self.lend(words.as_bytes())
    }
}
