//! Races, each forced by a hold, and moves at given calls.

use std::path::Path;
use std::thread;

use homenode_tests::{
    Case, Holds, Process, Running, Status, Way, check, guest, has_post_copy, migrate, mosexec,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use recorder::Recording;
use testbed::cgroup::Cgroup;
use testbed::cluster::wait_for;

/// Runs `case`, which must give the native result. Returns the events of all nodes.
fn events(way: Way, case: Case) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_string_lossy();
    check(way, &case.env(recorder::DIRECTORY, &path));
    let recordings = Recording::all_in(directory.path()).expect("recordings");
    recorder::merge(&recordings, usize::MAX)
}

fn count(events: &[String], words: &[&str]) -> usize {
    let has_all = |line: &&String| words.iter().all(|word| line.contains(word));
    events.iter().filter(has_all).count()
}

#[test]
fn a_process_moves_at_the_given_calls() {
    let calls_on_node_3 = |steps: &str| {
        let script = "umask 22; ".repeat(100);
        let case = Case::new(["busybox", "sh", "-c", &script]).option(steps);
        let events = events(Way::AmongThree, case);
        let is_one = |line: &&String| line.contains("node3:") && line.ends_with("umask ends");
        events.iter().filter(is_one).count()
    };
    assert_eq!(
        calls_on_node_3("--move-at=30") - calls_on_node_3("--move-at=37"),
        7
    );
    // The second move of a list is home and back; this one is never due.
    assert_eq!(calls_on_node_3("--move-at=30,9999,40"), 10);
}

#[test]
fn a_process_is_killed_while_home_passes_it_to_another_host() {
    // Only the end of a process with one thread can be reaped right then.
    is_killed_on_its_way(Case::script("sh", "echo ready; while :; do :; done"));
    is_killed_on_its_way(guest("moving_target").env("WAITS", "1"));
}

fn is_killed_on_its_way(case: Case) {
    let (case, holds) = Holds::of(case);
    let running = Running::start(&case, Way::AmongThree);
    running.await_output("ready");
    let pid = running.pid();
    let ask = || drop(thread::spawn(move || migrate(&[&pid.to_string(), "3"])));
    let held = holds.at(&["home:", "inject", "ask a process about itself"], ask);
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the command");
    await_end_stop(pid);
    drop(held);
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status, Status::Killed(libc::SIGKILL));
}

#[test]
fn nothing_is_said_of_a_process_that_is_killed_while_its_host_sends_it() {
    let (case, holds) =
        Holds::of(Case::script("sh", "echo ready; while :; do :; done").option("--no-post-copy"));
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid();
    let ask = || drop(thread::spawn(move || migrate(&[&pid.to_string(), "1"])));
    let sender = holds.at(&["node2:", "send the pages"], ask);
    // Home then hears of the failure before it lets the process end.
    let tracer = holds.at(&["node2:", "stop", "Ended"], || {
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the command");
    });
    drop(sender);
    holds.await_events(&[&["home:", "obey", "Cannot"]]);
    drop(tracer);
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(
        (outcome.status, &*String::from_utf8_lossy(&outcome.stderr)),
        (Status::Killed(libc::SIGKILL), "")
    );
}

#[test]
fn a_fault_keeps_its_handler_while_another_thread_executes_cpuid() {
    let case = guest("cpuid_beside_fault").env("HOMENODE_FAULT", "same-processor");
    let (case, holds) = Holds::of(case.option("--verbose"));
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let cause = |name| std::fs::write(running.work().join(name), "").expect("a file");
    let held = holds.at(&["node2:", "stop", "Signal(11)"], || cause("fault"));
    cause("ask");
    let stopped = || {
        // The executable of a body is not its program.
        let comm = |pid: &i32| sys::proc_text::read(format!("/proc/{pid}/comm"));
        let is_own = |pid: &i32| comm(pid).is_ok_and(|name| name.starts_with("cpuid_beside"));
        let threads = |pid| sys::proc_text::numbers_in(format!("/proc/{pid}/task"));
        let all = sys::proc_text::processes().filter(is_own);
        let threads = all.flat_map(threads).flatten().filter_map(Process::read);
        threads.filter(|thread| thread.state == 't').count()
    };
    wait_for(|| stopped() >= 2, || "no fault of CPUID".to_owned());
    drop(held);
    let outcome = running.finish();
    assert_eq!(outcome.status, Status::Exited(0), "{outcome:?}");
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(said.contains("moved home: it called CPUID"), "{said}");
}

