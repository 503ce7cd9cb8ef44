//! What a node lacks is named, with its remedy, by `mosctl doctor` and at the end of a job that it has hindered.

use testbed::cluster::Cluster;

/// A pool whose four workers compute until the file `end` exists.
const POOL: &str = "\
import multiprocessing, os
def work(number):
    while not os.path.exists('end'): sum(range(1000000))
    return number
with multiprocessing.get_context('fork').Pool(4) as pool: print(pool.map(work, range(4), 1))";
/// Runs a command that can make no user namespace, as on Ubuntu 24.04.
const WITHOUT_NAMESPACES: &str = r#"unshare -Ur sh -c 'echo 0 > /proc/sys/user/max_user_namespaces; exec setpriv --bounding-set=-all "$@"' -"#;

/// Home and two hosts of one core each. The last one has this fault.
fn cluster(fault: &str) -> Cluster {
    let mut cluster = Cluster::of_idle(3, "speed = 1\n[guests]\nnice = 0");
    let last = cluster.node_mut(3);
    last.kill();
    last.launch(&[], &[("HOMENODE_FAULT", fault)]);
    let cores = if fault == "kernel" { 2 } else { 3 };
    let up = format!("until mosexec --on n3 true 2>&1 | grep -q fault || mosexec --on n3 true; do sleep 0.05; done
        until [ $(mosctl cores) = {cores} ]; do sleep 0.05; done");
    let _ = cluster.node(1).script(&up).ok();
    std::fs::write(cluster.node(1).directory().join("pool.py"), POOL).expect("a file of our own");
    cluster
}

/// Runs the pool behind these words `until` a command succeeds. Returns what mosexec has said.
fn pool(cluster: &Cluster, words: &str, until: &str) -> String {
    let script = format!(
        "{words} -j -vv /usr/bin/python3 pool.py 2> log &
        for _ in $(seq 300); do ! {{ {until}; }} || break; sleep 0.05; done; touch end; wait $!; cat log >&2"
    );
    let said = cluster.node(1).script(&script);
    let log = said.stderr.clone();
    assert_eq!(said.ok(), "[0, 1, 2, 3]\n");
    log
}

fn last_line(log: &str) -> &str {
    log.lines().last().unwrap_or_default()
}

#[test]
fn a_pool_uses_all_hosts_from_a_home_without_user_namespaces() {
    let cluster = cluster("");
    let until =
        "mosctl events > events; grep -q 'moved n1 → n2' events && grep -q 'moved n1 → n3' events";
    let log = pool(
        &cluster,
        &format!("{WITHOUT_NAMESPACES} mosexec --spare-home"),
        until,
    );
    assert!(
        log.contains("→ n2") && log.contains("→ n3") && log.contains("[figures: needs "),
        "{log}"
    );
    let line = last_line(&log);
    assert!(
        line.contains("could not use home") && line.contains("max_user_namespaces"),
        "{log}"
    );
}

#[test]
fn a_worker_that_sleeps_does_not_hang_the_next_pool_of_such_a_home() {
    let cluster = cluster("");
    let idle = "import multiprocessing, time
def warm():
    while time.process_time() < 0.4: sum(range(10000))
first = multiprocessing.get_context('fork').Pool(1); first.apply(warm); time.sleep(3)\n";
    std::fs::write(
        cluster.node(1).directory().join("pool.py"),
        [idle, POOL].concat(),
    )
    .expect("a file of our own");
    let log = pool(
        &cluster,
        &format!("{WITHOUT_NAMESPACES} mosexec"),
        "[ $(grep -c 'moved n1' log) -ge 5 ]",
    );
    assert!(log.matches("moved n1").count() >= 5, "{log}");
}

#[test]
fn a_scheduler_that_never_rests_lets_its_job_end_and_be_killed() {
    let script = "export HOMENODE_FAULT=restless; mosexec -j sh -c 'echo ends | cat'
        mosexec -j sh -c ': > begun; exec sleep 600' & until [ -e begun ]; do sleep 0.02; done
        kill -9 $!; wait $! || echo $?";
    assert_eq!(
        Cluster::of(2, "").node(1).script(script).ok(),
        "ends\n137\n"
    );
}

#[test]
fn a_pool_leaves_a_home_whose_login_has_a_seccomp_listener() {
    let cluster = cluster("");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/listener.c");
    let script = format!(
        "gcc -o listener {source}; ./listener mosctl doctor 2>&1 | grep -c -m1 networkingMode=nat
        ./listener mosexec --embedded 2 --on 2 true 2>&1 | grep -c networkingMode=nat"
    );
    assert_eq!(cluster.node(1).script(&script).ok(), "1\n1\n");
    let log = pool(
        &cluster,
        "./listener mosexec --spare-home",
        "[ $(grep -c 'moved n1' log) -ge 5 ]",
    );
    assert!(last_line(&log).contains("networkingMode=nat"), "{log}");
}

#[test]
fn a_pool_avoids_a_host_without_userfaultfd_and_names_it() {
    let cluster = cluster("share-pages");
    let log = pool(
        &cluster,
        "mosexec --spare-home",
        "[ $(grep -c moved log) -ge 4 ]",
    );
    assert!(!(log.contains("→ n2") && log.contains("→ n3")), "{log}");
    assert!(
        last_line(&log).starts_with("mosexec: node n3 cannot share memory"),
        "{log}"
    );
    let doctor = cluster.node(1).mosctl(&["doctor"]).stdout;
    let notes = Vec::from_iter(
        doctor
            .lines()
            .filter(|line| line.contains("seccomp=unconfined")),
    );
    assert!(
        matches!(notes[..], [note] if note.starts_with("note  pools can spread to n3")),
        "{doctor}"
    );
}

#[test]
fn a_member_that_cannot_run_guests_is_named_to_parallel_jobs_only() {
    let cluster = cluster("kernel");
    let script =
        "timeout 2 sh -c 'while :; do :; done' & timeout 2 sh -c 'while :; do :; done'; wait";
    std::fs::write(cluster.node(1).directory().join("job"), script).expect("a file of our own");
    let said = cluster.node(1).script(
        "until mosexec -j sh job 2>&1 | grep 'node n3'; do :; done; mosexec -j true 2>&1; mosexec -q -j sh job 2>&1",
    );
    assert_eq!(
        said.ok(),
        "mosexec: node n3 could not be used: the fault \"kernel\" was wanted\n"
    );
}

#[test]
fn the_pool_of_process_1_is_told_of_init() {
    let script = "import multiprocessing as m, sys, time
def work(end):
    while time.time() < end: sum(range(100000))
with m.get_context('fork').Pool(2) as pool: pool.map(work, [time.time() + int(sys.argv[1])] * 2, 1)";
    let cluster = Cluster::of(1, "");
    std::fs::write(cluster.node(1).directory().join("pool.py"), script).expect("a file of our own");
    let said = cluster.node(1).script(
        "first() { unshare --map-user=1 --map-group=1 --pid --fork --mount-proc mosexec \"$@\" 2>&1; }
        export HOMENODE_SSH='sh -c sh' HOMENODE_CACHE=$PWD/history XDG_CACHE_HOME=$PWD/cache; first --ssh box true
        for seconds in 2 8 32; do ! first --ssh a,b -j --spare-home /usr/bin/python3 pool.py $seconds | grep 'process 1' || break; done",
    );
    assert_eq!(
        said.ok()
            .matches("start the container with --init\n")
            .count(),
        2
    );
}

#[test]
fn doctor_says_once_that_guests_are_forbidden_and_knows_ssh() {
    let mut cluster = Cluster::empty();
    let script = format!("{WITHOUT_NAMESPACES} mosctl --config mosd.toml doctor 2>&1 || echo $?");
    let said = cluster.prepare("").script(&script).ok();
    assert_eq!(said.matches("cannot take guests").count(), 1, "{said}");
    assert!(
        said.contains("`mosctl setup HOST`")
            && !said.contains("the state")
            && said.ends_with("\n1\n"),
        "{said}"
    );
}

#[test]
fn a_setuid_program_is_told_why_it_has_no_privileges() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    let script = r#"mount -t tmpfs --mkdir none /tmp/mnt; cp /usr/bin/id /tmp/mnt/sudo; chmod 4755 /tmp/mnt/sudo
        for name in mosexec homenode-homeproxy homenode-runtime; do cp "$(command -v $name)" /tmp/mnt; done; cd /tmp/mnt
        job() { setpriv --reuid 65534 --regid 65534 --clear-groups $1 ./mosexec --embedded 2 $2 ./sudo -u 2>&1; }
        job; job '' --on=2; job '' -q; job --no-new-privs; ./mosexec --embedded 2 ./sudo -u 2>&1"#;
    let said = Cluster::empty().prepare("").script(script).ok();
    let told = "mosexec: sudo is setuid, but gains no privileges within a job, which is traced: run it outside of mosexec\n";
    assert_eq!(said, format!("{told}65534\n{told}65534\n65534\n65534\n0\n"));
}

