//! Relays the bytes of an open file between home and a container. Both ends run this code, with a thread for each direction.
//!
//! A job that does not read its input must leave it to the next program, as in `ls | while read name; do JOB; done`. So home
//! only peeks at an input, and takes from it what the job has read. That costs round trips, so it ends after the
//! beginning of an input that has no other reader.

mod medium;
mod passed;
pub(crate) mod peek;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::PollFlags;
use nix::sys::eventfd::{EfdFlags, EventFd};
use node::probes::DOUBT_AFTER;
use replica::{Level, Seq};
use sys::thread::lock;

use crate::shared::flow::{Closing, Flow, StreamId};
use crate::shared::job::Channel;
use crate::shared::threads;
use medium::{Medium, Piece};
use passed::Descriptors;

const PIECE_BYTES: usize = 64 << 10;
/// The same for a socket that keeps the bounds of its messages. Larger ones need a larger buffer than users get.
const PACKET_BYTES: usize = 416 << 10;
/// The beginning of an input that is peeked at, a page for each round trip.
const PEEKED_BYTES: usize = 16 << 10;
const PAGE_BYTES: usize = sys::PAGE_BYTES as usize;
/// The window of a console as long as credit comes. Ctrl-C takes effect only behind so many bytes.
const CONSOLE_BYTES: usize = 256 << 10;
/// The largest pipe that a user can make: most bytes of one peek, and most that a [flush](Stream::flush) sends beyond
/// the window.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// What a piece counts as in the window beyond its bytes, unless it is peeked at: the memory that it takes in a queue.
pub(crate) const STEP_BYTES: usize = 96;

fn cost(bytes: &[u8], is_peeked: bool) -> usize {
    bytes.len() + if is_peeked { 0 } else { STEP_BYTES }
}

/// What a stream needs of its side.
pub(crate) trait Side: Send + Sync + 'static {
    /// Sends a step to the other end.
    fn send(&self, id: StreamId, flow: Flow);
    /// Called when descriptors have been passed that cannot cross.
    fn note_unpassed(&self);
    /// Called before bytes are sent. Has the changes of files precede them, and returns the entry of the log that they follow.
    fn mark(&self) -> Seq;
    /// Waits until bytes with this mark may be passed on. `false`: they never may.
    fn await_mark(&self, mark: Seq) -> bool;
}

/// Which end of a stream this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// It has the file itself, which other processes share, and which may block. That is home, unless a job has passed
    /// it.
    Original,
    /// Its file is its own, and does not block.
    StandIn,
}

pub(crate) struct Stream {
    id: StreamId,
    side: Arc<dyn Side>,
    end: End,
    medium: Medium,
    passed: Mutex<Descriptors>,
    channel: Channel,
    pub(crate) began: Instant,
    /// Most bytes of one read.
    piece_bytes: usize,
    state: Mutex<State>,
    changed: Condvar,
    /// The file while it is read. Locked from a read until its bytes are sent.
    source: Mutex<Option<Arc<File>>>,
    /// The file until it is closed.
    file: Weak<File>,
    /// Readable once the direction is to stop.
    stop_reading: EventFd,
    stop_writing: EventFd,
}

#[derive(Default)]
struct State {
    /// Bytes that have been sent and not credited.
    in_flight: usize,
    /// Whether a console has waited for credit in vain, as in an outage.
    is_stalled: bool,
    is_reading: bool,
    /// Whether a passed terminal is taken for one that its receiver only writes. Its input is left to others.
    is_muted: bool,
    is_peeking: bool,
    must_stop_reading: bool,
    /// Whether a read has met the end of the file.
    is_exhausted: bool,
    queue: VecDeque<Flow>,
    queued_bytes: usize,
    /// Steps that have been queued, and those that have been carried out.
    received: u64,
    written: u64,
    is_writing: bool,
    must_stop_writing: bool,
    failure: Option<io::Error>,
}

/// Returns the bytes that may be under way. Output has most: a job does not wait for it to be passed on.
fn window(channel: Channel) -> usize {
    match channel {
        Channel::Input | Channel::Duplex | Channel::Connection => 4 << 20,
        Channel::Console | Channel::Output | Channel::Log => 16 << 20,
    }
}

/// Returns the file of a new stand-in, and the one that a process gets.
pub(crate) fn ends(channel: Channel) -> io::Result<(File, OwnedFd)> {
    let (ours, theirs): (OwnedFd, OwnedFd) = match channel {
        Channel::Console | Channel::Duplex | Channel::Connection => {
            UnixStream::pair().map(|(ours, theirs)| (ours.into(), theirs.into()))?
        }
        Channel::Input => io::pipe().map(|(reader, writer)| (writer.into(), reader.into()))?,
        Channel::Output | Channel::Log => {
            io::pipe().map(|(reader, writer)| (reader.into(), writer.into()))?
        }
    };
    fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((ours.into(), theirs))
}

