//! What the habits of real programs cost home, in round trips and bytes: `programs/habits.py`.

use std::fs;

use homenode_tests::{Case, Way, check};
use recorder::schedule::{HOLDS, Hold};
use testbed::cable::Shape;
use testbed::cluster::Cluster;
use testbed::rack::Rack;

const MIB: u64 = 1 << 20;

#[derive(Debug)]
struct Cost {
    round_trips: u64,
    bytes_from_home: u64,
}

/// Runs `script` at home. Hosts may not use the files that it makes, because others cannot read those.
fn in_work(cluster: &Cluster, script: &str) -> String {
    let top = cluster.directory().display();
    let before = format!(
        "set -e; umask 077; export HOMENODE_CACHE={top}/history; mkdir -p {top}/work; cd {top}/work"
    );
    cluster.node(1).script(&format!("{before}; {script}")).ok()
}

fn cost(cluster: &Cluster, job: &str) -> Cost {
    let counts = in_work(
        cluster,
        &format!(
            r#"mosexec --report {job} 2> report || {{ cat report; false; }}
        sed -n 's/.*round trips: //p' report
        awk '$2 == "carried" {{ print $3 $4 }}' report | numfmt --from auto --suffix B | tr -d B"#
        ),
    );
    let mut counts = counts.lines().map(|count| count.parse().expect("a count"));
    let [round_trips, bytes_from_home] = [(); 2].map(|()| counts.next().expect("two counts"));
    Cost {
        round_trips,
        bytes_from_home,
    }
}

/// Each habit, with the most round trips that it may take.
const HABITS: [(&str, u64); 8] = [
    ("discarded", 30),
    ("duplicate", 30),
    ("duplicate_locked", 60),
    ("changed_output", 120),
    ("reports", 320),
    ("full_pipe", 260),
    ("close_of_ended_thread", 280),
    ("stream", 260),
];
/// The habits whose calls home makes. Only their results are checked.
const FORWARDED: [&str; 15] = [
    "capture",
    "capture_after_fork",
    "capture_alone",
    "poll",
    "threads",
    "closes",
    "fresh_directories",
    "existing_directories",
    "own_mappings",
    "own_times",
    "polled_children",
    "own_resources",
    "resources_beside_a_mapping",
    "stream_of_a_shared_pipe",
    "standard_streams",
];

fn check_habits(cluster: &Cluster, habits: &[(&str, u64)]) {
    fs::write(
        cluster.directory().join("habits.py"),
        include_str!("../programs/habits.py"),
    )
    .expect("a file");
    let mut over = Vec::new();
    // The imports are made at home: their round trips depend on a race with the prefetch. So would the bytes under post-copy,
    // where a page may travel both in the stream and on demand.
    for (habit, round_trips) in habits {
        let cost = cost(
            cluster,
            &format!("--lock --no-post-copy /usr/bin/python3 ../habits.py {habit}"),
        );
        eprintln!("{habit}: {cost:?}");
        if !(1..=*round_trips).contains(&cost.round_trips) || cost.bytes_from_home >= 10 * MIB {
            over.push(format!("{habit}: {cost:?}"));
        }
    }
    assert_eq!(over, Vec::<String>::new());
}

#[test]
fn what_only_a_process_can_observe_takes_no_round_trip() {
    check_habits(&Cluster::of(2, ""), &HABITS);
}

#[test]
fn the_habits_that_need_home_give_the_native_results() {
    check_habits(
        &Cluster::of(2, ""),
        &FORWARDED.map(|habit| (habit, u64::MAX)),
    );
}

#[test]
fn the_budgets_hold_with_a_delay() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: a cable needs root, to make network namespaces");
    }
    let pair = Rack::pair(Shape::new(5.0, 1000.0)).expect("two nodes");
    check_habits(&pair.cluster, &HABITS);
}

