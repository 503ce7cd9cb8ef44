//! The calls that wait for one deputy.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::{Arc, Mutex};

use sys::thread::lock;
use vfs::messages::DeputyCall;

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
        if queue.len() >= CALLS_MAX {
            return Err("more deferred calls than allowed");
        }
        queue.push_back((call, file));
        Ok(())
    }

    /// Whether a lane has the deputy make calls.
    pub(crate) fn is_under_way(&self) -> bool {
        self.making.try_lock().is_err()
    }

    pub(crate) fn has_call(&self) -> bool {
        !lock(&self.queue).is_empty()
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
