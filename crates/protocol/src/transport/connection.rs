//! The connection under a lane: a stream of bytes each way.
//!
//! A *lasting* one outlives the TCP connection that carries it, which a firewall may forget and a
//! router may reset while both nodes are well. Then the end that has connected connects again, both
//! say how many bytes they have, and each sends what the other one lacks:
//!
//! ```text
//!   client                                        server
//!   a new lane; Resume: id, bytes received  ─────▶  finds the lane with this id
//!                                           ◀─────  Resume: bytes received
//!   the former lane's bytes from there on   ◀────▶  likewise
//! ```
//!
//! So each frame arrives once and in its place, and those who send and receive frames notice nothing
//! but the time that it took. Each frame says how many bytes its sender has; those need not be kept.
//! The request number of a Resume counts the client's attempts: the last one holds.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::LaneError;
use crate::transport::absence;
use crate::transport::frame::Kind;
use crate::transport::handshake::HANDSHAKE_TIMEOUT;
use crate::transport::keepalive::{self, REVIVAL_MAX};
use crate::transport::lane::Lane;
use crate::transport::outgoing::{Outgoing, WAIT_BYTES};
use crate::transport::receiver::Receiver;
use crate::transport::sender::Sender;
use crate::transport::traffic::Traffic;

/// Names a lasting connection: the hash of its handshake.
pub(crate) type Id = [u8; 32];

/// Time between two attempts to connect again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A node that refuses connections for so long has ended what listened there.
const REFUSED_MAX: Duration = Duration::from_secs(1);
/// Most bytes that are taken over from former TCP connections while nobody reads them: several times
/// what the kernel holds for one (`tcp_rmem`), so only an end that connects again on purpose has more.
const CARRIED_BYTES_MAX: usize = 64 << 20;

/// Connects a client again: opens another lane to the same server.
pub type Again = Arc<dyn Fn() -> Result<Lane, LaneError> + Send + Sync>;

/// Part of an end in a lasting connection, when the TCP connection is lost.
pub(crate) enum End {
    /// This end waits until the other one has connected again.
    Server,
    /// This end connects again, and tries at least so long.
    Client(Again, Duration),
}

/// The stream of bytes, for both directions of a lane.
pub(crate) struct Connection {
    pub(crate) id: Id,
    /// Empty: the connection is lost with its TCP connection.
    end: OnceLock<End>,
    /// Locked last.
    state: Mutex<State>,
    changed: Condvar,
    /// Locked while bytes are read.
    incoming: Mutex<Incoming>,
    /// Locked first, while bytes are written.
    outgoing: Mutex<Outgoing>,
    /// Lower half of the number of bytes received, and of those that the other end has.
    received: AtomicU32,
    acknowledged: AtomicU32,
    /// Counter of the bytes, if they are counted.
    pub(crate) traffic: OnceLock<Arc<Traffic>>,
}

struct State {
    stream: Arc<TcpStream>,
    /// Number of the TCP connection.
    number: u64,
    /// Number of the last attempt to go on over another one.
    attempt: u64,
    phase: Phase,
    /// Longest time until there is another one.
    patience: Duration,
    /// The other end's node counts as gone after [`keepalive::SILENCE_MAX`].
    is_watched: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The handshake is not over.
    Begins,
    Open,
    /// The TCP connection is lost, and another one is awaited.
    Broken,
    Closed,
}

