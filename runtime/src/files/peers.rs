//! Mapped files between the hosts of one job. A host passes on a file while it is still arriving, to whoever has home's
//! [`Ticket`] for it. The connection comes by the port of the node daemon.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use node::api::lanes::Taker;
use node::api::server::{Serving, serve_each};
use protocol::Fixed;
use protocol::fault_injection;
use protocol::messages::file_parts::{Part, Ticket};
use protocol::messages::hello::Id;
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::transport::key_bytes::to_hex;
use protocol::{HANDSHAKE_TIMEOUT, Kind, Lane, LaneError, Receiver, Secret, Sender};
use sys::thread::{SMALL_STACK_BYTES, lock};

/// Longest wait for a connection, and for one part. Home is asked then.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
const PART_WITHIN: Duration = Duration::from_secs(5);
/// Time after which a peer that asks for nothing is dropped, and for which one that has failed is not asked.
const PATIENCE: Duration = Duration::from_secs(60);
const SERVING: Serving = Serving {
    name: "peer",
    stack_bytes: SMALL_STACK_BYTES,
    at_once: 128,
    of_one_address: 64,
};

/// The other hosts of the job.
pub(crate) struct Peers {
    /// Where their daemons listen.
    members: BTreeMap<String, SocketAddr>,
    /// The secret of this host and home.
    secret: Secret,
    /// By [`Ticket::name`].
    offers: Mutex<HashMap<[u8; 32], Arc<Offer>>>,
    is_listening: OnceLock<bool>,
    /// When each node has last failed.
    failures: Mutex<HashMap<String, Instant>>,
}

/// A file that peers may fetch.
pub(super) struct Offer {
    file: File,
    digest: [u8; 32],
    bytes: u64,
    secret: Secret,
    arrived: Mutex<u64>,
    grown: Condvar,
}

impl Offer {
    /// Its first so many `bytes` are here.
    pub(super) fn set_arrived(&self, bytes: u64) {
        let mut arrived = lock(&self.arrived);
        *arrived = bytes.max(*arrived);
        self.grown.notify_all();
    }

    fn await_part(&self, part: &Part) -> Option<()> {
        let end = part
            .offset
            .saturating_add(part.bytes.into())
            .min(self.bytes);
        let waited = self
            .grown
            .wait_timeout_while(lock(&self.arrived), PART_WITHIN, |arrived| *arrived < end);
        (!waited.ok()?.1.timed_out()).then_some(())
    }
}

/// A connection to the host that has one file.
pub(super) struct Peer {
    sender: Sender,
    receiver: Receiver,
}

impl Peer {
    pub(super) fn ask_for_part(&mut self, part: Part) -> Result<(), LaneError> {
        part.encode(self.sender.begin());
        self.sender.send(Kind::FetchFile, 0)
    }

    pub(super) fn receive_part(&mut self) -> Result<&[u8], LaneError> {
        Ok(self.receiver.recv_by(Instant::now() + PART_WITHIN)?.payload)
    }
}

impl Peers {
    /// `None`: this host has no daemon, or reaches only home, through ssh.
    pub(crate) fn of(setup: &RuntimeSetup) -> Option<Arc<Peers>> {
        let hosting = setup
            .hosting
            .as_ref()
            .filter(|hosting| hosting.tunnel.is_none())?;
        Some(Peers::new(
            hosting.members.clone(),
            Secret::from_hex(&setup.secret).ok()?,
        ))
    }

    fn new(members: BTreeMap<String, SocketAddr>, secret: Secret) -> Arc<Peers> {
        Arc::new(Peers {
            members,
            secret,
            offers: Mutex::default(),
            is_listening: OnceLock::new(),
            failures: Mutex::default(),
        })
    }

    /// Offers `file`, which is going to get the so many `bytes` with this `digest`.
    pub(super) fn offer(
        self: &Arc<Self>,
        file: &File,
        digest: &[u8; 32],
        bytes: u64,
    ) -> Option<Arc<Offer>> {
        let ticket = Ticket::new("", &self.secret, digest);
        self.is_listening
            .get_or_init(|| self.listen(&ticket.host).is_ok())
            .then_some(())?;
        let offer = Arc::new(Offer {
            file: File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?,
            digest: *digest,
            bytes,
            secret: Secret::from_bytes(ticket.secret),
            arrived: 0.into(),
            grown: Condvar::new(),
        });
        lock(&self.offers).insert(ticket.name, Arc::clone(&offer));
        Some(offer)
    }

