//! A home of one CPU and a host of two: which CPUs programs count, and on which they run.

use std::fs;

use testbed::cluster::Cluster;

/// Leaves the script one CPU, by all means of counting.
const SMALL_HOME: &str = r#"
cpu=/sys/devices/system/cpu
sed '/^$/q' /proc/cpuinfo > one-cpuinfo; mount --bind one-cpuinfo /proc/cpuinfo
grep -v '^cpu[1-9]' /proc/stat > one-stat; mount --bind one-stat /proc/stat
mount -t tmpfs cpus $cpu; mkdir -p $cpu/cpu0/topology
for name in possible present online cpu0/topology/core_id; do echo 0 > $cpu/$name; done
taskset -pc 0 $$ > /dev/null
awaits() { until grep -qs "awaits $1" out; do kill -0 $!; sleep 0.02; done; }
"#;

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
    let home = cluster.node(1);
    let source = include_str!("../programs/cpus.c");
    fs::write(home.directory().join("cpus.c"), source).expect("a file of our own");
    let cores = 1 + cpus.len();
    let _ = home
        .script(&format!(
            "gcc -pthread -o cpus cpus.c; until [ $(mosctl cores) = {cores} ]; do sleep 0.05; done"
        ))
        .ok();
    for (script, expected) in scripts {
        let said = home.script(&format!("rm -f out; {SMALL_HOME}{script}"));
        assert_eq!(
            (said.status, said.stdout.trim()),
            (0, *expected),
            "{script}\n{}",
            said.stderr
        );
    }
}

#[test]
fn guests_count_the_cpus_of_home_and_builds_those_of_all_nodes() {
    each_prints(
        &[0, 1],
        &[
            (
                "mosexec --on n2 ./cpus count; mosexec -j --on n2 ./cpus count",
                "1 of 1 1 1 1\n1 of 1 1 1 1",
            ),
            (
                r"printf 'all:\n\t@nproc; ./cpus count' > Makefile; mosexec -j --on n2 make",
                "3\n1 of 1 1 1 1",
            ),
            (
                "mosexec -j --on n2 sh -c 'seq 100000 | xz -T0 > numbers.xz'; xz -dc numbers.xz | tail -n 1",
                "100000",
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
                "highest 0\npossible 2",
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
                "mosexec -v --on n2 true 2>&1 | grep -c 'can start there, but not move there'",
                "1",
            ),
            (
                "mosexec --lock --report ./cpus possible go highest > out 2> report & awaits go
                 ! migrate $! n2 2> said; : > go; wait $!; cat out; grep -l 'index a table' said report",
                "possible 1\nawaits go\nhighest 0\nsaid\nreport",
            ),
        ],
    );
}

/// Defines `ask`, which returns the number of the caller's CPU in the way that `$1` says, and builds the program around
/// it.
const BUILD: &str = r#"
build() {
    printf '#define _GNU_SOURCE\n#include <dlfcn.h>\n#include <sched.h>\n#include <unistd.h>\n' > ask.c
    echo "int ask(void) { unsigned cpu = 0; $1; return cpu; }" >> ask.c
    gcc -O2 -s -shared -fPIC -o libask.so ask.c; rm -f go; shift
    gcc -s -pthread -DASK=ask -o asks cpus.c "$@"
}
moved() { mosexec "$@" --lock ./asks possible go highest > out & awaits go; migrate $! n2; : > go; wait $!; tail -n 1 out; }
"#;

#[test]
fn a_moved_program_stays_on_low_cpus_wherever_its_question_is_hidden() {
    let raw = r#"long r; asm volatile(\"syscall\" : \"=a\"(r) : \"a\"(309L), \"D\"(&cpu), \"S\"(0L), \"d\"(0L) : \"rcx\", \"r11\", \"memory\")"#;
    let scripts = [
        ("cpu = sched_getcpu()", "./libask.so"),
        ("cpu = sched_getcpu()", "ask.c -static"),
        ("syscall(309, &cpu, 0, 0)", "./libask.so"),
        ("syscall(309, &cpu, 0, 0)", "ask.c -fno-plt"),
        (raw, "./libask.so"),
        (
            r#"static int (*f)(void); if (!f) f = dlsym(0, \"sched_getcpu\"); cpu = f()"#,
            "./libask.so",
        ),
    ]
    .map(|(way, link)| format!("{BUILD} build \"{way}\" {link}; moved -j"));
    each_prints(&[0, 1], &scripts.each_ref().map(|it| (&**it, "highest 0")));
}

#[test]
fn only_a_program_that_reads_its_number_leaves_the_higher_cpus_unused() {
    // The test asks the host's kernel: the program would be told home's CPUs.
    let allowed = r#"
allowed() {
    rm -f go out; mosexec --on n2 --lock "$@" > out & awaits go
    for body in $(grep -l '^NSpid:.*\s[0-9]*\s'$!'$' /proc/[0-9]*/status 2> /dev/null); do
        sed -n 's/^Cpus_allowed_list:\s//p' $body
    done; : > go; wait $!
}
python="import ctypes, os, sys, time
[ctypes.CDLL(name) for name in sys.argv[1:]]; print('awaits go', flush=True)
while not os.path.exists('go'): time.sleep(0.01)"
"#;
    let script = format!(
        "{BUILD}{allowed} build 'cpu = sched_getcpu()' ./libask.so
         allowed python3 -c \"$python\"; allowed python3 -c \"$python\" ./libask.so; allowed ./asks go"
    );
    each_prints(&[0, 1], &[(&script, "0-1\n0\n0")]);
}