/// Bytes that have arrived.
#[derive(Default)]
struct Incoming {
    /// Number of the TCP connection that is read.
    number: u64,
    /// All so far.
    bytes: u64,
    /// Bytes that came over former TCP connections, or with the answer about this one, and are not
    /// consumed.
    carried: VecDeque<u8>,
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connection {
    pub(crate) fn new(stream: TcpStream, id: Id) -> Arc<Connection> {
        let stream = Arc::new(stream);
        Arc::new(Connection {
            id,
            end: OnceLock::new(),
            state: Mutex::new(State {
                stream: Arc::clone(&stream),
                number: 0,
                attempt: 0,
                phase: Phase::Begins,
                patience: REVIVAL_MAX,
                is_watched: false,
            }),
            changed: Condvar::new(),
            incoming: Mutex::default(),
            outgoing: Mutex::new(Outgoing::new(stream)),
            received: 0.into(),
            acknowledged: 0.into(),
            traffic: OnceLock::new(),
        })
    }

    /// Lets the connection last from now on. Both ends must do so, after the handshake: then each has
    /// all that the other one has sent.
    pub(crate) fn last(&self, end: End) -> io::Result<()> {
        lock(&self.outgoing).keep();
        // Set once: it would be the same end.
        let _ = self.end.set(end);
        self.keep_alive(&lock(&self.state))
    }

    fn lasts(&self) -> bool {
        self.end.get().is_some()
    }

    /// Whether this is the lasting connection with this id.
    pub(crate) fn is(&self, id: &Id) -> bool {
        self.lasts() && self.id == *id
    }

    /// The TCP connection, and its number.
    pub(crate) fn stream(&self) -> (Arc<TcpStream>, u64) {
        let state = lock(&self.state);
        (Arc::clone(&state.stream), state.number)
    }

    /// The handshake is over.
    pub(crate) fn open(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.stream.set_read_timeout(None)?;
        state.stream.set_write_timeout(None)?;
        self.keep_alive(&state)?;
        state.phase = Phase::Open;
        Ok(())
    }

    fn keep_alive(&self, state: &State) -> io::Result<()> {
        match (state.is_watched, self.end.get()) {
            (true, None) => keepalive::limit(&state.stream, keepalive::SILENCE_MAX),
            (true, _) => keepalive::limit(&state.stream, keepalive::CONNECTION_SILENCE_MAX),
            (false, end) => keepalive::keep(&state.stream, matches!(end, Some(End::Client(..)))),
        }
    }

    /// Makes the connection fail once the other end's node has been silent for
    /// [`keepalive::SILENCE_MAX`].
    pub(crate) fn limit_silence(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        absence::has_woken();
        state.is_watched = true;
        state.patience = keepalive::SILENCE_MAX - keepalive::CONNECTION_SILENCE_MAX;
        self.keep_alive(&state)
    }

    /// Ends the connection, both ways: whoever waits for it returns.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.state);
        state.phase = Phase::Closed;
        // Fails only if the connection is gone already.
        let _ = state.stream.shutdown(Shutdown::Both);
        drop(state);
        self.changed.notify_all();
    }

    /// Ends the direction in which this end sends.
    pub(crate) fn end_sending(&self) {
        if self.lasts() {
            return self.close();
        }
        // Fails only if the connection is gone already.
        let _ = lock(&self.state).stream.shutdown(Shutdown::Write);
    }

    /// Lower half of the number of bytes received.
    pub(crate) fn received(&self) -> u32 {
        self.received.load(Ordering::Relaxed)
    }

    /// The other end has received so many bytes (lower half).
    pub(crate) fn acknowledge(&self, bytes: u32) {
        self.acknowledged.store(bytes, Ordering::Relaxed);
    }

    /// Sends a record, and leaves in its place room for the next one. Without `may_wait` a rest may
    /// be left: then the answer is `false`.
    pub(crate) fn send(&self, record: &mut Vec<u8>, may_wait: bool) -> io::Result<bool> {
        let mut outgoing = lock(&self.outgoing);
        outgoing.push(record, self.acknowledged.load(Ordering::Relaxed));
        self.flush(outgoing, record, may_wait)
    }

    /// Adds a record to the rest that is sent with the next one.
    pub(crate) fn queue(&self, record: &mut Vec<u8>) {
        lock(&self.outgoing).push(record, self.acknowledged.load(Ordering::Relaxed));
    }

    /// Sends the rest of earlier records.
    pub(crate) fn send_rest(&self, room: &mut Vec<u8>, may_wait: bool) -> io::Result<bool> {
        self.flush(lock(&self.outgoing), room, may_wait)
    }

