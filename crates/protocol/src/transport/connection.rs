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
//!   Resume: it takes this connection        ─────▶
//!   the former lane's bytes from there on   ◀────▶  likewise
//! ```
//!
//! So each frame arrives once and in its place, and those who send and receive frames notice nothing
//! but the time that it took. Each frame says how many bytes its sender has; those need not be kept.
//! The request number of a Resume counts the client's attempts: the last one holds.
//! Without its confirmation the server would take the end of an attempt that has timed out for the end of the lane.

mod linger;

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::LaneError;
use crate::transport::frame::Kind;
use crate::transport::handshake::HANDSHAKE_TIMEOUT;
use crate::transport::keepalive;
use crate::transport::lane::Lane;
use crate::transport::lasting::LastingLanes;
use crate::transport::outgoing::{Outgoing, WAIT_BYTES};
use crate::transport::receiver::Receiver;
use crate::transport::sender::Sender;
use crate::transport::traffic::Traffic;

/// Names a lasting connection: the hash of its handshake.
pub(crate) type Id = [u8; 32];

/// Time between two attempts to connect again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Size of a record from which its sender checks that the other end still wants it.
const BULK_BYTES: usize = 32 << 10;
/// Most bytes that are taken over from former TCP connections while nobody reads them: several times
/// what the kernel holds for one (`tcp_rmem`), so only an end that connects again on purpose has more.
const CARRIED_BYTES_MAX: usize = 64 << 20;

/// Connects a client again: opens another lane to the same server, however long that takes. An error ends the lane.
pub type Again = Arc<dyn Fn() -> Result<Lane, LaneError> + Send + Sync>;

