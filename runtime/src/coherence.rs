//! The host's end of paged objects (`protocol::messages::coherence`).
//!
//! All guests here map one file in memory for each object. A page that this host lacks is a hole in that
//! file, and one that it may only read is write-protected in every guest. A userfaultfd of each guest
//! reports who touches either.
//!
//! [`pages`] takes pages in and gives them back, [`spaces`] knows where guests have them mapped, [`access`]
//! reads and writes them for the runtime, and [`service`] has the two threads that hear guests and home.

pub(crate) mod access;
mod pages;
mod service;
pub(crate) mod spaces;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use image::process_state::mapped_files::LocalFiles;
use image::process_state::shared_memory;
use image::schema::{PAGE_BYTES, READ_ONLY};
use nix::sys::epoll::Epoll;
use nix::sys::timerfd::TimerFd;
use paging::coherence::ALL_PAGES;
use protocol::messages::coherence::{FromHost, Question};
use protocol::messages::with_data::encode;
use protocol::{Kind, Sender};
use sys::thread::lock;

use pages::{Object, Revoked};
use spaces::Space;

/// All paged objects on this host.
pub(crate) struct Coherence {
    /// Also locked while a message is sent, so that home hears of changes in their order. Home always reads.
    state: Mutex<State>,
    /// Notified after each message of home.
    heard: Condvar,
    /// Reports the userfaultfds of guests by the number of their space, and the timer.
    events: Epoll,
    /// Rings when a page that home wants may go.
    timer: TimerFd,
    /// Whether home keeps snapshots of the guests.
    has_snapshots: bool,
    files: Arc<LocalFiles>,
    delegations: Arc<crate::delegations::Delegations>,
}

struct State {
    lane: Outgoing,
    objects: BTreeMap<u64, Object>,
    spaces: BTreeMap<u64, Space>,
    /// Questions without an answer, with what wakes those who wait for it.
    asked: HashMap<u64, (Asked, Wake)>,
    /// The last number of a question or a space.
    last_id: u64,
    /// Pages that home wants, and that have only just arrived.
    revoked: Vec<Revoked>,
    /// Shortest time that home has taken to send a page.
    trip: Duration,
    /// How many times written pages of objects with names were sent, and how many of those home is known to have.
    given: u64,
    confirmed: u64,
}

type Wake = Box<dyn FnOnce() + Send>;

struct Outgoing(Sender);

impl Outgoing {
    /// Sends a message. An error is only logged: home loses this host with the lane, which ends the runtime.
    fn send(&mut self, message: &FromHost, data: &[u8]) {
        let sent =
            encode(message, data, self.0.begin()).and_then(|()| self.0.send(Kind::Coherence, 0));
        if let Err(error) = sent {
            tracing::debug!("send {message:?} to home: {error}");
        }
    }
}

/// A question to home.
#[derive(Clone, Default)]
pub(crate) struct Asked {
    pub(crate) id: u64,
    answer: Arc<OnceLock<(i64, Vec<u8>)>>,
}

impl Asked {
    /// Returns the result, if it has arrived.
    pub(crate) fn result(&self) -> Option<i64> {
        self.answer.get().map(|(result, _)| *result)
    }

    /// Waits for the result.
    pub(crate) fn wait(&self) -> i64 {
        self.answer.wait().0
    }
}

impl State {
    /// Asks home. The answer calls `wake`.
    fn ask(
        &mut self,
        question: Question,
        data: &[u8],
        wake: impl FnOnce() + Send + 'static,
    ) -> Asked {
        self.last_id += 1;
        let asked = Asked {
            id: self.last_id,
            ..Asked::default()
        };
        self.asked.insert(asked.id, (asked.clone(), Box::new(wake)));
        self.lane.send(
            &FromHost::Ask {
                id: asked.id,
                question,
            },
            data,
        );
        asked
    }
}

/// Whether this node can have paged objects. With huge pages in shared memory it cannot: writing one page would
/// fill the holes around it.
pub(crate) fn is_possible() -> bool {
    const HUGE_BYTES: u64 = 2 << 20;
    let has_small_pages = || -> io::Result<bool> {
        let file = shared_memory::create()?;
        file.set_len(HUGE_BYTES)?;
        file.write_all_at(&[0], 0)?;
        Ok(file.metadata()?.blocks() * 512 == PAGE_BYTES)
    };
    protocol::fault_injection::point("share-pages").is_ok()
        && sys::userfault::protects_shared_memory()
        && has_small_pages().unwrap_or(false)
}

impl Coherence {
    /// Asks home, and waits for the result.
    pub(crate) fn ask(&self, question: Question) -> i64 {
        let asked = lock(&self.state).ask(question, &[], || ());
        asked.wait()
    }

    /// Has home end the wait on a futex that was asked with this number.
    pub(crate) fn cancel(&self, id: u64) {
        lock(&self.state).lane.send(&FromHost::Cancel { id }, &[]);
    }

    /// Makes sure that there is a file for each of these objects that home has.
    pub(crate) fn prepare(&self, numbers: impl IntoIterator<Item = u64>) {
        let mut state = lock(&self.state);
        let new: Vec<u64> = numbers
            .into_iter()
            .filter(|number| !state.objects.contains_key(number))
            .collect();
        let asked: Vec<Asked> = new
            .into_iter()
            .map(|number| state.ask(Question::Describe(number), &[], || ()))
            .collect();
        drop(state);
        asked.last().map(Asked::wait);
    }

    /// Returns the file of a prepared object. It is always open for writing: a userfaultfd watches no other.
    pub(crate) fn file(&self, number: u64) -> Option<Arc<File>> {
        let state = lock(&self.state);
        state
            .objects
            .get(&(number & !READ_ONLY))
            .map(|object| Arc::clone(&object.file))
    }

    /// Returns the object whose file has this inode.
    pub(crate) fn number_of(&self, inode: u64) -> Option<u64> {
        let state = lock(&self.state);
        state
            .objects
            .iter()
            .find_map(|(number, object)| (object.inode == inode).then_some(*number))
    }

    /// Returns when home has all that guests here have written into objects with names.
    pub(crate) fn write_back(&self) {
        let mut state = lock(&self.state);
        let named = state.objects.iter().filter(|(_, object)| object.is_named);
        for number in named.map(|(number, _)| *number).collect::<Vec<_>>() {
            state.give(number, &ALL_PAGES, true);
        }
        let given = state.given;
        if given > state.confirmed {
            drop(state);
            self.ask(Question::Barrier);
            let confirmed = &mut lock(&self.state).confirmed;
            *confirmed = given.max(*confirmed);
        }
    }

    /// Returns when home has what an image of a stopped guest depends on: under `--survive` that is every written page.
    pub(crate) fn write_back_for_image(&self) {
        if !self.has_snapshots {
            return self.write_back();
        }
        lock(&self.state).give_written();
        self.ask(Question::Barrier);
    }

    /// Has the calls that wait for pages check whether their process is leaving.
    pub(crate) fn wake(&self) {
        drop(lock(&self.state));
        self.heard.notify_all();
    }

    fn await_message<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.heard
            .wait(state)
            .unwrap_or_else(PoisonError::into_inner)
    }
}
