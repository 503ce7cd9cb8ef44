//! Beginning of a connection: versions are compared, and both sides prove that they know the
//! secret, by the Noise pattern NNpsk0.
//!
//! ```text
//!   client                                server
//!   greeting, ephemeral key     ───────▶  drops the connection unless that proves the secret
//!                               ◀───────  greeting, ephemeral key
//!   first sealed record         ───────▶  shows that the client is no replay
//!                               ◀───────  first sealed record
//! ```
//!
//! A stranger learns from a server that it is one, and its version; nothing more.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snow::resolvers::{DefaultResolver, FallbackResolver, RingResolver};
use snow::{Builder, HandshakeState};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::error::LaneError;
use crate::transport::connection::{Connection, Id};
use crate::transport::frame::MAGIC;
use crate::transport::receiver::Receiver;
use crate::transport::seal::Keys;
use crate::transport::secret::Secret;
use crate::transport::sender::Sender;

/// Time a connection may take from its first byte until both sides have proved the secret; also
/// the time a client waits to be connected.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const VERSION: u16 = 6;
const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
const PROLOGUE: &[u8] = b"homenode lane 6";
/// Length of each message of that pattern: a public key and a tag.
const MESSAGE_BYTES: usize = 48;
/// Kind of the proof; see [`Kind`](crate::Kind).
const KIND_PROOF: u16 = 0;

/// First part of a hello. Its layout is the same in all versions for ever.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Greeting {
    magic: u32,
    version: u16,
    /// Zero.
    reserved: u16,
}

const _: () = assert!(size_of::<Greeting>() == 8);

const GREETING: Greeting = Greeting {
    magic: MAGIC,
    version: VERSION,
    reserved: 0,
};

/// The connection and its two directions.
pub(crate) type Established = (Arc<Connection>, Sender, Receiver);

/// The client's side. On failure the connection is closed.
pub(crate) fn connect(
    stream: TcpStream,
    secret: &Secret,
    deadline: Instant,
) -> Result<Established, LaneError> {
    let rejected = |error| match error {
        LaneError::Closed => LaneError::Refused("the other side rejected our proof of the secret"),
        other => other,
    };
    let mut link = Link::new(stream, deadline)?;
    let mut noise = noise(secret, Builder::build_initiator)?;
    link.write(&write_message(&mut noise)?)?;
    link.read_greeting()?;
    read_message(&mut noise, &link.read_array().map_err(rejected)?)?;
    let (id, keys) = split(noise)?;
    let connection = Connection::new(link.stream, id);
    let mut sender = Sender::new(Arc::clone(&connection), keys.client_to_server);
    let mut receiver = Receiver::new(&connection, keys.server_to_client);
    sender.send_number(KIND_PROOF, 0)?;
    recv_proof(&mut receiver, deadline).map_err(rejected)?;
    finish(&connection)?;
    Ok((connection, sender, receiver))
}

/// The server's side. On failure the connection is closed.
pub(crate) fn accept(
    stream: TcpStream,
    secret: &Secret,
    deadline: Instant,
) -> Result<Established, LaneError> {
    let mut link = Link::new(stream, deadline)?;
    link.read_greeting().inspect_err(|error| {
        if matches!(error, LaneError::Version { .. }) {
            link.tell_version();
        }
    })?;
    let mut noise = noise(secret, Builder::build_responder)?;
    read_message(&mut noise, &link.read_array()?).inspect_err(|_| link.tell_version())?;
    link.write(&write_message(&mut noise)?)?;
    let (id, keys) = split(noise)?;
    let connection = Connection::new(link.stream, id);
    let mut sender = Sender::new(Arc::clone(&connection), keys.server_to_client);
    let mut receiver = Receiver::new(&connection, keys.client_to_server);
    recv_proof(&mut receiver, deadline)?;
    sender.send_number(KIND_PROOF, 0)?;
    finish(&connection)?;
    Ok((connection, sender, receiver))
}

fn noise<'a>(
    secret: &'a Secret,
    build: fn(Builder<'a>) -> Result<HandshakeState, snow::Error>,
) -> Result<HandshakeState, LaneError> {
    let resolver = FallbackResolver::new(Box::new(RingResolver), Box::new(DefaultResolver));
    let built = PATTERN.parse().and_then(|pattern| {
        let builder = Builder::with_resolver(pattern, Box::new(resolver));
        build(builder.prologue(PROLOGUE)?.psk(0, &secret.0)?)
    });
    built.map_err(|_| LaneError::Misuse("the handshake cannot be prepared"))
}

