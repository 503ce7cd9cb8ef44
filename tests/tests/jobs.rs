//! A few jobs of the corpus: they print what they print natively, stay where they are sent, and continue from a checkpoint.

use homenode_tests::Way;
use homenode_tests::corpus::{Compared, LISTS, Program};

fn check(name: &str) {
    check_by(name, |job| job.compare(&[Way::Elsewhere, Way::EverySecond]));
}

fn check_by(name: &str, compare: impl Fn(&Program) -> Result<Compared, String>) {
    let mut all = LISTS.iter().copied().flatten();
    let job = all.find(|job| job.is_job() && job.name.starts_with(name));
    match compare(job.expect("a job")) {
        Ok(runs) => assert!(runs.differences.is_empty(), "{runs:#?}"),
        Err(why) if std::env::var_os("CI").is_none() => eprintln!("NOT RUN: {why}"),
        Err(why) => panic!("{why}"),
    }
}

#[test]
fn campaign_a_pool_of_workers() {
    check("multiprocessing");
}

#[test]
fn campaign_a_database_with_several_writers() {
    check("sqlite");
}

#[test]
fn campaign_threads_that_compress() {
    check("xz");
}

#[test]
fn campaign_a_pool_and_a_server_continue_from_a_checkpoint() {
    for name in ["multiprocessing", "redis"] {
        check_by(name, Program::compare_restarted);
    }
}
