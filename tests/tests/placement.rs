//! Slots: which processes of a job leave home, and that each does so once.
//!
//! With `--spare-home` the outcome does not depend on the machine's load. Hosts have a better processor than home.

use testbed::cluster::Cluster;

/// Computes until the file `end` exists, with few calls.
const SPIN: &str = "until [ -e end ]; do for ((i = 0; i < 20000; i++)); do :; done; done";
/// A pool whose three workers compute until the file `end` exists. The argument is the start method.
const POOL: &str = "\
import multiprocessing, os, sys
def work(number):
    open(f'{number}.works', 'w').close()
    while not os.path.exists('end'): sum(range(1000000))
    return number * number
if __name__ == '__main__':
    with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool: print(pool.map(work, range(3), 1))
else: sum(range(20000000))";
/// `says N TEXT` waits until the log has so many such lines.
const SAYS: &str = r#"says() { until [ "$(grep -c "$2" log)" -ge $1 ]; do sleep 0.05; done; }"#;

/// Runs `script` as a job on so many `nodes`, with its holds in `holds`. Returns its output and its log.
fn placed(nodes: u8, options: &str, script: &str) -> (String, String) {
    let mut cluster = Cluster::empty();
    // Without root the processors are alike, which is said.
    let _ = cluster
        .prepare("speed = 1\n[guests]\ncpus = [0]")
        .lessen_processor();
    cluster.join(1);
    for number in 2..=nodes.into() {
        // A host that measured a real CPU would count the guests of the other host, and never look idler than it.
        cluster.prepare("speed = 1").offer_cores(1);
        cluster.join(number);
    }
    cluster.await_up(nodes.into());
    let home = cluster.node(1);
    for (name, content) in [
        ("job", &*format!("{SAYS}\n{script}")),
        ("spin", SPIN),
        ("pool.py", POOL),
    ] {
        std::fs::write(home.directory().join(name), content).expect("a file of our own");
    }
    let job = format!(
        "until [ $(mosctl cores) = {nodes} ]; do sleep 0.05; done; mkdir holds
        HOMENODE_HOLDS=$PWD/holds taskset -c 0,1 mosexec -j -v --spare-home {options} -- bash job 2> log"
    );
    (home.script(&job).ok(), home.script("cat log").ok())
}

/// Has a second `spin` wait for its host.
const WAITS: &str = r#"
    printf 'order\nPrepared' > hold; mv hold holds/1.armed
    bash spin &
    waits() {
        bash spin &
        until [ -e holds/1.reached ] && grep -qa spin /proc/$!/cmdline; do sleep 0.02; done
    }"#;

#[test]
fn the_job_and_its_signals_go_on_while_a_program_waits_for_its_slot() {
    let script = "for signal in KILL TERM; do waits; /bin/echo meanwhile; kill -$signal $!; wait $!; echo $?; done
        rm holds/1.reached; touch end; wait";
    let (output, _) = placed(2, "--lock", &format!("{WAITS}\n{script}"));
    assert_eq!(output, "meanwhile\n137\nmeanwhile\n143\n");
}

#[test]
fn a_program_that_waits_for_its_slot_can_be_moved() {
    let script = "waits; migrate $! n2 && echo moved; rm holds/1.reached; touch end; wait";
    assert_eq!(
        placed(2, "--lock", &format!("{WAITS}\n{script}")).0,
        "moved\n"
    );
}

#[test]
fn helpers_stay_at_home_whose_cores_pools_do_not_count() {
    let (output, log) = placed(
        3,
        "",
        "for i in {1..30}; do /bin/true & sleep 0.1 & done; wait; nproc",
    );
    assert_eq!((&*output, log.lines().count()), ("2\n", 1), "{log}");
}

#[test]
fn the_children_of_a_guest_start_on_other_hosts_and_its_helpers_at_home() {
    let script = r#"
        migrate $$ n2
        until grep -q 'placed on n3' log; do
            bash spin & all+=" $!"; sleep 0.3
            ((++started < 50)) || { cat log; break; }
        done
        sleep 1000 &
        until mosps -o migr,command | grep -q '^- *sleep 1000'; do sleep 0.05; done
        kill $!; touch end
        for pid in $all; do wait $pid || echo failed; done"#;
    assert_eq!(placed(3, "--lock", script).0, "");
}

