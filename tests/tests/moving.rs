//! Moving a process while it runs: by command, and with a fault at each step.

use std::ffi::OsString;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use homenode_tests::{
    BOUND_TO_HOME, Case, InSuite, Running, Way, check, guest, has_post_copy, in_both_suites,
    migrate, mosexec,
};

fn moves(pid: &str, to: &str) {
    assert_eq!(migrate(&[pid, to]), (Some(0), String::new()), "to {to}");
}

fn stays(pid: &str, to: &str, why: &str) {
    let (status, said) = migrate(&[pid, to]);
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains(why), "{said:?} lacks {why:?}");
}

#[test]
fn to_and_fro_by_command() {
    let case = guest("moving_target").env("WAITS", "1");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    for _ in 0..5 {
        moves(&pid, "home");
        stays(&pid, "home", "it is there already");
        moves(&pid, "2");
        stays(&pid, "2", "it is there already");
    }
    stays(&pid, "7", "there is no node 7; nodes: 1 (home), 2");
    stays(&pid, "nowhere", "there is no node nowhere");
    stays("1", "home", "process 1 was not started by mosexec");
    assert_eq!(migrate(&["--job", &pid, "home"]), (Some(0), String::new()));
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
}

/// Anonymous memory of a process that is present, in KiB.
fn resident_kib(pid: i32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.unwrap_or(0)
}

/// Resources of the job's own processes: descriptors, threads, and memory in KiB.
fn holdings(running: &Running) -> [usize; 3] {
    let programs = ["homenode-homeproxy", "homenode-runtime"];
    let own: Vec<_> = programs
        .iter()
        .flat_map(|program| running.await_processes(program))
        .collect();
    assert_eq!(own.len(), programs.len(), "{own:?}");
    let sum = |of: &dyn Fn(i32) -> usize| own.iter().map(|process| of(process.pid)).sum();
    let entries = |pid: i32, what: &str| {
        let entries = fs::read_dir(format!("/proc/{pid}/{what}"));
        entries.map_or(0, Iterator::count)
    };
    [
        sum(&|pid| entries(pid, "fd")),
        sum(&|pid| entries(pid, "task")),
        sum(&resident_kib),
    ]
}

#[test]
fn moves_leave_nothing() {
    leave_nothing(300);
}

#[test]
fn campaign_thousands_of_moves_leave_nothing() {
    leave_nothing(3000);
}

fn leave_nothing(count: usize) {
    const BEFORE: usize = 100;
    /// Growth that allocators and the pools of lanes and helpers may show after the first moves.
    const MORE: [usize; 3] = [8, 4, 2048];
    let case = Case::script("sh", "echo ready; while [ ! -e over ]; do :; done").time_limit(300);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    let to_and_fro = |times: usize| {
        for _ in 0..times / 2 {
            moves(&pid, "home");
            moves(&pid, "2");
        }
        holdings(&running)
    };
    let before = to_and_fro(BEFORE);
    let after = to_and_fro(count);
    for ((before, after), more) in before.iter().zip(&after).zip(MORE) {
        let grown = format!("{before} after {BEFORE} moves, {after} after {count} more");
        assert!(*after <= before + more, "{grown}");
    }
    ends_when_it_is_over(running);
}

/// The command of a shell moves home and away so often while it runs this again and again.
fn moves_while_it_runs(command: &str, times: usize) {
    let script = format!("echo ready; while [ ! -e over ]; do {command}; done");
    let case = Case::script("sh", &script);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    for _ in 0..times {
        moves(&pid, "home");
        moves(&pid, "2");
    }
    ends_when_it_is_over(running);
}

/// Standard error of the job.
fn ends_when_it_is_over(running: Running) -> String {
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
    String::from_utf8_lossy(&outcome.stderr).into_owned()
}

#[test]
fn a_process_that_makes_children_all_the_time_moves_when_it_is_asked_to() {
    // The stop at the birth of a child takes the place of the one that a move begins with.
    moves_while_it_runs("(:)", 150);
}

#[test]
fn a_process_that_waits_for_its_child_of_vfork_moves_when_that_has_executed_a_program() {
    // The shell starts programs by vfork.
    moves_while_it_runs("/bin/true", 50);
}