    /// Whether [`send`](Self::send) has left a rest.
    pub(crate) fn has_rest(&self) -> bool {
        lock(&self.outgoing).has_rest()
    }

    fn flush(
        &self,
        mut outgoing: MutexGuard<'_, Outgoing>,
        room: &mut Vec<u8>,
        may_wait: bool,
    ) -> io::Result<bool> {
        let flushed = outgoing.flush(may_wait);
        outgoing.give_room(room);
        let (number, kept_bytes) = (outgoing.number, outgoing.kept_bytes());
        drop(outgoing);
        let Err(error) = flushed else {
            return flushed;
        };
        if !self.lasts() || !matches!(lock(&self.state).phase, Phase::Open | Phase::Broken) {
            return Err(error);
        }
        if kept_bytes < WAIT_BYTES {
            // The bytes are sent again when there is another TCP connection. The reader of this end
            // finds that there has to be one, and the sender need not wait.
            let (stream, now) = self.stream();
            if now == number {
                let _ = stream.shutdown(Shutdown::Both);
            }
            return Ok(true);
        }
        match self.next(number, false) {
            Some(_) => Ok(true),
            None => Err(error),
        }
    }

    /// Waits for the TCP connection after the one with this number, which has ended: `is_orderly`,
    /// because the other end has closed it. `None`: there is none.
    fn next(&self, number: u64, is_orderly: bool) -> Option<(Arc<TcpStream>, u64)> {
        let since = Instant::now();
        let mut state = lock(&self.state);
        loop {
            if state.number != number {
                return Some((Arc::clone(&state.stream), state.number));
            }
            match (state.phase, self.end.get()) {
                (Phase::Begins | Phase::Closed, _) | (_, None) => return None,
                (Phase::Open, _) if is_orderly => return None,
                (Phase::Open, Some(End::Server)) => state.phase = Phase::Broken,
                (Phase::Open, Some(End::Client(again, patience))) => {
                    state.phase = Phase::Broken;
                    drop(state);
                    let is_revived = self.revive(again, *patience);
                    state = lock(&self.state);
                    if !is_revived && state.number == number {
                        state.phase = Phase::Closed;
                        self.changed.notify_all();
                    }
                }
                (Phase::Broken, Some(end)) => {
                    let is_server = matches!(end, End::Server);
                    let left = state.patience.saturating_sub(since.elapsed());
                    if is_server
                        && left.is_zero()
                        && !absence::excuses(&state.stream, since.elapsed())
                    {
                        state.phase = Phase::Closed;
                        self.changed.notify_all();
                        return None;
                    }
                    // The client's other thread ends its attempts by itself.
                    let waited = self.changed.wait_timeout(state, left.max(RETRY_AFTER));
                    state = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
            }
        }
    }

    /// Connects again, as often as it takes. Returns whether that succeeded.
    fn revive(&self, again: &Again, patience: Duration) -> bool {
        let since = Instant::now();
        let (mut refused_since, mut answered_since) = (None, since);
        loop {
            let error = match again().map(|lane| self.go_on_by(lane)) {
                Ok(Ok(())) => return true,
                // The answer of the other end is final.
                Ok(Err(LaneError::Refused(why))) => {
                    tracing::debug!("a lane does not go on: {why}");
                    return false;
                }
                Ok(Err(error)) | Err(error) => error,
            };
            tracing::debug!("carry on a lane: {error}");
            let is_refused = match &error {
                // Also if the connection was lost in the handshake.
                LaneError::Refused(_) | LaneError::Stranger | LaneError::Version { .. } => true,
                LaneError::Io { source, .. } => source.kind() == io::ErrorKind::ConnectionRefused,
                _ => false,
            };
            refused_since = is_refused.then(|| refused_since.unwrap_or_else(Instant::now));
            let is_gone = refused_since.is_some_and(|since| since.elapsed() >= REFUSED_MAX);
            if error.is_silence() {
                answered_since = Instant::now();
            }
            let state = lock(&self.state);
            // Something answers, but not the other end.
            let is_gone = is_gone || answered_since.elapsed() >= state.patience;
            if is_gone
                || since.elapsed() >= state.patience.max(patience)
                || state.phase == Phase::Closed
            {
                return false;
            }
            drop(state);
            std::thread::sleep(RETRY_AFTER);
        }
    }

    /// The client's part in going on over the TCP connection of another lane.
    fn go_on_by(&self, lane: Lane) -> Result<(), LaneError> {
        let (mut sender, mut receiver) = lane.split()?;
        let (stream, attempt) = {
            let mut state = lock(&self.state);
            state.attempt += 1;
            (Arc::clone(&state.stream), state.attempt)
        };
        let bytes = self.stop(&stream)?;
        let out = sender.begin();
        out.extend_from_slice(&self.id);
        out.extend_from_slice(&bytes.to_le_bytes());
        sender.send(Kind::Resume, attempt)?;
        let answer = receiver.recv_by(Instant::now() + HANDSHAKE_TIMEOUT)?;
        let theirs = match answer.kind {
            Kind::Resume => answer.payload.first_chunk().copied(),
            _ => None,
        };
        let theirs = theirs.ok_or(LaneError::Refused("the peer has abandoned the connection"))?;
        self.install(receiver.into_parts(), attempt, u64::from_le_bytes(theirs))
    }

    /// Continues on the TCP connection of another lane, on which the client has asked for it in its
    /// attempt with this number; it has received `theirs` bytes.
    pub(crate) fn resume(
        &self,
        (mut sender, receiver): (Sender, Receiver),
        attempt: u64,
        theirs: u64,
    ) -> Result<(), LaneError> {
        let stream = {
            let mut state = lock(&self.state);
            // An attempt that the client has given up may come later than the next one.
            if matches!(state.phase, Phase::Begins | Phase::Closed) || attempt <= state.attempt {
                return Err(LaneError::Closed);
            }
            state.attempt = attempt;
            // Before the former one ends: its reader must not take that for the end of the lane.
            state.phase = Phase::Broken;
            Arc::clone(&state.stream)
        };
        let bytes = self.stop(&stream)?;
        if !lock(&self.outgoing).has(theirs) {
            self.close();
            return Err(LaneError::Refused(
                "the peer asks to resend data that were discarded",
            ));
        }
        sender.begin().extend_from_slice(&bytes.to_le_bytes());
        sender.send(Kind::Resume, attempt)?;
        // The client sends nothing before it has the answer.
        let (stream, _) = receiver.into_parts();
        self.install((stream, Vec::new()), attempt, theirs)
    }

    /// Ends this TCP connection, the last one. Returns how many bytes have come over it and those
    /// before it.
    fn stop(&self, mut stream: &TcpStream) -> Result<u64, LaneError> {
        // From here on the kernel takes in nothing more, and nobody waits for the connection.
        let _ = stream.shutdown(Shutdown::Both);
        let mut incoming = lock(&self.incoming);
        let mut part = [0; 16 * 1024];
        while let Ok(bytes @ 1..) = stream.read(&mut part) {
            incoming.bytes += bytes as u64;
            incoming.carried.extend(&part[..bytes]);
        }
        if incoming.carried.len() > CARRIED_BYTES_MAX {
            drop(incoming);
            self.close();
            return Err(LaneError::Refused("the receive buffer is full"));
        }
        Ok(incoming.bytes)
    }

    /// Takes over a TCP connection with the bytes that were read from it, and sends again what the
    /// other end lacks, which has `theirs` bytes.
    fn install(
        &self,
        (stream, rest): (Arc<TcpStream>, Vec<u8>),
        attempt: u64,
        theirs: u64,
    ) -> Result<(), LaneError> {
        let mut outgoing = lock(&self.outgoing);
        if !outgoing.has(theirs) {
            return Err(LaneError::Refused(
                "the peer asks to resend data that were discarded",
            ));
        }
        let mut incoming = lock(&self.incoming);
        let mut state = lock(&self.state);
        if state.phase == Phase::Closed || state.attempt != attempt {
            return Err(LaneError::Closed);
        }
        let timeout = state.stream.read_timeout().unwrap_or(None);
        let set = stream.set_read_timeout(timeout);
        state.stream = Arc::clone(&stream);
        state.number += 1;
        state.phase = Phase::Open;
        set.and_then(|()| self.keep_alive(&state))
            .map_err(|source| LaneError::Io {
                doing: "preparing another connection",
                source,
            })?;
        incoming.number = state.number;
        incoming.bytes += rest.len() as u64;
        incoming.carried.extend(rest);
        let number = state.number;
        outgoing.continue_on(Arc::clone(&stream), number, theirs);
        drop((state, incoming, outgoing));
        self.changed.notify_all();
        tracing::debug!("a lane continues on another connection");
        self.send_again(&stream, number);
        Ok(())
    }

    /// Sends what the other end lacks. Others of this end may send and receive meanwhile: the other
    /// end may have to send much, too, before it reads.
    fn send_again(&self, stream: &TcpStream, number: u64) {
        loop {
            let mut outgoing = lock(&self.outgoing);
            // An error is found by whoever uses the connection next.
            if outgoing.number != number || !matches!(outgoing.flush(false), Ok(false)) {
                return;
            }
            drop(outgoing);
            let mut polled = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
            let _ = poll(&mut polled, PollTimeout::NONE);
        }
    }

    /// Whether this TCP connection, which has hung up, has nothing more to read, and there is another
    /// one: waits for it.
    pub(crate) fn goes_on(&self, stream: &TcpStream, number: u64) -> bool {
        self.lasts()
            && !matches!(stream.peek(&mut [0]), Ok(1))
            && self.next(number, false).is_some()
    }
}

/// The end of a connection that reads.
pub(crate) struct Reader {
    pub(crate) connection: Arc<Connection>,
    stream: Arc<TcpStream>,
    number: u64,
}

impl Reader {
    pub(crate) fn of(connection: &Arc<Connection>) -> Reader {
        let (stream, number) = connection.stream();
        Reader {
            connection: Arc::clone(connection),
            stream,
            number,
        }
    }

