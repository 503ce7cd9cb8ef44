//! The contents that a host has been sent, also for earlier containers. Of those it gets only the digest again. This is
//! a guess: the host asks for the bytes if it has evicted them.

use foldhash::HashSet;
use node::history::Histories;

use super::mirror::Fetched;
use crate::shared::setup::Setup;
use crate::shared::wire::{Chunk, Content, Digest, Has};

/// Most contents that are remembered.
const CONTENTS_MAX: usize = 1 << 20;
/// All are forgotten when so many guesses have been wrong, and most: the host's cache has been emptied.
const WRONG_MAX: u64 = 32;

#[derive(Default)]
pub(super) struct Sent {
    /// The beginnings of their digests.
    contents: HashSet<[u8; 8]>,
    has_changed: bool,
    guesses: u64,
    wrong: u64,
}

/// `None`: the user has no cache, or a confined deputy may not use it.
fn record(setup: &Setup) -> Option<(Histories, [u8; 32])> {
    setup.confined.is_none().then_some(())?;
    let key = blake3::derive_key("homenode: contents sent to a host 2", setup.host.as_bytes());
    Some((Histories::open(&node::cache::of_user()?)?, key))
}

impl Sent {
    pub(super) fn load(setup: &Setup) -> Sent {
        let bytes = record(setup)
            .and_then(|(all, key)| all.load(&key))
            .unwrap_or_default();
        Sent {
            contents: bytes.as_chunks().0.iter().copied().collect(),
            ..Sent::default()
        }
    }

    pub(super) fn save(&self, setup: &Setup) {
        if let Some((all, key)) = record(setup).filter(|_| self.has_changed) {
            all.replace(
                &key,
                Vec::from_iter(self.contents.iter().copied()).as_flattened(),
            );
        }
    }

    /// Returns a chunk in the form for a host that `has` this.
    pub(super) fn offer(
        &mut self,
        Fetched {
            data,
            digest,
            may_be_kept,
        }: Fetched,
        has: Has,
    ) -> Chunk {
        let is_known = may_be_kept && self.note(digest, has) || has == Has::Own(digest);
        let content = match is_known && data.len() > digest.len() {
            true => Content::Known(digest),
            false => Content::Bytes(data.into()),
        };
        Chunk {
            content,
            may_be_kept,
        }
    }

    /// Records that the host gets a content. Returns whether it is likely to have that already.
    fn note(&mut self, digest: Digest, has: Has) -> bool {
        if self.contents.len() >= CONTENTS_MAX || self.wrong >= WRONG_MAX.max(self.guesses / 2) {
            *self = Sent::default();
        }
        let is_new = self.contents.insert(digest.as_chunks().0[0]);
        self.has_changed |= is_new;
        let is_guessed = !is_new && has != Has::Nothing;
        self.guesses += u64::from(is_guessed);
        self.wrong += u64::from(!is_new && !is_guessed);
        is_guessed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_spared(sent: &mut Sent, byte: u8, may_be_kept: bool, has: Has) -> bool {
        let data = vec![byte; 100];
        let digest = blake3::hash(&data).into();
        matches!(
            sent.offer(
                Fetched {
                    data,
                    digest,
                    may_be_kept
                },
                has
            )
            .content,
            Content::Known(_)
        )
    }

    #[test]
    fn a_content_crosses_once_unless_the_host_may_not_keep_it_or_asks_again() {
        let mut sent = Sent::default();
        let has = [Has::Cache, Has::Cache, Has::Nothing];
        assert_eq!(
            has.map(|has| is_spared(&mut sent, 1, true, has)),
            [false, true, false]
        );
        assert_eq!(
            has.map(|has| is_spared(&mut sent, 2, false, has)),
            [false; 3]
        );
        let own = Has::Own(blake3::hash(&[3; 100]).into());
        assert_eq!(
            [3, 4].map(|byte| is_spared(&mut sent, byte, true, own)),
            [true, false]
        );
    }

    #[test]
    fn home_soon_stops_guessing_for_a_cache_that_has_been_emptied() {
        let mut sent = Sent::default();
        assert!((0..200).all(|byte| !is_spared(&mut sent, byte, true, Has::Cache)));
        let is_wrong = |byte: &u8| {
            is_spared(&mut sent, *byte, true, Has::Cache)
                && !is_spared(&mut sent, *byte, true, Has::Nothing)
        };
        assert_eq!((0..200).filter(is_wrong).count() as u64, WRONG_MAX);
    }
}
