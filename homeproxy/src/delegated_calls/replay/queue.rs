//! The calls that wait for one deputy.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use sys::thread::lock;
use vfs::messages::{DeputyCall, PIPE_BUF};

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Most calls that wait for one deputy.
const CALLS_MAX: usize = 16 << 10;

/// The queue of one process: each call, with the file that it opens.
#[derive(Default)]
pub(crate) struct Replay {
    pub(super) queue: Mutex<VecDeque<(DeputyCall, Option<Arc<File>>)>>,
    /// Locked by the lane that has the deputy make them. A call leaves the queue when it is made.
    pub(super) making: Mutex<()>,
}

impl Replay {
    pub(crate) fn push(
        &self,
        call: DeputyCall,
        file: Option<Arc<File>>,
    ) -> Result<(), &'static str> {
        let mut queue = lock(&self.queue);
        if queue.len() >= CALLS_MAX
            || matches!(&call, DeputyCall::Write { data, .. } if data.len() > PIPE_BUF)
        {
            return Err("more deferred calls than allowed");
        }
        queue.push_back((call, file));
        Ok(())
    }

    /// Takes the writes that a killed `deputy` has not made, each with its file. So many bytes of the first are `written`.
    pub(crate) fn take_writes(
        &self,
        deputy: &Deputy,
        mut written: usize,
    ) -> Vec<(Arc<File>, Vec<u8>)> {
        let (_making, mut files) = (lock(&self.making), HashMap::new());
        let open = |fd| {
            sys::pidfd::getfd(deputy.pidfd.as_fd(), fd)
                .ok()
                .map(|own| Arc::new(File::from(own)))
        };
        let write = |(call, _)| {
            let skipped = std::mem::take(&mut written);
            let DeputyCall::Write { fd, data } = call else {
                return None;
            };
            Some((
                files.entry(fd).or_insert_with(|| open(fd)).clone()?,
                data.get(skipped..)?.to_vec(),
            ))
        };
        lock(&self.queue).drain(..).filter_map(write).collect()
    }

    /// Whether a lane has the deputy make calls.
    pub(crate) fn is_under_way(&self) -> bool {
        self.making.try_lock().is_err()
    }

    /// Whether a call waits that cannot block, as a write to a pipe can.
    pub(crate) fn has_quick_call(&self) -> bool {
        let queue = lock(&self.queue);
        queue
            .front()
            .is_some_and(|(call, _)| !matches!(call, DeputyCall::Write { .. }))
    }
}

/// The queue is empty at each handover: the deputy catches up before any request of its body.
impl Part for Replay {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    /// Calls that its host has answered, and that it has yet to make.
    pub(crate) fn replay(&self) -> &Replay {
        self.parts.get()
    }
}
