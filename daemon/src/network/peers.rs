//! Connections between node daemons: listening, asking and answering.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use node::api::server::{Serving, serve_each};
use protocol::Lane;
use protocol::contact;
use protocol::messages::hello::Id;
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::transport::key_bytes::to_hex;
use sys::thread::lock;

use super::wire::{self, Answer, Question, Unreachable, Who};
use super::{examine, link_probes};
use crate::hosting::runtimes;
use crate::membership::admission;
use crate::membership::identity::PublicKey;
use crate::membership::members::Member;
use crate::membership::members::proof::{Entry, Proof};
use crate::{Daemon, Purpose, STACK_BYTES, unix_milliseconds};

/// Connections that are served at once. Another node has one for each of its jobs that has guests here,
/// as long as they are; a stranger is served for [`protocol::HANDSHAKE_TIMEOUT`]. Jobs that run are not affected.
const PEERS: Serving = Serving {
    name: "peer",
    stack_bytes: STACK_BYTES,
    at_once: 4096,
    of_one_address: 1024,
};
/// Longest time that an answer may take.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves all connections, each on a thread of its own.
pub(crate) fn listen(daemon: &Arc<Daemon>, listener: &TcpListener) {
    let daemon = Arc::clone(daemon);
    serve_each(
        listener.incoming(),
        PEERS,
        || true,
        move |stream, _place| {
            let peer = stream.peer_addr();
            if let Err(error) = serve(&daemon, stream) {
                let peer = peer.map_or_else(|_| "?".to_owned(), |peer| peer.to_string());
                tracing::warn!("a connection from {peer} was refused: {error:#}");
            }
        },
    );
}

fn serve(daemon: &Arc<Daemon>, mut stream: TcpStream) -> anyhow::Result<()> {
    let [from, to] = [stream.peer_addr()?, stream.local_addr()?].map(|own| own.ip().to_canonical());
    match wire::read_hello(&mut stream)? {
        Id::Member(_) if matches!(daemon.purpose, Purpose::SshHome(_)) => {
            bail!("a host may only connect to its jobs")
        }
        Id::Member(key) => {
            let key = PublicKey::from_bytes(key);
            let member = lock(&daemon.members).by_key(&key).cloned();
            let member = member.context("its key is no member's")?;
            let lane = Lane::accept(stream, &daemon.secret_with(&key)?)?;
            answer(daemon, lane, &member, from)
        }
        Id::Lane(id) => {
            // Let the job decide: it has the secret of this lane.
            node::api::lanes::hand_over(&to_hex(&id), &stream)
        }
        Id::Invitation(id) => admission::serve(daemon, stream, &id, [from, to]),
    }
}

fn answer(daemon: &Arc<Daemon>, lane: Lane, member: &Member, from: IpAddr) -> anyhow::Result<()> {
    let (mut sender, mut receiver) = lane.split()?;
    match wire::recv(&mut receiver)? {
        Question::Who => wire::send(&mut sender, &Answer::Who(examine::who(daemon, from))),
        Question::Reach => wire::send(&mut sender, &examine::reach(daemon, member)),
        Question::HasRuntime(pid) => wire::send(
            &mut sender,
            &Answer::HasRuntime(node::supervisor_process::is_runtime(pid)),
        ),
        Question::Throughput => link_probes::answer(&mut sender, &mut receiver),
        Question::Exchange {
            members,
            proofs,
            clock_ms,
        } => {
            daemon.compare_clock(&member.name, clock_ms);
            daemon.take_in(Some(&member.key), entries(members, proofs));
            let (members, proofs) = list(daemon);
            wire::send(&mut sender, &Answer::Entries(entries(members, proofs)))
        }
        Question::Start { .. } if lock(&daemon.members).is_host_only(&member.key) => wire::send(
            &mut sender,
            &Answer::Refused(format!("node {} is host-only", member.name)),
        ),
        Question::Start {
            mut setup,
            clock_ms,
        } => {
            daemon.compare_clock(&member.name, clock_ms);
            let hosting = runtimes::hosting(daemon, member, setup.timeout_s);
            if setup.home.ip().is_unspecified() && hosting.tunnel.is_none() {
                setup.home.set_ip(from);
            }
            setup.storage = crate::hosting::cache::storage(daemon, member, &setup);
            setup.hosting = Some(hosting);
            runtimes::start(daemon, &setup, &member.name, &mut sender)
        }
    }
}

/// Returns this node's list as it is sent.
fn list(daemon: &Daemon) -> (Vec<Member>, Vec<Proof>) {
    let all = lock(&daemon.members).all_proven().to_vec();
    let vouched = all.iter().map(|entry| entry.vouched_for(&daemon.key));
    vouched.map(|entry| (entry.member, entry.proof)).unzip()
}

