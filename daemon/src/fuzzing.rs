//! Entry points for the fuzzer of decoders (`tests/decoders/`): each takes any bytes, as a peer could send them.

use crate::membership::members::Members;
use crate::membership::members::proof::Entry;
use crate::network::wire::{self, Answer, Join, Joined, Question};

pub use crate::ssh::session::fuzz as tunnel_packets;

/// Decodes a message between daemons as each of its types, and merges the members that it lists.
pub fn daemon_message(bytes: &[u8]) {
    drop(wire::decode::<Question>(bytes));
    drop(wire::decode::<Join>(bytes));
    if let Ok(Answer::Entries(entries)) = wire::decode(bytes) {
        merge(entries);
    }
    if let Ok(Joined::Admitted(entries)) = wire::decode(bytes) {
        merge(entries);
    }
}

/// The sender of the entries is the member of the first.
fn merge(entries: Vec<Entry>) {
    let mut members = Members::default();
    members.merge_trusted(entries.first().cloned());
    let sender = members.entries().next().map(|member| member.key);
    if let Some(sender) = sender {
        members.merge(&sender, entries);
    }
}
