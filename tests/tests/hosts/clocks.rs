//! Hosts that have been up for different times: a program sees the clocks of its home everywhere.

use std::fs;

use homenode_tests::guest_program;
use testbed::cluster::{Cluster, Node, Said, wait_for};
use testbed::hosts::Network;

use super::{GOES_ON, await_nothing_left, stop};

/// Looks at the clocks without end, by the vDSO and by system calls, while other threads wait: for a
/// time, until a point in time, and for a lock. Writes `moved` when asked to by the file `ask`.
const WATCHES: &str = r#"
import ctypes, os, select, threading, time
libc = ctypes.CDLL(None, use_errno=True)
class Time(ctypes.Structure): _fields_ = [("s", ctypes.c_long), ("ns", ctypes.c_long)]
CLOCKS = [time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME]
def called(clock):
    now = Time()
    libc.syscall(228, clock, ctypes.byref(now))
    return now.s * 10**9 + now.ns
over = False
def waits(what, seconds):
    while not over:
        began = time.monotonic()
        what(seconds)
        took = time.monotonic() - began
        # The machine may be busy, but no host's clock differs by less than 20 s.
        if not seconds <= took < seconds + 15: print(what, seconds, "took", took)
def until(seconds):
    end = time.monotonic() + seconds
    if libc.clock_nanosleep(1, 1, ctypes.byref(Time(int(end), int(end % 1 * 1e9)))): print("interrupted")
    if time.monotonic() < end - 1e-6: print("too early")
poll = lambda seconds: select.select([], [], [], seconds)
lock = lambda seconds: threading.Event().wait(seconds)
threads = [threading.Thread(target=waits, args=(what, seconds))
           for what in (time.sleep, until, poll, lock) for seconds in (0.3, 1.7)]
for thread in threads: thread.start()
last, jump = [time.clock_gettime_ns(clock) for clock in CLOCKS], 0
while not os.path.exists("stop"):
    for _ in range(500):
        for at, clock in enumerate(CLOCKS):
            for now in (time.clock_gettime_ns(clock), called(clock)):
                if now < last[at]: print("clock", clock, "goes back by", last[at] - now, "ns")
                jump = max(jump, now - last[at])
                last[at] = now
over = True
for thread in threads: thread.join()
if jump > 15 * 10**9: print("a jump of", jump, "ns")
print("ends")
"#;

/// Moves a process. Soon after the last move it may still be in transit.
fn move_to(node: &Node, pid: &str, to: &str) {
    let migrate = || node.run("migrate", &[pid, to]);
    wait_for(|| migrate().status == 0, || migrate().stderr);
}

#[test]
fn programs_see_the_clocks_of_their_home() {
    let Some(cluster) = Cluster::of_hosts(3, "") else {
        return;
    };
    for (home, way) in [(1, [2, 3, 1, 3, 2, 1]), (2, [1, 2, 3, 2, 1, 3])] {
        let node = cluster.node(home);
        let options = ["--home", "--", "python3", "-c", WATCHES];
        let job = [node.spawn("mosexec", &options)];
        node.await_places(&job, |places| places == ["-"]);
        let pid = node.pid(&job[0]).expect("a process").to_string();
        for number in way {
            let to = match number == home {
                true => "home".to_owned(),
                false => format!("n{number}"),
            };
            move_to(node, &pid, &to);
            let clock = cluster.hosts().clock_of(number, "python3");
            let error_ns = clock - Network::clocks_ahead(home) * 1_000_000_000;
            // Some microseconds, unless the machine is busy.
            assert!(error_ns.abs() < 1_000_000_000, "{error_ns} ns off on {to}");
            std::thread::sleep(std::time::Duration::from_millis(700));
        }
        stop(node);
        let [job] = job;
        assert_eq!(Said::at_end_of(job).ok(), "ends\n");
        fs::remove_file(node.directory().join("stop")).expect("a file of our own");
    }
    await_nothing_left(&cluster, &[1, 2, 3]);
}

/// On a node that cannot ask home for the time, a program would have any other.
#[test]
fn no_program_runs_without_the_time_of_its_home() {
    let Some(mut cluster) = Cluster::empty_hosts(2) else {
        return;
    };
    cluster.add("");
    let join = cluster.node(1).invitation();
    let words = join.iter().map(String::as_str).chain(["--no-start"]);
    let words: Vec<&str> = words.collect();
    let other = cluster.prepare("");
    let _ = other.mosctl(&words).ok();
    other.launch(&[], &[("HOMENODE_FAULT", "clocks")]);
    cluster.await_up(2);
    let node = cluster.node(1);
    let job = node.spawn("mosexec", &["--home", "--", "sh", "-c", GOES_ON]);
    node.await_places(std::slice::from_ref(&job), |places| places == ["-"]);
    let pid = node.pid(&job).expect("a process").to_string();
    let said = node.run("migrate", &[&pid, "n2"]);
    assert_eq!(said.status, 1, "{said:?}");
    assert!(said.stderr.contains("asking home for the time"), "{said:?}");
    stop(node);
    assert_eq!(Said::at_end_of(job).ok(), "ends\n");
}

/// Moves a program `MOVES` times, by default a few, and prints by how much its clocks have jumped.
#[test]
fn clocks_stand_no_longer_than_the_program() {
    const WAY: [&str; 6] = ["n2", "n3", "home", "n3", "n2", "home"];
    let Some(cluster) = Cluster::of_hosts(3, "") else {
        return;
    };
    let moves = std::env::var("MOVES");
    let moves = moves.map_or(12, |moves| moves.parse().expect("MOVES is a number"));
    let node = cluster.node(1);
    let program = guest_program("clock_jumps");
    let program = program.to_str().expect("a path in UTF-8");
    let job = node.spawn("mosexec", &["--home", "--", program]);
    let is_there = |name| node.directory().join(name).exists();
    wait_for(|| is_there("ready"), || "it does not begin".to_owned());
    let pid = node.pid(&job).expect("a process").to_string();
    for to in WAY.iter().cycle().take(moves) {
        move_to(node, &pid, to);
    }
    fs::write(node.directory().join("over"), "").expect("a file of our own");
    let jumps = Said::at_end_of(job).ok();
    println!("{moves} moves:\n{jumps}");
    for clock in jumps.lines() {
        assert!(clock.contains(" back 0 ns,"), "{clock}");
        let error_us = clock.split_once("of these ").expect("errors").1;
        let errors = error_us
            .split_whitespace()
            .filter_map(|word| word.parse::<u64>().ok());
        // Some dozens, unless the machine is busy.
        assert!(errors.max().expect("two errors") < 1_000_000, "{clock}");
    }
    await_nothing_left(&cluster, &[1, 2, 3]);
}