/// Part of an end in a lasting connection, when the TCP connection is lost.
pub(crate) struct End {
    /// How a client connects again. A server waits until it has.
    pub(crate) again: Option<Again>,
    pub(crate) lanes: Arc<LastingLanes>,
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

#[derive(Clone)]
struct State {
    stream: Arc<TcpStream>,
    /// Number of the TCP connection.
    number: u64,
    /// Number of the last attempt to go on over another one.
    attempt: u64,
    phase: Phase,
    /// Whether the TCP connection ends on this machine, as at a tunnel.
    is_loopback: bool,
    /// Whether it is always probed eagerly, and whether it is for now.
    is_watched: bool,
    is_eager: bool,
    ending: Ending,
}

/// How far the end of a lasting connection has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    InUse,
    /// It [lingers](linger). With the number of the TCP connection that has been shut down for sending, if one has.
    Dropped(Option<u64>),
    /// The other end needs to hear nothing more.
    Agreed,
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
    pub(crate) fn new(stream: impl Into<Arc<TcpStream>>, id: Id) -> Arc<Connection> {
        let stream = stream.into();
        Arc::new(Connection {
            id,
            end: OnceLock::new(),
            state: Mutex::new(State {
                stream: Arc::clone(&stream),
                number: 0,
                attempt: 0,
                phase: Phase::Begins,
                is_loopback: is_loopback(&stream),
                is_eager: false,
                ending: Ending::InUse,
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
    pub(crate) fn last(self: &Arc<Self>, end: End) -> io::Result<()> {
        end.lanes.add(self);
        lock(&self.outgoing).keep();
        // Set once: it would be the same end.
        let _ = self.end.set(end);
        self.keep_alive(&lock(&self.state))
    }

    fn lasts(&self) -> bool {
        self.end.get().is_some()
    }

    /// Lets a connection end without a word, whose TCP connection is meant for another one.
    pub(crate) fn stop_lasting(&self) {
        let mut state = lock(&self.state);
        (state.phase, state.ending) = (Phase::Closed, Ending::Agreed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.state).phase == Phase::Closed
    }

    pub(crate) fn is_loopback(&self) -> bool {
        lock(&self.state).is_loopback
    }

    /// As [`stream`](Self::stream), unless that is known to be lost or ending.
    pub(crate) fn open_stream(&self) -> Option<(Arc<TcpStream>, u64)> {
        let state = lock(&self.state);
        (state.phase == Phase::Open && state.ending == Ending::InUse)
            .then(|| (Arc::clone(&state.stream), state.number))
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
        let probes = match self.end.get() {
            // A tunnel leaves data unread for as long as an outage lasts.
            _ if state.is_loopback => keepalive::IDLE,
            None if state.is_watched => keepalive::LIMITED,
            Some(_) if state.is_watched || state.is_eager => keepalive::EAGER,
            Some(End { again: Some(_), .. }) => keepalive::REPLACEABLE,
            _ => keepalive::IDLE,
        };
        probes.apply(&state.stream)
    }

    /// See [`Receiver::watch`].
    pub(crate) fn watch(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.is_watched = true;
        self.keep_alive(&state)
    }

    pub(crate) fn probe_eagerly(&self, is_eager: bool) {
        let mut state = lock(&self.state);
        if std::mem::replace(&mut state.is_eager, is_eager) != is_eager {
            // After an error a loss is only noticed later.
            let _ = self.keep_alive(&state);
        }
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
        // An end that lingers would discard a whole transfer.
        if record.len() >= BULK_BYTES
            && self.lasts()
            && self
                .open_stream()
                .is_some_and(|(stream, _)| linger::is_dropped_by_peer(&stream))
        {
            lock(&self.state).ending = Ending::Agreed;
            return Err(io::ErrorKind::BrokenPipe.into());
        }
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
    pub(crate) fn next(&self, number: u64, is_orderly: bool) -> Option<(Arc<TcpStream>, u64)> {
        let mut state = lock(&self.state);
        while state.number == number {
            match (state.phase, &self.end.get()?.again) {
                (Phase::Begins | Phase::Closed, _) => return None,
                (Phase::Open, _) if is_orderly => {
                    state.ending = Ending::Agreed;
                    return None;
                }
                (Phase::Open, None) => state.phase = Phase::Broken,
                (Phase::Open, Some(again)) => {
                    state.phase = Phase::Broken;
                    drop(state);
                    let revived = self.revive(again);
                    state = lock(&self.state);
                    if let Err(error) = revived {
                        tracing::debug!("a lane does not go on: {error}");
                        (state.phase, state.ending) = (Phase::Closed, Ending::Agreed);
                        self.changed.notify_all();
                    }
                }
                (Phase::Broken, _) => {
                    state = self
                        .changed
                        .wait(state)
                        .unwrap_or_else(PoisonError::into_inner)
                }
            }
        }
        Some((Arc::clone(&state.stream), state.number))
    }

    /// Connects again, as often as it takes, unless this end is closed meanwhile.
    fn revive(&self, again: &Again) -> Result<(), LaneError> {
        while !self.is_closed() {
            match self.go_on_by(again()?) {
                // The answer of the other end is final.
                over @ (Ok(()) | Err(LaneError::Refused(_))) => return over,
                Err(error) => tracing::debug!("carry on a lane: {error}"),
            }
            std::thread::sleep(RETRY_AFTER);
        }
        Ok(())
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
        sender.begin();
        sender.send(Kind::Resume, attempt)?;
        self.install(receiver.into_parts(), attempt, u64::from_le_bytes(theirs))
    }

    /// Continues on the TCP connection of another lane, on which the client has asked for it in its
    /// attempt with this number; it has received `theirs` bytes.
    pub(crate) fn resume(
        &self,
        (mut sender, mut receiver): (Sender, Receiver),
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
        receiver.recv()?;
        self.install(receiver.into_parts(), attempt, theirs)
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
        state.is_loopback = is_loopback(&stream);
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
        self.shut_down_if_dropped();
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
                Ok(0) => !has_hung_up(&self.stream) || self.connection.has_shut_down(self.number),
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

fn is_loopback(stream: &TcpStream) -> bool {
    stream
        .peer_addr()
        .is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Whether a connection whose end was read is dead, and not only closed by the other side: of an
/// error only the first caller learns.
fn has_hung_up(stream: &TcpStream) -> bool {
    let mut polled = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let events = poll(&mut polled, PollTimeout::ZERO).map(|_| polled[0].revents());
    events.is_ok_and(|events| events.is_some_and(|events| events.contains(PollFlags::POLLHUP)))
}
