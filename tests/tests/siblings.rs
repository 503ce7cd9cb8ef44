//! What forked workers have in common is sent to a host once, and is in its memory once: `guests/siblings.c`.

use homenode_tests::guest_program;
use testbed::cluster::Cluster;

/// Bytes that the workers have in common.
const COPY: f64 = (16 << 20) as f64;

/// `pool N COMMAND` runs the command when that pool waits, and prints how many of its `$workers` are on n2 then, and the
/// bytes that they use. `each` moves them there one by one.
const FUNCTIONS: &str = r#"
    pool() {
        until [ -e $1.pool ]; do kill -0 $job; sleep 0.05; done
        workers=$(cat $1.pool)
        eval "$2" >&2
        mosps -o pid,migr | grep -wF "$workers" | grep -c n2
        for pid in $workers; do grep -ls "^NSpid:.*[0-9].$pid$" /proc/[0-9]*/status || true; done | sed s/status/smaps_rollup/ |
            xargs awk '/^Pss_Anon:/ { kib += $2 } END { print kib * 1024 }'
        touch $1.go
    }
    each() { for pid in $workers; do migrate "$@" $pid n2; done; }"#;

/// Copies of the common memory.
#[derive(Debug)]
struct Copies {
    /// Sent by home for both pools.
    sent: f64,
    /// Used by the workers of each pool.
    used: [f64; 2],
}

/// Runs the two pools as the `job`, with this `argument`. The `commands` move all workers of each.
fn pools(cluster: &Cluster, job: &str, argument: &str, commands: [&str; 2]) -> Copies {
    let (program, [first, second]) = (guest_program("siblings"), commands);
    let script = format!(
        r#"set -e; trap 'cat report >&2' EXIT; {FUNCTIONS}
        {job} --report --lock {program:?} {argument} > report 2>&1 & job=$!
        pool 1 '{first}'; pool 2 '{second}'; wait $job
        awk '$2 == "carried" {{ print $3 $4 }}' report | numfmt --from auto --suffix B | tr -d B"#
    );
    let said = cluster.node(1).script(&script).ok();
    let figures = Vec::from_iter(said.lines().flat_map(str::parse::<f64>));
    let [8.0, first, 8.0, second, sent] = figures[..] else {
        panic!("not all workers have moved: {said}");
    };
    Copies {
        sent: sent / COPY,
        used: [first / COPY, second / COPY],
    }
}

fn assert_once(copies: &Copies) {
    let is_once = |copies: &f64| (0.8..1.5).contains(copies);
    assert!(
        is_once(&copies.sent) && copies.used.iter().all(is_once),
        "{copies:?}"
    );
}

#[test]
fn workers_that_leave_one_by_one_bring_one_copy_and_the_next_pool_only_what_is_new() {
    for job in ["mosexec", "mosexec --no-post-copy", "mosexec --survive"] {
        assert_once(&pools(&Cluster::of(2, ""), job, "plain", ["each"; 2]));
    }
}

#[test]
fn so_do_workers_that_leave_together_with_their_parent() {
    let commands = ["migrate $job n2", "true"];
    assert_once(&pools(&Cluster::of(2, ""), "mosexec", "shared", commands));
}

/// All but the first come from the near host.
#[test]
fn so_do_workers_that_leave_their_shared_memory_behind() {
    let commands = ["each --alone"; 2];
    assert_once(&pools(&Cluster::of(2, ""), "mosexec", "shared", commands));
}

/// The parent stays on the near host for a second after its first pool. If the next one takes longer to fork, the first
/// workers come home with it, and there each has its own copy of all pages.
#[test]
fn so_do_workers_that_have_come_home_from_the_near_host() {
    let first = r#"each --alone; touch hold
        has_body() { for pid in $job $(pgrep -P $job); do grep -qs "^NSpid:.*[0-9].$pid$" /proc/[0-9]*/status && return; done; }
        { until [ -e held ] && ! has_body; do sleep 0.1; done; rm hold; } &"#;
    assert_once(&pools(
        &Cluster::of(2, ""),
        "mosexec",
        "shared",
        [first, "each --alone"],
    ));
}