#[test]
fn forked_workers_leave_without_their_parent() {
    let (output, log) = placed(
        3,
        "--apart",
        "/usr/bin/python3 pool.py fork & says 3 'moved n1 → .*it computes'; touch end; wait",
    );
    assert_eq!(output, "[0, 1, 4]\n");
    assert!(!log.contains("moved home"), "{log}");
}

#[test]
fn spawned_workers_open_the_semaphores_of_their_parent_without_coming_home() {
    // A first worker that slept until its parent has sent it its data would make the second one count as a helper.
    let script = "echo 'import sys; \"--multiprocessing-fork\" in sys.orig_argv and sum(range(20000000))' > sitecustomize.py
        PYTHONPATH=. /usr/bin/python3 pool.py spawn & until [ -e 0.works -a -e 1.works -a -e 2.works ]; do sleep 0.05; done; touch end; wait";
    let (output, log) = placed(3, "--apart --lock", script);
    assert_eq!(output, "[0, 1, 4]\n");
    assert!(
        log.matches("is placed on").count() >= 2 && !log.contains("moved"),
        "{log}"
    );
}

#[test]
fn no_spawned_worker_migrates() {
    let script = "/usr/bin/python3 pool.py spawn &
        until [ -e 0.works -a -e 1.works -a -e 2.works ]; do sleep 0.05; done; touch end; wait";
    let (output, log) = placed(3, "--apart --lock", script);
    assert_eq!(output, "[0, 1, 4]\n");
    assert!(!log.contains("moved"), "{log}");
}

#[test]
fn a_pool_that_outgrows_its_host_comes_home_once_and_goes_on() {
    let pool =
        "import multiprocessing as m, time; print(len(m.Pool(64).map(time.sleep, [1.5] * 64, 1)))";
    let job = format!("ulimit -n 512; mosexec -v --embedded 2 --on 2 /usr/bin/python3 -c '{pool}'");
    let said = Cluster::of(1, "").node(1).script(&job);
    assert!(
        said.stderr.contains("moved home") && !said.stderr.contains("moved 1 → 2"),
        "{said:?}"
    );
    assert_eq!(said.ok(), "64\n");
}

#[test]
fn a_write_that_fails_late_is_reported_by_the_next_program() {
    let guest = r#"system "migrate $$ n2"; open F, ">out"; syswrite F, "x"; exec "true""#;
    let job = format!("HOMENODE_FAULT=write-back mosexec -j --lock perl -e '{guest}'");
    let said = Cluster::of(2, "").node(1).script(&job);
    assert_eq!(said.status, 74, "{said:?}");
}

/// A handler that calls restart_syscall(2) continues the interrupted call, as the kernel does after a signal that another thread has taken.
const RESTARTS: &str = r#"
#include <linux/futex.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static struct pollfd input = {0, POLLIN};
static struct timespec end = {1L << 32};
static int word;
static long call[7];
static long make(long nr) { return syscall(nr, call[1], call[2], call[3], call[4], call[5], call[6]); }
static void restart(int signal) { printf("%ld\n", make(SYS_restart_syscall)); fflush(stdout); _exit(0); }
int main(int count, char **words) {
    long polls[7] = {SYS_poll, (long)&input, 1, -1};
    long waits[7] = {SYS_futex, (long)&word, FUTEX_WAIT_BITSET_PRIVATE, 0, (long)&end, 0, FUTEX_BITSET_MATCH_ANY};
    for (int i = 0; i < 7; i++) call[i] = count > 1 ? waits[i] : polls[i];
    signal(SIGUSR1, restart);
    return make(call[0]);
}"#;

#[test]
fn a_wait_that_the_kernel_has_restarted_keeps_no_process_at_home() {
    let cluster = Cluster::of(1, "");
    std::fs::write(cluster.node(1).directory().join("restarts.c"), RESTARTS)
        .expect("a file of our own");
    let script = r#"gcc -o restarts restarts.c; mkfifo input; exec 3<> input
        calls() { until grep -q "^$1 " /proc/$!/syscall; do sleep 0.02; done; }
        moves() {
            mosexec --embedded 2 -- ./restarts $2 < input &
            until [ /proc/$!/exe -ef restarts ]; do sleep 0.02; done
            calls $1; kill -USR1 $!; calls 219; migrate $! 2 && echo moved
        }
        moves 202 futex; kill $!; moves 7; echo >&3; wait $!"#;
    assert_eq!(cluster.node(1).script(script).ok(), "moved\nmoved\n1\n");
}