#[test]
fn a_process_that_executes_programs_all_the_time_is_answered_for() {
    let script = "[ -e over ] || exec sh -c \"$SCRIPT\"";
    let case = Case::script("sh", "echo ready; exec sh -c \"$SCRIPT\"").env("SCRIPT", script);
    let running = Running::start(&case, Way::Unhurried);
    running.await_output("ready");
    let pid = running.pid().to_string();
    for _ in 0..15 {
        for to in ["home", "2"] {
            let (status, said) = migrate(&[&pid, to]);
            assert!(
                status == Some(0) || said.contains("has not moved"),
                "{said}"
            );
        }
    }
    ends_when_it_is_over(running);
}

#[test]
fn a_process_with_a_reason_stays_at_home() {
    let running = Running::start(&Case::script("python3", BOUND_TO_HOME), Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    stays(&pid, "2", "it called modify_ldt");
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(running.pid()),
        nix::sys::signal::Signal::SIGTERM,
    )
    .expect("a process of one's own");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

/// A writer that uses the file's other name would not be noticed elsewhere. A file that now has the
/// name shown by the kernel is left alone: opening a pipe waits for its writer.
#[test]
fn a_process_that_has_mapped_a_file_without_a_name_stays_at_home() {
    let script = "import mmap, os, time\n\
                  with open('file', 'wb') as file: file.write(bytes(4096))\n\
                  os.link('file', 'other')\n\
                  memory = mmap.mmap(os.open('file', os.O_RDONLY), 4096, mmap.MAP_PRIVATE, mmap.PROT_READ)\n\
                  os.unlink('file')\n\
                  os.mkfifo('file (deleted)')\n\
                  print('ready', flush=True)\n\
                  while not os.path.exists('over'): time.sleep(0.01)\n\
                  print(memory[0])";
    let case = Case::script("python3", script);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    moves(&pid, "home");
    stays(&pid, "2", "file (deleted): ");
    fs::write(running.work().join("other"), [7; 4096]).expect("a file of our own");
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert!(outcome.stdout.ends_with(b"7\n"), "{:?}", outcome.stdout);
}

#[test]
fn another_user_may_not() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: another user needs root");
    }
    let running = Running::start(
        &Case::script("sh", "echo ready; exec sleep 300"),
        Way::Elsewhere,
    );
    running.await_output("ready");
    let pid = running.pid().to_string();
    let strangers = format!(
        "dir=$(mktemp -d -p /tmp) && chmod 755 $dir && cp '{}' $dir && \
         setpriv --reuid 65534 --regid 65534 --clear-groups $dir/migrate {pid} home 2>&1; \
         echo $?; rm -r $dir",
        mosexec().with_file_name("migrate").display()
    );
    let said = Command::new("sh")
        .args(["-c", &strangers])
        .output()
        .expect("a shell");
    let said = String::from_utf8_lossy(&said.stdout).into_owned();
    assert_eq!(
        said,
        "migrate: user 65534 may not move processes of user 0\n1\n"
    );
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(running.pid()),
        nix::sys::signal::Signal::SIGTERM,
    )
    .expect("a process of one's own");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

/// With a fault at this point a program runs as natively: where it was, or at home.
fn fault(point: &str, way: Way) {
    let script = "i=0; while [ $i -lt 20 ]; do echo $i | cat; i=$((i + 1)); done";
    let group = guest("shared_group").env("STAYS", "1");
    for case in [guest("moving_target"), Case::script("sh", script), group] {
        check(
            way,
            &case
                .env("HOMENODE_FAULT", point)
                .may_stay("its moves are made to fail"),
        );
    }
}

/// A process that runs already when its pages fail to come is lost: nobody else has
/// run it, and its user is told.
#[test]
fn a_process_whose_pages_do_not_come_ends() {
    if !has_post_copy() {
        return;
    }
    starves(
        "pages",
        &["home", "2"],
        "its memory cannot be fetched from home",
    );
    starves(
        "pages-home",
        &["home"],
        "its memory has not arrived at home",
    );
}

/// Where this fault is, the last of these moves is the end of the process, with this word.
fn starves(fault: &str, moves_to: &[&str], word: &str) {
    // More memory than travels with the image.
    let script = "memory = bytes(range(1, 251)) * 40000\n\
                  print('ready', flush=True)\n\
                  while True:\n    \
                      assert memory.count(b'\\1') == 40000";
    let case = Case::script("python3", script).env("HOMENODE_FAULT", fault);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    for to in moves_to {
        moves(&pid, to);
    }
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 137, "{:?}", outcome.stderr);
    let said = String::from_utf8_lossy(&outcome.stderr).into_owned();
    assert!(said.contains(word), "{said:?}");
}

