//! Joining a cluster, by an invitation or the shared secret: the member's side, and that of the new node.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use protocol::Lane;
use protocol::messages::hello::Id;
use sys::thread::lock;

use super::identity::{NodeKey, PublicKey};
use super::members::proof::{Entry, Terms};
use super::members::{MEMBERS_MAX, Member, Members, Membership, check_name};
use crate::network::gossip::HEARD_LATELY;
use crate::network::peers::ANSWER_TIMEOUT;
use crate::network::wire::{self, Join, Joined, Unreachable};
use crate::{Daemon, unix_seconds};

/// Serves a node that has connected from one address to another, and wants to join by the invitation or secret `id`.
pub(crate) fn serve(
    daemon: &Daemon,
    stream: TcpStream,
    id: &[u8; 32],
    [from, to]: [IpAddr; 2],
) -> anyhow::Result<()> {
    let shared = daemon.shared.as_ref().filter(|shared| shared.id() == *id);
    let (warrant, secret) = match shared {
        Some(shared) => (Warrant::Shared, shared.secret()),
        None => {
            let secret = lock(&daemon.invitations).secret(id);
            let secret = secret.context("there is no such invitation")?;
            (Warrant::Invitation(id), secret)
        }
    };
    let (mut sender, mut receiver) = Lane::accept(stream, &secret)?.split()?;
    let join: Join = wire::recv(&mut receiver)?;
    let joined = admit(daemon, &warrant, &join, from, to).unwrap_or_else(|error| {
        tracing::warn!("node {:?} may not join: {error:#}", join.name);
        Joined::Refused(format!("{error:#}"))
    });
    wire::send(&mut sender, &joined)
}

/// Proof with which a node asks to be let in.
enum Warrant<'a> {
    /// An invitation, which is spent then.
    Invitation(&'a [u8; 32]),
    /// The secret that all nodes have.
    Shared,
}

/// Makes a node a member.
fn admit(
    daemon: &Daemon,
    warrant: &Warrant<'_>,
    join: &Join,
    from: IpAddr,
    to: IpAddr,
) -> anyhow::Result<Joined> {
    daemon.check_is_full_member()?;
    let host_only = match warrant {
        Warrant::Invitation(invitation) => {
            lock(&daemon.invitations).check(invitation, Instant::now())?
        }
        Warrant::Shared => false,
    };
    let welcome = |members: &Members| Joined::Admitted(members.all_proven().to_vec());
    check_name(&join.name)?;
    if join.key == daemon.me {
        return Ok(Joined::Itself);
    }
    let address = (join.address.unwrap_or(from), join.port).into();
    let view = lock(&daemon.view).clone();
    let is_alive = |member: &Member| view.alive.contains(&member.key.node_id());
    let mut members = lock(&daemon.members);
    let mut former = None;
    if let Warrant::Shared = warrant {
        if is_known(&members, join, address, is_alive) {
            return Ok(welcome(&members));
        }
        // Soon after a start no node has been heard from.
        let is_early = daemon.began.elapsed() < HEARD_LATELY;
        let now = Instant::now();
        let may_live = |member: &Member| is_early || view.was_heard(member.key.node_id(), now);
        former = super::admission::former(&members, join, &daemon.me, may_live, unix_seconds());
    }
    let mut changed = with_new(
        (&members, &daemon.key),
        (join, host_only),
        address,
        former,
        unix_seconds(),
    )?;
    if let Warrant::Invitation(invitation) = warrant {
        lock(&daemon.invitations).take(invitation, &join.name, Instant::now())?;
    }
    // Address of this node as the peer sees it: a node that was alone does not know it.
    let own = changed.by_key(&daemon.me).and_then(|me| me.address);
    if own.is_none() {
        let port = daemon.config.listen.port();
        changed.change(&daemon.key, &daemon.me, |me| {
            me.address = Some((to, port).into())
        });
    }
    daemon.state.save(&changed)?;
    let list = welcome(&changed);
    *members = changed;
    drop(members);
    if former.is_some() {
        daemon.event(&format!(
            "another node {} has joined with the shared secret: the former one no longer answers",
            join.name
        ));
    }
    let how = match warrant {
        Warrant::Invitation(_) => "invited here",
        Warrant::Shared => "with the shared secret",
    };
    daemon.event(&format!("node {} has joined, {how}", join.name));
    daemon.list_changed.notify_one();
    Ok(list)
}

