//! Leases of hosts on the content of files that are read ahead.
//!
//! A lease begins when nobody has the file open for writing. Home recalls it when inotify reports a writer, and answers
//! no call until the host has discarded its copy. The kernel's own leases, fcntl(2), would make the writer wait
//! instead, and fail with EAGAIN if it has `O_NONBLOCK`, as truncate(1) does.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::inotify::{AddWatchFlags as Events, InitFlags, Inotify, WatchDescriptor};
use protocol::messages::control::ToHost;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::inotify_seats::{self, Seat};
use super::writers;
use crate::deputy::Deputy;
use crate::hosts::host::{Host, StreamId};

/// Most leases of one job.
const LEASES_MAX: usize = 64;
/// Most jobs of one user that read ahead at a time.
const JOBS_MAX: usize = 48;
/// Longest wait for a host to confirm a recall. It uses no content that is older.
const RECALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without an event after which a job without leases gives up its inotify instance, in milliseconds.
const IDLE_MS: u16 = 1000;

struct Lease {
    host: Arc<Host>,
    pid: i32,
    /// A descriptor of our own, so that the guest's is not touched.
    file: Arc<File>,
    watch: WatchDescriptor,
    /// The thread that hears of broken kernel leases.
    watcher: i32,
    is_recalled: bool,
}

/// All read-ahead leases of a job.
#[derive(Default)]
pub(crate) struct Leases {
    state: Mutex<State>,
    /// Whether there are any: spares other calls the lock.
    has_any: AtomicBool,
    released: Condvar,
}

#[derive(Default)]
struct State {
    held: HashMap<StreamId, Lease>,
    /// Streams that ended before they had a lease.
    early: BTreeSet<StreamId>,
    inotify: Option<(Arc<Inotify>, Seat)>,
}

impl State {
    /// Asks hosts to discard what they have under the matching leases. The lock is held meanwhile: whoever finds a
    /// lease recalled must send after the recall.
    fn recall_where(&mut self, is_meant: impl Fn(&Lease) -> bool) {
        for (StreamId { host, stream }, lease) in &mut self.held {
            if !lease.is_recalled && is_meant(lease) {
                tracing::debug!("stream {stream} of host {host} is recalled");
                lease.is_recalled = true;
                lease.host.tell(&ToHost::Recall { stream: *stream });
            }
        }
    }
}

impl Leases {
    /// Grants a lease on `file` for `stream` of the host of `deputy`. Returns whether there is one to have.
    pub(crate) fn take(
        self: &Arc<Self>,
        watcher: i32,
        deputy: &Deputy,
        stream: StreamId,
        file: File,
    ) -> bool {
        let (mut state, file) = (lock(&self.state), Arc::new(file));
        let is_over = state.early.remove(&stream);
        if is_over || state.held.len() >= LEASES_MAX || state.held.contains_key(&stream) {
            return false;
        }
        let watched = self.watch(&mut state, &file);
        let Ok(watch) = watched.inspect_err(|error| tracing::debug!("watch a file: {error}"))
        else {
            return false;
        };
        let lease = Lease {
            host: Arc::clone(&deputy.host),
            pid: deputy.pid,
            file: Arc::clone(&file),
            watch,
            watcher,
            is_recalled: false,
        };
        state.held.insert(stream, lease);
        self.has_any.store(true, SeqCst);
        drop(state);
        // After the watch has begun, which reports later writers.
        let is_written = writers::is_open_for_writing(&file, watcher).unwrap_or(true)
            || writers::has_hidden_writer(&file);
        if is_written {
            self.release(stream);
        }
        !is_written
    }

    fn watch(self: &Arc<Self>, state: &mut State, file: &File) -> io::Result<WatchDescriptor> {
        let (inotify, _) = match &mut state.inotify {
            Some(known) => known,
            none => {
                let seat = inotify_seats::take("read-ahead", JOBS_MAX)?;
                let flags = InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK;
                let inotify = Arc::new(Inotify::init(flags)?);
                let (own, polled) = (Arc::clone(self), Arc::clone(&inotify));
                sys::thread::spawn("file-watch", SMALL_STACK_BYTES, move || {
                    own.keep_watching(&polled)
                })?;
                none.insert((inotify, seat))
            }
        };
        let link = format!("/proc/self/fd/{}", file.as_raw_fd());
        let events = Events::IN_OPEN | Events::IN_MODIFY | Events::IN_CLOSE_WRITE;
        Ok(inotify.add_watch(link.as_str(), events)?)
    }

    /// Recalls leases for guests that make no call at home.
    fn keep_watching(&self, inotify: &Inotify) {
        loop {
            let is_idle = poll(
                &mut [PollFd::new(inotify.as_fd(), PollFlags::POLLIN)],
                IDLE_MS,
            ) == Ok(0);
            let mut state = lock(&self.state);
            if is_idle && state.held.is_empty() {
                state.inotify = None;
                return;
            }
            read_events(&mut state);
        }
    }