/// Short writes go into the log, long ones are forwarded, and a linker writes through a shared mapping.
#[test]
fn a_file_is_compressed_on_a_slow_link_however_it_is_written() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: a cable needs root, to make network namespaces");
    }
    let pair = Rack::pair(Shape::new(2.0, 20.0)).expect("two nodes");
    let python = homenode_tests::linker("python3").display().to_string();
    for writes in [
        "[os.write(fd, data[at:at + 65536]) for at in range(0, len(data), 65536)]",
        "os.write(fd, data)",
        "os.ftruncate(fd, len(data)); mmap.mmap(fd, 0).write(data)",
    ] {
        let script = format!(
            r#"rm -f output
            mosexec --report --on n2 --lock {python} -c 'import mmap, os
data, fd = b"y\n" * (3 << 20), os.open("output", os.O_RDWR | os.O_CREAT)
{writes}' 2> report
            yes | head -c 6M | cmp - output
            grep -q 'moves  *0,' report
            awk '$2 == "carried" {{ print $7 $8 }}' report | numfmt --from auto --suffix B | tr -d B"#
        );
        let bytes = in_work(&pair.cluster, &script);
        let bytes: u64 = bytes.trim().parse().expect("a count");
        assert!(bytes < 2 * MIB, "{bytes} bytes for {writes}");
    }
}

/// The shell keeps the file open while it waits, and goes on where the guest has stopped.
#[test]
fn redirected_input_is_read_ahead() {
    let cluster = Cluster::of(2, "");
    in_work(&cluster, "head -c 8M /dev/urandom > input");
    let reads = "mosexec --report --on n2 --lock dd bs=4k count=1500 of=head status=none 2> report";
    for (script, budget) in [
        (
            format!("bash -c '{reads} < input; tail -c +6144001 input > tail'"),
            100,
        ),
        // The shell shares the offset, so each read is made at home.
        (format!("sh -c '{{ {reads}; cat > tail; }} < input'"), 1600),
    ] {
        let counted =
            format!("{script}; cat head tail | cmp - input; sed -n 's/.*round trips: //p' report");
        let round_trips: u64 = in_work(&cluster, &counted).trim().parse().expect("a count");
        assert!(round_trips < budget, "{round_trips} for {script}");
    }
    let shared = format!(
        "sh -c '{{ {reads} <&3 & cat > tail; wait; }} < input 3<&0'; cat head tail | wc -c"
    );
    assert_eq!(in_work(&cluster, &shared).trim(), (8 * MIB).to_string());
}

