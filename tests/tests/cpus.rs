//! A home of one CPU and a host of two: which CPUs programs count, and on which they run.

use std::fs;
use std::path::Path;

use testbed::cluster::Cluster;

/// Leaves the script one CPU, by all means of counting. `all` is the machine's number.
const SMALL_HOME: &str = r#"
all=$(getconf _NPROCESSORS_ONLN); cpu=/sys/devices/system/cpu
sed '/^$/q' /proc/cpuinfo > one-cpuinfo; mount --bind one-cpuinfo /proc/cpuinfo
grep -v '^cpu[1-9]' /proc/stat > one-stat; mount --bind one-stat /proc/stat
mount -t tmpfs cpus $cpu; mkdir -p $cpu/cpu0/topology
for name in possible present online cpu0/topology/core_id; do echo 0 > $cpu/$name; done
taskset -pc 0 $$ > /dev/null
wide() { mosexec -j --on n2 "$@"; }
count() { "$@" ./cpus count | sed "s/of $all $all $all $all/of all/"; }
awaits() { until grep -qs "awaits $1" out; do kill -0 $!; sleep 0.02; done; }
lose_host() { kill -9 $(pgrep -P $(pgrep -f "mosd.*$host") -f homenode-runtime); }
"#;
/// Prints the threads of OpenBLAS.
const BLAS: &str = "\
import os, numpy
def threads(_=0):
    numpy.ones((400, 400)) @ numpy.ones((400, 400))
    return len(os.listdir('/proc/self/task'))
";

/// Each of the `scripts` prints its text, where node `n2` offers these `cpus`.
#[track_caller]
fn each_prints(cpus: &[u16], scripts: &[(&str, &str)]) {
    if !nix::unistd::geteuid().is_root()
        || !node::resources::cpus::affinity(0).is_superset(&[0, 1].into())
    {
        return eprintln!(
            "NOT RUN: a home with fewer CPUs than its host needs root, and CPUs 0 and 1"
        );
    }
    let mut cluster = Cluster::of(1, "speed = 1\n[guests]\ncpus = [0]");
    cluster.add(&format!("speed = 1\n[guests]\ncpus = {cpus:?}"));
    cluster.await_up(2);
    let (home, host) = (cluster.node(1), cluster.node(2).directory().display());
    for (name, content) in [
        ("cpus.c", include_str!("../programs/cpus.c")),
        ("blas.py", BLAS),
    ] {
        fs::write(home.directory().join(name), content).expect("a file of our own");
    }
    let cores = 1 + cpus.len();
    let _ = home
        .script(&format!(
            "gcc -pthread -o cpus cpus.c; until [ $(mosctl cores) = {cores} ]; do sleep 0.05; done"
        ))
        .ok();
    for (script, expected) in scripts {
        let said = home.script(&format!("host={host}; rm -f out; {SMALL_HOME}{script}"));
        assert_eq!(
            (said.status, said.stdout.trim()),
            (0, *expected),
            "{script}\n{}",
            said.stderr
        );
    }
}

#[test]
fn a_command_counts_the_named_host_by_all_means_and_only_under_the_option() {
    each_prints(&[0, 1], &[
        ("count wide; count wide --confine; count mosexec -j1 --on n2", "2 of all\n2 of all\n1 of all"),
        ("count mosexec --on n2; count mosexec -j", "1 of 1 1 1 1\n1 of 1 1 1 1"),
        ("wide nproc; wide grep Cpus_allowed_list /proc/self/status", "2\nCpus_allowed_list:\t0-1"),
        ("[ $(wide lscpu -p | grep -vc '#') = $all ]; [ $(wide sh -c 'cat < /proc/cpuinfo' | grep -c ^processor) = $all ]", ""),
        (
            "mount -t tmpfs groups /sys/fs/cgroup; cd /sys/fs/cgroup; echo 100000 100000 > cpu.max; echo 0 > cpuset.cpus
             wide cat cpu.max cpuset.cpus; mosexec --on n2 cat cpu.max",
            "max 100000\n0-1\n100000 100000",
        ),
        ("copy=$(wide env -C $cpu readlink /proc/self/cwd); [ $copy != $cpu ]; while [ -e $copy ]; do sleep 0.02; done", ""),
    ]);
}