fn write_message(noise: &mut HandshakeState) -> Result<[u8; MESSAGE_BYTES], LaneError> {
    let mut message = [0; MESSAGE_BYTES];
    match noise.write_message(&[], &mut message) {
        Ok(MESSAGE_BYTES) => Ok(message),
        _ => Err(LaneError::Misuse("no key for the handshake")),
    }
}

fn read_message(
    noise: &mut HandshakeState,
    message: &[u8; MESSAGE_BYTES],
) -> Result<(), LaneError> {
    let read = noise.read_message(message, &mut [0; MESSAGE_BYTES]);
    read.map(drop)
        .map_err(|_| LaneError::Refused("the other side has another secret"))
}

/// Returns the id and the keys of a connection whose handshake is complete.
fn split(mut noise: HandshakeState) -> Result<(Id, Keys), LaneError> {
    let hash = noise.get_handshake_hash().first_chunk().copied();
    let id = hash.ok_or(LaneError::Misuse("a hash that is too short"))?;
    let (client_to_server, server_to_client) = noise.dangerously_get_raw_split();
    Ok((id, Keys::new(&client_to_server, &server_to_client)?))
}

fn recv_proof(receiver: &mut Receiver, deadline: Instant) -> Result<(), LaneError> {
    match receiver.recv_empty(deadline)?.kind {
        KIND_PROOF => Ok(()),
        _ => Err(LaneError::Refused(
            "first frame is not the proof of the secret",
        )),
    }
}

/// Takes the handshake's time limits off the connection.
fn finish(connection: &Connection) -> Result<(), LaneError> {
    connection.open().map_err(|source| LaneError::Io {
        doing: "removing the handshake's timeout",
        source,
    })
}

/// A connection whose other side is unknown: every read is bounded in size and time.
struct Link {
    stream: TcpStream,
    deadline: Instant,
}

impl Link {
    fn new(stream: TcpStream, deadline: Instant) -> Result<Link, LaneError> {
        sys::tcp::retransmit_early(stream.as_fd());
        let set = stream
            .set_nonblocking(false)
            .and_then(|()| stream.set_nodelay(true))
            .and_then(|()| stream.set_write_timeout(Some(HANDSHAKE_TIMEOUT)));
        set.map_err(|source| LaneError::Io {
            doing: "preparing the connection",
            source,
        })?;
        Ok(Link { stream, deadline })
    }

    fn write(&mut self, message: &[u8]) -> Result<(), LaneError> {
        let hello = [GREETING.as_bytes(), message].concat();
        let written = self.stream.write_all(&hello);
        written.map_err(|e| LaneError::of_stream("sending the hello", e))
    }

    /// Checks the version before anything that a version may change is read.
    fn read_greeting(&mut self) -> Result<(), LaneError> {
        let bytes: [u8; size_of::<Greeting>()] = self.read_array()?;
        let Ok(greeting) = Greeting::read_from_bytes(&bytes) else {
            return Err(LaneError::Refused("short hello"));
        };
        if greeting.magic != MAGIC {
            return Err(LaneError::Stranger);
        }
        if greeting.version != VERSION {
            let (ours, theirs) = (VERSION, greeting.version);
            return Err(LaneError::Version { ours, theirs });
        }
        if greeting.reserved != 0 {
            return Err(LaneError::Refused("hello with reserved bits set"));
        }
        Ok(())
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], LaneError> {
        let mut bytes = [0; N];
        let mut filled = 0;
        while filled < N {
            match self.read(&mut bytes[filled..])? {
                0 => return Err(LaneError::Closed),
                read => filled += read,
            }
        }
        Ok(bytes)
    }

