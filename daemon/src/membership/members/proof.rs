//! Signatures of an entry: of the member that has admitted its node, and of whoever has changed it last.

use serde::{Deserialize, Serialize};

use super::Member;
use crate::membership::identity::{NodeKey, PublicKey, Signature};

/// An entry of the list, with its proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// What all releases know.
    #[serde(flatten)]
    pub member: Member,
    /// Empty in lists of earlier releases.
    #[serde(default)]
    pub(crate) proof: Proof,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proof {
    /// `None`: the node has founded its cluster, or has joined under an earlier release.
    pub(crate) admission: Option<Admission>,
    pub(crate) change: Option<Change>,
}

/// Binds a key to its name and its terms for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) by: PublicKey,
    pub(crate) terms: Terms,
    /// `None`: `by` is of an earlier release, and has sent the entry to this node.
    pub(crate) signature: Option<Signature>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// The node runs guests, and may neither invite, revoke nor send guests.
    pub(crate) host_only: bool,
    /// Whether it signs its own entry, so that nobody else may change its address. Only stored lists say no.
    pub(crate) signs: bool,
}

/// Covers the whole [`Member`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) by: PublicKey,
    signature: Signature,
}

impl From<Member> for Entry {
    fn from(member: Member) -> Entry {
        let proof = Proof::default();
        Entry { member, proof }
    }
}

fn text(statement: impl Serialize) -> Vec<u8> {
    // Strings, numbers and addresses always have a form in JSON.
    serde_json::to_vec(&statement).unwrap_or_default()
}

impl Entry {
    /// Returns the entry of a node that `signer` admits.
    pub(crate) fn admitted(signer: &NodeKey, member: Member, terms: Terms) -> Entry {
        let mut entry = Entry::from(member);
        entry.sign_admission(signer, terms);
        entry.sign(signer);
        entry
    }

    fn admission_text(&self, terms: Terms) -> Vec<u8> {
        text((
            "homenode admission v1",
            self.member.key,
            &self.member.name,
            terms.host_only,
            terms.signs,
        ))
    }

    fn change_text(&self) -> Vec<u8> {
        text(("homenode member v1", &self.member))
    }

    fn sign_admission(&mut self, signer: &NodeKey, terms: Terms) {
        let (by, signature) = (
            signer.public(),
            Some(signer.sign(&self.admission_text(terms))),
        );
        self.proof.admission = Some(Admission {
            by,
            terms,
            signature,
        });
    }

    pub(super) fn sign(&mut self, signer: &NodeKey) {
        let (by, signature) = (signer.public(), signer.sign(&self.change_text()));
        self.proof.change = Some(Change { by, signature });
    }

    /// Returns the entry as `sender` sends it, who answers for what nobody has signed.
    pub(crate) fn vouched_for(&self, sender: &NodeKey) -> Entry {
        let mut entry = self.clone();
        if entry
            .proof
            .admission
            .is_none_or(|admission| admission.signature.is_none())
        {
            let signs = entry.signs();
            entry.sign_admission(
                sender,
                Terms {
                    signs,
                    host_only: false,
                },
            );
        }
        if entry.proof.change.is_none() {
            entry.sign(sender);
        }
        entry
    }

    pub(super) fn has_valid_admission(&self) -> bool {
        let is_valid = |of: Admission| {
            Some(
                of.by
                    .has_signed(&self.admission_text(of.terms), &of.signature?),
            )
        };
        self.proof.admission.and_then(is_valid) == Some(true)
    }

    pub(super) fn has_valid_change(&self) -> bool {
        self.proof
            .change
            .is_some_and(|change| change.by.has_signed(&self.change_text(), &change.signature))
    }

    pub(crate) fn admitted_by(&self) -> Option<PublicKey> {
        self.proof.admission.map(|admission| admission.by)
    }

    fn terms(&self) -> Terms {
        self.proof.admission.map(|of| of.terms).unwrap_or_default()
    }

    pub(crate) fn is_host_only(&self) -> bool {
        self.terms().host_only
    }

    pub(super) fn is_self_signed(&self) -> bool {
        self.proof
            .change
            .is_some_and(|change| change.by == self.member.key)
    }

    /// Whether the node is known to run a release that signs entries.
    pub(crate) fn signs(&self) -> bool {
        self.is_self_signed() || self.terms().signs
    }
}