#[test]
fn a_better_processor_is_counted_but_its_features_are_not_shown() {
    each_prints(&[0, 1], &[("sed 's/ avx2 / /; s/ sse4_2 / /' /proc/cpuinfo > lesser; mount --bind lesser /proc/cpuinfo
             count wide; wide ./cpus pin; wide cat /proc/cpuinfo | grep ' sse4_2 ' | wc -l", "2 of all\npinned\n0")]);
}

#[test]
fn pins_hold_on_the_host_and_outlast_a_stay_at_home() {
    each_prints(&[0, 1], &[
        ("wide taskset -c 1 ./cpus second; wide taskset -c 1 sh -c './cpus second; :'", "second\nsecond"),
        (
            "mosexec -j --on n2 --lock ./cpus pin home highest back second highest > out &
             awaits home; migrate $! n1; : > home; awaits back; migrate $! n2; : > back; wait $!; grep -v awaits out",
            "pinned\nhighest 0\nsecond\nhighest 1",
        ),
    ]);
}

#[test]
fn xz_has_a_thread_for_each_core_of_the_host_also_in_a_pipeline() {
    each_prints(&[0, 1], &[(
        "wide sh -c 'for round in $(seq 10); do tar c cpus.c | xz -T0 -vv > packed; done' 2>&1 | grep -c 'to 2 threads'
         tar xOf packed | cmp - cpus.c",
        "10",
    )]);
}

#[test]
fn numpy_counts_the_host_also_in_a_pool_whatever_the_script_says() {
    each_prints(&[0, 1], &[
        ("wide /usr/bin/python3 -c 'import blas, os; print(blas.threads(), len(os.sched_getaffinity(0)))'", "2 2"),
        (
            "echo 'import blas, multiprocessing as m; pool = m.Pool(); print(len(pool._pool), set(pool.map(blas.threads, range(6)))) # pip, distributed' > pool.py
             wide /usr/bin/python3 pool.py",
            "2 {2}",
        ),
    ]);
}

#[test]
fn a_pool_that_is_hidden_in_a_module_works() {
    each_prints(
        &[0, 1],
        &[(
            r#"printf 'import multiprocessing as m, sys\ndef run(): print(m.get_context(sys.argv[1]).Pool(2).map(abs, [-1, -2]))' > hidden.py
           sed -i 's/sys.argv.1./m.get_all_start_methods()[int(&)]/' hidden.py
           for method in 0 1 2; do wide /usr/bin/python3 -c 'import hidden; hidden.run()' $method; done"#,
            "[1, 2]\n[1, 2]\n[1, 2]",
        )],
    );
}

#[test]
fn a_go_program_counts_the_host() {
    each_prints(
        &[0, 1],
        &[(
            r#"printf 'package main\nimport "runtime"\nfunc main() { println(runtime.GOMAXPROCS(0)) }' > main.go
           export HOME=$PWD; go build main.go; exec 2>&1; ./main; wide ./main; wide go run main.go"#,
            "1\n2\n2",
        )],
    );
}

#[test]
fn cargo_runs_as_many_tests_at_once_as_the_host_has_cores() {
    let tools = Path::new(env!("CARGO")).with_file_name("");
    // The two tests wait for each other.
    let script = r#"mkdir src; printf '[package]\nname = "two"\nedition = "2021"\n[workspace]' > Cargo.toml
        cores='std::thread::available_parallelism().unwrap().get()'
        echo "fn main() { assert_eq!($cores, 1); }" > build.rs
        echo "static BOTH: std::sync::Barrier = std::sync::Barrier::new(2);" > src/lib.rs
        for name in a b; do echo " #[test] fn $name() { assert_eq!($cores, 2); BOTH.wait(); }"; done >> src/lib.rs
        HOME=$PWD wide cargo test | grep -o 'ok. 2 passed'"#;
    each_prints(
        &[0, 1],
        &[(
            &format!("PATH={}:$PATH; {script}", tools.display()),
            "ok. 2 passed",
        )],
    );
}

#[test]
fn builds_count_all_nodes_and_their_commands_home() {
    each_prints(
        &[0, 1],
        &[
            (
                r"printf 'all:\n\t@nproc; ./cpus count' > Makefile; wide make; wide sh -c 'echo $(nproc); nice make'",
                "3\n1 of 1 1 1 1\n3\n3\n1 of 1 1 1 1",
            ),
            (
                "wide -v sh -c 'for round in $(seq 20); do /bin/true; done' 2>&1 | grep -c 'true.* starts on n2'",
                "8",
            ),
        ],
    );
}

#[test]
fn a_job_outlives_its_named_host() {
    each_prints(
        &[0, 1],
        &[
            (
                "wide sh -c './cpus lost allowed; ./cpus allowed' > out & awaits lost; lose_host; : > lost; wait $!; cat out",
                "awaits lost\nallowed 1\nallowed 1",
            ),
            (
                r"printf 'all:\n\t@./cpus gone' > Makefile; wide -v timeout 999 make > out 2> log &
              awaits gone; until grep -q 'timeout.*moved' log; do sleep 0.02; done; lose_host; : > gone; wait $!",
                "",
            ),
        ],
    );
}

#[test]
fn a_guest_stays_on_cpus_that_home_has_unless_it_is_shown_more() {
    let moved = |option| {
        format!(
            "rm -f go; mosexec {option} --lock ./cpus possible go highest > out & awaits go; migrate $! n2; : > go; wait $!; cat out"
        )
    };
    each_prints(
        &[0, 1],
        &[
            (
                "mosexec --on n2 --lock ./cpus highest possible",
                "highest 0\npossible 1",
            ),
            (
                "mosexec -v --on n2 true 2>&1 | grep -c 'uses only CPUs 0 of node n2'",
                "1",
            ),
            (&moved(""), "possible 1\nawaits go\nhighest 0"),
            (&moved("-j"), "possible 1\nawaits go\nhighest 0"),
            (
                "mosexec -j --lock sh -c \"migrate \\$\\$ n2; for name in possible online; do read list < $cpu/\\$name; echo \\$list; done\"",
                "0-1\n0",
            ),
        ],
    );
}

#[test]
fn a_host_that_has_only_other_cpus_shows_them_as_possible() {
    each_prints(
        &[1],
        &[
            (
                "mosexec --on n2 --lock ./cpus highest possible count",
                "highest 1\npossible 2\n1 of 1 1 1 1",
            ),
            (
                "mosexec -v --on n2 true 2>&1 | grep -c 'with --on n2 --lock'",
                "1",
            ),
            ("wide ./cpus second", "second"),
        ],
    );
}

/// The fault makes the processors differ, so that the host answers CPUID.
#[test]
fn cpuid_shows_a_wide_process_the_topology_of_its_host() {
    let script = "away=$(HOMENODE_FAULT=home-registers mosexec -j --on n2 ./cpus apic)
        [ $away = $(taskset -c 1 ./cpus apic) ] && echo same";
    each_prints(&[1], &[(script, "same")]);
}
