//! Home's terminal, which mirrors the job's. [`crate::shared::console`] says how.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use nix::unistd::{getpgrp, tcgetpgrp};
use sys::terminal::{self, Size};

use crate::shared::console::{FromLeader, ToLeader};
use crate::shared::job;

/// The device of all masters of pseudoterminals.
const MASTERS: u64 = libc::makedev(5, 2);
/// The longest line, termios(3).
const LINE_BYTES: usize = 4096;
/// Most reads that the job has not taken.
const UNTAKEN_MAX: u32 = 64;
/// How often a job in the background looks whether it is in the foreground: `fg` sends no signal to one that runs.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// In a pipeline input is left to the other programs for this long. One of them may be a pager.
const COURTESY: Duration = Duration::from_millis(50);

pub(super) struct Terminal {
    pub(super) file: File,
    is_controlling: bool,
    is_in_pipeline: bool,
    /// When input has been seen that is still left to others.
    seen: Option<Instant>,
    untaken: u32,
    /// What the job has done, and is to be done here in that order.
    queue: VecDeque<FromLeader>,
}

/// Returns the device of a terminal that is no master.
fn device(file: &File) -> Option<u32> {
    terminal::modes(file)
        .and_then(|_| terminal::device(file))
        .ok()
        .filter(|_| file.metadata().is_ok_and(|meta| meta.rdev() != MASTERS))
}

fn open(path: &str) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
        .open(path)
}

/// Returns the numbers of the user's pseudoterminals.
pub(super) fn numbers() -> Vec<u32> {
    let all = std::fs::read_dir("/dev/pts")
        .into_iter()
        .flatten()
        .flatten();
    let own = all.filter(|entry| {
        entry
            .metadata()
            .is_ok_and(|meta| meta.uid() == sys::process::ids().uid)
    });
    own.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

impl Terminal {
    /// Opens the controlling terminal, or else the first one among the `inherited` files.
    pub(super) fn find<'a>(
        mut inherited: impl Iterator<Item = &'a File>,
        is_in_pipeline: bool,
    ) -> Option<Terminal> {
        let controlling = open("/dev/tty").ok();
        let is_controlling = controlling.is_some();
        let file = controlling.or_else(|| {
            let file = inherited.find(|file| device(file).is_some())?;
            open(&format!("/proc/self/fd/{}", file.as_raw_fd()))
                .or_else(|_| file.try_clone())
                .ok()
        })?;
        Some(Terminal {
            file,
            is_controlling,
            is_in_pipeline,

            seen: None,
            untaken: 0,
            queue: VecDeque::new(),
        })
    }

    /// Whether `file` is this terminal.
    pub(super) fn is(&self, file: &File) -> bool {
        device(file).is_some_and(|other| device(&self.file) == Some(other))
    }

    pub(super) fn describe(&self) -> io::Result<job::Terminal> {
        Ok(job::Terminal {
            modes: terminal::modes(&self.file)?,
            size: terminal::size(&self.file)?,
            is_controlling: self.is_controlling,
            number: terminal::number(&self.file),
        })
    }

    pub(super) fn size(&self) -> Option<Size> {
        terminal::size(&self.file).ok()
    }

    fn is_in_foreground(&self) -> bool {
        !self.is_controlling || tcgetpgrp(&self.file) == Ok(getpgrp())
    }

    /// Whether it has not done all that the job has.
    pub(super) fn is_busy(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn events(&self, wants_input: bool) -> (BorrowedFd<'_>, PollFlags) {
        let mut events = PollFlags::empty();
        events.set(PollFlags::POLLOUT, self.is_busy());
        events.set(
            PollFlags::POLLIN,
            wants_input
                && self.untaken < UNTAKEN_MAX
                && self.courtesy_left().is_none()
                && self.is_in_foreground(),
        );
        (self.file.as_fd(), events)
    }

    fn courtesy_left(&self) -> Option<Duration> {
        COURTESY.checked_sub(self.seen?.elapsed())
    }

    /// Returns the time after which its [events](Self::events) may be others.
    pub(super) fn patience(&self) -> Option<Duration> {
        self.seen
            .map(|_| self.courtesy_left().unwrap_or_default())
            .or((!self.is_in_foreground()).then_some(LOOK_EVERY))
    }

    pub(super) fn queue(&mut self, message: FromLeader) {
        match message {
            FromLeader::Taken(reads) => self.untaken = self.untaken.saturating_sub(reads),
            message => self.queue.push_back(message),
        }
    }

    /// Returns the signal that has stopped the job, once its earlier output is shown.
    pub(super) fn take_stop(&mut self) -> Option<i32> {
        let FromLeader::Stopped(signal) = *self.queue.front()? else {
            return None;
        };
        self.queue.pop_front().map(|_| signal)
    }

    /// Shows output, and returns input if these `events` have announced any.
    ///
    /// # Errors
    /// The terminal has hung up.
    pub(super) fn serve(&mut self, events: PollFlags) -> io::Result<Option<ToLeader>> {
        if events.contains(PollFlags::POLLHUP) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        self.show()?;
        let has_waited = self.courtesy_left().is_none() && self.seen.take().is_some();
        if !events.contains(PollFlags::POLLIN) && !has_waited || !self.is_in_foreground() {
            return Ok(None);
        } else if self.is_in_pipeline && !has_waited {
            self.seen = Some(Instant::now());
            return Ok(None);
        }
        let mut line = vec![0; LINE_BYTES];
        let is_canonical = terminal::modes(&self.file)?[terminal::LOCAL_FLAGS] & libc::ICANON != 0;
        // Another reader may have been faster.
        let Some(bytes) = self
            .file
            .read(&mut line)
            .ok()
            .filter(|bytes| *bytes > 0 || is_canonical)
        else {
            return Ok(None);
        };
        line.truncate(bytes);
        self.untaken += 1;
        Ok(Some(ToLeader::Typed(line.into())))
    }

    fn show(&mut self) -> io::Result<()> {
        loop {
            match self.queue.front_mut() {
                Some(FromLeader::Shown(bytes)) if !bytes.is_empty() => match self.file.write(bytes)
                {
                    Ok(count) => drop(bytes.drain(..count)),
                    Err(error)
                        if matches!(
                            error.kind(),
                            ErrorKind::WouldBlock | ErrorKind::Interrupted
                        ) =>
                    {
                        return Ok(());
                    }
                    Err(error) => return Err(error),
                },
                Some(FromLeader::Modes(modes)) => {
                    // EIO: the group is in the background for good.
                    let _ = terminal::set_modes(&self.file, *modes);
                    self.queue.pop_front();
                }
                Some(FromLeader::Stopped(_)) | None => return Ok(()),
                Some(_) => drop(self.queue.pop_front()),
            }
        }
    }
}