/// Tells the other end that this end could not be made.
pub(crate) fn refuse(side: &dyn Side, id: StreamId) {
    side.send(id, Flow::Closed);
    side.send(
        id,
        Flow::End {
            after: 0,
            how: Closing::Reset,
        },
    );
}

/// Waits until the processes' last bytes have crossed these connections, at most for the time `limit`.
pub(crate) fn await_last_bytes(connections: &[Arc<Stream>], limit: Duration) {
    let until = Instant::now() + limit;
    for stream in connections {
        let left = until.saturating_duration_since(Instant::now());
        drop(threads::wait_within(
            &stream.changed,
            &stream.state,
            left,
            |state| match stream.end {
                End::StandIn => !state.is_reading,
                End::Original => !state.is_writing,
            },
        ));
    }
}

impl Stream {
    /// Starts to relay `file`, which is closed when both directions have ended.
    pub(crate) fn start(
        id: StreamId,
        file: File,
        (channel, end): (Channel, End),
        side: Arc<dyn Side>,
    ) -> io::Result<Arc<Stream>> {
        let (is_reading, is_writing) = match channel {
            Channel::Console | Channel::Duplex | Channel::Connection => (true, true),
            Channel::Input => (end == End::Original, end == End::StandIn),
            Channel::Output | Channel::Log => (end == End::StandIn, end == End::Original),
        };
        let has_packets = socket2::SockRef::from(&file)
            .r#type()
            .is_ok_and(|kind| kind != socket2::Type::STREAM);
        if channel == Channel::Connection {
            // Until its last byte is written a close resets it, even that of a killed process: the peer must not take a part for the whole.
            socket2::SockRef::from(&file).set_linger(Some(Duration::ZERO))?;
        }
        let medium = Medium::of(&file, id, end);
        let is_muted = matches!(medium, Medium::Terminal(_)) && !passed::is_first(id);
        let file = Arc::new(file);
        let stream = Arc::new(Stream {
            id,
            side,
            medium,
            passed: Mutex::default(),
            end,
            channel,
            began: Instant::now(),
            piece_bytes: if has_packets {
                PACKET_BYTES
            } else {
                PIECE_BYTES
            },
            state: Mutex::new(State {
                is_reading,
                is_writing,
                is_muted,
                ..State::default()
            }),
            changed: Condvar::new(),
            source: Mutex::new(is_reading.then(|| Arc::clone(&file))),
            file: Arc::downgrade(&file),
            stop_reading: EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?,
            stop_writing: EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?,
        });
        if is_writing {
            let (stream, file) = (Arc::clone(&stream), Arc::clone(&file));
            threads::spawn("stream-write", move || stream.write_all(file))?;
        }
        if is_reading {
            let stream = Arc::clone(&stream);
            threads::spawn("stream-read", move || stream.read_all(file))?;
        }
        Ok(stream)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.state));
        self.changed.notify_all();
    }

    fn send(&self, flow: Flow) {
        self.side.send(self.id, flow);
    }

    /// Takes in a step of the other end of this stream, or of a descriptor that has been passed over it. `false`: that
    /// end ignores its window.
    pub(crate) fn receive(&self, id: StreamId, flow: Flow) -> bool {
        if id != self.id {
            return self
                .descriptor(id)
                .is_none_or(|stream| stream.receive(id, flow));
        } else if let Flow::Pass(passed) = &flow
            && !self.make_stand_ins(passed)
        {
            return false;
        }
        let mut state = lock(&self.state);
        match flow {
            // At once, so that it precedes the connection's next bytes.
            Flow::Size(size) => {
                _ = self
                    .file
                    .upgrade()
                    .map(|file| self.medium.resize(&file, size))
            }
            Flow::Credit(bytes) => {
                state.in_flight = state.in_flight.saturating_sub(bytes as usize);
                state.is_stalled = false;
            }
            Flow::Closed => self.halt_reading(&mut state),
            _ if !state.is_writing => {}
            Flow::Data { ref bytes, .. } if bytes.is_empty() => return false,
            Flow::Data {
                is_peeked: true, ..
            } if self.end == End::StandIn && !state.queue.is_empty() => return false,
            Flow::Pass(_) if matches!(state.queue.back(), Some(Flow::Pass(_))) => return false,
            Flow::End { .. } if matches!(state.queue.back(), Some(Flow::End { .. })) => {
                return false;
            }
            flow => {
                state.queued_bytes += match &flow {
                    Flow::Data {
                        bytes, is_peeked, ..
                    } => cost(bytes, *is_peeked && self.end == End::StandIn),
                    Flow::Modes(_) => STEP_BYTES,
                    _ => 0,
                };
                state.received += 1;
                state.queue.push_back(flow);
            }
        }
        self.changed.notify_all();
        // A flush and the reading thread may each pass that limit by one piece.
        state.queued_bytes <= self.flushed_window() + 2 * (self.piece_bytes + STEP_BYTES)
    }

    /// Returns the bytes under way at which a flush stops. A connection is flushed at the end of every job.
    fn flushed_window(&self) -> usize {
        window(self.channel) + self.piece_bytes + STEP_BYTES + PIPE_BYTES_MAX
    }

    /// Returns the bytes that have come, and wait to be written.
    pub(crate) fn queued_bytes(&self) -> usize {
        let of_passed: usize = self
            .descriptors()
            .iter()
            .map(|stream| stream.queued_bytes())
            .sum();
        of_passed + lock(&self.state).queued_bytes
    }

    /// At home: sets the flock(2) of the regular file that a job writes, without waiting.
    ///
    /// # Errors
    /// `EINPROGRESS`: the lock would be lowered before bytes are written that have come.
    pub(crate) fn lock(&self, level: Level) -> io::Result<()> {
        let file = self.file.upgrade().filter(|_| self.channel == Channel::Log);
        let file = file.ok_or(rustix::io::Errno::BADF)?;
        if level < Level::Exclusive && self.queued_bytes() > 0 {
            return Err(rustix::io::Errno::INPROGRESS.into());
        }
        Ok(rustix::fs::flock(
            &*file,
            crate::shared::record::flock_operation(level),
        )?)
    }

    fn halt_reading(&self, state: &mut State) {
        state.must_stop_reading = true;
        // The counter cannot overflow.
        let _ = self.stop_reading.write(1);
    }

    fn halt_writing(&self) {
        self.change(|state| state.must_stop_writing = true);
        // The counter cannot overflow.
        let _ = self.stop_writing.write(1);
    }

    /// On the host, when no process has the file any more: it takes no more bytes, even if its peer never closes it.
    pub(crate) fn hang_up(&self) {
        self.descriptors()
            .iter()
            .for_each(|stream| stream.hang_up());
        self.halt_writing();
        self.send(Flow::Closed);
    }

    /// Whether both directions have ended, also for all passed descriptors.
    pub(crate) fn has_ended(&self) -> bool {
        let state = lock(&self.state);
        let has_ended = !state.is_reading && !state.is_writing;
        drop(state);
        has_ended && self.descriptors().is_empty()
    }

    /// Whether no more will be read.
    pub(crate) fn is_stopping(&self) -> bool {
        let state = lock(&self.state);
        state.must_stop_reading || state.is_exhausted
    }

    /// Waits until no more is read. Returns whether the file has ended, before the other end could cut it off.
    pub(crate) fn await_exhaustion(&self) -> bool {
        threads::wait(&self.changed, &self.state, |state| !state.is_reading).is_exhausted
    }

    /// Sends all that a process has written to this stand-in.
    pub(crate) fn flush(&self) {
        if let Some(file) = lock(&self.source).as_deref() {
            // A poll waits until the output of a terminal has passed the kernel's buffer.
            threads::poll(
                [Some((file.as_fd(), PollFlags::POLLIN))],
                Some(Duration::ZERO),
            );
            let mut left = sys::room::unread(file).unwrap_or(0);
            while left > 0
                && lock(&self.state).in_flight < self.flushed_window()
                && let Ok(Some(bytes)) = self.pass_on(file)
            {
                left = left.saturating_sub(bytes);
            }
        }
    }

    /// At the end of the job, on the host: sends what the job has written, and credits what it has read.
    pub(crate) fn conclude(&self) {
        self.flush();
        if self.channel == Channel::Input {
            self.halt_writing();
            drop(threads::wait(&self.changed, &self.state, |state| {
                !state.is_writing
            }));
        }
    }

    /// At the end of the job, at home: stops reading, and waits until all that has come is written.
    ///
    /// # Errors
    /// A write has failed, and not because the reader has gone.
    pub(crate) fn finish(&self) -> io::Result<()> {
        let mut received = 0;
        self.change(|state| {
            received = state.received;
            if self.channel != Channel::Console {
                self.halt_reading(state);
            }
        });
        let is_done =
            |state: &State| !state.is_peeking && (state.written >= received || !state.is_writing);
        threads::wait(&self.changed, &self.state, is_done)
            .failure
            .take()
            .map_or(Ok(()), Err)
    }

    /// The other end is lost: what has come is written, and then the file is closed.
    pub(crate) fn abandon(&self) {
        self.descriptors()
            .iter()
            .for_each(|stream| stream.abandon());
        self.receive(self.id, Flow::Closed);
        self.receive(
            self.id,
            Flow::End {
                after: 0,
                how: Closing::Reset,
            },
        );
    }

    /// Waits for the window and for `file`. `None`: reading is to stop.
    fn await_readable(&self, file: &File) -> Option<()> {
        let has_room = |bytes| {
            move |state: &State| {
                state.in_flight < bytes && !state.is_muted || state.must_stop_reading
            }
        };
        if self.channel == Channel::Console && !lock(&self.state).is_stalled {
            let has_room = has_room(CONSOLE_BYTES);
            let mut state = threads::wait_within(&self.changed, &self.state, DOUBT_AFTER, has_room);
            state.is_stalled = !has_room(&state);
        }
        drop(threads::wait(
            &self.changed,
            &self.state,
            has_room(window(self.channel)),
        ));
        let files =
            [file.as_fd(), self.stop_reading.as_fd()].map(|fd| Some((fd, PollFlags::POLLIN)));
        let [_, stop] = threads::poll(files, None);
        stop.is_empty().then_some(())
    }

    fn send_data(&self, bytes: Vec<u8>, is_peeked: bool) {
        lock(&self.state).in_flight += cost(&bytes, is_peeked);
        let after = self.side.mark();
        self.send(Flow::Data {
            after,
            bytes: bytes.into(),
            is_peeked,
        });
    }

    /// Reads once, and sends that. Returns the bytes. `None`: the file has ended.
    fn pass_on(&self, file: &File) -> io::Result<Option<usize>> {
        let piece = self.medium.read(file, self.piece_bytes)?;
        self.let_descriptors_precede();
        match piece {
            Piece::Bytes(bytes) | Piece::WithFiles(bytes, ..) if bytes.is_empty() => Ok(None),
            Piece::Bytes(bytes) => {
                let count = bytes.len();
                self.send_data(bytes, false);
                Ok(Some(count))
            }
            Piece::WithFiles(mut bytes, start, files) => {
                let (count, message) = (bytes.len(), bytes.split_off(start));
                if start > 0 {
                    self.send_data(bytes, false);
                }
                self.lend(files);
                self.send_data(message, false);
                Ok(Some(count))
            }
            Piece::Modes(modes) => {
                lock(&self.state).in_flight += STEP_BYTES;
                self.send(Flow::Modes(modes));
                Ok(Some(0))
            }
        }
    }

    fn read_all(&self, file: Arc<File>) {
        if self.channel == Channel::Input
            && self.peek_at(&file, PEEKED_BYTES, PAGE_BYTES).is_some()
            && matches!(self.id, StreamId::Inherited(..))
            && peek::is_shared(&file)
        {
            peek::enlarge(&file, PIPE_BYTES_MAX);
            self.peek_at(&file, usize::MAX, PIPE_BYTES_MAX);
        }
        let mut has_failed = false;
        while !has_failed && self.await_readable(&file).is_some() {
            let _turn = lock(&self.source);
            match self.pass_on(&file) {
                Ok(Some(_)) => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(_) => has_failed = true,
                Ok(None) => {
                    lock(&self.state).is_exhausted = true;
                    break;
                }
            }
        }
        let [events] = threads::poll(
            [Some((file.as_fd(), PollFlags::empty()))],
            Some(Duration::ZERO),
        );
        let is_connection = self.channel == Channel::Connection;
        let how = match () {
            () if is_connection && has_failed => Closing::Reset,
            () if !is_connection && self.end == End::Original => Closing::Shutdown,
            () if events.contains(PollFlags::POLLHUP) || lock(&self.state).must_stop_reading => {
                Closing::Close
            }
            () => Closing::Shutdown,
        };
        drop((lock(&self.source).take(), file));
        self.let_descriptors_precede();
        // The end of a console is that of mosexec, or of the leader. No program hears of it.
        let after = match self.channel {
            Channel::Console => 0,
            _ => self.side.mark(),
        };
        self.send(Flow::End { after, how });
        self.change(|state| state.is_reading = false);
    }

    /// Sends so many bytes as are `left`, in pieces of `piece_bytes`, and takes of each what the job has read.
    /// `None`: it has ended before, as it does when another process reads at the same time.
    fn peek_at(&self, file: &File, mut left: usize, piece_bytes: usize) -> Option<()> {
        while left > 0 {
            self.await_readable(file)?;
            let bytes = peek::peek(file, piece_bytes)?;
            self.change(|state| state.is_peeking = true);
            self.send_data(bytes.clone(), true);
            let unread = threads::wait(&self.changed, &self.state, |state| {
                state.in_flight == 0 || state.must_stop_reading
            })
            .in_flight;
            let is_alone = peek::consume(file, &bytes[..bytes.len().saturating_sub(unread)]);
            self.change(|state| state.is_peeking = false);
            left = is_alone.then(|| left.saturating_sub(bytes.len()))?;
        }
        Some(())
    }

    fn write_all(&self, file: Arc<File>) {
        let (mut was_peeked, mut attached) = (false, Vec::new());
        let failure = loop {
            let mut state = threads::wait(&self.changed, &self.state, |state| {
                !state.queue.is_empty() || state.must_stop_writing
            });
            let flow = state.queue.pop_front().filter(|_| !state.must_stop_writing);
            drop(state);
            self.await_descriptors();
            match flow {
                Some(Flow::Pass(_)) => {
                    attached = self.take_attached();
                    self.change(|state| state.written += 1);
                }
                Some(Flow::Modes(modes)) => {
                    self.medium.set_modes(&file, modes);
                    lock(&self.state).is_muted = false;
                    self.credit(STEP_BYTES, 0);
                }
                Some(Flow::Data {
                    after,
                    bytes,
                    is_peeked,
                }) if self.side.await_mark(after) => {
                    let is_peeked = is_peeked && self.end == End::StandIn;
                    if std::mem::replace(&mut was_peeked, is_peeked) != is_peeked {
                        // A pipe of one page is writable when it is empty. After a failure the credit comes early.
                        let _ = fcntl(
                            &*file,
                            FcntlArg::F_SETPIPE_SZ(
                                if is_peeked { PAGE_BYTES } else { PIECE_BYTES } as i32,
                            ),
                        );
                    }
                    if let Err(error) =
                        self.write(&file, (&bytes, std::mem::take(&mut attached)), is_peeked)
                    {
                        self.send(Flow::Closed);
                        break Some(error).filter(|error| {
                            !matches!(
                                error.kind(),
                                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
                            )
                        });
                    }
                }
                Some(Flow::End { after, how }) if self.side.await_mark(after) => {
                    let socket = socket2::SockRef::from(&*file);
                    if self.channel == Channel::Connection && how != Closing::Reset {
                        // It has worked at the start.
                        let _ = socket.set_linger(None);
                    }
                    match how {
                        Closing::Shutdown => self.medium.end_input(&file),
                        Closing::Close | Closing::Reset => {
                            self.change(|state| self.halt_reading(state))
                        }
                    }
                    break None;
                }
                _ => break None,
            }
        };
        drop((file, attached));
        self.change(|state| {
            (state.is_writing, state.failure, state.queued_bytes) = (false, failure, 0);
            state.queue.clear();
        });
        lock(&self.passed).drop_attached();
    }

    /// Credits a step with this `cost`, but for its `unread` bytes.
    fn credit(&self, cost: usize, unread: usize) {
        self.change(|state| {
            state.queued_bytes -= cost;
            state.written += 1;
        });
        self.send(Flow::Credit((cost - unread) as u32));
    }

    /// Writes a piece, and credits it.
    fn write(
        &self,
        file: &File,
        (bytes, mut attached): (&[u8], Vec<OwnedFd>),
        is_peeked: bool,
    ) -> io::Result<()> {
        let await_room = |file: &File| {
            let [_, stop] = threads::poll(
                [
                    Some((file.as_fd(), PollFlags::POLLOUT)),
                    Some((self.stop_writing.as_fd(), PollFlags::POLLIN)),
                ],
                None,
            );
            stop.is_empty()
        };
        let (mut rest, mut result) = (bytes, Ok(()));
        while !rest.is_empty() && result.is_ok() {
            match medium::write(file, rest, &mut attached) {
                Ok(0) => result = Err(ErrorKind::WriteZero.into()),
                Ok(count) => rest = &rest[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() != ErrorKind::WouldBlock => result = Err(error),
                Err(_) if await_room(file) => {}
                Err(_) => result = Err(ErrorKind::BrokenPipe.into()),
            }
        }
        if !is_peeked {
            return result.map(|()| self.credit(cost(bytes, false), 0));
        }
        await_room(file);
        let unread = bytes.len().min(rest.len() + sys::room::unread(file)?);
        self.credit(bytes.len(), unread);
        result.and(
            (unread == 0)
                .then_some(())
                .ok_or(ErrorKind::BrokenPipe.into()),
        )
    }
}