    /// Reads at `offset` for `stream`. `None`: its lease has ended, or is about to.
    pub(crate) fn read_at(
        &self,
        stream: StreamId,
        into: &mut [u8],
        offset: u64,
    ) -> Option<io::Result<usize>> {
        let file = || {
            let state = lock(&self.state);
            let lease = state.held.get(&stream).filter(|lease| !lease.is_recalled)?;
            Some(Arc::clone(&lease.file))
        };
        let read = file()?.read_at(into, offset);
        // New content would tell the guest of a change without invalidating anything else.
        self.recall_changed();
        file().map(|_| read)
    }

    /// Releases the lease of `stream`, if there is one.
    pub(crate) fn release(&self, stream: StreamId) {
        self.release_where(|id, _| id == stream);
    }

    /// Releases the lease of a stream that may end before it has begun: the two messages travel on
    /// different connections.
    pub(crate) fn release_early(&self, stream: StreamId) {
        let mut state = lock(&self.state);
        if !state.held.contains_key(&stream) {
            state.early.insert(stream);
            let [first, last] = [0, u64::MAX].map(|number| StreamId {
                stream: number,
                ..stream
            });
            let mut of_host = state.early.range(first..=last).copied();
            if let Some(oldest) = of_host.next()
                && of_host.count() >= LEASES_MAX
            {
                state.early.remove(&oldest);
            }
        }
        drop(state);
        self.release(stream);
    }

    /// Releases the leases of a process that has ended, or is about to.
    pub(crate) fn release_of(&self, pid: i32) {
        self.release_where(|_, lease| lease.pid == pid);
    }

    /// Releases the leases of a lost host.
    pub(crate) fn release_of_host(&self, host: &Host) {
        self.release_where(|id, _| id.host == host.number);
    }

    fn release_where(&self, is_meant: impl Fn(StreamId, &Lease) -> bool) {
        let mut state = lock(&self.state);
        let released: Vec<_> = state
            .held
            .extract_if(|id, lease| is_meant(*id, lease))
            .collect();
        for (_, lease) in &released {
            if let Some((inotify, _)) = &state.inotify
                && state.held.values().all(|other| other.watch != lease.watch)
            {
                // EINVAL: two of them were on one file.
                let _ = inotify.rm_watch(lease.watch);
            }
        }
        self.has_any.store(!state.held.is_empty(), SeqCst);
        drop((state, released));
        self.released.notify_all();
    }

    /// Recalls the leases on files that have a writer, or have had one.
    pub(crate) fn recall_changed(&self) {
        if self.has_any.load(SeqCst) {
            read_events(&mut lock(&self.state));
        }
    }

    /// Recalls the leases of `deputy`, and waits until the positions of its descriptors are right.
    pub(crate) fn settle(&self, deputy: &Deputy) {
        lock(&self.state).recall_where(|lease| lease.pid == deputy.pid);
        self.await_recalled();
        deputy.file_messages.await_expected();
    }

    /// Returns the process for which `stream` has a lease.
    pub(crate) fn holder(&self, stream: StreamId) -> Option<i32> {
        lock(&self.state).held.get(&stream).map(|lease| lease.pid)
    }

    /// Recalls all leases.
    pub(crate) fn recall_all(&self) {
        lock(&self.state).recall_where(|_| true);
    }

    /// Waits until hosts have confirmed all recalls.
    pub(crate) fn await_recalled(&self) {
        if !self.has_any.load(SeqCst) {
            return;
        }
        let is_awaited = |state: &mut State| state.held.values().any(|lease| lease.is_recalled);
        let waited =
            self.released
                .wait_timeout_while(lock(&self.state), RECALL_TIMEOUT, is_awaited);
        let is_late = waited.unwrap_or_else(PoisonError::into_inner).1.timed_out();
        if is_late {
            self.release_where(|_, lease| lease.is_recalled);
        }
    }
}

/// Recalls the leases that the queued events end.
fn read_events(state: &mut State) {
    let Some((inotify, _)) = &state.inotify else {
        return;
    };
    let events: Vec<_> = std::iter::from_fn(|| inotify.read_events().ok())
        .flatten()
        .collect();
    state.recall_where(|lease| {
        let own = events
            .iter()
            .filter(|event| event.wd == lease.watch || event.mask.contains(Events::IN_Q_OVERFLOW));
        match own.fold(Events::empty(), |all, event| all | event.mask) {
            none if none.is_empty() => false,
            // The kernel does not report what is written through a mapping.
            Events::IN_OPEN => {
                writers::is_open_for_writing(&lease.file, lease.watcher).unwrap_or(true)
            }
            _ => true,
        }
    });
}