/// Pages that are sent before their process are sent again when it writes to them.
#[test]
fn memory_goes_ahead_of_a_process_that_writes_it() {
    let script = "import time\n\
                  memory = bytearray(16 << 20)\n\
                  end = time.monotonic() + 3\n\
                  turn = 0\n\
                  while time.monotonic() < end:\n    \
                      turn = turn % 255 + 1\n    \
                      for page in range(0, len(memory), 4096): memory[page] = turn\n    \
                      assert memory[::4096] == bytes([turn]) * (len(memory) // 4096)\n\
                  print(memory.count(turn))";
    let case = Case::script("python3", script).env("HOMENODE_LOG", "info");
    let outcome = Running::start(&case, Way::Preceded).finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
    assert_eq!(outcome.stdout, b"4096\n");
    let said = String::from_utf8_lossy(&outcome.stderr).into_owned();
    assert!(said.contains("have gone ahead of it"), "{said:?}");
    assert!(said.contains("have come ahead of it"), "{said:?}");
}

/// A process with 32 MiB of memory does `what` while that is on its way home, sooner or later. Then its memory is what it was.
fn is_right_while_its_memory_comes(what: &str) {
    for delay_ms in [0, 40, 150] {
        let script = format!(
            "import mmap, os, time\n\
             memory = bytearray(bytes(range(256)) * (32 << 12))\n\
             print('ready', flush=True)\n\
             while not os.path.exists('go'): memory[5] = 7\n\
             end = time.monotonic() + {delay_ms} / 1000\n\
             while time.monotonic() < end: memory[5] = 7\n\
             memory[5] = 7\n\
             {what}\n\
             memory[5] = 5\n\
             assert memory == bytes(range(256)) * (32 << 12)"
        );
        let case = Case::script("python3", &script);
        let running = Running::start(&case, Way::Unhurried);
        running.await_output("ready");
        fs::write(running.work().join("go"), "").expect("a file of our own");
        // The process may end first.
        migrate(&[&running.pid().to_string(), "home"]);
        let outcome = running.finish();
        assert_eq!(outcome.problems, Vec::<String>::new());
        assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
        assert_eq!(outcome.stderr, b"", "after {delay_ms} ms");
    }
}

#[test]
fn a_process_ends_while_its_memory_comes_home() {
    is_right_while_its_memory_comes("os._exit(0)");
}

#[test]
fn a_process_executes_a_program_while_its_memory_comes_home() {
    is_right_while_its_memory_comes("os.execvp('true', ['true'])");
}

#[test]
fn a_process_forks_while_its_memory_comes_home() {
    is_right_while_its_memory_comes(
        "assert all(os.waitpid(os.fork() or os._exit(memory[5]), 0)[1] == 7 << 8 for _ in range(9))",
    );
}

#[test]
fn a_process_changes_its_mappings_while_its_memory_comes_home() {
    is_right_while_its_memory_comes(
        "for i in range(50): memory += bytes(1 << 20); del memory[32 << 20:]",
    );
}

#[test]
fn a_process_has_to_come_while_its_memory_comes_home() {
    is_right_while_its_memory_comes(
        "file = open('shared', 'w+b'); file.write(bytes(1 << 20)); file.flush(); \
         mmap.mmap(file.fileno(), 1 << 20)[7] = 1; assert open('shared', 'rb').read()[7] == 1",
    );
}

/// A process runs on where nothing may be locked, and has its memory locked again at home.
#[test]
fn memory_is_locked_again_where_that_is_allowed() {
    let script = "import ctypes, mmap, os, time\n\
                  memory = mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE)\n\
                  memory.write(bytes(range(256)) * 4096)\n\
                  address = ctypes.addressof(ctypes.c_char.from_buffer(memory))\n\
                  assert ctypes.CDLL(None).mlock(ctypes.c_void_p(address), 1 << 20) == 0\n\
                  for place in 'home', 'away', 'back':\n    \
                      status = dict(line.split(':') for line in open('/proc/self/status'))\n    \
                      print(place, status['VmLck'].strip(), flush=True)\n    \
                      while not os.path.exists(place): time.sleep(0.01)\n\
                  assert memory[:] == bytes(range(256)) * 4096";
    let mosexec = mosexec();
    let command = ["--embedded", "2", "--", "python3", "-c", script].map(OsString::from);
    let command = std::iter::once(mosexec.into_os_string()).chain(command);
    let case = Case::new(command).env("HOMENODE_FAULT", "lock");
    let running = Running::start(&case, Way::Native);
    let pid = running.pid().to_string();
    for (place, locked, to) in [
        ("home", 1024, "2"),
        ("away", 0, "home"),
        ("back", 1024, "2"),
    ] {
        running.await_output(&format!("{place} {locked} kB"));
        moves(&pid, to);
        fs::write(running.work().join(place), "").expect("a file of our own");
    }
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
}

