//! The two threads behind paged objects: one hears the faults of guests, the other home.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::{Arc, Condvar};
use std::time::Duration;

use image::process_state::mapped_files::LocalFiles;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use protocol::messages::coherence::{Access, Description, FromHome, FromHost};
use protocol::messages::with_data::decode;
use protocol::{Kind, Lane, Receiver};
use sys::thread::{SMALL_STACK_BYTES, lock};
use sys::userfault::Event;

use super::pages::{Fault, Object, Revoked};
use super::{Coherence, Outgoing, State};
use crate::delegations::Delegations;
use crate::shared_objects::shared_identity;

/// Stands for the timer among the numbers of spaces.
const TIMER: u64 = 0;
/// Time of a page's way from home, until a shorter one is measured.
const TRIP_MAX: Duration = Duration::from_millis(20);

/// Ends the runtime and its guests, whose shared memory would be wrong from now on. Home tells the user that this
/// host is lost.
pub(super) fn fail(error: &io::Error) -> ! {
    tracing::error!("memory that guests share with other nodes: {error}");
    sys::process::exit_now(1)
}

impl Coherence {
    /// Begins to serve paged objects over a new lane. `files` learns which files at home they are.
    pub(crate) fn start(
        mut lane: Lane,
        files: &Arc<LocalFiles>,
        delegations: &Arc<Delegations>,
        has_snapshots: bool,
    ) -> io::Result<Arc<Coherence>> {
        let events = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?;
        events.add(
            &timer,
            EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, TIMER),
        )?;
        lane.begin();
        let halves = lane.send(Kind::Coherence, 0).and_then(|()| lane.split());
        let (sender, receiver) = halves.map_err(io::Error::other)?;
        let state = State {
            lane: Outgoing(sender),
            objects: BTreeMap::new(),
            spaces: BTreeMap::new(),
            asked: HashMap::new(),
            last_id: TIMER,
            revoked: Vec::new(),
            trip: TRIP_MAX,
            given: 0,
            confirmed: 0,
        };
        let coherence = Arc::new(Coherence {
            state: state.into(),
            heard: Condvar::new(),
            events,
            timer,
            has_snapshots,
            files: Arc::clone(files),
            delegations: Arc::clone(delegations),
        });
        let (one, other) = (Arc::clone(&coherence), Arc::clone(&coherence));
        sys::thread::spawn("shared-faults", SMALL_STACK_BYTES, move || {
            one.hear_guests()
        })?;
        sys::thread::spawn("shared-pages", SMALL_STACK_BYTES, move || {
            other.hear_home(receiver)
        })?;
        Ok(coherence)
    }

    fn hear_guests(&self) {
        let mut ready = [EpollEvent::empty(); 16];
        loop {
            // The only error is an interruption.
            let count = self
                .events
                .wait(&mut ready, EpollTimeout::NONE)
                .unwrap_or(0);
            let mut state = lock(&self.state);
            for space in ready[..count].iter().map(EpollEvent::data) {
                let event = state.spaces.get(&space).map(|space| space.faults.event());
                if let Some(Ok(Some(Event::Fault { address, writes }))) = event {
                    let access = if writes { Access::Write } else { Access::Read };
                    state.serve(Fault {
                        space,
                        address,
                        access,
                    });
                } else if space == TIMER {
                    self.give_revoked(&mut state);
                }
            }
        }
    }

    /// Gives back the revoked pages that may go, and sets the timer for the others.
    pub(super) fn give_revoked(&self, state: &mut State) {
        if let Some(wait) = state.give_revoked()
            && let Err(errno) = self
                .timer
                .set(Expiration::OneShot(wait.into()), TimerSetTimeFlags::empty())
        {
            fail(&errno.into());
        }
    }

    /// Hears home until the lane ends. Home ends all other lanes then, and so the runtime.
    fn hear_home(&self, mut receiver: Receiver) {
        while let Ok(frame) = receiver.recv() {
            // A page can say that a file has changed.
            self.delegations.await_updates(frame.request);
            let message = decode(frame.payload).map_err(io::Error::other);
            if let Err(error) = message.and_then(|(message, data)| self.hear(message, data)) {
                fail(&error);
            }
            self.heard.notify_all();
        }
    }

    fn hear(&self, message: FromHome, data: &[u8]) -> io::Result<()> {
        let mut state = lock(&self.state);
        match message {
            FromHome::Grant {
                object,
                pages,
                access,
            } => state.take(object, &pages, access, data)?,
            FromHome::Revoke {
                object,
                pages,
                keeps,
            } => {
                state.revoked.push(Revoked {
                    object,
                    pages,
                    keeps,
                });
                self.give_revoked(&mut state);
            }
            FromHome::Describe(number, description) => {
                let object = match state.objects.entry(number) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(self.make(&description)?),
                };
                object.describe(&description)?;
                state.lane.send(&FromHost::Described, &[]);
            }
            FromHome::Discard(number) => {
                if let Some(object) = state.objects.remove(&number) {
                    self.files.forget(&object.file);
                }
            }
            FromHome::Answer { id, result } => {
                let Some((asked, wake)) = state.asked.remove(&id) else {
                    return Ok(());
                };
                // The end of the process would need the lock.
                drop(state);
                asked.answer.get_or_init(|| (result, data.to_vec()));
                wake();
            }
        }
        Ok(())
    }

    fn make(&self, description: &Description) -> io::Result<Object> {
        let object = Object::new()?;
        let at_home = shared_identity(
            description.path.clone(),
            description.device,
            description.inode,
        );
        self.files.stands_for(&object.file, at_home)?;
        Ok(object)
    }
}