/// The signal that ends the wait is due on the host when the recall arrives.
#[test]
fn a_wait_keeps_its_own_signal_mask_when_a_move_meets_its_end() {
    for (way, call) in ["ppoll", "pselect6", "epoll_pwait"].into_iter().enumerate() {
        let (case, holds) = Holds::of(guest("masked_wait").argument(way.to_string()));
        let running = Running::start(&case, Way::AmongThree);
        let (pid, signalled) = (running.pid(), ["node2:", "obey", "Signal"]);
        let send = |signal| kill(Pid::from_raw(pid), signal).expect("the command");
        holds.await_events(&[&["home:", call, "begins"]]);
        send(Signal::SIGUSR1);
        holds.await_events(&[&signalled]);
        let held = holds.at(&["home:", call, "ends"], || send(Signal::SIGUSR2));
        holds.await_events(&[&signalled, &signalled]);
        let mover = thread::spawn(move || migrate(&[&pid.to_string(), "3"]));
        holds.await_events(&[&["node2:", "phase", "-> Stopping"]]);
        drop(held);
        mover.join().expect("migrate");
        let outcome = running.finish();
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert_eq!((outcome.status, &*said), (Status::Exited(0), ""), "{call}");
    }
}

/// The kernel reports the youngest tracee first. Two helpers that are younger than the parent hold the tracer.
#[test]
fn a_child_that_ends_before_its_birth_is_reported_keeps_no_job_alive() {
    let program = "\
import os, signal
helpers = [os.fork() or signal.pause() for _ in range(2)]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
open('new', 'w').write('%d %d' % tuple(helpers)); os.rename('new', 'helpers')
signal.sigwait([signal.SIGUSR1])
os.waitpid(os.fork() or signal.pause(), 0)
for helper in helpers: os.kill(helper, 9); os.waitpid(helper, 0)";
    let (case, holds) = Holds::of(Case::new(["python3", "-BS", "-c", program]));
    let running = Running::start(&case, Way::AtHome);
    let (pid, file) = (running.pid(), running.work().join("helpers"));
    let pids_in = |path: &Path| {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        Vec::from_iter(text.split_whitespace().flat_map(str::parse::<i32>))
    };
    let send = |pid, signal| kill(Pid::from_raw(pid), signal).expect("a process of the job");
    let await_state = |pid, state| {
        let has_it = || Process::read(pid).is_some_and(|process| process.state == state);
        wait_for(has_it, || format!("process {pid} is not in state {state}"));
    };
    wait_for(|| file.exists(), || "no helpers".to_owned());
    running.await_call("python3", libc::SYS_rt_sigtimedwait);
    let helpers = pids_in(&file);
    let stop_of = |helper: i32| format!("stop {helper} Stopped(Signal");
    let first = holds.at(&[&stop_of(helpers[0])], || {
        send(helpers[0], Signal::SIGWINCH)
    });
    send(pid, Signal::SIGUSR1);
    await_state(pid, 't');
    let child = pids_in(format!("/proc/{pid}/task/{pid}/children").as_ref())[2];
    send(child, Signal::SIGKILL);
    send(helpers[1], Signal::SIGWINCH);
    await_end_stop(child);
    await_state(helpers[1], 't');
    let second = holds.at(&[&stop_of(helpers[1])], || drop(first));
    await_state(child, 'Z');
    drop(second);
    holds.await_events(&[
        &[&format!("stop {child} Ended")],
        &[&format!("stop {pid} Stopped(Fork")],
    ]);
    let outcome = running.finish();
    assert_eq!(
        (outcome.status, outcome.problems),
        (Status::Exited(0), Vec::new())
    );
}

/// Waits until a killed process has taken the signal, and has stopped at its end.
fn await_end_stop(pid: i32) {
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let is_at_end = |status: String| {
        status.contains("tracing stop") && status.contains("SigPnd:\t0000000000000000")
    };
    wait_for(|| is_at_end(status()), status);
}

