//! A few jobs of the corpus: they print what they print natively, and stay where they are sent.

use homenode_tests::Way;
use homenode_tests::corpus::LISTS;

fn check(name: &str) {
    let mut all = LISTS.iter().copied().flatten();
    let job = all.find(|job| job.is_job() && job.name.starts_with(name));
    match job
        .expect("a job")
        .compare(&[Way::Elsewhere, Way::EverySecond])
    {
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
