//! Both directions of a connection, for the one thread that serves it.

use std::fmt;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::error::LaneError;
use crate::transport::connection::{Again, Connection, End};
use crate::transport::frame::{Frame, Kind};
use crate::transport::handshake::{self, Established, HANDSHAKE_TIMEOUT};
use crate::transport::lasting::LastingLanes;
use crate::transport::receiver::Receiver;
use crate::transport::secret::Secret;
use crate::transport::sender::Sender;

/// An established lane: encrypted, and both sides have proved that they know the secret.
///
/// Dropping it closes the connection. An idle lane holds about 12 KiB; buffers that grew with large
/// frames, up to 1.1 MiB each way, are released after a second without traffic.
pub struct Lane {
    connection: Arc<Connection>,
    sender: Sender,
    receiver: Receiver,
}

impl Lane {
    /// The client's side: connects and proves that it knows the secret. Takes at most twice
    /// [`HANDSHAKE_TIMEOUT`].
    ///
    /// # Errors
    /// Any but [`TooLarge`](LaneError::TooLarge) and [`Misuse`](LaneError::Misuse);
    /// [`Refused`](LaneError::Refused) if either side's secret is not the other's. The connection
    /// is closed.
    pub fn connect(addr: SocketAddr, secret: &Secret) -> Result<Lane, LaneError> {
        Lane::connect_saying(&[], addr, HANDSHAKE_TIMEOUT, secret)
    }

    /// As [`connect`](Self::connect), but first sends `hello`, for a port that has several purposes,
    /// and waits at most `within` until it is connected.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_saying(
        hello: &[u8],
        addr: SocketAddr,
        within: Duration,
        secret: &Secret,
    ) -> Result<Lane, LaneError> {
        let connected = TcpStream::connect_timeout(&addr, within);
        let mut stream = connected.map_err(|source| LaneError::Io {
            doing: "connecting",
            source,
        })?;
        let sent = stream.write_all(hello);
        sent.map_err(|error| LaneError::of_stream("sending the hello", error))?;
        Lane::over(stream, secret)
    }

    /// The client's side, on a stream that is connected already: proves that it knows the secret.
    /// Takes at most [`HANDSHAKE_TIMEOUT`].
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn over(stream: TcpStream, secret: &Secret) -> Result<Lane, LaneError> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        handshake::connect(stream, secret, deadline).map(Lane::of)
    }

    /// The server's side, on an accepted stream: lets the client prove that it knows the secret.
    /// Takes at most [`HANDSHAKE_TIMEOUT`], whatever the client does.
    ///
    /// # Errors
    /// As [`connect`](Self::connect). The connection is closed; nothing was allocated on the
    /// client's word.
    pub fn accept(stream: TcpStream, secret: &Secret) -> Result<Lane, LaneError> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        handshake::accept(stream, secret, deadline).map(Lane::of)
    }

    /// Lets a client's lane last: when its TCP connection is lost it goes
    /// on over that of another lane, which `again` opens to the same
    /// server. The server has to let it [`last`](Self::last), too.
    ///
    /// # Errors
    /// [`Io`](LaneError::Io): the kernel refuses an option.
    pub fn last_by(self, again: Again, lanes: &Arc<LastingLanes>) -> Result<Lane, LaneError> {
        self.lasting(End {
            again: Some(again),
            lanes: Arc::clone(lanes),
        })
    }

    /// Lets a server's lane last: see [`last_by`](Self::last_by) and [`LastingLanes::resume`].
    ///
    /// # Errors
    /// [`Io`](LaneError::Io): the kernel refuses an option.
    pub fn last(self, lanes: &Arc<LastingLanes>) -> Result<Lane, LaneError> {
        self.lasting(End {
            again: None,
            lanes: Arc::clone(lanes),
        })
    }

    fn lasting(self, end: End) -> Result<Lane, LaneError> {
        let kept = self.connection.last(end);
        kept.map(|()| self).map_err(|source| LaneError::Io {
            doing: "keeping the connection alive",
            source,
        })
    }

    fn of((connection, sender, receiver): Established) -> Lane {
        Lane {
            connection,
            sender,
            receiver,
        }
    }

    /// Whether its connection ends on this machine.
    pub fn is_loopback(&self) -> bool {
        self.connection.is_loopback()
    }

    /// See [`Sender::mind_tunnel`].
    pub fn mind_tunnel(&mut self, round_trip: Duration) {
        self.sender.mind_tunnel(round_trip);
    }

    /// The buffer for the next payload: see [`Sender::begin`].
    pub fn begin(&mut self) -> &mut Vec<u8> {
        self.sender.begin()
    }

    /// Seals what was appended since [`begin`](Self::begin) and sends it with one write: see
    /// [`Sender::send`], also for errors.
    pub fn send(&mut self, kind: Kind, request: u64) -> Result<(), LaneError> {
        self.sender.send(kind, request)
    }

    /// Waits for the next frame: see [`Receiver::recv`], also for errors.
    pub fn recv(&mut self) -> Result<Frame<'_>, LaneError> {
        self.receiver.recv_releasing(self.sender.releasable())
    }

    /// Separates the directions, for a connection on which one thread sends and another receives.
    ///
    /// # Errors
    /// [`Closed`](LaneError::Closed) if an earlier call on this lane failed.
    pub fn split(self) -> Result<(Sender, Receiver), LaneError> {
        self.check()?;
        Ok((self.sender, self.receiver))
    }

    /// A handle with which another thread can end this lane, also after [`split`](Self::split). It
    /// does not keep the connection open.
    ///
    /// # Errors
    /// [`Closed`](LaneError::Closed) if an earlier call on this lane failed.
    pub fn shutdown_handle(&self) -> Result<Closer, LaneError> {
        self.check()?;
        Ok(Closer(Arc::downgrade(&self.connection)))
    }

    fn check(&self) -> Result<(), LaneError> {
        if self.sender.has_failed() || self.receiver.has_failed() {
            return Err(LaneError::Closed);
        }
        Ok(())
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lane")
            .field(&self.connection.stream().0)
            .finish()
    }
}

