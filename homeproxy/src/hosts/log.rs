//! The log of a runtime.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use node::supervisor_process::{self, LINE_BYTES_MAX};
use sys::thread::{SMALL_STACK_BYTES, lock};

/// Longest time that its last log lines may take after the end of the job.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Log lines of a supervisor: kept until it is ready, then passed on to our own log.
pub(crate) struct Log {
    lines: Arc<Mutex<Lines>>,
    /// Notified when there are no more.
    ended: mpsc::Receiver<()>,
}

#[derive(Default)]
struct Lines {
    /// Lines until the supervisor is ready, not much longer than [`LINE_BYTES_MAX`].
    kept: Vec<u8>,
    is_passed_on: bool,
    has_ended: bool,
}

impl Lines {
    /// Takes a whole line, so that lines do not mix with ours.
    fn take(&mut self, line: &[u8]) {
        if self.is_passed_on {
            // A failure cannot be reported anywhere.
            let _ = std::io::stderr().write_all(line);
        } else if self.kept.len() < LINE_BYTES_MAX as usize {
            self.kept.extend(line);
        }
    }
}

impl Log {
    pub(crate) fn of(log: Box<dyn Read + Send>) -> anyhow::Result<Log> {
        let (end, ended) = mpsc::channel();
        let lines = Arc::new(Mutex::new(Lines::default()));
        let taking = Arc::clone(&lines);
        sys::thread::spawn("host-log", SMALL_STACK_BYTES, move || {
            supervisor_process::each_line(log, |line| lock(&taking).take(line));
            lock(&taking).has_ended = true;
            // Fails if no thread waits any more.
            let _ = end.send(());
        })?;
        Ok(Log { lines, ended })
    }

    pub(crate) fn has_ended(&self) -> bool {
        lock(&self.lines).has_ended
    }

    /// Returns the lines that have not been passed on. With `is_ending`, waits for the last one.
    pub(crate) fn kept(&self, is_ending: bool) -> String {
        if is_ending {
            let _ = self.ended.recv_timeout(LOG_TIMEOUT);
        }
        String::from_utf8_lossy(&lock(&self.lines).kept).into_owned()
    }

    pub(crate) fn pass_on(&self) {
        let mut lines = lock(&self.lines);
        lines.is_passed_on = true;
        let kept = std::mem::take(&mut lines.kept);
        lines.take(&kept);
    }

    /// Waits until the runtime has ended and its last line is written.
    pub(crate) fn finish(self) {
        // On time-out its last lines are lost.
        let _ = self.ended.recv_timeout(LOG_TIMEOUT);
    }
}
