//! Files of guests on this host: their delegations, and the content of mapped files.

mod cache_writer;
pub(crate) mod contents;
mod download;
mod eviction;

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex};

use image::process_state::mapped_files::{Digests, FileIdentity, LocalFiles};
use node::cache::{self, Store};
use protocol::LaneError;
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::thread::lock;
use vfs::Client;
use vfs::call::{Call, Command};
use vfs::client::{Answer, Backlog, Caller, Isolation, SignalCount, TableId};

use crate::delegations::Delegations;
use crate::guest::Thread;
use crate::lanes::client::CallLane;
use crate::round_trip;
use crate::threads::Threads;
use cache_writer::CacheWriter;
use contents::Contents;
use eviction::Evictor;

/// All that this host has and knows of the job's files.
pub(crate) struct Files {
    /// The files here that stand for mapped files of home.
    pub(crate) local: Arc<LocalFiles>,
    /// Content, by its digest.
    pub(crate) contents: Contents,
    /// Rights over files, by which calls are answered here.
    pub(crate) delegations: Arc<Delegations>,
    threads: Arc<Threads>,
}

impl Files {
    pub(crate) fn new(setup: &RuntimeSetup, threads: &Arc<Threads>) -> Files {
        let storage = &setup.storage;
        let directory = storage.directory.clone().and_then(cache::private_directory);
        let digests = Digests::kept_in(directory.as_deref());
        let local = Arc::new(LocalFiles::new(digests, storage.only_public));
        let store = directory.and_then(|directory| Store::open(directory, storage.bytes_max));
        let cache = store.map(CacheWriter::new);
        let delegations = Arc::new(Delegations::new(vfs::client::Options {
            is_on: setup.read_ahead,
            resolves_paths: setup.resolves_paths,
            writes_back: setup.write_behind,
            may_expose: !setup.survive,
        }));
        let evictor = Evictor {
            files: Arc::clone(&local),
            cache: cache.clone(),
            threads: Arc::clone(threads),
            has_thread: Mutex::default(),
        };
        Files {
            contents: Contents {
                files: Arc::clone(&local),
                cache,
                evictor: Arc::new(evictor),
                locks: Mutex::default(),
            },
            local,
            delegations,
            threads: Arc::clone(threads),
        }
    }

    /// Returns a local file with the content of `wanted`: one that exists on this node, else one that is fetched from home.
    /// If that `is_private`, it stays in memory.
    ///
    /// # Errors
    /// [`LaneError::Io`] where this node cannot have the file; otherwise the lane has failed.
    pub(crate) fn copy_of(
        &self,
        link: &mut CallLane,
        wanted: &FileIdentity,
        is_private: bool,
    ) -> Result<Arc<File>, LaneError> {
        if !wanted.is_large() {
            return self.contents.find_or_fetch(wanted, is_private, link);
        }
        self.contents.find(wanted).ok_or_else(|| LaneError::Io {
            doing: "map a file over 1 GiB",
            source: io::Error::other("a host gets no copy of such a file: use mosexec --whole"),
        })
    }

    /// Describes `thread` to the [`Client`].
    pub(crate) fn caller(&self, thread: &Thread) -> Caller {
        let process = &thread.process;
        let (memory, signals) = (&process.memory, SignalCount(process.signals.arrivals()));
        let isolation = match memory.is_shared(thread.outer, &self.local) {
            true => Isolation::Shared,
            false if !memory.is_own() => Isolation::Vfork,
            false => Isolation::Private(signals),
        };
        Caller {
            table: process.files.table(),
            now: self.delegations.now(),
            rtt: round_trip::time(),
            // Through paged memory the process could tell another host of a write that is still in the log.
            may_write: memory.apart().is_none(),
            isolation,
        }
    }

    /// Whether home may have yet to make a logged write of the process of `thread` to a pipe.
    fn has_unconfirmed(&self, thread: &Thread) -> bool {
        let table = thread.process.files.table();
        self.delegations
            .with(|client| client.has_unconfirmed(table))
    }

    /// Records that the process of `thread` can learn from other guests without home, from now on.
    pub(crate) fn connect_to_guests(&self, thread: &Thread) {
        let table = thread.process.files.table();
        self.delegations
            .with(|client| client.connect_to_guests(table));
    }

    /// Prepares for `thread` to read or write the memory of `other`, as process_vm_readv(2) does. From then on either process can tell
    /// of a write between any two instructions, so its writes to pipes are not deferred.
    pub(crate) fn share_memory(&self, thread: &Thread, other: &Thread) {
        if other.process.pid == thread.process.pid {
            return;
        }
        for process in [&thread.process, &other.process] {
            process.memory.share();
            if process.memory.apart().is_some() {
                // The process can tell another host of writes that are still in the log.
                self.delegations.with(Client::turn_off);
            }
        }
        if self.has_unconfirmed(thread) {
            // The thread's next call reports a lost connection.
            drop(lock(&thread.link).as_mut().map(CallLane::barrier));
        }
        if self.has_unconfirmed(other) {
            self.catch_up_all();
        }
    }

    /// Answers a call about a descriptor that is known not to be open.
    pub(crate) fn answer_closed(&self, thread: &Thread, fd: i32) -> Option<i64> {
        let (caller, call) = (self.caller(thread), Call::Descriptor(fd, Command::GetFlags));
        match self
            .delegations
            .with(|client| client.answer(&caller, &call))
        {
            Ok(Answer::Value(errno @ ..0)) => Some(errno),
            _ => None,
        }
    }

    /// Logs the files that are no longer mapped, before a call of `thread`.
    pub(crate) fn report_unmapped(&self, thread: &Thread) {
        // Another thread may be about to map the file again.
        if !thread.process.is_alone() {
            return;
        }
        let table = thread.process.files.table();
        for file in thread.mapping.take_unmapped(&self.local, thread.outer) {
            self.delegations
                .with(|client| client.unmap(table, file.device, file.inode));
        }
    }

    /// Has the deputies of the tables with such a `backlog` make the calls that were answered here. Does not wait for them.
    pub(crate) fn catch_up(&self, backlog: Backlog) {
        let mut lagging: Vec<TableId> = self.delegations.with(|client| client.lagging(backlog));
        if lagging.is_empty() {
            return;
        }
        lagging.sort_unstable();
        for thread in self.threads.all() {
            if let Ok(at) = lagging.binary_search(&thread.process.files.table())
                && let Some(mut link) = thread.link.try_lock()
                && let Some(link) = link.as_mut()
            {
                link.catch_up();
                lagging.remove(at);
            }
        }
    }

    /// Lets the next request of any guest see the calls of all others.
    pub(crate) fn catch_up_all(&self) {
        // This only spares time: home's barrier has the deputies whose lanes are busy catch up itself.
        if protocol::fault_injection::point("busy-lanes").is_ok() {
            self.catch_up(Backlog::Private);
        }
        self.delegations.with(Client::barrier);
    }
}
