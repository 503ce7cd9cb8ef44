//! The list of members: names, keys and addresses. Each node has all of it, and any two lists can
//! be merged in any order with the same result.

mod authority;
pub mod proof;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;

use anyhow::ensure;
use cluster::load::NodeId;
use serde::{Deserialize, Serialize};

use super::identity::{NodeKey, PublicKey};
use proof::{Entry, Terms};

/// Most entries of a list, those of nodes that have left included: the whole list, at most 900 bytes
/// for each as JSON, fits a message between daemons.
pub const MEMBERS_MAX: usize = 6000;
/// Longest name in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// Whether a node belongs to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    /// The node belongs to the cluster.
    Member,
    /// The node has left, and may return with a new invitation.
    Left,
    /// The node's key is never accepted again.
    Revoked,
}

/// One member's entry, the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// Whether it belongs to the cluster.
    pub membership: Membership,
    /// Rises with each change of this entry.
    pub revision: u64,
    /// When the node joined, in seconds since 1970 by the clock of the node that invited it.
    pub joined: u64,
    /// Name of the node; see [`check_name`].
    pub name: String,
    /// Public key of the node.
    pub key: PublicKey,
    /// Address where its daemon listens, TCP and UDP; `None` while it is the only node and has not
    /// learned how others see it.
    pub address: Option<SocketAddr>,
}

impl Member {
    /// Returns the entry of a node that joins now. Its revision is 0, so that any other entry of that key is newer.
    pub(crate) fn new(name: &str, key: PublicKey, address: Option<SocketAddr>) -> Member {
        Member {
            membership: Membership::Member,
            revision: 0,
            joined: crate::unix_seconds(),
            name: name.to_owned(),
            key,
            address,
        }
    }

    /// Whether this entry is to replace `older`, of the same key.
    fn replaces(&self, older: &Member) -> bool {
        let rank = |member: &Member| (member.membership == Membership::Revoked, member.revision);
        // Of two changes at different nodes with the same number, all choose the same.
        (rank(self), self) > (rank(older), older)
    }
}

/// All nodes that are or were members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// In the order in which this node has learned of them, so each follows the node that has admitted it.
    entries: Vec<Entry>,
    /// Position of each key.
    positions: BTreeMap<PublicKey, usize>,
    /// Position of the member that has each name: the first one to claim it.
    names: HashMap<String, usize>,
    digest: u64,
}

impl Members {
    /// Merges entries without checking their proofs: those of this node's own file, or of the member that lets it join.
    /// Returns whether anything is new.
    pub fn merge_trusted(&mut self, entries: impl IntoIterator<Item = impl Into<Entry>>) -> bool {
        let entries = entries.into_iter().take(MEMBERS_MAX).map(Into::into);
        let named = entries.filter(|entry: &Entry| check_name(&entry.member.name).is_ok());
        let changed = named.fold(false, |changed, entry| self.put(entry) | changed);
        self.refresh();
        changed
    }

    /// Merges what the member `sender` has sent, as far as it is [authorised](authority). Returns whether anything is new.
    pub(crate) fn merge(&mut self, sender: &PublicKey, entries: Vec<Entry>) -> bool {
        let Some(sender) = self
            .by_key(sender)
            .and_then(|member| self.proven(&member.key))
            .cloned()
        else {
            return false;
        };
        // New nodes first: they may have signed changes of the others.
        let entries = entries.into_iter().take(MEMBERS_MAX);
        let (known, new): (Vec<_>, Vec<_>) =
            entries.partition(|entry| self.positions.contains_key(&entry.member.key));
        let mut changed = false;
        for entry in new.into_iter().chain(known) {
            if self.is_news(&entry)
                && let Some(entry) = authority::check(self, &sender, entry)
            {
                changed |= self.put(entry);
            }
        }
        if changed {
            self.refresh();
        }
        changed
    }

    fn is_news(&self, entry: &Entry) -> bool {
        self.proven(&entry.member.key)
            .map_or(self.entries.len() < MEMBERS_MAX, |known| {
                let gains_signature = entry.member == known.member
                    && entry.is_self_signed()
                    && !known.is_self_signed();
                gains_signature
                    || entry.member.name == known.member.name
                        && entry.member.replaces(&known.member)
            })
    }