    /// The TCP connection that is read.
    pub(crate) fn stream(&self) -> &Arc<TcpStream> {
        &self.stream
    }

    /// Whether bytes are here that no TCP connection shows any more.
    pub(crate) fn has_carried(&self) -> bool {
        // Only a lasting connection has any; its lock may be held by a reader of this end alone.
        self.connection.lasts() && !lock(&self.connection.incoming).carried.is_empty()
    }

    /// Reads some bytes; 0: the other end has closed the connection.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.read_once(into);
            let is_orderly = match &read {
                Ok(0) => !has_hung_up(&self.stream),
                Ok(_) => return read,
                Err(error) => match error.kind() {
                    io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock => return read,
                    _ => false,
                },
            };
            match self.connection.next(self.number, is_orderly) {
                Some((stream, number)) => (self.stream, self.number) = (stream, number),
                None => return read,
            }
        }
    }

    fn read_once(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut incoming = lock(&self.connection.incoming);
        if !incoming.carried.is_empty() {
            let read = incoming.carried.read(into);
            if incoming.carried.is_empty() {
                incoming.carried = VecDeque::new();
            }
            return read;
        }
        if incoming.number != self.number {
            // Find the new one.
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let bytes = (&*self.stream).read(into)?;
        incoming.bytes += bytes as u64;
        let received = incoming.bytes as u32;
        self.connection.received.store(received, Ordering::Relaxed);
        if let Some(traffic) = self.connection.traffic.get() {
            traffic.received.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(bytes)
    }
}

/// Whether a connection whose end was read is dead, and not only closed by the other side: of an
/// error only the first caller learns.
fn has_hung_up(stream: &TcpStream) -> bool {
    let mut polled = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let events = poll(&mut polled, PollTimeout::ZERO).map(|_| polled[0].revents());
    events.is_ok_and(|events| events.is_some_and(|events| events.contains(PollFlags::POLLHUP)))
}
