//! Pipes between guests of this host, whose data need not go home and back.
//!
//! The pipe itself stays at home. While it has a [`shortcut`] it is empty there, and plain reads and writes use a
//! buffer here. Anything else that could show this ends the shortcut first: the content goes back, and home's kernel
//! makes the call. So end of file, SIGPIPE, poll and interrupted calls are never imitated.
//!
//! This module has the state. [`pipe_keeper`](crate::pipe_keeper) begins and ends a shortcut, and
//! [`answers::pipes`](crate::answers::pipes) leads calls through it.

mod reads;
pub(crate) mod shortcut;
pub(crate) mod thread;
pub(crate) mod transfer;

use std::sync::{Arc, Mutex};

use shortcut::Shortcut;
use sys::thread::lock;

/// Most shortcuts of a job on this host: each has a thread and a lane.
const SHORTCUTS_MAX: usize = 64;

/// The shortcuts of a process, or of all guests.
#[derive(Default)]
pub(crate) struct Shortcuts(Mutex<Vec<Arc<Shortcut>>>);

impl Shortcuts {
    /// Adds one, unless its pipe has one already or there are too many. Returns whether it was added.
    pub(crate) fn add(&self, new: &Arc<Shortcut>) -> bool {
        let mut all = lock(&self.0);
        let is_added =
            all.len() < SHORTCUTS_MAX && all.iter().all(|known| known.inode != new.inode);
        all.extend(is_added.then(|| Arc::clone(new)));
        is_added
    }

    pub(crate) fn remove(&self, old: &Arc<Shortcut>) {
        lock(&self.0).retain(|known| !Arc::ptr_eq(known, old));
    }

    pub(crate) fn all(&self) -> Vec<Arc<Shortcut>> {
        lock(&self.0).clone()
    }

    /// Has all of them end, without waiting for anything.
    pub(crate) fn disturb(&self) {
        lock(&self.0).iter().for_each(|shortcut| shortcut.disturb());
    }

    /// Ends all of them, and waits until their content is at home.
    pub(crate) fn end(&self) {
        self.disturb();
        self.all().iter().for_each(|shortcut| shortcut.end());
    }
}