    /// One read that ends at the deadline.
    fn read(&mut self, into: &mut [u8]) -> Result<usize, LaneError> {
        use std::io::ErrorKind::{Interrupted, WouldBlock};
        loop {
            let left = self.deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(LaneError::TimedOut);
            }
            let set = self.stream.set_read_timeout(Some(left));
            set.map_err(|source| LaneError::Io {
                doing: "setting the read timeout",
                source,
            })?;
            match self.stream.read(into) {
                Ok(bytes) => return Ok(bytes),
                Err(e) if matches!(e.kind(), Interrupted | WouldBlock) => {}
                Err(e) => return Err(LaneError::of_stream("receiving the hello", e)),
            }
        }
    }

    /// Sends this side's version to a client that is refused. Then discards the client's data
    /// (bounded): closing with unread bytes would reset the connection and lose the answer.
    fn tell_version(&mut self) {
        const DISCARDED_READS_MAX: u32 = 16;
        let told = self.stream.write_all(GREETING.as_bytes());
        if told
            .and_then(|()| self.stream.shutdown(Shutdown::Write))
            .is_err()
        {
            return;
        }
        for _ in 0..DISCARDED_READS_MAX {
            if !matches!(self.read(&mut [0; 256]), Ok(1..)) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    const SECRET: Secret = Secret([1; 32]);

    /// Sends the first message of a client, as somebody could who has recorded it.
    fn replay(client: &mut TcpStream) {
        let mut noise = noise(&SECRET, Builder::build_initiator).unwrap();
        client.write_all(GREETING.as_bytes()).unwrap();
        client
            .write_all(&write_message(&mut noise).unwrap())
            .unwrap();
    }

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    /// Error of an accept limited to 200 ms whose client does `act`.
    fn stranger(act: impl FnOnce(&mut TcpStream) + Send + 'static) -> LaneError {
        let (mut client, server) = pair();
        let acting = thread::spawn(move || {
            act(&mut client);
            client
        });
        let began = Instant::now();
        let deadline = began + Duration::from_millis(200);
        let error = accept(server, &SECRET, deadline).map(|_| ()).unwrap_err();
        assert!(
            began.elapsed() < Duration::from_secs(1),
            "took {:?}",
            began.elapsed()
        );
        drop(acting.join().unwrap());
        error
    }

    #[test]
    fn silent_stranger_times_out() {
        assert!(matches!(stranger(|_| ()), LaneError::TimedOut));
    }

    #[test]
    fn slow_stranger_times_out_as_a_whole() {
        let error = stranger(|client| {
            for byte in GREETING.as_bytes().iter().chain(&[0; 20]) {
                let _ = client.write_all(&[*byte]);
                thread::sleep(Duration::from_millis(30));
            }
        });
        assert!(matches!(error, LaneError::TimedOut), "{error:?}");
    }

    #[test]
    fn stranger_without_proof_times_out_and_gets_only_the_hello() {
        let error = stranger(|client| {
            replay(client);
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).unwrap();
            assert_eq!(answer.len(), 8 + MESSAGE_BYTES);
            assert_eq!(&answer[..8], GREETING.as_bytes());
        });
        assert!(matches!(error, LaneError::TimedOut), "{error:?}");
    }

    #[test]
    fn client_of_a_silent_server_times_out() {
        let (client, _server) = pair();
        let deadline = Instant::now() + Duration::from_millis(100);
        let error = connect(client, &SECRET, deadline).map(|_| ()).unwrap_err();
        assert!(matches!(error, LaneError::TimedOut), "{error:?}");
    }

    #[test]
    fn malformed_greetings_are_refused() {
        let http = stranger(|client| client.write_all(b"GET / HTTP/1.1\r\n").unwrap());
        assert!(matches!(http, LaneError::Stranger), "{http:?}");
        let reserved = Greeting {
            reserved: 1,
            ..GREETING
        };
        let error = stranger(move |client| client.write_all(reserved.as_bytes()).unwrap());
        assert!(matches!(error, LaneError::Refused(_)), "{error:?}");
        let error = stranger(|client| client.shutdown(Shutdown::Both).unwrap());
        assert!(matches!(error, LaneError::Closed), "{error:?}");
    }

    #[test]
    fn other_version_is_told_both_ways() {
        let newer = Greeting {
            version: VERSION + 1,
            ..GREETING
        };
        let error = stranger(move |client| {
            client.write_all(newer.as_bytes()).unwrap();
            client.write_all(&[0; 100]).unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).unwrap();
            assert_eq!(answer, GREETING.as_bytes());
            client.shutdown(Shutdown::Both).unwrap();
        });
        let text = error.to_string();
        let both = format!("{VERSION} here, {} on the other", VERSION + 1);
        assert!(text.contains(&both), "{text}");

        let (client, mut server) = pair();
        server.write_all(newer.as_bytes()).unwrap();
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let error = connect(client, &SECRET, deadline).map(|_| ()).unwrap_err();
        assert!(
            matches!(error, LaneError::Version { ours: VERSION, theirs } if theirs == VERSION + 1),
            "{error:?}"
        );
    }

    #[test]
    fn record_before_the_proof_may_not_be_large() {
        let error = stranger(|client| {
            replay(client);
            client.write_all(&41_u32.to_le_bytes()).unwrap();
        });
        assert!(
            matches!(error, LaneError::Refused("record longer than allowed")),
            "{error:?}"
        );
    }
}
