//! Messages between node daemons over a connection.
//!
//! ```text
//!   connecting node                       listening node
//!   hello (`protocol::messages::hello`) ─▶ finds the id: a member's key, or an invitation
//!   handshake of a lane with the secret that belongs to it
//!   question                           ─▶
//!                                      ◀─ answer; for `Start`, more of them until it has ended
//! ```
//!
//! A stranger gets no answer at all. Messages are JSON, so that adjacent versions can leave fields
//! out and ignore new ones.

use std::io::Read;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use protocol::messages::hello::{HELLO_BYTES, Id};
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{HANDSHAKE_TIMEOUT, Kind, Lane, LaneError, Secret};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::membership::identity::PublicKey;
use crate::membership::members::Member;
use crate::membership::members::proof::{Entry, Proof};

/// Longest message in bytes.
const MESSAGE_BYTES_MAX: usize = 6 << 20;
/// Most bytes of a message in one frame.
const PART_BYTES: usize = 2 << 20;

/// Questions of one member to another.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Run a job's guests. The setup's address is home's port; the host fills in where it sees home.
    Start {
        /// The beginning of the runtime.
        setup: Box<RuntimeSetup>,
        /// The asking node's clock, in milliseconds since 1970.
        clock_ms: u64,
    },
    /// All members that the asking node knows; the answer holds those of the other.
    Exchange {
        /// All entries.
        members: Vec<Member>,
        /// Their proofs, in the same order.
        proofs: Vec<Proof>,
        /// As that of [`Start`](Self::Start).
        clock_ms: u64,
    },
    /// Asks which daemon this is.
    Who,
    /// Connect to the asking node, and wait for its datagrams.
    Reach,
    /// Probe the [throughput](crate::network::link_probes) both ways.
    Throughput,
    /// Does the runtime with this pid still live?
    HasRuntime(u32),
}

/// Facts about a daemon.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Who {
    /// Another number for each start of a daemon.
    pub(crate) instance: u64,
    /// Clock of the sender, in milliseconds since 1970.
    pub(crate) clock_ms: u64,
    /// Version of the sender.
    pub(crate) version: String,
    /// Address from which the question came.
    pub(crate) asked_from: Option<IpAddr>,
    /// Why no guest can run on the sender's machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unable: Option<String>,
}

/// Answers to [`Question`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    /// No, and why.
    Refused(String),
    /// The runtime has been started.
    Started,
    /// One line that it has logged.
    Log(String),
    /// The runtime has ended; this is the last answer.
    Ended(String),
    /// All members that the node knows.
    Entries(Vec<Entry>),
    /// To [`Question::Who`].
    Who(Who),
    /// To [`Question::Reach`].
    Reached {
        /// Whether the connection was made, and why not.
        tcp: Result<(), String>,
        /// Whether a datagram has come.
        udp: bool,
    },
    /// To [`Question::HasRuntime`].
    HasRuntime(bool),
}

/// Introduction of a new node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    /// Name of the new node.
    pub(crate) name: String,
    /// Public key of the new node.
    pub(crate) key: PublicKey,
    /// Port on which its daemon will listen.
    pub(crate) port: u16,
    /// Address of the new node; `None`: as the member sees it.
    pub(crate) address: Option<IpAddr>,
    /// Always true. A member of the last release sends its proofs only then.
    pub(crate) signs: bool,
}

/// A member's answer to [`Join`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Joined {
    /// The new node is a member now. The list includes it.
    Admitted(Vec<Entry>),
    /// The new node is refused, with the reason.
    Refused(String),
    /// The new node has reached itself.
    Itself,
}

