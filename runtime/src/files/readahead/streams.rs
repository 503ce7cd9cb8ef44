//! Streams of files that are read ahead, and the descriptors that may have one.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use protocol::messages::control::ToHome;
use protocol::messages::readahead::{Ahead, PUSHED_BYTES_MAX};
use protocol::{Kind, LaneError, Sender};
use sys::thread::{Ranked, lock};

use super::window::Window;
use crate::files::debt::{Debt, flush_interval};
use crate::forwarding::round_trip;
use crate::home::Home;
use crate::lock_order::{DEBTS, PRIVATE, STREAM};

/// Bytes that home may send at first.
const FIRST_BYTES: u64 = PUSHED_BYTES_MAX as u64;
/// Home is told what was read after so many bytes.
const TELL_BYTES: u64 = PUSHED_BYTES_MAX as u64;
/// Content is not used later than this after home is known to have held the lease: home waits so long
/// for a host that does not answer a recall.
const TERM: Duration = Duration::from_secs(5);
/// Shortest time between two entries of [`State::valid_from`], so that there are few of them.
const TIME_STEP: Duration = Duration::from_millis(500);
const STACK_BYTES: usize = 64 * 1024;

/// All streams of the job.
pub(crate) struct Streams {
    /// Off: nothing is read ahead, or no longer.
    is_on: AtomicBool,
    last: AtomicU64,
    by_number: Mutex<HashMap<u64, Arc<Stream>>>,
    /// Guests have read something that home has not been told.
    has_news: AtomicBool,
    teller: OnceLock<Option<std::thread::Thread>>,
    /// Messages about files that were just opened, not yet sent to home.
    debts: Ranked<Vec<Arc<Debt>>>,
}

/// A process's descriptors.
pub(crate) struct Descriptors {
    private: Ranked<Private>,
    streams: Mutex<Vec<Arc<Stream>>>,
    /// Length of `streams`, to be read without the lock.
    streaming: AtomicUsize,
    /// One thread has made all calls of the process so far, and no other process shares its
    /// descriptors.
    is_alone: AtomicBool,
    /// Frames of [`Kind::Ahead`] that have been sent, on all lanes.
    told: AtomicU64,
}

/// Descriptors whose position no other process can share.
#[derive(Default)]
struct Private {
    open: BTreeSet<i32>,
    /// How often descriptors may have come to be shared. A descriptor that was opened meanwhile may
    /// be shared, too.
    shared: u64,
    /// Descriptors of `open` whose position calls under way at home may move.
    moving: Vec<i32>,
    /// Forks under way at home.
    births: u32,
}

/// The thread that reads a stream.
pub(crate) struct ReadBy {
    pub(crate) pid: i32,
    pub(crate) tid: i32,
    pub(crate) descriptors: Arc<Descriptors>,
    /// Of the thread's lane.
    pub(crate) sender: Arc<Ranked<Sender>>,
    /// Frames of [`Kind::Ahead`] on that lane.
    pub(crate) lane_told: Arc<AtomicU64>,
}

/// One file that is read ahead for one thread.
pub(crate) struct Stream {
    pub(crate) number: u64,
    pub(crate) fd: i32,
    by: ReadBy,
    state: Ranked<State>,
}

struct State {
    /// Bytes that the guest has read since the stream's start.
    consumed: u64,
    /// Bytes that home has been told of.
    told: u64,
    told_at: Instant,
    /// Bytes that home may send.
    limit: u64,
    window: Window,
    /// Nothing is read from the stream any more.
    is_over: bool,
    /// Another process wants to write the file.
    is_recalled: bool,
    /// Home has been told that the stream is over, on whichever lane, and has released the lease.
    is_given_back: bool,
    /// Home has been told so on the reader's lane.
    is_over_told: bool,
    /// When home is known to have held the lease.
    valid_at: Instant,
    /// Content from this byte on was sent after that time.
    valid_from: VecDeque<(u64, Instant)>,
}

impl Stream {
    pub(crate) fn new(number: u64, fd: i32, by: ReadBy, limit: u64) -> Arc<Stream> {
        let now = Instant::now();
        Arc::new(Stream {
            number,
            fd,
            by,
            state: Ranked::new(
                &STREAM,
                State {
                    consumed: 0,
                    told: 0,
                    told_at: now,
                    limit,
                    window: Window::new(now),
                    is_over: false,
                    is_recalled: false,
                    is_given_back: false,
                    is_over_told: false,
                    valid_at: now,
                    valid_from: VecDeque::new(),
                },
            ),
        })
    }