/// Headers in a container's volume, those of an owner outside a rootless container, and those that root's group may write, as conda installs them.
#[test]
fn headers_of_any_mount_and_owner_are_cached() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: mounts need root");
    }
    let script = r##"umask 022; chmod 755 .. .; mkdir sdk mounted bin
        for n in $(seq 200); do echo "int a$n;" > sdk/$n.h; echo "#include <$n.h>"; done > a.c
        for name in mosexec homenode-homeproxy homenode-runtime; do cp "$(dirname "$(command -v mosexec)")/$name" bin; done
        count='bin/mosexec --report --embedded 2 --on 2 gcc -I mounted -fsyntax-only a.c 2>&1 | sed -n "s/.*round trips: //p"'
        sleep 1.1; unshare --mount sh -ec "mount --bind sdk mounted; $count"
        mkdir home; chown 4000 home; touch sdk/*; sleep 1.1
        user() { setpriv --reuid 4000 --regid 4000 --clear-groups env -i PATH=/usr/bin:/bin HOME="$PWD/home" XDG_RUNTIME_DIR="$PWD/home" "$@"; }
        user unshare --mount --map-root-user sh -ec "mount --bind sdk mounted; $count"
        for mode in 664 666; do install -m $mode sdk/* mounted; sleep 1.1; user sh -ec "$count"; done"##;
    let counts = in_work(&Cluster::of(1, ""), script);
    let counts = Vec::from_iter(
        counts
            .lines()
            .map(|count| count.parse::<u64>().expect("a count")),
    );
    // The job could write the last ones through a mapping, which nothing would report.
    assert!(
        matches!(counts[..], [..320, ..320, ..320, 500..=u64::MAX]),
        "{counts:?}"
    );
}

#[test]
fn duplicates_polls_and_unlinked_files_give_the_native_results() {
    let case = || Case::script("python3", include_str!("../programs/descriptor_table.py"));
    check(Way::Elsewhere, &case());
    check(Way::Elsewhere, &case().env("THREADS", "1"));
}

/// Builds `tool`, which prints the 12 MiB of `blob` from its library.
fn build_tool(cluster: &Cluster) {
    in_work(
        cluster,
        r#"head -c 12M /dev/urandom > blob
        echo '__asm__(".section .rodata; .globl blob; .type blob, @object; blob: .incbin \"blob\"");' | gcc -shared -o libbig.so -x c -
        echo 'extern char blob[]; long write(); int main(void) { write(1, blob, 12L << 20); }' | gcc -w -fPIC -o tool -x c - -L. -lbig -Wl,-rpath,$PWD"#,
    );
}

/// Home is held after 8 MiB of the library, and the job is killed there.
#[test]
fn the_next_job_resumes_a_copy_unless_that_is_damaged() {
    let cluster = Cluster::of(2, "");
    build_tool(&cluster);
    let cache = cluster.node(2).directory().join("state/cache");
    let holds = cluster.directory().join("holds");
    fs::create_dir(&holds).expect("a directory");
    let (find, job) = (
        format!("find {} -name '*.part'", cache.display()),
        "--on n2 --lock ./tool > output",
    );
    let sent_mib = ["true", "shred -x"].map(|damage| {
        let _hold = Hold::arm(&holds, &["send a file from byte"]).expect("a hold");
        let cut_short = format!(
            r#"{HOLDS}={} mosexec {job} &
            until [ "$({find} -size {}c 2> /dev/null)" ]; do sleep 0.05; done
            kill -9 $!; part=$({find}); flock $part {damage} $part"#,
            holds.display(),
            8 * MIB
        );
        in_work(&cluster, &cut_short);
        let cost = cost(&cluster, job);
        assert_eq!(in_work(&cluster, &format!("cmp blob output; {find}")), "");
        drop(cluster.node(2).mosctl(&["cache", "--clear"]).ok());
        cost.bytes_from_home / MIB
    });
    assert_eq!(sent_mib, [4, 12]);
}

#[test]
fn a_program_with_new_arguments_gets_the_start_of_an_earlier_run() {
    let cluster = Cluster::of(2, "");
    in_work(
        &cluster,
        "for n in $(seq 60); do mkdir d$n; echo $n > d$n/f; done; touch first second; sleep 1.1",
    );
    let [cold, warm] = ["first", "second"]
        .map(|name| cost(&cluster, &format!("--on n2 --lock cat {name} d*/f > out")).round_trips);
    assert!(warm + 40 < cold, "{warm} after {cold}");
}

/// All 80 miss each header before home's first answer can arrive.
#[test]
fn headers_that_many_guests_miss_at_once_cross_the_link_once() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: a cable needs root, to make network namespaces");
    }
    let pair = Rack::pair(Shape::new(20.0, 1000.0)).expect("two nodes");
    let top = pair.cluster.directory();
    fs::write(top.join("herd.py"), include_str!("../programs/herd.py")).expect("a file");
    // Small ones come with the reply to the open, and large ones are fetched.
    for (count, kib) in [(32, 32), (4, 256)] {
        in_work(
            &pair.cluster,
            &format!(
                "mkdir {kib}; for n in $(seq {count}); do mkdir {kib}/$n; head -c {kib}K /dev/urandom > {kib}/$n/a.h; done; sleep 1.1"
            ),
        );
        pair.hide(&top.join(format!("work/{kib}"))).expect("hidden");
        let herd = |headers: &str| {
            let job = format!("--on n2 --lock /usr/bin/python3 -S ../herd.py {headers}");
            cost(&pair.cluster, &job)
        };
        let (idle, reading) = (herd(""), herd(&format!("{kib}/*/a.h")));
        // A request of each guest for each small header would be 2,560 round trips, and 80 MiB.
        assert!(
            (MIB..idle.bytes_from_home + 3 * MIB).contains(&reading.bytes_from_home)
                && reading.round_trips < idle.round_trips + 1280,
            "{reading:?} beside {idle:?}, for 1 MiB in headers of {kib} KiB"
        );
    }
}