    /// Adds or replaces an entry, if it is news. The admission that was seen first stays.
    fn put(&mut self, entry: Entry) -> bool {
        if !self.is_news(&entry) {
            return false;
        }
        match self.positions.get(&entry.member.key) {
            Some(at) => {
                (self.entries[*at].member, self.entries[*at].proof.change) =
                    (entry.member, entry.proof.change)
            }
            None => {
                self.positions.insert(entry.member.key, self.entries.len());
                self.entries.push(entry);
            }
        }
        true
    }

    /// Adds a node that `signer` lets in, or lets it in again. Its name is not checked.
    pub(crate) fn admit(&mut self, signer: &NodeKey, member: Member, terms: Terms) {
        self.put(Entry::admitted(signer, member, terms));
        self.refresh();
    }

    /// Changes the entry of this key, if there is one, in the name of `signer`.
    pub(crate) fn change(
        &mut self,
        signer: &NodeKey,
        key: &PublicKey,
        change: impl FnOnce(&mut Member),
    ) {
        if let Some(entry) = self.positions.get(key).map(|at| &mut self.entries[*at]) {
            change(&mut entry.member);
            // The entry of another node can have any revision.
            entry.member.revision = entry.member.revision.saturating_add(1);
            entry.sign(signer);
            self.refresh();
        }
    }

    /// Signs the entry of the node with this `key`, if another node has made it. Returns whether it had to.
    pub(crate) fn sign_own(&mut self, key: &NodeKey) -> bool {
        let is_due = |at: &usize| {
            let own = &self.entries[*at];
            own.member.membership == Membership::Member && !own.is_self_signed()
        };
        match self.positions.get(&key.public()).copied().filter(is_due) {
            // The revision stays: the entry of a peer, which sees this node's address, is to be newer.
            Some(at) if self.entries[at].member.address.is_none() => self.entries[at].sign(key),
            Some(_) => self.change(key, &key.public(), |_| ()),
            None => return false,
        }
        true
    }

    /// All entries with their proofs, in this node's order.
    pub fn all_proven(&self) -> &[Entry] {
        &self.entries
    }

    /// The entry of this key with its proof, whether it belongs to the cluster or not.
    pub(crate) fn proven(&self, key: &PublicKey) -> Option<&Entry> {
        self.positions.get(key).map(|at| &self.entries[*at])
    }

    /// All entries, by key.
    pub fn entries(&self) -> impl Iterator<Item = &Member> {
        self.positions.values().map(|at| &self.entries[*at].member)
    }

    /// Members that belong to the cluster, by key.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.entries().filter(|member| self.is_present(member))
    }

    fn is_present(&self, member: &Member) -> bool {
        self.by_name(&member.name)
            .is_some_and(|holder| holder.key == member.key)
    }

    /// The entry of this key, whether it belongs to the cluster or not.
    pub fn entry(&self, key: &PublicKey) -> Option<&Member> {
        self.proven(key).map(|entry| &entry.member)
    }

    /// The member with this key.
    pub fn by_key(&self, key: &PublicKey) -> Option<&Member> {
        self.entry(key).filter(|member| self.is_present(member))
    }

    /// The member with this name in gossip.
    pub fn by_id(&self, id: NodeId) -> Option<&Member> {
        self.present().find(|member| member.key.node_id() == id)
    }

    /// The member with this name.
    pub fn by_name(&self, name: &str) -> Option<&Member> {
        self.names.get(name).map(|at| &self.entries[*at].member)
    }

    /// Whether the node with this key was admitted only to run guests.
    pub(crate) fn is_host_only(&self, key: &PublicKey) -> bool {
        self.proven(key).is_some_and(Entry::is_host_only)
    }

    /// Returns the members that the nodes `roots` have admitted, directly or through others than `spared`.
    pub(crate) fn admitted_through(&self, roots: &[PublicKey], spared: &PublicKey) -> Vec<&Member> {
        let mut line: HashSet<PublicKey> = roots.iter().copied().collect();
        let descends = |entry: &&Entry| {
            let by_line = entry.admitted_by().is_some_and(|by| line.contains(&by));
            by_line && entry.member.key != *spared && line.insert(entry.member.key)
        };
        let members = self
            .entries
            .iter()
            .filter(descends)
            .map(|entry| &entry.member);
        members
            .filter(|member| member.membership == Membership::Member)
            .collect()
    }

    /// Short for the whole list: equal lists have equal digests. Proofs do not count, since earlier releases have none.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    fn refresh(&mut self) {
        let members = self
            .entries
            .iter()
            .map(|entry| &entry.member)
            .enumerate()
            .rev();
        let members = members.filter(|(_, member)| member.membership == Membership::Member);
        self.names = members
            .map(|(at, member)| (member.name.clone(), at))
            .collect();
        let text = serde_json::to_vec(&Vec::from_iter(self.entries())).unwrap_or_default();
        let mut first = [0; 8];
        first.copy_from_slice(&blake3::hash(&text).as_bytes()[..8]);
        self.digest = u64::from_le_bytes(first);
    }
}

