//! Whole jobs beside a user who works, over a quick and a slow link.

use testbed::cluster::Said;

use super::site::Site;
use super::whole_outages::start;

#[test]
fn campaign_of_a_user_who_saves_commits_and_builds_beside_a_job() {
    let Some(site) = Site::of(1) else { return };
    std::fs::write(site.path("user.py"), include_str!("working_user.py")).unwrap();
    for seed in 0..8 {
        let act = |part: &str| format!("env -C {seed} python3 ../user.py {part} {seed}");
        site.network.slow(2, ["200mbit", "10mbit"][seed % 2]);
        site.sh(1, &format!("mkdir {seed}; {}", act("prepare")));
        let job = start(&site, &format!("said{seed}"), &act("job"));
        site.sh(1, &act("home"));
        let status = Said::at_end_of(job).status;
        let said = site.sh(1, &format!("cat said{seed}"));
        assert_eq!((status, said.as_str()), (0, "begun\n"), "seed {seed}");
        site.sh(1, &act("check"));
    }
    site.sh(1, "mosctl containers --end");
    site.await_nothing_left(&[1, 2]);
}