/// The list with a node that joins, in the place of the member `former` if there is one.
///
/// # Errors
/// It may not join, with what to do.
fn with_new(
    (members, signer): (&Members, &NodeKey),
    (join, host_only): (&Join, bool),
    address: SocketAddr,
    former: Option<PublicKey>,
    now: u64,
) -> anyhow::Result<Members> {
    let mut changed = members.clone();
    if let Some(former) = former {
        changed.change(signer, &former, |member| {
            member.membership = Membership::Left
        });
    }
    let revision = match changed.entry(&join.key) {
        Some(known) if known.membership == Membership::Revoked => bail!("its key was revoked"),
        Some(known) if known.name != join.name => bail!("its key is that of node {}", known.name),
        Some(known) => known.revision.saturating_add(1),
        None => {
            ensure!(
                changed.entries().count() < MEMBERS_MAX,
                "the cluster has had {MEMBERS_MAX} nodes, which is the most, with those that have left"
            );
            1
        }
    };
    let other = changed.by_name(&join.name);
    ensure!(
        other.is_none_or(|other| other.key == join.key),
        "there is a node {0:?} already: choose another name (mosctl join --name), or, if that is an \
         earlier installation of the same machine, remove it on a member with `mosctl revoke {0}`",
        join.name
    );
    let member = Member {
        membership: Membership::Member,
        revision,
        joined: now,
        name: join.name.clone(),
        key: join.key,
        address: Some(address),
    };
    changed.admit(
        signer,
        member,
        Terms {
            host_only,
            signs: true,
        },
    );
    Ok(changed)
}

/// Whether `join` holds nothing new about a member: each change is spread to all nodes. A member
/// that is alive is right about its address, whatever way this connection has taken.
fn is_known(
    members: &Members,
    join: &Join,
    address: SocketAddr,
    is_alive: impl Fn(&Member) -> bool,
) -> bool {
    members.by_key(&join.key).is_some_and(|known| {
        known.name == join.name && (known.address == Some(address) || is_alive(known))
    })
}

/// The member whose place the joining node takes: one of the same name that is gone. Mostly it is
/// the same node, which has lost its state.
fn former(
    members: &Members,
    join: &Join,
    me: &PublicKey,
    may_live: impl Fn(&Member) -> bool,
    now: u64,
) -> Option<PublicKey> {
    let other = members.by_name(&join.name)?;
    // A node that joined just now may not have been heard from yet. `joined` may be the time of
    // another node's clock.
    let is_new = now.abs_diff(other.joined) < HEARD_LATELY.as_secs();
    let stays = other.key == join.key || other.key == *me || may_live(other) || is_new;
    (!stays).then_some(other.key)
}

/// Joins a cluster: introduces this node to the member that has any of these addresses. Returns the
/// list of members.
///
/// # Errors
/// The member cannot be reached by any, or refuses; the message says what to do.
pub fn join(
    token: &crate::membership::token::Token,
    addresses: &[SocketAddr],
    node: NewNode<'_>,
) -> anyhow::Result<Vec<Entry>> {
    let mut failures = Vec::new();
    for address in addresses {
        match wire::connect(*address, Id::Invitation(token.id()), &token.secret()) {
            Ok(lane) => match ask_to_join(lane, *address, node)? {
                Asked::Welcome(members) => return Ok(members),
                Asked::Itself => failures.push(format!("{address} is this node itself")),
            },
            Err(Unreachable::Unknown(_)) => failures.push(format!(
                "the node at {address} has no such invitation: it is mistyped, or the daemon there has \
                 started again since; `mosctl invite` there prints another"
            )),
            Err(error) => failures.push(error.to_string()),
        }
    }
    bail!("{}", failures.join("; "))
}

/// Outcome of asking a node to let this one in.
#[derive(Debug)]
pub(crate) enum Asked {
    /// The peer has admitted this node; the list of members.
    Welcome(Vec<Entry>),
    /// The address is this node's own.
    Itself,
}

/// Asks the node at `address` to let this one in, over a lane that proves with what.
pub(crate) fn ask_to_join(
    lane: Lane,
    address: SocketAddr,
    node: NewNode<'_>,
) -> anyhow::Result<Asked> {
    let join = Join {
        name: node.name.to_owned(),
        key: node.key,
        port: node.port,
        address: node.address,
        signs: true,
    };
    let mut members = match wire::ask(lane, &join, ANSWER_TIMEOUT)? {
        Joined::Admitted(entries) => entries,
        Joined::Refused(why) => bail!("{address} refuses: {why}"),
        Joined::Itself => return Ok(Asked::Itself),
    };
    // A member that listens on all interfaces may not know its own address yet.
    for Entry { member, proof } in &mut members {
        if member.address.is_none_or(|own| own.ip().is_unspecified()) {
            (member.address, proof.change) = (Some(address), None);
        }
    }
    Ok(Asked::Welcome(members))
}

