//! Who may change what in the list of members.
//!
//! | change | needs the signature of |
//! |---|---|
//! | a new node | a full member, which counts as having admitted it |
//! | its name, or its terms | nobody can change these |
//! | its address | the node itself |
//! | leaving, revocation, return after leaving | the node itself, or a full member |
//!
//! A host-only node speaks of itself alone. A state directory may hold entries without signatures. Their sender
//! [vouches](Entry::vouched_for) for those.

use super::proof::Entry;
use super::{Members, Membership, check_name};
use crate::membership::identity::PublicKey;

/// Returns `entry`, if it may be taken from the member `sender`.
pub(super) fn check(members: &Members, sender: &Entry, entry: Entry) -> Option<Entry> {
    let key = entry.member.key;
    (key == sender.member.key || !sender.is_host_only()).then_some(())?;
    let signer = entry.proof.change.filter(|_| entry.has_valid_change())?.by;
    let is_full = |key: &PublicKey| {
        members
            .proven(key)
            .is_some_and(|entry| !entry.is_host_only())
    };
    if let Some(known) = members.proven(&key) {
        let stays = [&known.member, &entry.member]
            .iter()
            .all(|member| member.membership == Membership::Member);
        return (signer == key || is_full(&signer) && !(stays && known.signs())).then_some(entry);
    }
    check_name(&entry.member.name).ok()?;
    (is_full(&entry.admitted_by()?) && entry.has_valid_admission()).then_some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::identity::NodeKey;
    use crate::membership::members::Member;
    use crate::membership::members::proof::Terms;

    const FULL: Terms = Terms {
        host_only: false,
        signs: true,
    };

    fn key(number: u8) -> NodeKey {
        NodeKey::from_hex(&format!("{:02x}", number * 8).repeat(32)).unwrap()
    }

    fn member(number: u8) -> Member {
        Member {
            membership: Membership::Member,
            revision: 1,
            joined: 1000,
            name: format!("n{number}"),
            key: key(number).public(),
            address: Some(([10, 0, 0, number], 7746).into()),
        }
    }

    /// The list of the founder 1, which has admitted the full member 2, the host-only 3, and 4, which has never signed.
    fn cluster() -> Members {
        let mut members = Members::default();
        members.merge_trusted([member(1)]);
        members.sign_own(&key(1));
        members.admit(&key(1), member(2), FULL);
        members.admit(
            &key(1),
            member(3),
            Terms {
                host_only: true,
                ..FULL
            },
        );
        members.admit(&key(1), member(4), Terms::default());
        members
    }

    /// Returns the list after node `sender` has sent its own, as `edit` leaves it.
    fn after(sender: u8, edit: impl FnOnce(&mut Members)) -> Members {
        let (mut ours, mut theirs) = (cluster(), cluster());
        edit(&mut theirs);
        let sent = theirs
            .all_proven()
            .iter()
            .map(|entry| entry.vouched_for(&key(sender)));
        ours.merge(&key(sender).public(), sent.collect());
        ours
    }

    fn set(signer: u8, of: u8, change: impl FnOnce(&mut Member)) -> impl FnOnce(&mut Members) {
        move |members| members.change(&key(signer), &key(of).public(), change)
    }

    #[test]
    fn only_a_node_itself_changes_its_address() {
        let moved = |member: &mut Member| member.address = None;
        assert_eq!(after(2, set(2, 1, moved)), cluster());
        assert_eq!(
            after(2, set(3, 3, moved)).by_name("n3").unwrap().address,
            None
        );
        let forged = |members: &mut Members| moved(&mut members.entries[0].member);
        assert_eq!(
            after(2, |members| {
                set(1, 1, |_| ())(members);
                forged(members)
            }),
            cluster()
        );
    }

    #[test]
    fn no_node_takes_the_name_of_another() {
        assert_eq!(
            after(2, set(2, 2, |member| member.name = "n1".into())),
            cluster()
        );
        let twin = Member {
            name: "n1".into(),
            joined: 0,
            ..member(5)
        };
        let members = after(2, |members| members.admit(&key(2), twin, FULL));
        assert_eq!(members.by_name("n1").unwrap().key, key(1).public());
        assert!(members.by_key(&key(5).public()).is_none());
    }

    #[test]
    fn a_host_only_node_neither_admits_nor_revokes() {
        let revoked = |member: &mut Member| member.membership = Membership::Revoked;
        for sender in [2, 3] {
            assert_eq!(
                after(sender, |members| members.admit(&key(3), member(5), FULL)),
                cluster()
            );
            assert_eq!(after(sender, set(3, 2, revoked)), cluster());
        }
        // Nor by the key of another, which may have been revoked.
        assert_eq!(after(3, set(2, 1, revoked)), cluster());
        assert!(after(2, set(2, 1, revoked)).by_name("n1").is_none());
        let promoted = after(3, |members| {
            members.entries[2] = Entry::admitted(
                &key(3),
                Member {
                    revision: 9,
                    ..member(3)
                },
                FULL,
            )
        });
        assert!(promoted.is_host_only(&key(3).public()));
    }

    #[test]
    fn every_new_node_is_traced_to_a_member() {
        let admitted = |members: &Members, root: u8| {
            let found = members.admitted_through(&[key(root).public()], &key(1).public());
            Vec::from_iter(found.iter().map(|member| member.name.clone()))
        };
        let members = after(2, |members| {
            members.admit(&key(2), member(5), FULL);
            members.admit(&key(5), member(6), FULL);
            members.merge_trusted([member(7)]);
            members.admit(&key(9), member(8), FULL);
        });
        assert_eq!(admitted(&members, 2), ["n5", "n6", "n7"]);
        assert_eq!(members.present().count(), 7, "a stranger admits nobody");
        let mut members = cluster();
        for sender in [2, 4] {
            assert!(!members.merge(&key(sender).public(), vec![member(5).into()]));
        }
    }
}
