//! Numbers that a seed determines.

use std::sync::atomic::{AtomicU64, Ordering};

/// The seed of a test that depends on chance: `$SEED`, which the soak sets and keeps with a failure, or 1.
///
/// # Panics
/// If that is no number.
#[must_use]
pub fn seed() -> u64 {
    std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"))
}

/// Another seed for each run of a test that moves or kills by a timer, determined by [`seed`].
///
/// # Panics
/// In the gate, whose results must not depend on chance.
pub(crate) fn next_seed() -> u64 {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    assert!(
        std::env::var_os("HOMENODE_GATE").is_none(),
        "this test depends on chance: list it in tests/soak.txt"
    );
    Random::new(seed())
        .next()
        .wrapping_add(RUNS.fetch_add(1, Ordering::Relaxed))
}

/// SplitMix64: small, and the same on every machine.
pub struct Random(u64);

impl Random {
    /// The sequence of this seed.
    #[must_use]
    pub fn new(seed: u64) -> Random {
        let mut random = Random(seed);
        // Neighbouring seeds start with neighbouring states.
        random.next();
        random
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Below `end`, which is not 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// True in so many of a hundred cases.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// One of these, which are some.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize]
    }

    /// Each of the flags with one chance in three.
    pub fn flags(&mut self, of: &[u64]) -> u64 {
        of.iter().fold(
            0,
            |all, flag| {
                if self.below(3) == 0 { all | flag } else { all }
            },
        )
    }
}