/// Ends a lane from another thread, or examines it.
#[derive(Clone)]
pub struct Closer(Weak<Connection>);

impl Closer {
    /// Ends the lane: a blocked send or receive returns [`LaneError::Closed`], so do later ones
    /// once frames that have already come in are consumed. The other side sees the end too.
    /// Without effect on a lane that has ended.
    pub fn close(&self) {
        if let Some(connection) = self.0.upgrade() {
            connection.close();
        }
    }

    /// The present TCP connection, to ask the kernel about it; `None` if the lane has ended.
    pub fn stream(&self) -> Option<Arc<TcpStream>> {
        Some(self.0.upgrade()?.stream().0)
    }

    /// Whether the lane is open, and its connection ends on this machine, as at a tunnel.
    pub fn is_loopback(&self) -> bool {
        self.0
            .upgrade()
            .is_some_and(|connection| connection.is_loopback() && !connection.is_closed())
    }

    /// Returns the time since the kernel of the other node was last heard on this lane; `None`: the lane does not show that.
    pub fn unheard_for(&self) -> Option<Duration> {
        let connection = self
            .0
            .upgrade()
            .filter(|connection| !connection.is_loopback())?;
        sys::tcp::unheard_for(connection.stream().0.as_fd()).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::transport::receiver::KEPT_BYTES;

    #[test]
    fn an_attempt_to_go_on_that_comes_late_changes_nothing() {
        let secret = Secret::random().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let pair = || {
            thread::scope(|scope| {
                let client = scope.spawn(|| Lane::connect(addr, &secret).unwrap());
                let server = Lane::accept(listener.accept().unwrap().0, &secret);
                (client.join().unwrap(), server.unwrap())
            })
        };
        let (client, server) = pair();
        let lanes = Arc::<LastingLanes>::default();
        let server = server.last(&lanes).unwrap();
        let mut payload = client.connection.id.to_vec();
        payload.extend(u64::from(client.connection.received()).to_le_bytes());
        let go_on = |attempt| {
            let (mut other, by) = pair();
            other.send(Kind::Resume, attempt).unwrap();
            (other, lanes.resume(by.split().unwrap(), attempt, &payload))
        };
        let (_second, went_on) = go_on(2);
        went_on.unwrap();
        let (_first, late) = go_on(1);
        assert!(matches!(late, Err(LaneError::Closed)), "{late:?}");
        assert_eq!(server.connection.stream().1, 1);
        // Nor does one that the client gives up before it has the answer.
        let (_, by) = pair();
        assert!(lanes.resume(by.split().unwrap(), 3, &payload).is_err());
        let (_fourth, went_on) = go_on(4);
        went_on.unwrap();
        assert_eq!(server.connection.stream().1, 2);
    }

    #[test]
    fn idle_lane_gives_large_buffers_back() {
        let secret = Secret::random().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let server = thread::spawn({
            let secret = secret.clone();
            move || {
                let mut lane = Lane::accept(listener.accept().unwrap().0, &secret).unwrap();
                lane.recv().unwrap();
                lane.begin().resize(1 << 20, 1);
                lane.send(Kind::Result, 1).unwrap();
                thread::sleep(Duration::from_millis(1500));
                lane.send(Kind::Result, 2).unwrap();
                lane.recv().unwrap();
            }
        });
        let mut lane = Lane::connect(addr, &secret).unwrap();
        assert!(lane.receiver.buffer_capacity() <= KEPT_BYTES);
        lane.begin().resize(1 << 20, 2);
        lane.send(Kind::Call, 1).unwrap();
        lane.recv().unwrap();
        assert!(lane.receiver.buffer_capacity() > 1 << 20);
        assert!(lane.sender.releasable().is_some());
        assert_eq!(lane.recv().unwrap().request, 2);
        assert!(lane.receiver.buffer_capacity() <= KEPT_BYTES);
        assert!(lane.sender.releasable().is_none());
        assert_eq!(lane.connection.stream().0.read_timeout().unwrap(), None);
        lane.send(Kind::Call, 3).unwrap();
        server.join().unwrap();
    }
}