/// In any waiting call: the old node soon has the memory back, and the call ends as if nothing had
/// happened.
#[test]
fn a_process_that_waits_takes_its_memory_along() {
    const WAITS: usize = 12;
    const MOST_KIB: usize = 32 << 10;
    let case = guest("idle_waits").argument("moved");
    let running = Running::start(&case, Way::Elsewhere);
    let pid = running.pid();
    for wait in 0..WAITS {
        running.await_output(&format!("wait {wait}."));
        moves(&pid.to_string(), "home");
        moves(&pid.to_string(), "2");
        let since = Instant::now();
        while resident_kib(pid) > MOST_KIB {
            let held = format!("{} KiB are held at home in wait {wait}", resident_kib(pid));
            assert!(since.elapsed() < homenode_tests::PATIENCE, "{held}");
            thread::sleep(Duration::from_millis(10));
        }
        fs::write(running.work().join(wait.to_string()), "").expect("a file of our own");
    }
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
}

/// A process that waits in a call, for a request say, is needed as soon as that arrives.
#[test]
fn memory_comes_ahead_of_a_process_that_waits() {
    assert!(kib_that_come_ahead("") > 32 << 10);
}

#[test]
fn memory_that_cannot_come_ahead_of_a_process_comes_with_it() {
    assert_eq!(kib_that_come_ahead("room"), 0);
    assert_eq!(kib_that_come_ahead("before"), 0);
}

/// Of a process that waits with 32 MiB of memory, and comes home as it was.
fn kib_that_come_ahead(fault: &str) -> u64 {
    let script = "import os, time\n\
                  memory = bytearray(bytes(range(256)) * (32 << 12))\n\
                  print('ready', flush=True)\n\
                  pipe = open('over', 'rb')\n\
                  assert memory == bytes(range(256)) * (32 << 12)";
    let case = Case::script("python3", script)
        .env("HOMENODE_LOG", "info")
        .env("HOMENODE_FAULT", fault);
    let running = Running::start(&case, Way::Unhurried);
    let over = running.work().join("over");
    nix::unistd::mkfifo(&over, nix::sys::stat::Mode::S_IRWXU).expect("a pipe of our own");
    running.await_output("ready");
    moves(&running.pid().to_string(), "home");
    fs::write(over, "").expect("its reader waits");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{:?}", outcome.stderr);
    let said = String::from_utf8_lossy(&outcome.stderr);
    let before = said.split_once(" KiB of process");
    let kib = before.and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok());
    kib.unwrap_or(0)
}

/// A mapping that is watched, and has grown since, is no reason to stay.
#[test]
fn a_process_whose_mappings_grow_takes_them_along() {
    let script = "import mmap, os, time\n\
                  memory = mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE)\n\
                  memory.resize(32 << 20)\n\
                  memory[:] = bytes(range(256)) * (32 << 12)\n\
                  print('ready', flush=True)\n\
                  while not os.path.exists('over'):\n    \
                      memory.resize(len(memory) + 4096)\n    \
                      time.sleep(0.001)\n\
                  assert memory[:32 << 20] == bytes(range(256)) * (32 << 12)";
    let case = Case::script("python3", script);
    let running = Running::start(&case, Way::Unhurried);
    running.await_output("ready");
    for to in ["home", "2", "home"] {
        moves(&running.pid().to_string(), to);
    }
    ends_when_it_is_over(running);
}

