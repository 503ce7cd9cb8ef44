//! Pre-copy to home: memory of a process is sent while its body still runs on the host
//! ([`image::precopy`]).
//!
//! 1. A process that is to migrate home is recalled. When it is stopped its host starts to watch
//!    which pages it writes, and opens a lane.
//! 2. A thread of the deputy maps room for the pages. The process resumes on its host, and the
//!    lane's thread writes the pages into the deputy.
//! 3. The host reports that all pages are sent, and the process is recalled again: those pages do
//!    not travel with its image.
//!
//! Children of the deputy do not inherit that memory. If the migration is cancelled it is unmapped
//! ([`DeputyMemory`]).

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use image::precopy::{Areas, Came};
use paging::Halves;
use paging::precopy::{Incoming, take_before};
use reasons::Reason;
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::hosts::host::Host;
use crate::migration::deputy_memory::DeputyMemory;
use crate::process::deputy::Deputy;

/// The pre-copy of one process.
pub(crate) struct Approach {
    /// Number of the transfer, which opens its lane.
    pub(crate) number: u64,
    /// Reason why the process migrates home.
    pub(crate) reason: Reason,
    /// The host to which it migrates from home.
    pub(crate) to: Option<Arc<Host>>,
    deputy: Arc<Deputy>,
    state: Mutex<State>,
}

#[derive(Default)]
enum State {
    /// The host has not opened the lane.
    #[default]
    Awaited,
    /// Room for pages is being mapped.
    Opened,
    /// Pages are arriving, or have arrived.
    Coming {
        areas: Areas,
        received: Arc<Incoming>,
    },
    /// No more pages arrive; those that have are there.
    Closed,
    /// Cancelled before any page had arrived.
    Over,
}

impl Approach {
    /// Creates the pre-copy of the process of `deputy`.
    pub(crate) fn new(
        number: u64,
        reason: Reason,
        to: Option<Arc<Host>>,
        deputy: &Arc<Deputy>,
    ) -> Approach {
        Approach {
            number,
            reason,
            to,
            deputy: Arc::clone(deputy),
            state: Mutex::default(),
        }
    }

    /// Whether the process migrates to `to`; `None`: home.
    pub(crate) fn goes_to(&self, to: Option<&Arc<Host>>) -> bool {
        self.to.as_ref().map(Arc::as_ptr) == to.map(Arc::as_ptr)
    }

    /// Serves the lane that `host` has opened for the pages, if that is the right host, and the
    /// first lane.
    pub(crate) fn serve(
        &self,
        memory: &DeputyMemory,
        host: &Arc<Host>,
        (mut sender, mut receiver): Halves,
    ) {
        let pid = self.deputy.pid;
        {
            let mut state = lock(&self.state);
            if !self.deputy.is_at(host) || !matches!(*state, State::Awaited) {
                return tracing::debug!("memory of process {pid} that nobody waits for");
            }
            *state = State::Opened;
        }
        let make_room = |areas| self.make_room(memory, areas);
        if let Err(error) = take_before(&mut sender, &mut receiver, make_room) {
            // Mostly the end of the process.
            tracing::debug!("memory that comes ahead of process {pid}: {error}");
        }
    }

    fn make_room(&self, memory: &DeputyMemory, areas: Areas) -> Result<Arc<Incoming>, String> {
        let (pid, kept) = (self.deputy.pid, self.deputy.kept());
        let received = Incoming::by(pid).map_err(|error| format!("open its memory: {error}"))?;
        let received = Arc::new(received);
        protocol::fault_injection::point("room").map_err(|error| error.to_string())?;
        memory.make_room(&self.deputy, &areas)?;
        let mut state = lock(&self.state);
        if matches!(*state, State::Over) {
            drop(state);
            kept.make_due();
            memory.drop_due(&self.deputy);
            return Err("its migration was cancelled".to_owned());
        }
        *state = State::Coming {
            areas,
            received: Arc::clone(&received),
        };
        Ok(received)
    }

    /// Ends the pre-copy. Returns what has arrived.
    pub(crate) fn close(&self) -> Came {
        let mut state = lock(&self.state);
        match std::mem::replace(&mut *state, State::Over) {
            State::Coming { areas, received } => {
                *state = State::Closed;
                let pages = received.close();
                Came { areas, pages }
            }
            State::Closed => {
                *state = State::Closed;
                Came::default()
            }
            _ => Came::default(),
        }
    }

    /// Ends the pre-copy, and unmaps what has arrived.
    pub(crate) fn give_up(self: Arc<Approach>, memory: &Arc<DeputyMemory>) {
        self.close();
        if matches!(*lock(&self.state), State::Over) {
            return;
        }
        self.deputy.kept().make_due();
        let memory = Arc::clone(memory);
        // Not on the tracer's thread, for which the deputy may wait.
        let dropping = sys::thread::spawn("drop-memory", SMALL_STACK_BYTES, move || {
            memory.drop_due(&self.deputy)
        });
        if let Err(error) = dropping {
            tracing::warn!("no thread to drop the memory of a cancelled pre-copy: {error}");
        }
    }
}

/// All pre-copies of a job to home.
#[derive(Default)]
pub(crate) struct Approaches {
    of: Mutex<HashMap<i32, Arc<Approach>>>,
}

impl Approaches {
    /// Adds one.
    pub(crate) fn begin(&self, pid: i32, approach: &Arc<Approach>) {
        lock(&self.of).insert(pid, Arc::clone(approach));
    }

    /// Returns that of process `pid`.
    pub(crate) fn of(&self, pid: i32) -> Option<Arc<Approach>> {
        lock(&self.of).get(&pid).cloned()
    }

    /// Removes that of process `pid`: its host may not open a lane for it any more.
    pub(crate) fn end(&self, pid: i32) {
        lock(&self.of).remove(&pid);
    }
}
