//! A job's pseudoterminal. [`crate::shared::console`] says how it mirrors home's terminal.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::poll::PollFlags;
use nix::unistd::{Pid, tcgetpgrp, tcsetpgrp};
use sys::terminal::{self, LOCAL_FLAGS, Modes, Size};

use crate::shared::console::{FromLeader, PIECE_BYTES};
use crate::shared::job::Terminal;
use crate::shared::pty::{self, Output};
use crate::shared::threads;

/// How often waiting input is offered: no event tells that a line has been read.
const FEED_EVERY: Duration = Duration::from_millis(5);
/// Most reads at the command's end. They take more than a pseudoterminal holds, and other processes may write on.
const DRAIN_READS_MAX: usize = 256;

pub(crate) struct Pty {
    master: File,
    slave: File,
    /// As home has them.
    modes: Modes,
    /// Input that the job has no room for yet.
    typed: VecDeque<Vec<u8>>,
}

impl Pty {
    /// Uses the `master` that has the number of home's terminal, if that was free.
    pub(crate) fn open(home: &Terminal, master: Option<File>) -> io::Result<Pty> {
        let master = master.map_or_else(terminal::open_master, Ok)?;
        let slave = pty::open_slave(&master, home.modes, home.size)?;
        if home.is_controlling {
            terminal::control(&slave)?;
        }
        Ok(Pty {
            master,
            slave,
            modes: home.modes,
            typed: VecDeque::new(),
        })
    }

    pub(crate) fn slave(&self) -> &File {
        &self.slave
    }

    /// Makes a group the foreground one, if this is the controlling terminal.
    pub(crate) fn give_to(&self, group: Pid) {
        let _ = tcsetpgrp(&self.slave, group);
    }

    pub(crate) fn foreground(&self) -> Option<i32> {
        tcgetpgrp(&self.master)
            .ok()
            .map(Pid::as_raw)
            .filter(|group| *group > 0)
    }

    pub(crate) fn resize(&self, size: Size) {
        // It fails for no open terminal.
        let _ = terminal::set_size(&self.master, size);
    }

    pub(crate) fn events(&self) -> (BorrowedFd<'_>, PollFlags) {
        (self.master.as_fd(), PollFlags::POLLIN)
    }

    /// Returns the time after which [`feed`](Self::feed) is due.
    pub(crate) fn patience(&self) -> Option<Duration> {
        (!self.typed.is_empty()).then_some(FEED_EVERY)
    }

    pub(crate) fn queue(&mut self, typed: Vec<u8>) {
        self.typed.push_back(typed);
    }

    /// Passes input on. In canonical mode that is a line at a time, since one read would take all.
    pub(crate) fn feed(&mut self) -> Option<FromLeader> {
        let (is_canonical, mut taken) = (self.modes[LOCAL_FLAGS] & libc::ICANON != 0, 0);
        while let Some(typed) = self.typed.front_mut() {
            if is_canonical {
                // A poll waits until earlier input has passed the kernel's buffer.
                threads::poll(
                    [Some((self.slave.as_fd(), PollFlags::POLLIN))],
                    Some(Duration::ZERO),
                );
                if sys::room::unread(&self.slave).is_ok_and(|bytes| bytes > 0) {
                    break;
                }
            }
            if typed.is_empty() {
                // Alone in the buffer, this character is read as the end.
                typed.push(terminal::end_of_file(&self.modes));
            }
            let Ok(bytes) = self.master.write(typed) else {
                break;
            };
            typed.drain(..bytes);
            taken += u32::from(self.typed.pop_front_if(|typed| typed.is_empty()).is_some());
        }
        (taken > 0).then_some(FromLeader::Taken(taken))
    }

    /// Returns what the job has done next.
    pub(crate) fn read(&mut self) -> Option<FromLeader> {
        Some(match pty::read(&self.master, &mut self.modes).ok()? {
            Output::Shown(bytes) => FromLeader::Shown(bytes.into()),
            Output::Modes(modes) => FromLeader::Modes(modes),
        })
    }

    /// Returns all that the job has done so far.
    pub(crate) fn drain(&mut self) -> Vec<FromLeader> {
        std::iter::from_fn(|| self.read())
            .take(DRAIN_READS_MAX)
            .collect()
    }

    /// Discards the output of the processes that the command has left, until none has the terminal open.
    pub(crate) fn outlast_writers(mut self) {
        drop(self.slave);
        while !self
            .master
            .read(&mut [0; PIECE_BYTES])
            .is_err_and(|error| error.kind() != ErrorKind::WouldBlock)
        {
            threads::poll([Some((self.master.as_fd(), PollFlags::POLLIN))], None);
        }
    }
}
