//! Clients and a server over a network that delays and reorders, against a plain model of a file system.
//!
//! Guests on two hosts look up, open, read, seek, duplicate, write and close files while a program at home changes them.
//! Each lane keeps its order; lanes overtake each other at random, and a host may be lost. Checked:
//!
//! * What a host answers was true at some moment since all that its guests could have learned of.
//! * A deputy has the guest's descriptors and offsets, and its writes, whenever it executes a call.
//! * Home keeps no file open in the end.
//!
//! `neighbours.rs` has pipes and two processes on one host.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

mod disk;
mod neighbours;
mod world;

use world::{Fault, World};

const STEPS: usize = 1500;

fn run(seed: u64) -> usize {
    World::run(seed, STEPS, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"))
}

#[test]
fn hosts_answer_only_what_was_true() {
    let hits: usize = (0..150).map(run).sum();
    assert!(hits > 10_000, "only {hits} calls were answered on hosts");
}

#[test]
fn campaign_of_seeds() {
    assert!((150..3000).map(run).sum::<usize>() > 0);
}

/// The checker itself: each of the two numbers is needed.
#[test]
fn a_message_that_overtakes_is_found() {
    for fault in [Fault::ReplyOvertakesRecall, Fault::RequestOvertakesLog] {
        assert!(
            (0..200).any(|seed| World::run(seed, STEPS, Some(fault)).is_err()),
            "{fault:?}"
        );
    }
}

#[test]
fn a_request_follows_all_that_its_process_knows_of() {
    use neighbours::Neglect;
    let run =
        |seed| neighbours::run(seed, 4000, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let all = Vec::from_iter((0..100).map(run));
    let sum = |count: fn(&neighbours::Hits) -> usize| all.iter().map(count).sum::<usize>();
    let sums = [sum(|of| of.pipe_writes), sum(|of| of.overtaken)];
    assert!(sums.iter().all(|sum| *sum > 500), "{sums:?}");
    for neglect in [Neglect::SharedMemory, Neglect::RecallOfPipe, Neglect::Room] {
        assert!(
            (0..100).any(|seed| neighbours::run(seed, 4000, Some(neglect)).is_err()),
            "{neglect:?} is not found"
        );
    }
}