#[test]
fn workers_that_have_been_home_again_still_share() {
    let twice = "each; for pid in $workers; do migrate $pid home; done; each";
    let copies = pools(&Cluster::of(2, ""), "mosexec", "plain", [twice, "each"]);
    assert!(copies.used[0] < 1.5, "{copies:?}");
}

#[test]
fn a_limit_of_memory_counts_one_copy_and_only_workers_count_as_guests() {
    let cluster = Cluster::of(2, "memory = \"120M\"");
    let host = cluster.node(2).directory().join("socket");
    let command = format!(
        r#"each; [ $(HOMENODE_SOCKET={host:?} mosps --guests | grep -c n1) = 8 ]
        sleep 1; until mosctl nodes --json | python3 -c "
import json, sys
sys.exit(not all(70 < node[\"load\"][\"memory_free\"] >> 20 < 106 for node in json.load(sys.stdin)))"; do sleep 0.1; done"#
    );
    assert_once(&pools(&cluster, "mosexec", "plain", [&command, "each"]));
}

#[test]
fn a_worker_whose_template_is_killed_stays_whole_and_the_next_one_gets_another() {
    let command = r#"set -- $1 $workers; migrate $2 n2
        body=$(grep -ls "^NSpid:.*[0-9].$2$" /proc/[0-9]*/status | cut -d / -f 3)
        kill -KILL $(pgrep -P $(ps -o ppid= $body) | grep -vx $body)
        if migrate $3 n2; then exit 1; fi
        for pid in $(tail -n +2 1.pool); do migrate $pid n2; done"#;
    let copies = pools(&Cluster::of(2, ""), "mosexec", "plain", [command, "each"]);
    assert!((2.0..2.5).contains(&copies.sent), "{copies:?}");
}

#[test]
fn a_mapping_grows_into_its_reservation_after_a_pre_copy() {
    let script = format!(
        "set -e; touch 2.go; HOMENODE_FAULT=template mosexec --embedded 2 --pre-copy {:?} plain &
        until [ -e 1.pool ]; do sleep 0.05; done; migrate $! 2; touch 1.go; wait $!",
        guest_program("siblings")
    );
    assert_eq!(
        Cluster::of(1, "").node(1).script(&script).ok(),
        "OK siblings\n"
    );
}

#[test]
fn without_room_for_a_template_each_worker_takes_all_along() {
    let job = "HOMENODE_FAULT=template mosexec --embedded 2";
    let script = format!(
        "set -e; touch 2.go; {job} {:?} plain & until [ -e 1.pool ]; do sleep 0.05; done
        for pid in $(cat 1.pool); do migrate $pid 2; done; touch 1.go; wait $!",
        guest_program("siblings")
    );
    assert_eq!(
        Cluster::of(1, "").node(1).script(&script).ok(),
        "OK siblings\n"
    );
}

/// A loop changes an eighth of its data, and forks new workers.
#[test]
fn the_templates_of_earlier_pools_are_freed() {
    let script = r#"mosexec --lock python3 -c '
import glob, os, signal, subprocess, time
def read(name):
    try: return open(name).read()
    except OSError: return ""
def on_host():
    bodies = (name for name in glob.glob("/proc/[0-9]*/") if read(name + "status").partition("NSpid:")[2].partition("\n")[0].count("\t") > 1)
    return sum(int(line.split()[1]) for name in bodies for line in read(name + "smaps_rollup").splitlines() if line.startswith("Pss_Anon")) >> 10
data = bytearray(os.urandom(16 << 20))
for step in range(5):
    data[:4 << 20] = os.urandom(4 << 20)
    workers = [os.fork() or signal.pause() for _ in range(3)]
    subprocess.run(["migrate", str(workers[0]), "n2"], check=True)
    for pid in workers: os.kill(pid, signal.SIGKILL); os.waitpid(pid, 0)
while (left := on_host()) >= 32: time.sleep(0.05)
print(left)'"#;
    let said = Cluster::of(2, "").node(1).script(script).ok();
    assert!(
        (16..32).contains(&said.trim().parse().unwrap_or(0)),
        "{said}"
    );
}

#[test]
fn data_that_a_worker_only_writes_to_a_file_stay_shared() {
    let script = r#"mosexec --on n2 --lock python3 -c '
import os
data = memoryview(os.urandom(1 << 20) * 16)
own = lambda: sum(int(line.split()[1]) for line in open("/proc/self/smaps_rollup") if line.startswith("Private_Dirty")) >> 10
for piece in (1 << 16, len(data)):
    if not os.fork():
        before, fd = own(), os.open("out", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        for at in range(0, len(data), piece): os.write(fd, data[at:at + piece])
        os._exit(own() - before)
    print(os.wait()[1] >> 8 < 4, open("out", "rb").read() == data)'"#;
    assert_eq!(
        Cluster::of(2, "").node(1).script(script).ok(),
        "True True\nTrue True\n"
    );
}

/// Runs a Python program with a log, under the `options` of mosexec. Returns how many lines of that have each of the `texts`.
fn logged<const N: usize>(
    before: &str,
    options: &str,
    program: &str,
    texts: [&str; N],
) -> [u32; N] {
    let cluster = Cluster::of(2, "");
    std::fs::write(cluster.node(1).directory().join("pool.py"), program)
        .expect("a file of our own");
    let script =
        format!("set -e; {before}\nHOMENODE_LOG=info mosexec {options} python3 pool.py 2>&1");
    let log = cluster.node(1).script(&script).ok();
    texts.map(|text| log.matches(text).count() as u32)
}

#[test]
fn the_workers_of_a_known_pool_leave_with_one_template() {
    let program = "import os, subprocess, time
data, is_known = os.urandom(16 << 20), os.path.exists('known')
workers = []
for _ in range(3):
    workers.append(os.fork())
    if not workers[-1]:
        while not os.path.exists('go') if is_known else time.process_time() < 1: sum(range(999999))
        os._exit(0)
while is_known and subprocess.getoutput('mosps -o migr').count('n2') < 3: time.sleep(0.05)
open('go', 'w')
assert all(os.waitpid(pid, 0)[1] == 0 for pid in workers)";
    let before = "mosexec -j --spare-home python3 pool.py; touch known; rm go";
    let texts = ["n2 has a template", "are in a template", "ahead of it"];
    assert_eq!(
        logged(before, "-j --spare-home --pre-copy", program, texts),
        [1, 3, 0]
    );
}

#[test]
fn memory_goes_ahead_of_a_worker_that_leaves_its_shared_memory_behind() {
    let program = "import hashlib, mmap, os, subprocess, time
shared = mmap.mmap(-1, 4096)
if not (worker := os.fork()):
    own, count = bytearray(os.urandom(16 << 20)), 0
    digest, shared[0] = hashlib.md5(own).digest(), 1
    while shared[0] == 1: count += 1; own[count * 4096 % len(own)] ^= 1; time.sleep(0.001)
    for step in range(1, count + 1): own[step * 4096 % len(own)] ^= 1
    os._exit(hashlib.md5(own).digest() != digest)
while not shared[0]: time.sleep(0.01)
subprocess.run(['migrate', '--alone', str(worker), 'n2'], check=True)
shared[0] = 2
assert os.waitpid(worker, 0)[1] == 0";
    let texts = ["have gone ahead of it", " 0 KiB of process"];
    assert_eq!(logged("", "--lock --pre-copy", program, texts), [1, 0]);
}