/// Reason why there is no connection with a node daemon, and what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreachable {
    /// The machine answers, and no program listens.
    #[error(
        "nothing listens at {0}: start the daemon there (mosctl start), or a firewall there rejects \
         TCP port {port}", port = .0.port()
    )]
    Refused(SocketAddr),
    /// The same on this machine, which is seldom what was meant: `/etc/hosts` may say so of its own name.
    #[error(
        "nothing listens at {0}, which is this machine itself: use the address that `mosctl invite` shows \
         on the other one"
    )]
    Here(SocketAddr),
    /// No answer at all.
    #[error(
        "{0} does not answer: the machine is off, or a firewall drops TCP port {port}; open it there \
         for TCP and UDP (ufw allow {port}). Or it has no route back", port = .0.port()
    )]
    Silent(SocketAddr),
    /// The next router, or a firewall, has answered in its place.
    #[error(
        "{0} cannot be reached: the machine is off or has another address, or a firewall there rejects \
         TCP port {port}; open it for TCP and UDP (ufw allow {port})", port = .0.port()
    )]
    Away(SocketAddr),
    /// The kernel here, or a router, knows no way.
    #[error(
        "there is no route to {0}: use {other} address of that machine",
        other = if .0.is_ipv6() { "an IPv4" } else { "another" }
    )]
    NoWay(SocketAddr),
    /// A firewall of this machine.
    #[error("a firewall on this machine forbids connections to {0}: open TCP port {port}", port = .0.port())]
    Forbidden(SocketAddr),
    /// Something answers that is no daemon, or cannot answer.
    #[error(
        "what listens at {0} does not answer as a node daemon does: use the address and port that \
         `mosctl invite` shows there"
    )]
    Stranger(SocketAddr),
    /// The daemon there does not have the id that was proved.
    #[error("the daemon at {0} does not know us")]
    Unknown(SocketAddr),
    /// Anything else.
    #[error("speak with {0}: {1}")]
    Lane(SocketAddr, LaneError),
}

impl Unreachable {
    fn of(address: SocketAddr, error: LaneError) -> Unreachable {
        use std::io::ErrorKind;
        let kind = match &error {
            LaneError::Stranger | LaneError::TimedOut => return Unreachable::Stranger(address),
            LaneError::Closed | LaneError::Refused(_) => return Unreachable::Unknown(address),
            LaneError::Silent => return Unreachable::Silent(address),
            LaneError::Io { source, .. } => source.kind(),
            _ => return Unreachable::Lane(address, error),
        };
        match kind {
            ErrorKind::ConnectionRefused if address.ip().is_loopback() => {
                Unreachable::Here(address)
            }
            ErrorKind::ConnectionRefused => Unreachable::Refused(address),
            ErrorKind::TimedOut => Unreachable::Silent(address),
            ErrorKind::HostUnreachable => Unreachable::Away(address),
            ErrorKind::NetworkUnreachable => Unreachable::NoWay(address),
            ErrorKind::PermissionDenied => Unreachable::Forbidden(address),
            _ => Unreachable::Lane(address, error),
        }
    }
}

/// Connects to a node daemon and proves `secret`.
pub(crate) fn connect(address: SocketAddr, id: Id, secret: &Secret) -> Result<Lane, Unreachable> {
    let lane = Lane::connect_saying(&id.encode(), address, HANDSHAKE_TIMEOUT, secret);
    lane.map_err(|error| Unreachable::of(address, error))
}

/// Reads the hello of a connecting node.
pub(crate) fn read_hello(stream: &mut TcpStream) -> anyhow::Result<Id> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let mut hello = [0; HELLO_BYTES];
    let mut filled = 0;
    while filled < HELLO_BYTES {
        let left = deadline.saturating_duration_since(Instant::now());
        ensure!(!left.is_zero(), "it timed out");
        stream.set_read_timeout(Some(left))?;
        match stream.read(&mut hello[filled..]) {
            Ok(0) => bail!("it said too little"),
            Ok(read) => filled += read,
            Err(error) if is_passing(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Id::decode(&hello)?)
}

fn is_passing(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{Interrupted, WouldBlock};
    matches!(error.kind(), Interrupted | WouldBlock)
}

/// Sends one message.
pub(crate) fn send<T: Serialize>(sender: &mut protocol::Sender, message: &T) -> anyhow::Result<()> {
    let text = serde_json::to_vec(message)?;
    ensure!(
        text.len() <= MESSAGE_BYTES_MAX,
        "a message of {} bytes is too long",
        text.len()
    );
    let (front, last) = text.split_at(text.len().saturating_sub(PART_BYTES));
    for part in front.chunks(PART_BYTES) {
        sender.begin().extend(part);
        sender.send(Kind::Part, 0)?;
    }
    sender.begin().extend(last);
    Ok(sender.send(Kind::Control, 0)?)
}

/// Waits for one message.
pub(crate) fn recv<T: DeserializeOwned>(receiver: &mut protocol::Receiver) -> anyhow::Result<T> {
    let mut text = Vec::new();
    loop {
        let frame = receiver.recv()?;
        text.extend(frame.payload);
        ensure!(text.len() <= MESSAGE_BYTES_MAX, "a message is too long");
        match frame.kind {
            Kind::Part => {}
            Kind::Control => return decode(&text),
            _ => bail!("another frame than a message"),
        }
    }
}

pub(crate) fn decode<T: DeserializeOwned>(text: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(text).context("a message is not understood")
}

/// Asks one question that has one answer, which must come within `limit`.
pub(crate) fn ask<Q: Serialize, A: DeserializeOwned + Send + 'static>(
    lane: Lane,
    question: &Q,
    limit: Duration,
) -> anyhow::Result<A> {
    ask_and_listen(lane, question, limit).map(|(answer, _)| answer)
}

