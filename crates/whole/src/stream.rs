//! Relays the bytes of an open file between home and a container. Both ends run this code, with a thread for each direction.
//!
//! A job that does not read its input must leave it to the next program, as in `ls | while read name; do JOB; done`. So home
//! only peeks at the beginning of an input, and takes from it what the job has read.

mod peek;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::PollFlags;
use nix::sys::eventfd::{EfdFlags, EventFd};
use node::probes::DOUBT_AFTER;
use replica::{Level, Seq};
use sys::thread::lock;

use crate::job::Channel;
use crate::threads;
use crate::wire::{Closing, Flow};

const PIECE_BYTES: usize = 64 << 10;
/// The same for a socket that keeps the bounds of its messages. Larger ones need a larger buffer than users get.
const PACKET_BYTES: usize = 416 << 10;
/// The beginning of an input that is peeked at, a page for each round trip.
const PEEKED_BYTES: usize = 16 << 10;
/// The window of a console as long as credit comes. Ctrl-C takes effect only behind so many bytes.
const CONSOLE_BYTES: usize = 256 << 10;
/// Most bytes that a [flush](Stream::flush) sends beyond the window: those of the largest pipe that a user can make.
const FLUSH_BYTES_MAX: usize = 1 << 20;

/// What a piece counts as in the window beyond its bytes, unless it is peeked at: the memory that it takes in a queue.
pub(crate) const STEP_BYTES: usize = 96;

fn cost(bytes: &[u8], is_peeked: bool) -> usize {
    bytes.len() + if is_peeked { 0 } else { STEP_BYTES }
}

/// What a stream needs of its side.
pub(crate) trait Side: Send + Sync + 'static {
    /// Sends a step to the other end.
    fn send(&self, flow: Flow);
    /// Called before bytes are sent. Has the changes of files precede them, and returns the entry of the log that they follow.
    fn mark(&self) -> Seq;
    /// Waits until bytes with this mark may be passed on. `false`: they never may.
    fn await_mark(&self, mark: Seq) -> bool;
}

/// Which end of a stream this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// Its files are shared with other processes, and may block.
    Home,
    /// Its files are its own, and do not block.
    Host,
}

pub(crate) struct Stream {
    side: Box<dyn Side>,
    end: End,
    channel: Channel,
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
    is_peeking: bool,
    must_stop_reading: bool,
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

/// Tells the other end that this end of a connection could not be made.
pub(crate) fn refuse(side: &impl Side) {
    side.send(Flow::Closed);
    side.send(Flow::End {
        after: 0,
        how: Closing::Reset,
    });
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
                End::Host => !state.is_reading,
                End::Home => !state.is_writing,
            },
        ));
    }
}

