//! The two kinds of memory that guests share, behind one face: [objects](SharedObjects) of this host, and
//! [paged objects](Coherence), which other hosts have too.

use std::fs::File;
use std::sync::{Arc, OnceLock};

use image::process_state::mapped_files::LocalFiles;
use protocol::LaneError;

use crate::coherence::Coherence;
use crate::delegations::Delegations;
use crate::files::Files;
use crate::home::Home;
use crate::shared_objects::SharedObjects;
use crate::threads::Threads;

pub(crate) struct SharedMemory {
    pub(crate) objects: Arc<SharedObjects>,
    /// The paged objects, once there are some; or why there can be none.
    coherence: OnceLock<Result<Arc<Coherence>, String>>,
    home: Arc<Home>,
    threads: Arc<Threads>,
    files: Arc<LocalFiles>,
    delegations: Arc<Delegations>,
    survive: bool,
}

impl SharedMemory {
    pub(crate) fn new(
        home: &Arc<Home>,
        threads: &Arc<Threads>,
        files: &Files,
        survive: bool,
    ) -> Self {
        let guests = Arc::clone(threads);
        SharedMemory {
            objects: Arc::new(SharedObjects::new(move || guests.leaders())),
            coherence: OnceLock::new(),
            home: Arc::clone(home),
            threads: Arc::clone(threads),
            files: Arc::clone(&files.local),
            delegations: Arc::clone(&files.delegations),
            survive,
        }
    }

    /// Returns the paged objects, and connects to home for them if these are the first.
    pub(crate) fn start_coherence(&self) -> Result<&Arc<Coherence>, LaneError> {
        let started = self.coherence.get_or_init(|| {
            let lane = self.home.lane().map_err(|error| error.to_string())?;
            Coherence::start(lane, &self.files, &self.delegations, self.survive)
                .map_err(|error| error.to_string())
        });
        started.as_ref().map_err(|why| LaneError::Io {
            doing: "share memory with other nodes",
            source: std::io::Error::other(why.clone()),
        })
    }

    /// The paged objects, if there have been any.
    pub(crate) fn coherence(&self) -> Option<&Arc<Coherence>> {
        self.coherence.get()?.as_ref().ok()
    }

    /// Returns the file here of the object with this `number` in an image.
    pub(crate) fn file(&self, number: u64) -> Option<Arc<File>> {
        let paged = || self.coherence()?.file(number);
        self.objects.file(number).or_else(paged)
    }

    /// Returns the number of the object whose file here has this inode.
    pub(crate) fn number_of(&self, inode: u64) -> Option<u64> {
        let paged = || self.coherence()?.number_of(inode);
        self.objects.number_of(inode).or_else(paged)
    }

    /// Sends home what guests have written into files, before a call that could tell of it. Returns what
    /// [`SharedObjects::tell_changes`] does.
    pub(crate) fn tell_changes(&self) -> u64 {
        if let Some(coherence) = self.coherence() {
            coherence.write_back();
        }
        self.objects.tell_changes(&self.home)
    }

    /// Tells home which shared files no guest here has mapped any more. Returns whether there are any.
    pub(crate) fn tell_unused(&self) -> bool {
        // List the bodies as late as possible: one may arrive meanwhile.
        let bodies = std::iter::once_with(|| self.threads.leaders()).flatten();
        self.objects.tell_unused(&self.home, bodies)
    }
}
