//! A host that goes down in an orderly way sends its guests home first.

use std::fs;
use std::process::Child;

use homenode_tests::{Case, Running, Way, check, guest, guest_program, kill_together};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::supervisor_process;
use testbed::cluster::{Cluster, Node, Said, wait_for};

/// Has had an effect, and has a thread, a child that executes programs, and much memory.
const WORKS: &str = "\
import os, subprocess, threading, time
memory = os.urandom(32 << 20)
before = hash(memory)
child = subprocess.Popen('until [ -e stop ]; do sleep 0.01; done', shell=True)
thread = threading.Thread(target=child.wait)
thread.start()
open('begun', 'w').close()
thread.join()
print(hash(bytes(bytearray(memory))) == before, child.returncode)";

/// Two nodes whose daemons move nothing, and a job of the first that is locked to the second.
fn locked_job() -> (Cluster, Child) {
    let cluster = Cluster::of(2, "[balance]\nmigrate = false");
    let home = cluster.node(1);
    let job = home.spawn(
        "mosexec",
        &["--on", "n2", "--lock", "--", "python3", "-c", WORKS],
    );
    wait_for(
        || home.directory().join("begun").exists(),
        || "it does not begin".to_owned(),
    );
    (cluster, job)
}

fn place(home: &Node, job: &Child) -> String {
    home.places(std::slice::from_ref(job)).remove(0)
}

fn ends_right(home: &Node, job: Child) {
    fs::write(home.directory().join("stop"), "").expect("a file of our own");
    let said = Said::at_end_of(job);
    assert_eq!(
        (said.status, &*said.stdout, &*said.stderr),
        (0, "True 0\n", "")
    );
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    // ESRCH: it has ended.
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}

pub(crate) fn daemon_of(node: &Node) -> u32 {
    let status: serde_json::Value =
        serde_json::from_str(&node.mosctl(&["status", "--json"]).ok()).expect("JSON");
    status["pid"].as_u64().expect("its pid") as u32
}

#[test]
fn drain_waits_until_all_have_left() {
    let (cluster, job) = locked_job();
    let (home, host) = (cluster.node(1), cluster.node(2));
    assert_eq!(host.mosctl(&["drain", "--wait"]).ok(), "");
    assert_eq!(place(home, &job), "-");
    let pid = job.id().to_string();
    assert_eq!(home.run("migrate", &[&pid, "n2"]).status, 1);
    let _ = host.mosctl(&["undrain"]).ok();
    wait_for(
        || home.run("migrate", &[&pid, "n2"]).status == 0,
        || "it cannot return".to_owned(),
    );
    ends_right(home, job);
}

#[test]
fn a_guest_that_cannot_leave_is_named_and_leaves_later() {
    let (cluster, job) = locked_job();
    let (home, host) = (cluster.node(1), cluster.node(2));
    signal(job.id(), Signal::SIGSTOP);
    let state = || fs::read_to_string(format!("/proc/{}/status", job.id())).unwrap_or_default();
    wait_for(|| state().contains("stop"), state);
    let said = host.mosctl(&["drain", "--wait", "--within", "1"]);
    assert!(
        said.status == 1 && said.stderr.contains(&format!("process {} of n1", job.id())),
        "{said:?}"
    );
    signal(job.id(), Signal::SIGCONT);
    let _ = host.mosctl(&["expel"]).ok();
    ends_right(home, job);
}

#[test]
fn guests_stay_when_the_daemon_restarts_and_leave_when_it_is_terminated() {
    let (mut cluster, job) = locked_job();
    signal(daemon_of(cluster.node(2)), Signal::SIGHUP);
    cluster.node_mut(2).await_end();
    cluster.node_mut(2).start();
    let _ = cluster.node(2).mosctl(&["stop"]).ok();
    cluster.node_mut(2).await_end();
    cluster.node_mut(2).start();
    assert_eq!(place(cluster.node(1), &job), ">n2");
    signal(daemon_of(cluster.node(2)), Signal::SIGTERM);
    cluster.node_mut(2).await_end();
    assert_eq!(place(cluster.node(1), &job), "-");
    ends_right(cluster.node(1), job);
}

/// As a shutdown does, or Slurm at the end of a step.
#[test]
fn all_processes_of_the_host_are_terminated_at_once() {
    let (mut cluster, job) = locked_job();
    let daemon = daemon_of(cluster.node(2));
    // From the daemon on these are inits and bodies.
    let below = supervisor_process::guests(daemon);
    assert!(below.len() >= 3, "{below:?}");
    for pid in below.into_iter().chain([daemon]) {
        signal(pid, Signal::SIGTERM);
        signal(pid, Signal::SIGHUP);
    }
    cluster.node_mut(2).await_end();
    ends_right(cluster.node(1), job);
}

