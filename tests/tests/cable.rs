//! Two nodes with a cable between them: what the daemon measures, how many round trips typical work takes, and where
//! programs run. Counts are stable where times are not.

use serde_json::Value;
use testbed::cable::Shape;
use testbed::rack::{HOME, Rack};

/// Starts the nodes; `None` without root, which is said.
fn pair(shape: Shape, lacks_compiler: bool) -> Option<Rack> {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("NOT RUN: a cable needs root, to make network namespaces");
        return None;
    }
    let pair = Rack::pair(shape).expect("two nodes");
    if lacks_compiler {
        pair.hide("/usr/lib/gcc".as_ref()).expect("a mount");
    }
    Some(pair)
}

fn sh(pair: &Rack, script: &str) -> String {
    pair.sh(HOME, script).expect("a script that succeeds")
}

/// Returns the round trips of a command on the far node, by its report.
fn round_trips(pair: &Rack, command: &str) -> u64 {
    counted(&sh(
        pair,
        &format!("mosexec --on n2 --lock --report -- {command} 2>&1 > /dev/null"),
    ))
}

/// Returns the round trips in a report.
fn counted(report: &str) -> u64 {
    let after = report.split_once("round trips: ").unwrap_or_default().1;
    let count = after.lines().next().unwrap_or_default();
    count.parse().unwrap_or_else(|_| panic!("{report}"))
}

/// A busy machine makes a link seem slower, never faster: only those bounds are asserted.
#[test]
fn the_link_is_measured_in_both_directions_and_shown() {
    let Some(pair) = pair("20,40,4".parse().expect("a shape"), false) else {
        return;
    };
    let ask = |words: &[&str]| pair.home().mosctl(words).ok();
    let nodes: Value = serde_json::from_str(&ask(&["nodes", "--json"])).expect("JSON");
    let [round_trip, outbound, inbound] = ["round_trip", "outbound", "inbound"]
        .map(|key| nodes[1]["link"][key].as_f64().expect("a figure"));
    assert!(
        round_trip >= 0.02 && outbound < 2e7 && inbound < 2e6,
        "{nodes}"
    );
    assert!(
        ask(&["nodes"])
            .lines()
            .any(|line| line.starts_with("n2 ") && line.contains("ms "))
    );
    let doctor = pair.home().mosctl(&["doctor"]).stdout;
    assert!(doctor.contains("ok    link to n2: RTT "), "{doctor}");
}

#[test]
fn typical_work_takes_few_round_trips() {
    let Some(pair) = pair(Shape::new(2.0, 1000.0), true) else {
        return;
    };
    sh(
        &pair,
        "head -c 32M /dev/urandom > large; echo '#include <stdio.h>' > small.c",
    );
    for (command, most) in [
        ("true", 12),
        ("sha256sum large", 30),
        ("sh -c 'for n in 1 2 3 4 5 6 7 8; do /bin/true; done'", 80),
        ("gcc -c small.c", 200),
    ] {
        let count = round_trips(&pair, command);
        eprintln!("{command}: {count} round trips");
        assert!((1..=most).contains(&count), "{command}: {count}");
    }
}

#[test]
fn a_file_that_was_open_before_a_move_is_read_ahead() {
    let Some(pair) = pair(Shape::new(2.0, 1000.0), false) else {
        return;
    };
    let script = r#"head -c 8M /dev/urandom > large
        coproc mosexec --lock --report -- perl -e '$| = 1; open F, "large"; print "$$\n"; <STDIN>; 1 while sysread F, $_, 8192' 2> report
        read -r pid <&"${COPROC[0]}"; migrate $pid n2; echo >&"${COPROC[1]}"; wait; cat report"#;
    let count = counted(&sh(&pair, script));
    assert!(
        (1..200).contains(&count),
        "{count} round trips for 1024 reads"
    );
}

/// No round trip is faster than the cable, so this bound holds on any machine.
#[test]
fn the_report_counts_the_waits_of_children() {
    let Some(pair) = pair(Shape::new(20.0, 1000.0), false) else {
        return;
    };
    let job = r#"perl -e 'fork ? wait : map { umask 0 } 1 .. 60'"#;
    let report = sh(
        &pair,
        &format!("mosexec --on n2 --lock --report -- {job} 2>&1"),
    );
    let seconds = report
        .split_once(" umask ")
        .and_then(|(_, rest)| rest.split_once(" s (")?.0.parse::<f64>().ok());
    assert!(seconds.is_some_and(|seconds| seconds >= 1.1), "{report}");
}

/// Copying the compiler would take half a minute, which no young job invests. The prefetch shows that the host has it.
#[test]
fn a_build_finds_out_that_a_host_behind_a_narrow_link_has_its_compiler() {
    let Some(pair) = pair(Shape::new(2.0, 10.0), false) else {
        return;
    };
    let script = r#"for n in $(seq 300); do echo "int f$n(int x) { while (x > $n) x = x * x % 97; return x; }"; done > a.c
        round='for n in 1 2 3 4; do gcc -O2 -S -o $n.s a.c & done; wait'
        mosexec --best -v -- sh -c "for r in \$(seq 10); do $round; ! grep -q 'placed on n2' said || break; done" 2> said
        cat said"#;
    let said = sh(&pair, script);
    assert!(said.contains("is placed on n2"), "{said}");
}

#[test]
fn headers_are_prefetched_in_a_directory_that_changes() {
    let Some(pair) = pair(Shape::new(20.0, 1000.0), false) else {
        return;
    };
    // Directly in the home directory they would be private.
    sh(
        &pair,
        "mkdir src; for n in $(seq 60); do echo $n > src/$n.h; done; sleep 1.1",
    );
    let reads =
        r#"perl -e 'for (1 .. 60) { open F, ">src/$_.o" if $_ % 10 == 1; open F, "src/$_.h" }'"#;
    let more = round_trips(&pair, reads).saturating_sub(round_trips(&pair, "perl -e 1"));
    assert!(more < 55, "{more} round trips more than for the start");
}

#[test]
fn over_a_slow_link_only_programs_that_compute_are_sent() {
    let Some(pair) = pair(Shape::new(20.0, 100.0), false) else {
        return;
    };
    let guests = |program: &str| {
        let job = format!("for n in 1 2 3 4; do {program} & done; wait");
        let script = format!(
            "mosexec --best --stats stats.json -- sh -c \"{job}\" > /dev/null; cat stats.json"
        );
        let stats = sh(&pair, &script);
        stats.contains("\"node\": 2") || stats.contains("\"node\":2")
    };
    let (chatty, computing) = (
        "dd if=/dev/zero of=/dev/null bs=1 count=500000 status=none",
        "awk 'BEGIN { for (i = 0; i < 4e7; i++); }'",
    );
    assert_eq!([guests(chatty), guests(chatty)], [false; 2]);
    // The first run shows what the program needs.
    guests(computing);
    assert!(guests(computing));
}
