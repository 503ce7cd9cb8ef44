//! Home's end of paged objects (`protocol::messages::coherence`): pages pass from host to host through
//! the object's own file or segment here.
//!
//! No process at home may have an object mapped while hosts have pages of it. Before one does, the
//! object is *closed*: its pages come home for good, and its users follow.
//!
//! [`lane`] hears a host, [`outbox`] sends to it, [`original`] reads and writes an object at home.
//! [`staging`] holds pages back for snapshots. Who uses an object is the business of [`shared_files`](crate::shared_files).

pub(crate) mod lane;
mod original;
mod outbox;
mod staging;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use image::process_state::robust_futexes::{self, SharedFutex};
use image::schema::PAGE_BYTES;
use paging::coherence::ALL_PAGES;
use paging::coherence::directory::{Claimant, Directory, Step};
use paging::coherence::futex_queues::FutexQueues;
use paging::shared_objects::Contents;
use protocol::messages::coherence::{Access, Description, FromHome, Spot};
use sys::thread::lock;

use original::Original;
use outbox::Outbox;

/// Ticket of the claim that closes an object. It is never finished.
const CLOSING: u64 = 0;

/// All paged objects of a job.
#[derive(Default)]
pub(crate) struct Coherence {
    /// Never locked while a thread waits for a host.
    state: Mutex<State>,
    /// Notified when a host has given pages back, has applied a description, or is lost.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<u64, Object>,
    peers: Peers,
    futexes: FutexQueues,
    /// By host.
    stages: BTreeMap<u64, staging::Stage>,
    /// Threads that wait for pages. One may serve a call that keeps its guest from a snapshot.
    waiters: usize,
    /// The last ticket of home.
    ticket: u64,
}

struct Object {
    original: Original,
    description: Description,
    directory: Directory,
    /// Hosts whose guests may use it.
    admitted: BTreeSet<u64>,
    /// Hosts that have its description.
    informed: BTreeSet<u64>,
    /// Its pages are coming home for good, or have come.
    is_closing: bool,
    /// It has no user, and ends when it is closed.
    is_unused: bool,
    /// Why some of its contents are lost.
    loss: Option<String>,
}

/// Hosts that have a lane for paged objects, by their number.
#[derive(Default)]
struct Peers(BTreeMap<u64, Peer>);

struct Peer {
    outbox: Outbox,
    /// Descriptions that the host has not applied yet.
    unapplied: u64,
}

impl Peers {
    fn send(&mut self, host: u64, message: &FromHome, data: &[u8]) {
        if let Some(peer) = self.0.get_mut(&host) {
            peer.unapplied += u64::from(matches!(message, FromHome::Describe(..)));
            peer.outbox.send(message, data);
        }
    }

    /// Sends a message to all hosts that know `object`.
    fn inform(&mut self, object: &Object, message: &FromHome) {
        for host in &object.informed {
            self.send(*host, message, &[]);
        }
    }
}

impl State {
    /// Does what has become possible for an object.
    fn advance(&mut self, number: u64) {
        let Some(object) = self.objects.get_mut(&number) else {
            return;
        };
        for (host, step) in object.directory.advance(Instant::now()) {
            match step {
                Step::Revoke { pages, keeps } => {
                    let revoke = FromHome::Revoke {
                        object: number,
                        pages,
                        keeps,
                    };
                    self.peers.send(host, &revoke, &[]);
                }
                // Its users are about to end, and must not see old contents before.
                Step::Grant { .. } if object.loss.is_some() => {}
                Step::Grant {
                    pages,
                    access,
                    is_upgrade,
                } => {
                    let is_watched = access == Access::Write && object.description.is_named;
                    match object.original.lend(&pages, is_watched) {
                        Ok(mut data) => {
                            // The host's copy may lack what a process at home has written, and would undo that.
                            if is_upgrade && is_watched {
                                data.resize(pages.clone().count() * PAGE_BYTES as usize, 0);
                            } else if is_upgrade {
                                data.clear();
                            }
                            let grant = FromHome::Grant {
                                object: number,
                                pages,
                                access,
                            };
                            self.peers.send(host, &grant, &data);
                        }
                        Err(error) => object.loss = Some(format!("it cannot be read: {error}")),
                    }
                }
            }
        }
        let is_at_home = object.is_closing && !object.directory.is_awaited(CLOSING);
        if object.is_unused && (is_at_home || !object.is_closing || object.loss.is_some()) {
            self.peers.inform(object, &FromHome::Discard(number));
            self.objects.remove(&number);
        } else if is_at_home && object.loss.is_none() && !object.description.is_closed {
            object.description.is_closed = true;
            let message = FromHome::Describe(number, object.description.clone());
            self.peers.inform(object, &message);
        }
    }
}

impl Object {
    fn claim_all(&mut self, ticket: u64, access: Access) {
        self.directory
            .claim(Claimant::Home(ticket), ALL_PAGES, access, Instant::now());
    }

    fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closing, true) {
            self.claim_all(CLOSING, Access::Write);
        }
    }

    /// Whether it is being closed, and hosts still have pages.
    fn is_draining(&self) -> bool {
        self.is_closing && !self.description.is_closed && self.loss.is_none()
    }
}

/// All pages of an object are at home as long as this lives.
pub(crate) struct Pinned<'a> {
    coherence: &'a Coherence,
    number: u64,
    ticket: u64,
    access: Access,
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        // A call may have changed the length.
        if self.access == Access::Write {
            self.coherence.describe_again(self.number);
        }
        self.coherence
            .change(self.number, |object| object.directory.finish(self.ticket));
    }
}