/// Two at once want it home; and its host is lost meanwhile.
#[test]
fn a_process_whose_memory_comes_home_is_moved_once_and_ends_with_its_host() {
    use nix::sys::signal::{Signal::SIGKILL, kill};
    use nix::unistd::Pid;

    // Without an effect it would start again.
    let script = "memory = bytes(range(1, 251)) * 1000000\n\
                  import os; os.chdir('.'); print('ready', flush=True)\n\
                  while True: pass";
    let case = Case::script("python3", script);
    let running = Running::start(&case, Way::Unhurried);
    running.await_output("ready");
    let pid = running.pid().to_string();
    std::thread::scope(|scope| {
        let moves = ["home", "home"].map(|to| scope.spawn(|| migrate(&[&pid, to])));
        // The second of them is told so at once.
        while !moves.iter().any(|one| one.is_finished()) {
            std::thread::yield_now();
        }
        for runtime in running.processes("homenode-runtime") {
            kill(Pid::from_raw(runtime.pid), SIGKILL).expect("a process of one's own");
        }
        let said = moves.map(|one| one.join().expect("it was asked"));
        let refused = said.iter().filter(|(_, said)| said.contains("already"));
        assert_eq!(refused.count(), 1, "{said:?}");
        if said.iter().any(|(status, _)| *status == Some(0)) {
            // The process was home before its host was lost.
            kill(Pid::from_raw(running.pid()), SIGKILL).expect("a process of one's own");
        }
    });
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 137, "{:?}", outcome.stderr);
}

fn programs_whose_memory_goes_ahead_of_them(suite: InSuite) {
    let programs = [
        "memory_changes",
        "memory_forks",
        "mmap_anonymous",
        "mmap_changes",
        "stack_growth",
        "threads_sync",
        "signal_restart",
        "exec_ways",
        "fork_tree",
    ];
    for program in programs {
        check(suite(Way::Preceded), &guest(program));
    }
}

/// On nodes that share no files, a guest maps copies.
fn files_that_the_host_lacks_are_copied(suite: InSuite) {
    let programs = ["mmap_file", "mmap_changes", "shared_reading", "exec_ways"];
    for way in [Way::Elsewhere, Way::Stirred].map(suite) {
        for program in programs {
            check(way, &guest(program).env("HOMENODE_FAULT", "local-file"));
        }
    }
}

/// The files are there before the process is stopped.
#[test]
fn files_go_ahead_of_a_process_that_is_to_move() {
    let case = guest("moving_target")
        .env("WAITS", "1")
        .env("HOMENODE_LOG", "info");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    moves(&pid, "home");
    moves(&pid, "2");
    let said = ends_when_it_is_over(running);
    assert!(said.contains("files have gone ahead"), "{said:?}");
}

fn a_process_that_cannot_be_captured_stays(suite: InSuite) {
    fault("capture", suite(Way::Shuffled));
}

fn a_process_whose_image_cannot_be_sent_goes_on_at_home(suite: InSuite) {
    fault("ship", suite(Way::Shuffled));
}

fn a_process_whose_memory_cannot_go_ahead_takes_it_along(suite: InSuite) {
    fault("before", suite(Way::Preceded));
    fault("room", suite(Way::Preceded));
}

fn a_process_whose_body_cannot_be_made_goes_on_at_home(suite: InSuite) {
    fault("rebuild", Way::Elsewhere);
    fault("rebuild", suite(Way::Shuffled));
}

/// They have gone to the host by then.
#[test]
fn a_program_whose_body_cannot_be_made_keeps_its_pending_signals() {
    let script = "\
import os, signal, sys
own = [signal.SIGRTMIN] * 30 + [signal.SIGTERM]
signal.pthread_sigmask(signal.SIG_BLOCK, own)
for number in own: os.kill(os.getpid(), number)
os.execl(sys.executable, 'python3', '-c', 'import os, signal\\nwhile info := signal.sigtimedwait([signal.SIGRTMIN, signal.SIGTERM], 0): print(info.si_signo, info.si_pid == os.getpid())')";
    for fault in ["rebuild", "clocks"] {
        check(
            Way::Elsewhere,
            &Case::script("python3", script)
                .env("HOMENODE_FAULT", fault)
                .may_stay("no body can be made"),
        );
    }
}

fn a_process_that_cannot_be_restored_stays_away(suite: InSuite) {
    fault("restore", suite(Way::Shuffled));
}

/// As between nodes with different kernels: a copy of home's vDSO stands where programs have found it.
fn clocks_are_read_by_functions_that_another_kernel_does_not_have(suite: InSuite) {
    for way in [Way::Shuffled, Way::Wandering].map(suite) {
        for program in ["clocks_by_vdso", "clocks_interrupted"] {
            check(way, &guest(program).env("HOMENODE_FAULT", "same-vdso"));
        }
    }
}