/// A thread that waits in the kernel for a page spins if a signal is pending, and would use up the quota of the thread that brings it.
#[test]
fn no_page_follows_a_process_into_a_cgroup_with_a_cpu_quota() {
    let quota = match Cgroup::limited(0.6, std::time::Duration::from_millis(6)) {
        Ok(quota) => quota,
        Err(error) => return eprintln!("NOT RUN: no cgroup can be made: {error:#}"),
    };
    // Each handler arms the next signal. On a slow machine the events of a periodic timer would displace the others.
    let script = "import os, signal, subprocess\n\
        memory = memoryview(bytearray(b'x') * (32 << 20))\n\
        signal.signal(signal.SIGALRM, lambda *_: signal.setitimer(signal.ITIMER_REAL, next(ticks, 0)))\n\
        zero = os.open('/dev/zero', os.O_RDONLY)\n\
        for node in 'home', '2':\n    \
            subprocess.run([os.environ['MIGRATE'], str(os.getpid()), node], stderr=subprocess.DEVNULL)\n    \
            ticks = iter([0.002] * 99); signal.setitimer(signal.ITIMER_REAL, 0.002)\n    \
            for page in range(8191, 0, -8): os.readv(zero, [memory[page << 12:][:99]])\n\
        ticks = iter([]); signal.setitimer(signal.ITIMER_REAL, 0)\n\
        print(bytes(memory).count(0))";
    let program = mosexec().with_file_name("migrate");
    let case = || Case::script("python3", script).env("MIGRATE", &program.to_string_lossy());
    let followed = |case: Case| {
        let events = events(Way::Elsewhere, case.says("101376"));
        assert!(count(&events, &["stopped -> "]) > 0, "it has not moved");
        ["home:", "node"].map(|node| count(&events, &[node, "post-copy"]) > 0)
    };
    assert_eq!(followed(case().around(&quota.script())), [false; 2]);
    if has_post_copy() {
        assert_eq!(followed(case()), [true; 2]);
    }
}

/// No hold can stop the kernel, so the file is large enough for the request to arrive while it is written.
#[test]
fn a_core_file_is_whole_if_its_process_is_to_migrate_meanwhile() {
    let script = "import os, resource, subprocess\n\
        def migrate(pid, node): subprocess.run([os.environ['MIGRATE'], str(pid), node], stderr=subprocess.DEVNULL)\n\
        is_file = not set('|@/') & set(open('/proc/sys/kernel/core_pattern').read())\n\
        limit = resource.getrlimit(resource.RLIMIT_CORE)[1] if is_file else 0\n\
        resource.setrlimit(resource.RLIMIT_CORE, (limit, limit))\n\
        migrate(os.getpid(), 'home')\n\
        child = os.fork()\n\
        if not child:\n    \
            memory = b'x' * (256 << 20 if limit else 0)\n    \
            os.abort()\n\
        while not os.listdir() and not os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT): pass\n\
        migrate(child, '2')\n\
        print(os.waitpid(child, 0)[1], [os.path.getsize(core) >> 28 for core in os.listdir()])\n\
        for core in os.listdir(): os.remove(core)";
    let program = mosexec().with_file_name("migrate");
    let case = Case::script("python3", script)
        .needs_home("it asks for that")
        .env("MIGRATE", &program.to_string_lossy());
    check(Way::Elsewhere, &case);
}

/// Whoever waits for a process to fall asleep must not take its wait for Homenode for that.
#[test]
fn a_guest_in_a_call_that_does_not_block_is_shown_running() {
    let script = "import os\n\
        def await_file(name):\n    \
            while not os.path.exists(name): pass\n\
        child = os.fork()\n\
        if not child: await_file('call'); os.umask(0); os._exit(0)\n\
        print('ready', flush=True); await_file('look')\n\
        print('state', open(f'/proc/{child}/stat').read().split()[2], flush=True); os.wait()";
    for event in [
        ["node2:", "umask begins"],
        ["home:", "umask begins"],
        ["home:", "umask ends"],
        ["node2:", "umask ends"],
    ] {
        let (case, holds) = Holds::of(Case::script("python3", script));
        let running = Running::start(&case, Way::Elsewhere);
        let tell = |file| std::fs::write(running.work().join(file), "").expect("a file");
        running.await_output("ready");
        let held = holds.at(&event, || tell("call"));
        tell("look");
        running.await_output("state");
        drop(held);
        assert_eq!(
            String::from_utf8_lossy(&running.finish().stdout),
            "ready\nstate R\n",
            "{event:?}"
        );
    }
}

