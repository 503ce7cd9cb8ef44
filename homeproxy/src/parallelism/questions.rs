//! Two named pipes through which Python and Node ask for the number of cores when their program first wants it. So one that never
//! counts neither waits for logins nor causes them.
//!
//! A question is one byte in the first pipe, and its answer eight digits in the second. Any answer will do for any question.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sys::thread::SMALL_STACK_BYTES;
use tempfile::TempPath;

use super::probe;
use crate::inbox::{Inbox, Request};

/// Most questions that are answered at once. So many answers fit into a pipe.
const ANSWERS_MAX: usize = 4096;

pub(super) struct Questions {
    directory: PathBuf,
    inbox: Arc<Inbox>,
    /// Made at their first use.
    pipes: Option<Pipes>,
    open: Arc<AtomicUsize>,
}

struct Pipes {
    paths: [TempPath; 2],
    answers: File,
}

impl Questions {
    pub(super) fn new(directory: PathBuf, inbox: &Arc<Inbox>) -> Questions {
        Questions {
            directory,
            inbox: Arc::clone(inbox),
            pipes: None,
            open: Arc::default(),
        }
    }

    /// Returns the paths for questions and for answers, if process `pid` can open them.
    pub(super) fn paths_for(&mut self, pid: i32) -> Option<[String; 2]> {
        if self.pipes.is_none() {
            self.pipes = self.make_pipes().ok();
        }
        let text = |path: &TempPath| {
            let text = path.to_str().filter(|text| !text.contains('\n'))?;
            probe::can_open(pid, path).then(|| text.to_owned())
        };
        let [questions, answers] = &self.pipes.as_ref()?.paths;
        Some([text(questions)?, text(answers)?])
    }

    fn make_pipes(&self) -> io::Result<Pipes> {
        let (questions, first) = node::token_pipes::make(&self.directory)?;
        let (answers, second) = node::token_pipes::make(&self.directory)?;
        let (open, inbox) = (Arc::clone(&self.open), Arc::clone(&self.inbox));
        sys::thread::spawn("questions", SMALL_STACK_BYTES, move || {
            loop {
                let readable = PollFd::new(questions.as_fd(), PollFlags::POLLIN);
                // EINTR, and EAGAIN after it, only repeat the wait.
                let _ = poll(&mut [readable], PollTimeout::NONE);
                let count = (&questions).read(&mut [0; 256]).unwrap_or(0);
                open.fetch_add(count, Ordering::Relaxed);
                inbox.request(Request::Tokens);
            }
        })?;
        Ok(Pipes {
            paths: [first, second],
            answers,
        })
    }

    /// Whether a program waits for an answer.
    pub(super) fn are_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    /// Answers all open questions.
    pub(super) fn answer(&self, cores: u32) {
        let Some(Pipes { answers, .. }) = &self.pipes else {
            return;
        };
        let mut answers: &File = answers;
        for _ in 0..self.open.swap(0, Ordering::Relaxed).min(ANSWERS_MAX) {
            // EAGAIN: the pipe is full of answers.
            let _ = answers.write(format!("{cores:08}").as_bytes());
        }
    }
}