/// Checks the name of a node: letters, digits, `.`, `-` and `_`, no number alone, none of the words
/// that commands use for places.
///
/// # Errors
/// The reason, in words for the user.
pub fn check_name(name: &str) -> anyhow::Result<()> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    ensure!(
        !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.chars().all(allowed),
        "{name:?} is not a valid node name: 1 to {NAME_BYTES_MAX} letters, digits, '.', '-' or '_'"
    );
    ensure!(
        !name.starts_with('-') && !name.chars().all(|c| c.is_ascii_digit()),
        "{name:?} is not a valid node name: it begins with '-' or is a number"
    );
    ensure!(
        !matches!(name, "home" | "best"),
        "{name:?} is not a valid node name: commands use the word"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(key: u8, revision: u64, membership: Membership, name: &str) -> Member {
        Member {
            membership,
            revision,
            joined: u64::from(key),
            name: name.to_owned(),
            key: PublicKey::from_bytes([key; 32]),
            address: None,
        }
    }

    fn any_member() -> impl Strategy<Value = Member> {
        let membership = prop_oneof![
            Just(Membership::Member),
            Just(Membership::Left),
            Just(Membership::Revoked)
        ];
        (0..4_u8, 0..3_u64, membership).prop_map(|(key, revision, membership)| {
            member(key, revision, membership, ["a", "b"][usize::from(key % 2)])
        })
    }

    proptest! {
        #[test]
        fn the_order_of_merging_does_not_matter(
            entries in proptest::collection::vec(any_member(), 0..20), turn in 0..20_usize
        ) {
            let mut one = Members::default();
            one.merge_trusted(entries.clone());
            let mut other = Members::default();
            let turn = turn % entries.len().max(1);
            other.merge_trusted(entries[turn..].iter().rev().cloned());
            other.merge_trusted(entries[..turn].to_vec());
            prop_assert_eq!(one.digest(), other.digest());
            prop_assert!(one.entries().eq(other.entries()));
            prop_assert!(!one.merge_trusted(entries));
        }
    }

    #[test]
    fn a_revoked_key_stays_revoked() {
        let mut members = Members::default();
        members.merge_trusted([member(1, 1, Membership::Revoked, "a")]);
        assert!(!members.merge_trusted([member(1, 9, Membership::Member, "a")]));
        assert!(members.by_name("a").is_none());
        assert!(members.by_key(&PublicKey::from_bytes([1; 32])).is_none());
    }

    #[test]
    fn the_first_to_claim_a_name_has_it() {
        let mut members = Members::default();
        members.merge_trusted([2, 1].map(|key| member(key, 1, Membership::Member, "twin")));
        let found = members.by_name("twin").map(|member| member.joined);
        assert_eq!((found, members.present().count()), (Some(2), 1));
    }

    #[test]
    fn names() {
        for good in ["a", "node-1", "db.example.org", "x_y"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "home", "best", "12", "-a", "a b", "ä", &"a".repeat(65)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