in_both_suites! {
    programs_whose_memory_goes_ahead_of_them
    files_that_the_host_lacks_are_copied
    a_process_that_cannot_be_captured_stays
    a_process_whose_image_cannot_be_sent_goes_on_at_home
    a_process_whose_memory_cannot_go_ahead_takes_it_along
    a_process_whose_body_cannot_be_made_goes_on_at_home
    a_process_that_cannot_be_restored_stays_away
    clocks_are_read_by_functions_that_another_kernel_does_not_have
}

#[test]
fn a_program_that_gets_its_former_content_again_outlives_its_moves() {
    let script = r#"for program in dash bash dash bash; do
        cp /bin/$program program; ./program -c "for node in 3 2 3 1; do $0 \$\$ \$node 2> /dev/null; done; echo $program"
    done"#;
    let case = Case::script("sh", script).argument(mosexec().with_file_name("migrate"));
    check(Way::AmongThree, &case.says("dash\nbash\ndash\nbash\n"));
}

#[test]
fn a_process_that_no_node_can_restore_runs_on_at_home() {
    let script = "$0 $$ 2 2> /dev/null; echo runs";
    let case = Case::script("sh", script).argument(mosexec().with_file_name("migrate"));
    let case = case
        .env("HOMENODE_FAULT", "rebuild,restore")
        .option("--embedded=2");
    let outcome = Running::start(&case, Way::AtHome).finish();
    assert_eq!(
        (outcome.status.as_shell(), &*outcome.stdout),
        (0, &b"runs\n"[..]),
        "{outcome:?}"
    );
}

/// The guest has threads, memory that would follow it, a pending signal, a timer and write credit.
#[test]
fn a_guest_that_neither_its_next_host_nor_home_can_restore_runs_on() {
    let mut cluster = testbed::cluster::Cluster::of(2, "");
    let join = cluster.node(1).invitation();
    let words: Vec<&str> = join.iter().map(String::as_str).collect();
    let broken = cluster.prepare("");
    let _ = broken.mosctl(&[&words[..], &["--no-start"]].concat()).ok();
    broken.launch(&[], &[("HOMENODE_FAULT", "rebuild")]);
    cluster.await_up(3);
    let guest = r#"import ctypes, os, signal, subprocess, threading
memory, (r, w) = bytes(range(251)) * 40000, os.pipe()
thread = threading.Thread(target=lambda: print(os.read(r, 1).decode())); thread.start()
timer = ctypes.c_void_p(); ctypes.CDLL(None).timer_create(1, None, ctypes.byref(timer))
signal.signal(signal.SIGALRM, lambda *_: os.write(w, b"!"))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN]); signal.pthread_kill(threading.get_ident(), signal.SIGRTMIN)
mover = subprocess.Popen(f"for i in 1 2; do read go; migrate {os.getpid()} n3 2> /dev/null; echo $?; done", shell=True, stdin=-1, stdout=-1, bufsize=0)
out = os.open("out", os.O_WRONLY | os.O_CREAT)
for _ in 1, 2:
    os.write(out, b"a"); mover.stdin.write(b"\n"); print(int(mover.stdout.readline())); os.write(out, b"b")
os.close(out); signal.alarm(1); thread.join()
queued = iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None)
print(open("out").read(), len(list(queued)), memory.count(7))"#;
    let job = format!("HOMENODE_FAULT=restore mosexec --on n2 python3 -c '{guest}'");
    assert_eq!(cluster.node(1).script(&job).ok(), "1\n1\n!\nabab 1 40000\n");
}

/// At home it only sleeps, so that kernel alone would never end it.
#[test]
fn the_limit_of_cpu_time_counts_what_was_used_on_a_host() {
    let migrate = mosexec().with_file_name("migrate");
    for (limit, signal) in [("1:9", 24), ("1:1", 9)] {
        let program = format!(
            "do {{ $x++ for 1..1e5 }} until (times)[0] > 1.1; system $ARGV[0], $$, 'home'; system 'prlimit', '-p', $$, '--core=0', '--cpu={limit}'; sleep 1 for 1..60"
        );
        let case = Case::new(["perl", "-e", &program]).argument(&migrate);
        assert_eq!(
            Running::start(&case, Way::Elsewhere)
                .finish()
                .status
                .as_shell(),
            128 + signal
        );
    }
}
