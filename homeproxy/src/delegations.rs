//! Home's end of the delegations of files: the [`vfs::Server`] of a job behind its lock.
//!
//! The kernel queues its report of a change before the changing call returns. So a look at that queue before each message
//! that a guest can see finds every change of which that message could tell: [`Delegations::recall_changed`].

pub(crate) mod delegable;
pub(crate) mod files;
pub(crate) mod history;
mod mounts;
mod notifier;
mod private_descriptors;
pub(crate) mod reservations;

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use image::process_state::mapped_files::Digests;
use node::privacy::Privacy;
use sys::thread::{SMALL_STACK_BYTES, lock};
use vfs::Server;
use vfs::messages::Update;

use crate::files::lease_breaks::LeaseBreaks;
use crate::hosts::Host;
use crate::hosts::outbox::Outbox;
use crate::shared_files::SharedFiles;
use files::Files;
use notifier::{Alarm, Notifier};
pub(crate) use private_descriptors::Inherited;
use reservations::Reservations;

/// Time without a grant or a read after which all is recalled: watches are scarce, and open files keep mounts busy.
const TERM: Duration = Duration::from_secs(60);
/// Interval at which the free space is checked where room is reserved.
const ROOM_LOOK: Duration = Duration::from_millis(100);
/// Least time between two looks of the thread that recalls for guests that make no call at home. It doubles up to the second
/// one while the looks recall nothing, as when programs at home read delegated files.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
const LOOK_INTERVAL_MAX: Duration = Duration::from_millis(40);
/// Time after which a job tries again to get an inotify instance.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Longest wait for hosts to release recalled files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delegations of a job.
pub(crate) struct Delegations {
    /// Locked while one file is examined, never while a host or a deputy is waited for.
    pub(crate) state: Mutex<State>,
    released: Condvar,
    notifier: Arc<Notifier>,
    neighbours: Arc<OnceLock<Neighbours>>,
    pub(crate) reservations: Reservations,
    /// Files that the command had open from its start.
    pub(crate) inherited: Inherited,
}

pub(crate) struct State {
    pub(crate) server: Server<Files>,
    hosts: HashMap<u64, Arc<Outbox>>,
    last_use: Instant,
    last_attempt: Option<Instant>,
}

impl State {
    /// Recalls what has changed, and sends all updates. Returns whether there were any.
    fn send_batches(&mut self) -> bool {
        let batches = self.server.take_batches();
        let has_any = !batches.is_empty();
        for (host, batch) in batches {
            self.hosts.get(&host).inspect(|outbox| outbox.send(batch));
        }
        has_any
    }
}

/// The other features that hold leases on files.
struct Neighbours {
    shared: Weak<SharedFiles>,
    breaks: Weak<LeaseBreaks>,
}

impl Delegations {
    pub(crate) fn new(
        digests: &Arc<Digests>,
        privacy: &Arc<Privacy>,
        reservations: Option<&std::path::Path>,
        inherited: Inherited,
    ) -> Delegations {
        let (notifier, neighbours) = (Arc::new(Notifier::default()), Arc::default());
        let files = Files::new(&notifier, digests, &neighbours, privacy);
        let state = State {
            server: Server::new(files),
            hosts: HashMap::new(),
            last_use: Instant::now(),
            last_attempt: None,
        };
        Delegations {
            state: state.into(),
            released: Condvar::new(),
            notifier,
            neighbours,
            reservations: Reservations::new(reservations),
            inherited,
        }
    }

    /// Has nothing below these directories delegated by its path.
    pub(crate) fn exclude(&self, directories: Vec<std::path::PathBuf>) {
        lock(&self.state).server.files.excluded = directories;
    }

    /// Introduces the features that are made after this one.
    pub(crate) fn meet(&self, shared: &Arc<SharedFiles>, breaks: &Arc<LeaseBreaks>) {
        self.neighbours.get_or_init(|| Neighbours {
            shared: Arc::downgrade(shared),
            breaks: Arc::downgrade(breaks),
        });
    }