    /// Closes the offered files that are not in transit, and whose digests are not among those `kept`.
    pub(super) fn withdraw_all_but(&self, kept: &HashSet<[u8; 32]>) {
        lock(&self.offers)
            .retain(|_, offer| kept.contains(&offer.digest) || Arc::strong_count(offer) > 1);
    }

    fn listen(self: &Arc<Self>, id: &[u8; 32]) -> std::io::Result<()> {
        let (taker, own) = (Taker::listen(&to_hex(id))?, Arc::clone(self));
        let serve = move |stream, _place| _ = own.serve(stream);
        sys::thread::spawn("peers", SMALL_STACK_BYTES, move || {
            serve_each(taker.incoming(), SERVING, || true, serve)
        })
        .map(drop)
    }

    /// Serves one peer. After any failure that turns to home.
    fn serve(&self, mut stream: TcpStream) -> Option<()> {
        let mut name = [0; 32];
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT)).ok()?;
        stream.read_exact(&mut name).ok()?;
        let offer = lock(&self.offers).get(&name).cloned()?;
        let (mut sender, mut receiver) = Lane::accept(stream, &offer.secret).ok()?.split().ok()?;
        loop {
            let mut part =
                Part::decode(receiver.recv_by(Instant::now() + PATIENCE).ok()?.payload).ok()?;
            offer.await_part(&part)?;
            if part.offset > 0 {
                fault_injection::point("peer-lost").ok()?;
                part.offset -= u64::from(fault_injection::point("peer-lies").is_err());
            }
            if fault_injection::point("peer-silent").is_ok() {
                part.send(&offer.file, &mut sender, 0).ok()?;
            }
        }
    }

    pub(super) fn connect(&self, ticket: &Ticket) -> Result<Option<Peer>, LaneError> {
        if lock(&self.failures)
            .get(&ticket.node)
            .is_some_and(|at| at.elapsed() < PATIENCE)
        {
            return Ok(None);
        }
        // Home names a member: it cannot lead this host to any other address.
        let Some(&address) = self.members.get(&ticket.node) else {
            return Ok(None);
        };
        let hello = [Id::Lane(ticket.host).encode().as_slice(), &ticket.name].concat();
        let (sender, receiver) = Lane::connect_saying(
            &hello,
            address,
            CONNECT_WITHIN,
            &Secret::from_bytes(ticket.secret),
        )?
        .split()?;
        Ok(Some(Peer { sender, receiver }))
    }

    /// Avoids the node of `ticket` for a while.
    pub(super) fn note_failure(&self, ticket: &Ticket, why: impl std::fmt::Display) {
        tracing::debug!("fetch a file from node {}: {why}", ticket.node);
        let mut failures = lock(&self.failures);
        failures.retain(|_, at| at.elapsed() < PATIENCE);
        failures.insert(ticket.node.clone(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_ticket_opens_one_file_of_one_job() {
        let [ours, other] = [(); 2].map(|()| Secret::random().unwrap());
        let peers = Peers::new(BTreeMap::new(), ours.clone());
        for byte in [1, 2] {
            let mut file = sys::memfd::create(c"test").unwrap();
            file.write_all(&[byte]).unwrap();
            peers.offer(&file, &[byte; 32], 1).unwrap().set_arrived(1);
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let fetch = |name: [u8; 32], secret| {
            std::thread::scope(|scope| {
                scope.spawn(|| peers.serve(listener.accept().unwrap().0));
                let lane = Lane::connect_saying(
                    &name,
                    listener.local_addr().unwrap(),
                    PATIENCE,
                    &Secret::from_bytes(secret),
                );
                let (sender, receiver) = lane.ok()?.split().ok()?;
                let mut peer = Peer { sender, receiver };
                peer.ask_for_part(Part {
                    digest: [2; 32],
                    offset: 0,
                    bytes: 9,
                })
                .ok()?;
                Some(peer.receive_part().ok()?.to_vec())
            })
        };
        let [first, second, foreign] = [(&ours, 1), (&ours, 2), (&other, 1)]
            .map(|(secret, byte)| Ticket::new("", secret, &[byte; 32]));
        assert_eq!(fetch(first.name, first.secret), Some(vec![1]));
        assert_eq!(fetch(second.name, first.secret), None);
        assert_eq!(fetch(first.name, foreign.secret), None);
    }
}