fn entries(members: Vec<Member>, proofs: Vec<Proof>) -> Vec<Entry> {
    members
        .into_iter()
        .zip(proofs)
        .map(|(member, proof)| Entry { member, proof })
        .collect()
}

/// Exchanges the lists of members with another node.
pub(crate) fn exchange(daemon: &Daemon, member: &Member) -> anyhow::Result<()> {
    let (members, proofs) = list(daemon);
    let lane = connect(daemon, member)?;
    let clock_ms = unix_milliseconds();
    let question = Question::Exchange {
        members,
        proofs,
        clock_ms,
    };
    let Answer::Entries(theirs) = wire::ask(lane, &question, ANSWER_TIMEOUT)? else {
        bail!("unexpected reply from node {}", member.name);
    };
    daemon.take_in(Some(&member.key), theirs);
    Ok(())
}

/// Asks a member one question.
pub(crate) fn ask(daemon: &Daemon, member: &Member, question: &Question) -> anyhow::Result<Answer> {
    wire::ask(connect(daemon, member)?, question, ANSWER_TIMEOUT)
}

/// Asks a member which daemon it is. Returns also how long the answer took.
pub(crate) fn who(daemon: &Daemon, member: &Member) -> anyhow::Result<(Who, Duration)> {
    let lane = connect(daemon, member)?;
    let asked = Instant::now();
    match wire::ask(lane, &Question::Who, ANSWER_TIMEOUT)? {
        Answer::Who(who) => Ok((who, asked.elapsed())),
        _ => bail!("unexpected reply from node {}", member.name),
    }
}

/// Asks the node with this `name` whether its runtime `pid` still lives.
pub(crate) fn find_runtime(daemon: &Daemon, name: &str, pid: u32) -> contact::Answer {
    let Some(member) = lock(&daemon.members).by_name(name).cloned() else {
        return contact::Answer::None;
    };
    match ask(daemon, &member, &Question::HasRuntime(pid)) {
        Ok(Answer::HasRuntime(false)) => contact::Answer::Gone,
        Err(error) if matches!(error.downcast_ref(), Some(Unreachable::Refused(address) | Unreachable::Here(address)) if sys::tcp::is_refused_by(*address)) => {
            contact::Answer::Refusal
        }
        _ => contact::Answer::None,
    }
}

/// The address of this node, if another daemon with the same key answers there: then this machine
/// was copied from that one.
pub(crate) fn original(daemon: &Daemon) -> Option<SocketAddr> {
    let own = daemon.own_entry()?;
    let (who, _) = who(daemon, &own).ok()?;
    own.address.filter(|_| who.instance != daemon.instance)
}

/// Asks another node to run a job's guests. Returns the lane for the rest of the conversation.
pub(crate) fn start(
    daemon: &Daemon,
    name: &str,
    setup: RuntimeSetup,
) -> anyhow::Result<protocol::Receiver> {
    let member = lock(&daemon.members).by_name(name).cloned();
    let member = member.with_context(|| {
        let members = lock(&daemon.members);
        let names: Vec<&str> = members.present().map(|m| m.name.as_str()).collect();
        format!("there is no node {name}; nodes: {}", names.join(", "))
    })?;
    ensure!(member.key != daemon.me, "node {name} is home");
    let lane = connect(daemon, &member)?;
    let setup = Box::new(setup);
    let clock_ms = unix_milliseconds();
    let asked = wire::ask_and_listen(lane, &Question::Start { setup, clock_ms }, ANSWER_TIMEOUT);
    let (answer, receiver) = asked.with_context(|| format!("ask node {name}"))?;
    match answer {
        Answer::Started => {
            receiver.watch()?;
            Ok(receiver)
        }
        Answer::Refused(why) => bail!("{why}"),
        _ => bail!("unexpected reply from node {name}"),
    }
}

/// Opens a connection to a member.
pub(crate) fn connect(daemon: &Daemon, member: &Member) -> anyhow::Result<Lane> {
    let name = &member.name;
    let address = member
        .address
        .with_context(|| format!("node {name} has no address"))?;
    let id = Id::Member(*daemon.me.as_bytes());
    match wire::connect(address, id, &daemon.secret_with(&member.key)?) {
        Err(Unreachable::Unknown(address)) => bail!(
            "the daemon at {address} refuses this node as a member: this node was revoked, or {name} is gone \
             and another node has its address (then `mosctl revoke {name}` removes it)"
        ),
        connected => connected.with_context(|| format!("node {name} is not reachable")),
    }
}