    /// Uses the server, and sends the updates that follow from that and from changes of files.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = work(&mut state);
        state.send_batches();
        self.notifier.mark_handled();
        self.released.notify_all();
        result
    }

    /// The same for grants to `host`.
    pub(crate) fn grant<T>(
        self: &Arc<Self>,
        host: &Host,
        work: impl FnOnce(&mut Server<Files>) -> T,
    ) -> T {
        self.with(|state| {
            state
                .hosts
                .entry(host.number)
                .or_insert_with(|| Arc::clone(&host.outbox));
            state.last_use = Instant::now();
            let is_due = |last: Instant| last.elapsed() > RETRY_AFTER;
            if !self.notifier.is_on() && state.last_attempt.is_none_or(is_due) {
                state.last_attempt = Some(state.last_use);
                self.begin_watching(&mut state.server.files);
            }
            work(&mut state.server)
        })
    }

    fn begin_watching(self: &Arc<Self>, files: &mut Files) {
        let own = Arc::clone(self);
        let begun = self.notifier.begin().and_then(|(alarm, watches_max)| {
            sys::thread::spawn("file-watch", SMALL_STACK_BYTES, move || {
                own.keep_recalling(&alarm)
            })?;
            files.begin(watches_max);
            Ok(())
        });
        if let Err(error) = begun {
            self.notifier.end();
            tracing::debug!("no file is delegated: {error}");
        }
    }

    /// Recalls for guests that make no call at home, and ends the term.
    fn keep_recalling(&self, alarm: &Alarm) {
        let (mut left, mut interval) = (TERM, LOOK_INTERVAL);
        while !left.is_zero() {
            let has_events = alarm.wait(left.min(ROOM_LOOK));
            if self.reservations.is_room_short() {
                self.make_room();
            }
            left = self.with(|state| {
                let is_harmless = has_events && !state.send_batches();
                interval = if is_harmless {
                    LOOK_INTERVAL_MAX.min(2 * interval)
                } else {
                    LOOK_INTERVAL
                };
                let left = TERM.saturating_sub(state.last_use.elapsed());
                if left.is_zero() {
                    state.server.recall_all();
                    self.notifier.end();
                }
                left
            });
            std::thread::sleep(interval);
        }
        self.make_room();
    }

    /// Recalls what has changed. Afterwards [`Outbox::recalled`] says what a reply or a signal has to follow.
    pub(crate) fn recall_changed(&self) {
        if self.notifier.poll() {
            self.with(|_| {});
        }
    }

    /// Recalls everything, and waits until all files are closed.
    pub(crate) fn close_all(&self) {
        self.with(|state| state.server.recall_all());
        self.reservations.release_unused();
        let is_awaited = |state: &mut State| state.server.awaits_hosts();
        drop(
            self.released
                .wait_timeout_while(lock(&self.state), RELEASE_TIMEOUT, is_awaited),
        );
    }

    /// Keeps the inotify instance open beyond an execve. It makes no mount busy, and the kernel takes some ticks to close it.
    pub(crate) fn keep_watches_across_exec(&self) {
        self.notifier.keep_across_exec();
    }

    /// Ends the write credit of a process that has left its host, or has ended.
    pub(crate) fn end_credit(&self, pid: i32) {
        self.reservations.end(|(of, _)| *of == pid);
    }

    /// Takes all write credit back.
    pub(crate) fn revoke_credit(&self) {
        self.with(|State { server, hosts, .. }| {
            hosts
                .keys()
                .for_each(|host| server.push(*host, Update::RevokeCredit))
        });
    }

    /// Does so if a file with credit has come to be shared: a write in a log would not show in a mapping.
    pub(crate) fn mind_shared(&self, shared: &SharedFiles) {
        let is_shared = |file: &_| shared.has(file);
        if shared.is_used() && self.reservations.files().iter().any(is_shared) {
            self.revoke_credit();
        }
    }

    /// Gives up the room that is reserved for writes, which a call has lacked or may lack. Returns whether there was any.
    pub(crate) fn make_room(&self) -> bool {
        let had_any = self.reservations.release_all();
        if had_any {
            self.revoke_credit();
        }
        had_any
    }

    /// Takes all from a host that is lost. Returns the files that its guests may have written last.
    pub(crate) fn lose(&self, host: &Host) -> Vec<String> {
        self.with(|state| {
            state.hosts.remove(&host.number);
            state.server.lose(host.number);
        });
        self.reservations.names_of(host.number)
    }
}