/// Like [`ask`], with more answers to follow, for which there is no time limit.
pub(crate) fn ask_and_listen<Q: Serialize, A: DeserializeOwned + Send + 'static>(
    lane: Lane,
    question: &Q,
    limit: Duration,
) -> anyhow::Result<(A, protocol::Receiver)> {
    let question = serde_json::to_value(question)?;
    within(lane, limit, move |mut sender, mut receiver| {
        send(&mut sender, &question)?;
        Ok((recv(&mut receiver)?, receiver))
    })
}

/// Runs an exchange on a lane, which is closed if that takes longer than `limit`.
pub(crate) fn within<T: Send + 'static>(
    lane: Lane,
    limit: Duration,
    exchange: impl FnOnce(protocol::Sender, protocol::Receiver) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let closer = lane.shutdown_handle()?;
    let (sender, receiver) = lane.split()?;
    let (done, answered) = std::sync::mpsc::channel();
    sys::thread::spawn("await-answer", crate::STACK_BYTES, move || {
        // Fails if the caller has given up waiting.
        let _ = done.send(exchange(sender, receiver));
    })?;
    match answered.recv_timeout(limit) {
        Ok(answer) => answer,
        Err(_) => {
            closer.close();
            bail!(
                "no answer within {} s: the node is overloaded, or large packets get lost on the way, as in \
                 some tunnels (try ip link set DEVICE mtu 1280)",
                limit.as_secs()
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn each_failure_says_what_to_do() {
        let io = |kind: io::ErrorKind| LaneError::Io {
            doing: "connecting",
            source: kind.into(),
        };
        use io::ErrorKind;
        for (address, error, expected) in [
            (
                "10.0.0.1:7",
                io(ErrorKind::ConnectionRefused),
                "(mosctl start)",
            ),
            (
                "127.0.1.1:7",
                io(ErrorKind::ConnectionRefused),
                "which is this machine itself",
            ),
            ("10.0.0.1:7", io(ErrorKind::TimedOut), "(ufw allow 7)"),
            (
                "[fd00::1]:7",
                io(ErrorKind::NetworkUnreachable),
                "use an IPv4 address",
            ),
            (
                "10.0.0.1:7",
                io(ErrorKind::NetworkUnreachable),
                "use another address",
            ),
            (
                "10.0.0.1:7",
                io(ErrorKind::HostUnreachable),
                "off or has another address",
            ),
            (
                "10.0.0.1:7",
                io(ErrorKind::PermissionDenied),
                "a firewall on this machine",
            ),
            (
                "10.0.0.1:22",
                LaneError::Stranger,
                "that `mosctl invite` shows",
            ),
            (
                "10.0.0.1:80",
                LaneError::TimedOut,
                "does not answer as a node daemon",
            ),
        ] {
            let address: SocketAddr = address.parse().unwrap_or_else(|_| ([0; 4], 0).into());
            let said = Unreachable::of(address, error).to_string();
            assert!(said.contains(expected), "{said}");
        }
    }
}
