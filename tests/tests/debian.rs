//! Debian's source packages, built whole with their tests under `mosexec -j` and `--whole`, on a host that lacks the compiler. The binary
//! packages must be those of the native build, to the bit. `bench/real/debian.sh` has the list.

use std::path::Path;
use std::process::Command;

use homenode_tests::mosexec;

/// Where `./test.sh --long` has put the sources: tests have no network.
const STORE: &str = "/var/tmp/homenode-bench";

fn are_built_alike(packages: &[&str], options: &[&str]) {
    let jobs = Vec::from_iter(packages.iter().map(|package| format!("debian-{package}")));
    let is_prepared = |job: &String| Path::new(STORE).join(job).join("prepared").exists();
    if !nix::unistd::geteuid().is_root() || !jobs.iter().all(is_prepared) {
        let jobs = jobs.join(" ");
        return eprintln!("NOT RUN: it needs root, and `homenode-bench-real --prepare {jobs}`");
    }
    let status = Command::new(mosexec().with_file_name("homenode-bench-real"))
        .args(jobs)
        .args(options)
        .args(["--store", STORE])
        .status()
        .expect("a program of our own");
    assert!(status.success(), "{status}");
}

#[test]
fn campaign_of_four_packages_as_whole_jobs() {
    are_built_alike(&["popt", "cjson", "bzip2", "libjson-xs-perl"], &["--whole"]);
}

macro_rules! packages {
    ($($test:ident: $package:literal,)*) => {
        $(#[test]
        fn $test() {
            are_built_alike(&[$package], &["--nodes=2", "--ways=alone,first"]);
        })*

        #[test]
        fn each_package_of_the_benchmark_has_its_campaign() {
            let (_, list) = include_str!("../../bench/real/debian.sh").split_once("END\n").unwrap();
            let lines = list.lines().take_while(|line| *line != "END");
            let listed = Vec::from_iter(lines.filter_map(|line| line.split(' ').next()));
            assert_eq!(listed, [$($package),*]);
        }
    };
}

packages! {
    campaign_fribidi: "fribidi",
    campaign_libyaml: "libyaml",
    campaign_popt: "popt",
    campaign_cjson: "cjson",
    campaign_dav1d: "dav1d",
    campaign_ninja: "ninja-build",
    campaign_bzip2: "bzip2",
    campaign_json_xs: "libjson-xs-perl",
    campaign_jinja2: "jinja2",
    campaign_rack: "ruby-rack",
    campaign_lpeg: "lua-lpeg",
    campaign_errors: "golang-github-pkg-errors",
}