/// Introduction of this node when it joins.
#[derive(Debug, Clone, Copy)]
pub struct NewNode<'a> {
    /// Name of this node.
    pub name: &'a str,
    /// Public key of this node.
    pub key: PublicKey,
    /// Port of its daemon.
    pub port: u16,
    /// Address of this node, if others see it under another one.
    pub address: Option<IpAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u16) -> PublicKey {
        let mut bytes = [1; 32];
        bytes[..2].copy_from_slice(&number.to_le_bytes());
        PublicKey::from_bytes(bytes)
    }

    fn join(name: &str, number: u16) -> Join {
        Join {
            name: name.to_owned(),
            key: key(number),
            port: 1,
            signs: true,
            address: None,
        }
    }

    fn member(number: u16, name: &str, membership: Membership) -> Member {
        Member {
            membership,
            revision: 1,
            joined: 1000,
            name: name.to_owned(),
            key: key(number),
            address: None,
        }
    }

    #[test]
    fn a_refused_node_takes_no_place() {
        let mut members = Members::default();
        members.merge_trusted([
            member(2, "gone", Membership::Member),
            member(3, "there", Membership::Member),
            member(4, "left", Membership::Left),
            member(5, "bad", Membership::Revoked),
        ]);
        let (address, signer) = (([10, 0, 0, 9], 1).into(), NodeKey::generate().unwrap());
        let with_new =
            |join: &Join, former| with_new((&members, &signer), (join, false), address, former, 7);
        let error = with_new(&join("gone", 5), Some(key(2))).unwrap_err();
        assert_eq!(error.to_string(), "its key was revoked");
        let error = with_new(&join("there", 9), None).unwrap_err().to_string();
        assert!(
            error.contains("there is a node \"there\" already"),
            "{error}"
        );
        let changed = with_new(&join("gone", 9), Some(key(2))).unwrap();
        let state = |number| changed.entry(&key(number)).map(|member| member.membership);
        assert_eq!(state(2), Some(Membership::Left));
        assert_eq!(changed.by_name("gone").unwrap().key, key(9));
        // The node had been taken for one that is gone.
        let back = with_new(&join("left", 4), None).unwrap();
        let back = back.by_key(&key(4)).unwrap();
        assert_eq!((back.revision, back.address), (2, Some(address)));
    }

    #[test]
    fn a_full_cluster_still_knows_its_own() {
        let mut members = Members::default();
        let all = (0..MEMBERS_MAX as u16).map(|n| member(n, &format!("n{n}"), Membership::Left));
        members.merge_trusted(all);
        assert_eq!(members.entries().count(), MEMBERS_MAX);
        let (address, signer) = (([10, 0, 0, 9], 1).into(), NodeKey::generate().unwrap());
        let with_new = |join: &Join| with_new((&members, &signer), (join, false), address, None, 7);
        let error = with_new(&join("new", 9999)).unwrap_err();
        assert!(error.to_string().contains("which is the most"), "{error}");
        let back = with_new(&join("n7", 7)).unwrap();
        assert!(back.by_name("n7").is_some());
    }

    #[test]
    fn a_member_that_asks_again_changes_nothing_but_its_address() {
        let [here, there]: [SocketAddr; 2] = [1, 2].map(|n| ([10, 0, 0, n], 7746).into());
        let mut members = Members::default();
        members.merge_trusted([Member {
            address: Some(here),
            ..member(1, "a", Membership::Member)
        }]);
        let asks = |name: &str, number: u16, address: SocketAddr, lives: bool| {
            is_known(&members, &join(name, number), address, |_| lives)
        };
        assert!(asks("a", 1, here, false) && asks("a", 1, there, true));
        assert!(!asks("a", 1, there, false), "it has moved");
        assert!(!asks("b", 1, here, true), "it has another name");
        assert!(!asks("a", 2, here, true), "it is another node");
    }

    #[test]
    fn a_node_with_the_secret_replaces_one_that_is_gone() {
        let mut members = Members::default();
        members.merge_trusted([
            member(1, "me", Membership::Member),
            member(2, "gone", Membership::Member),
            member(3, "there", Membership::Member),
            member(4, "left", Membership::Left),
        ]);
        let found = |name: &str, number: u16, now: u64| {
            let join = join(name, number);
            let may_live = |member: &Member| member.key == key(3);
            former(&members, &join, &key(1), may_live, now)
        };
        assert_eq!(found("gone", 9, 2000), Some(key(2)));
        assert_eq!(found("gone", 9, 1010), None, "it has only just joined");
        assert_eq!(found("gone", 2, 2000), None, "it is the same");
        for name in ["me", "there", "left", "new"] {
            assert_eq!(found(name, 9, 2000), None, "{name}");
        }
    }
}