/// These guests check how their waits end, and which signals they get.
#[test]
fn no_signal_of_a_stranger_is_the_programs() {
    for name in [
        "idle_waits",
        "epoll_wait",
        "poll_select",
        "futex_raw",
        "signal_mask",
        "threads_sync",
    ] {
        let program = guest_program(name).display().to_string();
        let case = Case::new([
            "sh",
            "-c",
            "until [ -e go ]; do :; done; rm go; exec $0",
            &program,
        ]);
        let running = Running::start(&case, Way::Elsewhere);
        let runtime = running.await_processes("homenode-runtime")[0]
            .pid
            .cast_unsigned();
        let strangers = std::thread::spawn(move || {
            let signals = [
                Signal::SIGTERM,
                Signal::SIGINT,
                Signal::SIGHUP,
                Signal::SIGQUIT,
            ];
            for sent in signals
                .into_iter()
                .cycle()
                .take_while(|_| fs::exists(format!("/proc/{runtime}/exe")).unwrap_or(false))
            {
                supervisor_process::guests(runtime)
                    .into_iter()
                    .for_each(|body| signal(body, sent));
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        fs::write(running.work().join("go"), "").expect("a file of our own");
        let outcome = running.finish();
        strangers.join().expect("a thread that only signals");
        assert_eq!(
            String::from_utf8_lossy(&outcome.stdout),
            format!("OK {name}\n"),
            "{outcome:?}"
        );
    }
}

#[test]
fn no_guest_comes_between_sleep_and_wake_and_a_drain_outlasts_both() {
    let (cluster, job) = locked_job();
    let (home, host) = (cluster.node(1), cluster.node(2));
    let takes_guests = || home.run("mosexec", &["--on", "n2", "true"]).status == 0;
    let _ = host.mosctl(&["sleep"]).ok();
    assert_eq!(place(home, &job), "-");
    assert!(!takes_guests());
    let _ = host.mosctl(&["wake"]).ok();
    wait_for(takes_guests, || "it does not wake".to_owned());
    for verb in ["drain", "sleep", "wake"] {
        let _ = host.mosctl(&[verb]).ok();
    }
    assert!(!takes_guests());
    ends_right(home, job);
}

#[test]
fn a_warning_does_not_end_the_daemon() {
    let (cluster, job) = locked_job();
    let daemon = daemon_of(cluster.node(2));
    for warning in [
        Signal::SIGUSR1,
        Signal::SIGUSR2,
        Signal::SIGXCPU,
        Signal::SIGALRM,
    ] {
        signal(daemon, warning);
    }
    assert_eq!(daemon_of(cluster.node(2)), daemon);
    assert!(place(cluster.node(1), &job).ends_with("n2"));
    ends_right(cluster.node(1), job);
}

/// The fault puts the clocks of other hosts an hour ahead of home's, as a sleep of home does.
#[test]
fn a_guest_whose_home_has_slept_comes_home_with_its_clock_and_without_a_pause() {
    let cluster = Cluster::of(2, "");
    let program = "\
import os, threading, time
memory, last = os.urandom(32 << 20), 0
threading.Thread(target=time.sleep, args=[600], daemon=True).start()
open('begun', 'w').close()
while not os.path.exists('stop'):
    before, last = last, time.monotonic()
    assert last >= before
    threading.Event().wait(0.01)
print(time.monotonic() >= last)";
    let home = cluster.node(1);
    fs::write(home.directory().join("clock.py"), program).expect("a file of our own");
    let host = format!(
        "mosctl --config {}/mosd.toml",
        cluster.node(2).directory().display()
    );
    for bring in [
        "migrate $! home".to_owned(),
        format!("{host} expel"),
        format!("{host} drain"),
    ] {
        let said = home.script(&format!(
            "rm -f begun stop; HOMENODE_FAULT=awake mosexec --on n2 -- python3 clock.py & trap 'touch stop' EXIT
            until [ -e begun ]; do sleep 0.02; done
            {bring}; until mosps -o pid,host | grep -q \"^ *$! n1\"; do sleep 0.02; done
            touch stop; wait $!"
        ));
        assert_eq!(
            (said.status, &*said.stdout, &*said.stderr),
            (0, "True\n", ""),
            "{bring}"
        );
    }
}

#[test]
fn such_a_guest_keeps_its_clock_when_it_needs_the_kernel_of_home() {
    let case = guest("clock_lead").env("HOMENODE_FAULT", "awake");
    check(Way::Elsewhere, &case.may_stay("it calls modify_ldt"));
}

#[test]
fn such_a_guest_keeps_its_clock_when_it_continues_from_a_snapshot() {
    let program = "import os, time
first = time.monotonic()
print('ready', flush=True)
while not os.path.exists('lost'): time.sleep(0.01)
time.sleep(0.01); print(time.monotonic() > first)";
    let case = Case::script("python3", program).env("HOMENODE_FAULT", "awake");
    let running = Running::start(&case.option("--survive"), Way::Elsewhere);
    running.await_output("ready");
    kill_together(&running.processes("homenode-runtime"));
    fs::write(running.work().join("lost"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.stdout, b"ready\nTrue\n", "{outcome:?}");
}

#[test]
fn such_guests_keep_their_clock_when_they_share_memory_and_their_host_shuts_down() {
    let program = "import mmap, os, time
memory, first, child = mmap.mmap(-1, 1), time.monotonic(), os.fork()
if child: print('ready', flush=True)
while not os.path.exists('gone'): time.sleep(0.01)
time.sleep(0.01); memory[0] = time.monotonic() > first
if child: print(time.monotonic() > first, os.wait()[1], memory[0])";
    let case = Case::script("python3", program).env("HOMENODE_FAULT", "awake");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let host = running.processes("homenode-runtime")[0].pid;
    kill(Pid::from_raw(host), Signal::SIGTERM).expect("a process of one's own");
    let has_ended = || homenode_tests::Process::read(host).is_none_or(|it| it.state == 'Z');
    wait_for(has_ended, || "the host does not end".to_owned());
    fs::write(running.work().join("gone"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.stdout, b"ready\nTrue 0 1\n", "{outcome:?}");
}