/// The text before the reader's position gets longer between its two reads, and the process moves.
#[test]
fn a_text_of_proc_continues_where_its_reader_was() {
    let script = r#"
import ctypes, os, re, subprocess
libc = ctypes.CDLL(None)
def migrate(node): subprocess.run([os.environ['MIGRATE'], str(os.getpid()), node], stderr=subprocess.DEVNULL)
line = rb'[0-9a-f]+-[0-9a-f]+ [-r][-w][-x][ps] [0-9a-f]{8} \w+:\w+ \d+ +.*|[A-Z]\w+: +\d+( kB)?|VmFlags:( [a-z]{2})+ '
for turn, (first, second) in enumerate([('home', '2'), ('2', 'home')] * 2):
    migrate(first)
    file = os.open('/proc/self/smaps', os.O_RDONLY)
    text = os.read(file, 3000 + 13 * turn)
    libc.mmap(ctypes.c_long(0x100000 + turn * 0x2000), 4096, turn + 1, 0x32, -1, ctypes.c_long(0))
    migrate(second)
    while more := os.read(file, 999): text += more
    starts = re.findall(rb'^([0-9a-f]+)-', text, re.M)
    print([one for one in text.splitlines() if not re.fullmatch(line, one)], len(starts) - len(set(starts)), len(starts) - text.count(b'\nSize:'))"#;
    let program = mosexec().with_file_name("migrate");
    let case = Case::script("python3", script).env("MIGRATE", &program.to_string_lossy());
    check(
        Way::Elsewhere,
        &case.says("[] 0 0\n[] 0 0\n[] 0 0\n[] 0 0\n"),
    );
}

/// The hold stands for a file server that has stalled.
#[test]
fn the_job_goes_on_while_a_file_is_read_for_a_new_program() {
    let script = r#"cp /bin/true new; echo 'all:' > Makefile; /bin/true; echo ready
        until [ -e act ]; do :; done; $0 > /dev/null &
        until [ -e held ]; do :; done; /bin/true; echo meanwhile; wait $!"#;
    let cases = [
        ("./new", Way::AtHome, "read the program"),
        ("./new", Way::Elsewhere, "read the program"),
        ("make", Way::Elsewhere, "read Makefile"),
    ];
    for (program, way, event) in cases {
        let mut case =
            Case::new(["sh", "-c", script, program]).may_stay("its moves may be refused");
        if program == "make" {
            case = case.option("-j");
        }
        let (case, holds) = Holds::of(case);
        let running = Running::start(&case, way);
        let tell = |file| std::fs::write(running.work().join(file), "").expect("a file");
        running.await_output("ready");
        let held = holds.at(&["home:", event], || tell("act"));
        tell("held");
        running.await_output("meanwhile");
        drop(held);
        let outcome = running.finish();
        assert_eq!(
            (outcome.status, outcome.problems),
            (Status::Exited(0), Vec::new()),
            "{program}"
        );
    }
}

#[test]
fn no_thread_of_a_deputy_takes_a_signal_from_a_new_signalfd() {
    let script = "import ctypes, os, signal, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [1]); os.kill(os.getpid(), 1)
def read():
    print('ready', flush=True)
    while not os.path.exists('go'): time.sleep(0.01)
    fd = ctypes.CDLL(None).signalfd(-1, bytes([1] + [0] * 127), os.O_NONBLOCK); time.sleep(0.05)
    print(os.read(fd, 128)[0])
threading.Thread(target=read).start()";
    let (case, holds) = Holds::of(Case::script("python3", script));
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let held = holds.at(&["home:", "obey HoldSignals"], || {
        std::fs::write(running.work().join("go"), "").expect("a file of our own")
    });
    // Time for a guest that does not wait to go wrong.
    thread::sleep(std::time::Duration::from_millis(500));
    drop(held);
    assert_eq!(running.finish().stdout, b"ready\n1\n");
}