#[test]
fn hosts_that_were_busy_are_named() {
    let script =
        "spin() { for _ in $(seq $1); do timeout $2 $3 sh -c 'while :; do :; done' & done; wait; }";
    let cluster = Cluster::of(2, "speed = 1\n[guests]\ncpus = [0]");
    std::fs::write(cluster.node(1).directory().join("spin"), script).expect("a file of our own");
    let said = cluster.node(1).script(
        ". ./spin; spin 8 14 'taskset -c 0' & sleep 2; mosexec --report -j sh -c '. ./spin; spin 6 12' 2>&1; wait",
    );
    let said = said.ok();
    assert!(last_line(&said).contains("the hosts were busy"), "{said}");
}

#[test]
fn hosts_that_were_too_busy_for_tasks_are_named() {
    let cluster = Cluster::of(2, "speed = 1\n[guests]\nwhole = true\ncpus = [0]");
    let said = cluster.node(1).script(
        r#"for _ in $(seq 12); do timeout 60 taskset -c 0 sh -c 'while :; do :; done' & others="$others $!"; done; sleep 4
        printf 'all: %s\n%%:; @timeout 2 perl -e "1 while 1" || :' "$(seq -s ' ' 12)" > Makefile
        taskset -c 0 mosexec --report --tasks make -r 2>&1; kill $others"#,
    );
    let said = said.ok();
    assert!(last_line(&said).contains("the hosts were busy"), "{said}");
}
