//! Some sequences of the fuzzer, each run natively and as a guest.
//!
//! More of them: `cargo run --release -p homenode-tests --bin fuzz -- --minutes 10`.

use std::fs;
use std::path::Path;

use homenode_tests::Way;
use homenode_tests::fuzz::{Difference, Sequence, compare, generate};

/// Nothing is tried a second time: a difference that shows only once is how a race looks.
fn check(sequences: &[Sequence]) {
    let found = compare(Way::Elsewhere, sequences);
    let text: String = found.iter().map(Difference::to_string).collect();
    assert!(found.is_empty(), "{text}");
}

#[test]
fn fixed_seeds() {
    check(&(1..=40).map(generate).collect::<Vec<_>>());
}

#[test]
fn campaign_more_seeds() {
    /// It comes home, where the end of a child has a sleep write the time that is left: docs/reference/differences.md.
    const KNOWN: u64 = 807;
    /// It waits for any of two ended children. Their order depends on when the kernel takes one from an ended thread.
    const RACY: u64 = 1361;
    for first in (41..2000).step_by(40) {
        let seeds = (first..first + 40).filter(|seed| ![KNOWN, RACY].contains(seed));
        check(&seeds.map(generate).collect::<Vec<_>>());
    }
}

/// Sequences that once failed: `fuzz/found/`, one a file.
#[test]
fn found_before() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/found");
    let mut files: Vec<_> = fs::read_dir(directory)
        .expect("the sequences found")
        .flatten()
        .map(|entry| entry.path())
        .collect();
    files.sort();
    let sequences: Vec<Sequence> = files
        .iter()
        .map(|file| Sequence::kept(&fs::read_to_string(file).expect("a sequence")))
        .collect();
    check(&sequences);
}