impl Coherence {
    /// Adds an object, all of whose pages are at home.
    pub(crate) fn add(&self, number: u64, contents: Contents, description: Description) {
        let object = Object {
            original: Original::new(contents),
            description,
            directory: Directory::default(),
            admitted: BTreeSet::new(),
            informed: BTreeSet::new(),
            is_closing: false,
            is_unused: false,
            loss: None,
        };
        lock(&self.state).objects.insert(number, object);
    }

    /// Lets guests on `host` use an object, which is reached by `contents` from now on.
    pub(crate) fn admit(&self, number: u64, host: u64, contents: &Contents) {
        self.change(number, |object| {
            object.admitted.insert(host);
            object.original.contents = contents.clone();
        });
    }

    /// Whether guests on `host` may use an object, and none of it is lost.
    pub(crate) fn is_usable(&self, number: u64, host: u64) -> bool {
        self.look(number, |object| {
            object.admitted.contains(&host) && object.loss.is_none()
        })
    }

    /// Ends an object that no guest uses. `is_kept`: somebody may still read it, so its pages come home first.
    pub(crate) fn remove(&self, number: u64, is_kept: bool) {
        self.change(number, |object| {
            object.is_unused = true;
            if is_kept {
                object.close();
            }
        });
    }

    /// Begins to close an object.
    pub(crate) fn close(&self, number: u64) {
        self.change(number, Object::close);
    }

    /// Whether hosts still have pages of an object that is being closed.
    pub(crate) fn is_draining(&self, number: u64) -> bool {
        self.look(number, Object::is_draining)
    }

    /// Returns the objects for which that is so.
    pub(crate) fn draining(&self) -> Vec<u64> {
        let state = lock(&self.state);
        let draining = state.objects.iter().filter(|(_, o)| o.is_draining());
        draining.map(|(number, _)| *number).collect()
    }

    /// Waits until there is none.
    pub(crate) fn await_drained(&self) {
        self.wait_while(lock(&self.state), |state| {
            state.objects.values().any(Object::is_draining)
        });
    }

    /// Returns why some contents of an object are lost, if they are.
    pub(crate) fn loss(&self, number: u64) -> Option<String> {
        self.look(number, |object| object.loss.clone())
    }

    /// Returns how long guests have waited since the last call for pages of an object that go to and fro.
    pub(crate) fn take_contention(&self, number: u64) -> Duration {
        self.change(number, |object| object.directory.take_contention())
    }

    /// Waits until home has this access to all pages of an object.
    pub(crate) fn pin(&self, number: u64, access: Access) -> Pinned<'_> {
        let mut state = lock(&self.state);
        state.ticket += 1;
        let ticket = state.ticket;
        if let Some(object) = state.objects.get_mut(&number)
            && !object.is_closing
        {
            object.claim_all(ticket, access);
        }
        state.advance(number);
        let awaited = |object: &Object| match object.directory.has(ticket) {
            true => object.directory.is_awaited(ticket) && object.loss.is_none(),
            false => object.is_draining(),
        };
        self.wait_while(state, |state| {
            state.objects.get(&number).is_some_and(awaited)
        });
        Pinned {
            coherence: self,
            access,
            number,
            ticket,
        }
    }

    /// Marks a `futex` of an object with these `contents`, if its thread has ended with it, and wakes its waiters.
    pub(crate) fn release_futex(&self, futex: SharedFutex, contents: &Contents) -> io::Result<()> {
        let SharedFutex {
            tid,
            object,
            offset,
        } = futex;
        let (_pinned, mut value) = (self.pin(object, Access::Write), [0; 4]);
        contents.read_block(&mut value, offset)?;
        if robust_futexes::is_held(u32::from_ne_bytes(value), tid) {
            contents.write_all_at(&robust_futexes::RELEASED.to_ne_bytes(), offset)?;
            lock(&self.state).wake_guests(Spot { object, offset }, u32::MAX, u32::MAX);
            // Its users may have come home meanwhile.
            Original::new(contents.clone()).wake(offset)?;
        }
        Ok(())
    }

    /// Whether the length of an object has changed since hosts were told, or it has lost its name.
    pub(crate) fn is_outdated(&self, number: u64) -> bool {
        self.look(number, |object| {
            object.original.revise(&object.description).is_some()
        })
    }

    /// Tells the hosts of such a change, and waits until they have applied it.
    fn describe_again(&self, number: u64) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let Some(object) = state.objects.get_mut(&number) else {
            return;
        };
        let Some(revised) = object.original.revise(&object.description) else {
            return;
        };
        object.description = revised.clone();
        state
            .peers
            .inform(object, &FromHome::Describe(number, revised));
        self.wait_while(guard, |state| {
            state.peers.0.values().any(|peer| peer.unapplied > 0)
        });
    }

    fn look<T: Default>(&self, number: u64, look: impl FnOnce(&Object) -> T) -> T {
        lock(&self.state)
            .objects
            .get(&number)
            .map(look)
            .unwrap_or_default()
    }

    fn change<T: Default>(&self, number: u64, change: impl FnOnce(&mut Object) -> T) -> T {
        let mut state = lock(&self.state);
        let result = state.objects.get_mut(&number).map(change);
        state.advance(number);
        self.changed.notify_all();
        result.unwrap_or_default()
    }

    /// Waits for hosts. One that does not answer is lost in the end, which ends the wait.
    fn wait_while(
        &self,
        mut state: MutexGuard<'_, State>,
        mut waits: impl FnMut(&mut State) -> bool,
    ) {
        if waits(&mut state) {
            state.waiters += 1;
            state.release_staged();
            self.changed.notify_all();
            let waited = self.changed.wait_while(state, waits);
            waited.unwrap_or_else(PoisonError::into_inner).waiters -= 1;
        }
    }
}