    /// Tells home what it does not know yet, on the reader's own behalf.
    pub(crate) fn tell(&self) {
        self.tell_on_lane(true);
    }

    /// Tells home the same on behalf of another thread. That thread's next call must not wait for
    /// the reader's, which may wait at home for ever: the end of the stream is told on the control
    /// lane. What was read has been told before the reader made a call.
    fn tell_for(&self, home: &Home) {
        self.tell_on_lane(false);
        let mut state = lock(&self.state);
        if state.is_over && !state.is_given_back {
            state.is_given_back = true;
            home.tell(&ToHome::ReadOver {
                pid: self.by.pid,
                stream: self.number,
            });
            self.by.descriptors.told.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn tell_on_lane(&self, may_stop: bool) {
        // Keep the lock until the frame is sent: a thread that waits for the lock relies on that.
        let mut state = lock(&self.state);
        let consumed = state.consumed - state.told;
        let stop = may_stop && state.is_over && !state.is_over_told;
        if consumed == 0 && !stop {
            return;
        }
        state.is_given_back |= stop;
        state.told = state.consumed;
        state.is_over_told |= stop;
        let now = Instant::now();
        let window = state.window.advance(consumed, now, round_trip::time());
        let limit = state.limit.max(state.consumed + window);
        let before = std::mem::replace(&mut state.limit, limit);
        state.told_at = now;
        let last = state
            .valid_from
            .back()
            .map_or(state.valid_at, |(_, at)| *at);
        if now.duration_since(last) >= TIME_STEP {
            state.valid_from.push_back((before, now));
        }
        self.send(&Ahead {
            stream: self.number,
            fd: self.fd,
            start: false,
            stop,
            consumed,
            limit,
        });
    }

    fn send(&self, message: &Ahead) {
        let mut sender = lock(&self.by.sender);
        message.encode(sender.begin());
        // Ignore the error: the reader's next call reports a lost connection.
        let _ = sender.send(Kind::Ahead, 0);
        self.by.descriptors.told.fetch_add(1, Ordering::SeqCst);
        self.by.lane_told.fetch_add(1, Ordering::SeqCst);
    }

    /// Ends the stream: nothing is read from it any more.
    pub(crate) fn end(&self) {
        lock(&self.state).is_over = true;
    }

    /// Checks content that has arrived, bytes `from` to `to` of the stream. Returns whether the
    /// stream is over.
    pub(crate) fn accept(&self, from: u64, to: u64) -> Result<bool, LaneError> {
        let mut state = lock(&self.state);
        if to > state.limit {
            return Err(LaneError::Refused("more of a stream than was requested"));
        }
        while let Some((start, at)) = state.valid_from.front()
            && *start <= from
        {
            state.valid_at = *at;
            state.valid_from.pop_front();
        }
        Ok(state.is_over)
    }

    /// Has `copy` give content to the guest, and counts the bytes that it returns. `None`: the
    /// stream is over.
    pub(crate) fn read(&self, copy: impl FnOnce() -> usize) -> Option<usize> {
        // Keep the lock while copying: a recall of the lease waits for it.
        let mut state = lock(&self.state);
        if state.is_over || state.valid_at.elapsed() > TERM {
            return None;
        }
        let bytes = copy();
        state.consumed += bytes as u64;
        Some(bytes)
    }

    /// Bytes that the guest has read, and whether another process wants to write the file.
    pub(crate) fn outcome(&self) -> (u64, bool) {
        let state = lock(&self.state);
        (state.consumed, state.is_recalled)
    }

    /// Starts no further stream for this descriptor.
    pub(crate) fn leave_alone(&self) {
        lock(&self.by.descriptors.private).open.remove(&self.fd);
    }
}

impl Streams {
    pub(crate) fn new(is_on: bool) -> Arc<Streams> {
        Arc::new(Streams {
            is_on: is_on.into(),
            last: 0.into(),
            by_number: Mutex::default(),
            has_news: false.into(),
            teller: OnceLock::new(),
            debts: Ranked::new(&DEBTS, Vec::new()),
        })
    }

    /// Asks home to send what follows in a file. `None`: the position of the descriptor may be
    /// shared.
    pub(crate) fn start(&self, fd: i32, by: ReadBy) -> Option<Arc<Stream>> {
        let descriptors = Arc::clone(&by.descriptors);
        // Keep the lock until the stream is in the list: a call that shares the descriptor must
        // find it there.
        let private = lock(&descriptors.private);
        if !private.open.contains(&fd) || private.moving.contains(&fd) || private.births > 0 {
            return None;
        }
        let number = self.last.fetch_add(1, Ordering::SeqCst) + 1;
        let stream = Stream::new(number, fd, by, FIRST_BYTES);
        self.add(&stream);
        // Lock before releasing the other: the stream's first message must be its start.
        let state = lock(&stream.state);
        drop(private);
        stream.send(&Ahead {
            stream: number,
            fd,
            start: true,
            stop: false,
            consumed: 0,
            limit: FIRST_BYTES,
        });
        drop(state);
        Some(stream)
    }

    pub(crate) fn add(&self, stream: &Arc<Stream>) {
        lock(&self.by_number).insert(stream.number, Arc::clone(stream));
        let descriptors = &stream.by.descriptors;
        let mut streams = lock(&descriptors.streams);
        streams.push(Arc::clone(stream));
        descriptors.streaming.store(streams.len(), Ordering::SeqCst);
    }

    /// Ends and forgets a stream that home has ended, or whose lane is closed.
    pub(crate) fn remove(&self, stream: &Arc<Stream>) {
        stream.end();
        stream.tell_on_lane(false);
        lock(&self.by_number).remove(&stream.number);
        let descriptors = &stream.by.descriptors;
        let mut streams = lock(&descriptors.streams);
        streams.retain(|other| !Arc::ptr_eq(other, stream));
        descriptors.streaming.store(streams.len(), Ordering::SeqCst);
    }

    /// Ends a stream because another process wants to write the file, or to see its position. When this returns, no guest
    /// reads any more what home has sent. Returns [`Descriptors::told`], with all that was read.
    pub(crate) fn recall(&self, number: u64) -> u64 {
        let Some(stream) = lock(&self.by_number).get(&number).cloned() else {
            return 0;
        };
        let mut state = lock(&stream.state);
        (state.is_over, state.is_recalled) = (true, true);
        drop(state);
        stream.tell_on_lane(false);
        stream.by.descriptors.told()
    }

    /// Reads nothing ahead from now on: processes share descriptors in ways that are not tracked.
    pub(crate) fn turn_off(&self, home: &Home) {
        self.is_on.store(false, Ordering::SeqCst);
        for stream in self.all() {
            stream.end();
            stream.tell_for(home);
        }
    }

    #[cfg(test)]
    pub(crate) fn knows(&self, number: u64) -> bool {
        lock(&self.by_number).contains_key(&number)
    }

    fn all(&self) -> Vec<Arc<Stream>> {
        lock(&self.by_number).values().cloned().collect()
    }

    /// Whether files may be read here at all.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Tells home of `debt` within twice [`flush_interval`].
    pub(crate) fn owes(self: &Arc<Self>, debt: &Arc<Debt>) {
        let mut debts = lock(&self.debts);
        if !debts.iter().any(|known| Arc::ptr_eq(known, debt)) {
            debts.push(Arc::clone(debt));
        }
        drop(debts);
        self.news();
    }

    /// Tells home what was read from `stream`: now if it is much, else within twice
    /// [`flush_interval`].
    pub(crate) fn tell_read(self: &Arc<Self>, stream: &Stream) {
        let state = lock(&stream.state);
        let untold = state.consumed - state.told;
        drop(state);
        if untold >= TELL_BYTES {
            stream.tell();
        } else if untold > 0 {
            self.news();
        }
    }

    /// Has the teller, a thread, look for what home does not know.
    fn news(self: &Arc<Self>) {
        if self.has_news.swap(true, Ordering::SeqCst) {
            return;
        }
        let teller = self.teller.get_or_init(|| {
            let streams = Arc::clone(self);
            let started =
                sys::thread::spawn("readahead", STACK_BYTES, move || streams.keep_telling());
            started.ok().map(|thread| thread.thread().clone())
        });
        // Without the thread, other processes may see an old position.
        if let Some(thread) = teller {
            thread.unpark();
        }
    }

    fn keep_telling(&self) {
        loop {
            while !self.has_news.load(Ordering::SeqCst) {
                std::thread::park();
            }
            std::thread::sleep(flush_interval());
            self.tell_news();
        }
    }

    fn tell_news(&self) {
        self.has_news.store(false, Ordering::SeqCst);
        let mut debts = lock(&self.debts);
        debts.retain(|debt| !debt.pay_old());
        if !debts.is_empty() {
            self.has_news.store(true, Ordering::SeqCst);
        }
        drop(debts);
        let now = Instant::now();
        for stream in self.all() {
            let told_at = lock(&stream.state).told_at;
            if now.duration_since(told_at) >= flush_interval() {
                stream.tell_on_lane(false);
            } else {
                // The reader is active: it tells home by itself, or this thread does next time.
                self.has_news.store(true, Ordering::SeqCst);
            }
        }
    }
}

impl Default for Descriptors {
    fn default() -> Descriptors {
        Descriptors {
            private: Ranked::new(&PRIVATE, Private::default()),
            streams: Mutex::default(),
            streaming: 0.into(),
            is_alone: false.into(),
            told: 0.into(),
        }
    }
}

impl Descriptors {
    /// Whether one thread has made all calls of the process so far.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::SeqCst)
    }

    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::SeqCst);
    }

    /// Whether neither another descriptor nor a stream moves the position of `fd`.
    pub(crate) fn is_private(&self, fd: i32) -> bool {
        let is_private = lock(&self.private).open.contains(&fd);
        is_private && !lock(&self.streams).iter().any(|stream| stream.fd == fd)
    }

    /// Whether a file is read ahead for a thread of the process.
    pub(crate) fn has_streams(&self) -> bool {
        self.streaming.load(Ordering::SeqCst) != 0
    }

    /// Frames of [`Kind::Ahead`] that have been sent for the process.
    pub(crate) fn told(&self) -> u64 {
        self.told.load(Ordering::SeqCst)
    }

    /// Descriptor `fd` was opened by a call that began when descriptors had been shared `shared`
    /// times.
    pub(crate) fn opened(&self, fd: i32, shared: u64) {
        let mut private = lock(&self.private);
        if private.shared == shared {
            private.open.insert(fd);
        }
    }

    /// Descriptor `fd` was opened by a thread that is alone, or home has found that nobody shares it.
    pub(crate) fn opened_alone(&self, fd: i32) {
        lock(&self.private).open.insert(fd);
    }

    /// The positions of these descriptors may be shared from now on.
    pub(crate) fn forget(&self, fds: &[i32]) {
        let mut private = lock(&self.private);
        private.shared += 1;
        for fd in fds {
            private.open.remove(fd);
        }
    }

    /// The positions of all descriptors may be shared from now on.
    pub(crate) fn forget_all(&self) {
        let mut private = lock(&self.private);
        private.shared += 1;
        private.open.clear();
    }

    /// Prevents new streams for those of `fds` whose position is private, and adds them to
    /// `moving`: a call that may move them begins. Returns how often descriptors have been shared.
    pub(crate) fn begin_moving(
        &self,
        fds: impl Iterator<Item = i32>,
        moving: &mut Vec<i32>,
    ) -> u64 {
        let mut private = lock(&self.private);
        let known = moving.len();
        moving.extend(fds.filter(|fd| private.open.contains(fd)));
        private.moving.extend_from_slice(&moving[known..]);
        private.shared
    }

    /// The call is over that might have moved `moving`.
    pub(crate) fn end_moving(&self, moving: &mut Vec<i32>) {
        let mut private = lock(&self.private);
        for fd in moving.drain(..) {
            if let Some(at) = private.moving.iter().position(|moving| *moving == fd) {
                private.moving.swap_remove(at);
            }
        }
    }

    /// Prevents new streams: a fork begins.
    pub(crate) fn begin_fork(&self) {
        lock(&self.private).births += 1;
        self.forget_all();
    }

    /// A fork is over. What was opened meanwhile may be the child's, too.
    pub(crate) fn end_fork(&self) {
        self.forget_all();
        lock(&self.private).births -= 1;
    }

    /// Ends the streams of the descriptors that `ends` selects, and tells home what was read from
    /// all, before thread `tid` makes a call.
    pub(crate) fn settle(&self, home: &Home, tid: i32, ends: impl Fn(i32) -> bool) {
        if !self.has_streams() {
            return;
        }
        let streams = lock(&self.streams).clone();
        for stream in streams {
            if ends(stream.fd) {
                stream.end();
            }
            if stream.by.tid == tid {
                stream.tell();
            } else {
                stream.tell_for(home);
            }
        }
    }
}