impl Stream {
    /// Starts to relay `file`, which is closed when both directions have ended.
    pub(crate) fn start(
        file: File,
        channel: Channel,
        end: End,
        side: impl Side,
    ) -> io::Result<Arc<Stream>> {
        let (is_reading, is_writing) = match channel {
            Channel::Console | Channel::Duplex | Channel::Connection => (true, true),
            Channel::Input => (end == End::Home, end == End::Host),
            Channel::Output | Channel::Log => (end == End::Host, end == End::Home),
        };
        let has_packets = socket2::SockRef::from(&file)
            .r#type()
            .is_ok_and(|kind| kind == socket2::Type::SEQPACKET);
        if channel == Channel::Connection {
            // Until its last byte is written a close resets it, even that of a killed process: the peer must not take a part for the whole.
            socket2::SockRef::from(&file).set_linger(Some(Duration::ZERO))?;
        }
        let file = Arc::new(file);
        let stream = Arc::new(Stream {
            side: Box::new(side),
            end,
            channel,
            piece_bytes: if has_packets {
                PACKET_BYTES
            } else {
                PIECE_BYTES
            },
            state: Mutex::new(State {
                is_reading,
                is_writing,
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

    /// Takes in a step of the other end. `false`: that end ignores its window.
    pub(crate) fn receive(&self, flow: Flow) -> bool {
        let mut state = lock(&self.state);
        match flow {
            Flow::Credit(bytes) => {
                state.in_flight = state.in_flight.saturating_sub(bytes as usize);
                state.is_stalled = false;
            }
            Flow::Closed => self.halt_reading(&mut state),
            _ if !state.is_writing => {}
            Flow::Data { ref bytes, .. } if bytes.is_empty() => return false,
            Flow::End { .. } if matches!(state.queue.back(), Some(Flow::End { .. })) => {
                return false;
            }
            flow => {
                if let Flow::Data {
                    bytes, is_peeked, ..
                } = &flow
                {
                    state.queued_bytes += cost(bytes, *is_peeked && self.end == End::Host);
                }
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
        window(self.channel) + self.piece_bytes + STEP_BYTES + FLUSH_BYTES_MAX
    }

    /// Returns the bytes that have come, and wait to be written.
    pub(crate) fn queued_bytes(&self) -> usize {
        lock(&self.state).queued_bytes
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
            crate::record::flock_operation(level),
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

    /// On the host, when no process is left: a connection takes no more bytes, even if its peer never closes it.
    pub(crate) fn hang_up(&self) {
        self.halt_writing();
        self.side.send(Flow::Closed);
    }

    /// Whether both directions have ended.
    pub(crate) fn has_ended(&self) -> bool {
        let state = lock(&self.state);
        !state.is_reading && !state.is_writing
    }

    /// At the end of the job, on the host: sends what the job has written, and credits what it has read.
    pub(crate) fn flush(&self) {
        if let Some(file) = lock(&self.source).as_deref() {
            let mut left = sys::room::unread(file).unwrap_or(0);
            while left > 0
                && lock(&self.state).in_flight < self.flushed_window()
                && let Ok(bytes @ 1..) = self.pass_on(file)
            {
                left = left.saturating_sub(bytes);
            }
        }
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
        self.receive(Flow::Closed);
        self.receive(Flow::End {
            after: 0,
            how: Closing::Reset,
        });
    }

    /// Waits for the window and for `file`. `None`: reading is to stop.
    fn await_readable(&self, file: &File) -> Option<()> {
        let has_room =
            |bytes| move |state: &State| state.in_flight < bytes || state.must_stop_reading;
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
        self.side.send(Flow::Data {
            after,
            bytes: bytes.into(),
            is_peeked,
        });
    }

    /// Reads once, and sends the bytes.
    fn pass_on(&self, mut file: &File) -> io::Result<usize> {
        let mut bytes = vec![0; self.piece_bytes];
        let count = file.read(&mut bytes)?;
        bytes.truncate(count);
        if count > 0 {
            self.send_data(bytes, false);
        }
        Ok(count)
    }

    fn read_all(&self, file: Arc<File>) {
        if self.channel == Channel::Input {
            self.peek_at_beginning(&file);
        }
        let mut has_failed = false;
        while !has_failed && self.await_readable(&file).is_some() {
            let _turn = lock(&self.source);
            match self.pass_on(&file) {
                Ok(1..) => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(_) => has_failed = true,
                Ok(0) => break,
            }
        }
        let [events] = threads::poll(
            [Some((file.as_fd(), PollFlags::empty()))],
            Some(Duration::ZERO),
        );
        let is_connection = self.channel == Channel::Connection;
        let how = match () {
            () if is_connection && has_failed => Closing::Reset,
            () if !is_connection && self.end == End::Home => Closing::Shutdown,
            () if events.contains(PollFlags::POLLHUP) || lock(&self.state).must_stop_reading => {
                Closing::Close
            }
            () => Closing::Shutdown,
        };
        self.side.send(Flow::End {
            after: self.side.mark(),
            how,
        });
        drop((lock(&self.source).take(), file));
        self.change(|state| state.is_reading = false);
    }

    fn peek_at_beginning(&self, file: &File) {
        let mut left = PEEKED_BYTES;
        while left > 0 && self.await_readable(file).is_some() {
            let Some(bytes) = peek::peek(file) else {
                return;
            };
            let count = bytes.len();
            self.change(|state| state.is_peeking = true);
            self.send_data(bytes, true);
            let unread = threads::wait(&self.changed, &self.state, |state| {
                state.in_flight == 0 || state.must_stop_reading
            })
            .in_flight;
            peek::consume(file, count.saturating_sub(unread));
            self.change(|state| state.is_peeking = false);
            left = left.saturating_sub(count);
        }
    }

    fn write_all(&self, file: Arc<File>) {
        let mut was_peeked = false;
        let failure = loop {
            let mut state = threads::wait(&self.changed, &self.state, |state| {
                !state.queue.is_empty() || state.must_stop_writing
            });
            let flow = state.queue.pop_front().filter(|_| !state.must_stop_writing);
            drop(state);
            match flow {
                Some(Flow::Data {
                    after,
                    bytes,
                    is_peeked,
                }) if self.side.await_mark(after) => {
                    let is_peeked = is_peeked && self.end == End::Host;
                    if std::mem::replace(&mut was_peeked, is_peeked) != is_peeked {
                        // A pipe of one page is writable when it is empty. After a failure the credit comes early.
                        let _ = fcntl(
                            &*file,
                            FcntlArg::F_SETPIPE_SZ(if is_peeked {
                                peek::BYTES_MAX
                            } else {
                                PIECE_BYTES
                            } as i32),
                        );
                    }
                    if let Err(error) = self.write(&file, &bytes, is_peeked) {
                        self.side.send(Flow::Closed);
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
                        // ENOTSOCK: closing a pipe says the same.
                        Closing::Shutdown => _ = socket.shutdown(std::net::Shutdown::Write),
                        Closing::Close | Closing::Reset => {
                            self.change(|state| self.halt_reading(state))
                        }
                    }
                    break None;
                }
                _ => break None,
            }
        };
        drop(file);
        self.change(|state| {
            (state.is_writing, state.failure, state.queued_bytes) = (false, failure, 0);
            state.queue.clear();
        });
    }

    /// Writes a piece, and credits it.
    fn write(&self, mut file: &File, bytes: &[u8], is_peeked: bool) -> io::Result<()> {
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
        let mut rest = bytes;
        while !rest.is_empty() {
            match file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => rest = &rest[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if await_room(file) => {}
                Err(_) => return Err(ErrorKind::BrokenPipe.into()),
            }
        }
        let mut unread = 0;
        if is_peeked {
            await_room(file);
            unread = sys::room::unread(file)?.min(bytes.len());
        }
        self.change(|state| {
            state.queued_bytes -= cost(bytes, is_peeked);
            state.written += 1;
        });
        self.side
            .send(Flow::Credit((cost(bytes, is_peeked) - unread) as u32));
        if unread > 0 {
            Err(ErrorKind::BrokenPipe.into())
        } else {
            Ok(())
        }
    }
}
