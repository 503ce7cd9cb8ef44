//! A program whose host is lost starts again at home, unless somebody could tell.

use std::fs;
use std::process::Command;

use homenode_tests::{Case, Holds, Outcome, Running, Way};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::cluster::wait_for;

fn lose_host(case: Case) -> Outcome {
    lose_host_after(case, |_| {})
}

/// Kills the runtime of `case` when the file `ready` is there, between `meanwhile` and making the file `over`.
/// The host has a better processor than home, so it answers the program's CPUID.
fn lose_host_after(case: Case, meanwhile: impl FnOnce(&Running)) -> Outcome {
    let case = case.env("HOMENODE_FAULT", "same-processor");
    let running = Running::start(&case, Way::Elsewhere);
    let runtime = running.await_processes("homenode-runtime")[0].pid;
    wait_for(
        || {
            running.work().join("ready").exists()
                || !fs::exists(format!("/proc/{runtime}/exe")).unwrap_or(false)
        },
        || "it is not ready".to_owned(),
    );
    meanwhile(&running);
    // ESRCH: the program has failed.
    let _ = kill(Pid::from_raw(runtime), Signal::SIGKILL);
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    outcome
}

/// Runs a shell script in the directory of a job.
fn shell(running: &Running, script: &str) {
    let mut command = Command::new("sh");
    let status = command
        .args(["-ec", script])
        .current_dir(running.work())
        .status();
    assert!(status.expect("sh").success(), "{script}");
}

/// Lets the second run of a program differ from the first in what is not compared: its priority is 19. It has written the file `pid`.
fn mark_second_run(running: &Running) {
    shell(running, "renice -n 19 -p $(cat pid) > /dev/null");
}

fn between(before: &str, after: &str) -> (i32, String) {
    between_with(before, |_| {}, after)
}

/// Loses the host of a Python program between `before` and `after`. Beside it are the files `empty`, `full` and `sub/one`, and
/// `link` to `full`. Its standard input is `full`.
fn between_with(before: &str, meanwhile: impl FnOnce(&Running), after: &str) -> (i32, String) {
    let program = format!(
        "import os, resource, signal\n{before}\nos.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))\n\
         while not os.path.exists('over'): pass\n{after}"
    );
    let case = Case::new(["python3", "-IBS", "-c", &program]).around(
        r#": > empty; echo text > full; mkdir sub; : > sub/one; ln -s full link; exec "$@" < full"#,
    );
    let outcome = lose_host_after(case.as_linker(), meanwhile);
    let said = String::from_utf8_lossy(&outcome.stderr).replace('\0', "");
    assert_eq!(said.matches("node 2 is lost").count(), 1, "{said}");
    assert_eq!(
        said.contains("--survive"),
        outcome.status.as_shell() != 0,
        "{said}"
    );
    (
        outcome.status.as_shell(),
        String::from_utf8_lossy(&outcome.stdout).into_owned(),
    )
}

#[test]
fn all_that_it_has_done_is_undone() {
    let before = "\
assert not os.path.exists('new') and open('empty').read() == ''
assert not any(os.path.realpath(f'/proc/self/fd/{fd}').endswith('/full') for fd in range(1, 9))
assert signal.signal(signal.SIGUSR1, signal.SIG_IGN) == signal.SIG_DFL
soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
assert soft != 99
resource.setrlimit(resource.RLIMIT_NOFILE, (99, hard))
files = [open('full', 'rb', 0), open('new', 'wb', 0), open('empty', 'wb', 0)]
for file in files[1:]: file.write(b'once')";
    let after = "print(files[0].read(), open('new').read(), open('empty').read(), input())";
    assert_eq!(
        between(before, after),
        (0, "b'text\\n' once once text\n".to_owned())
    );
}

#[test]
fn no_effect_is_had_twice() {
    let effects = [
        "open('new', 'w').write('text'); print('new is complete', flush=True)",
        "os.write(2, bytes(2 << 20))",
        "print(os.urandom(16).hex(), flush=True)",
        "open('token', 'wb', 0).write(os.urandom(16))",
        "file = open('token', 'wb', 0); file.write(os.urandom(16))",
        "import select; select.select([0], [], [], 0)",
        "os.read(0, 1)",
        "os.lseek(0, 1, 0)",
        "os.close(0)",
        "open('full', 'w')",
        "open('empty', 'a')",
        "open('/dev/stdout', 'w')",
        "os.mkdir('directory')",
        "os.rename('full', 'other')",
        "os.fork() or os._exit(0)",
        "os.chdir('.')",
        "os.kill(os.getppid(), 0)",
        "import mmap; file = open('new', 'w+b'); file.truncate(9); memory = mmap.mmap(file.fileno(), 0)",
    ];
    for effect in effects {
        let (status, said) = between(effect, "print('again')");
        assert!(
            status == 137 && !said.contains("again"),
            "{effect}: {status} {said}"
        );
    }
}

#[test]
fn what_another_process_has_written_is_not_taken_back() {
    let program =
        "import os; os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL)\nwhile True: pass";
    let running = Running::start(
        &Case::new(["python3", "-BS", "-c", program]),
        Way::Elsewhere,
    );
    let (runtime, file) = (
        running.await_processes("homenode-runtime")[0].pid,
        running.work().join("ready"),
    );
    wait_for(|| file.exists(), || "it is not ready".to_owned());
    fs::write(&file, "foreign").expect("a file of our own");
    kill(Pid::from_raw(runtime), Signal::SIGKILL).expect("a runtime");
    let outcome = running.finish();
    assert!(
        outcome.status.as_shell() == 137 && outcome.files.contains_key("ready"),
        "{outcome:?}"
    );
}

#[test]
fn a_compiler_starts_again() {
    let around = r#"for n in $(seq 2500); do echo "int f$n(int x) { return x * $n / (x + 1); }"; done > big.c
        cc1=$(gcc -print-prog-name=cc1); $cc1 -quiet -O2 big.c -o right
        "$@" $cc1 -quiet -O2 big.c -o ready && cmp right ready"#;
    let case = Case::new(["env"]).option("--verbose").around(around);
    let outcome = lose_host(case);
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(
        outcome.status.as_shell() == 0 && said.contains("starts again at home"),
        "{outcome:?}"
    );
}

#[test]
fn output_appears_once() {
    // The second run cuts its writes otherwise, and makes the last in a thread.
    let program = r"
import os, threading
for n in range(50): os.write(1, b'%d ' % n); os.writev(2, [b'warning', b'\n'])
is_first = os.getpriority(os.PRIO_PROCESS, 0) < 19
if is_first: os.write(1, b'first ')
open('pid', 'w').write(str(os.getpid()))
os.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))
while is_first: pass
threading.Thread(target=lambda: print(os.write(1, b'first second '))).start()";
    let numbers = String::from_iter((0..50).map(|n| format!("{n} ")));
    for streams in [r#""$@" 2>&1 | cat"#, r#""$@" >> log 2>&1; cat log"#] {
        let case = Case::new(["python3", "-IBS", "-c", program]).around(streams);
        let outcome = lose_host_after(case, mark_second_run);
        let said = String::from_utf8_lossy(&outcome.stdout);
        let (before, after) = said.split_once("mosexec: node 2 is lost").expect("a line");
        let said = [before, after.split_once('\n').expect("its end").1].concat();
        assert_eq!(
            said,
            numbers.replace(' ', " warning\n") + "first second 13\n"
        );
    }
}

#[test]
fn what_only_the_process_has_is_no_effect() {
    let before = "\
import ctypes, select
ctypes.CDLL(None).prctl(15, b'named')
ends, events, counter = os.pipe(), select.epoll(), os.eventfd(0)
events.register(ends[0]); os.write(ends[1], b'own'); os.eventfd_write(counter, 7)";
    let after = "print(ends, os.read(ends[0], 9), os.eventfd_read(counter))";
    assert_eq!(between(before, after), (0, "(3, 4) b'own' 7\n".to_owned()));
}

/// Each program looks at a file, and makes `ready`. Its caller takes that as leave to change the file.
const LOOKS_AND_CHANGES: [(&str, &str); 11] = [
    ("open('full').read()", "echo next > full"),
    ("open('full').read()", "echo next > new; mv new full"),
    ("os.pread(0, 9, 0)", "echo next > full"),
    ("open('/dev/stdin').read()", "echo next > full"),
    ("os.stat('full').st_size", "echo more >> full"),
    ("os.path.exists('sub/one')", "rm sub/one"),
    ("os.path.exists('sub/two')", ": > sub/two"),
    ("os.listdir('sub')", ": > sub/two"),
    ("open('link').read()", "ln -sf empty link"),
    ("os.readlink('link')", "ln -sf empty link"),
    (
        "open('sub/one').read()",
        "mv sub old; mkdir sub; echo next > sub/one",
    ),
];

/// Makes `look` often enough for the host to answer it, or once, which home answers.
fn looks(look: &str, is_cached: bool) -> String {
    format!(
        "for _ in range({}): seen = {look}",
        if is_cached { 9 } else { 1 }
    )
}

#[test]
fn no_second_run_sees_what_has_changed_since_an_effect() {
    for (index, (look, change)) in LOOKS_AND_CHANGES.into_iter().enumerate() {
        let before = looks(look, index % 2 == 0);
        let outcome = between_with(&before, |running| shell(running, change), "print(seen)");
        assert_eq!(outcome, (137, String::new()), "{look} and {change}");
    }
}

#[test]
fn a_lookup_that_only_the_host_has_answered_counts() {
    // The first program has the host learn of the files, which are old enough to be delegated.
    let program = "import os; seen = os.path.exists('sub/two'), open('sub/one').read(); print('seen', flush=True)
os.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))
while not os.path.exists('over'): pass";
    let script = r#"cat sub/one sub/two 2> /dev/null; exec python3 -IBS -c "$0""#;
    for (change, status) in [(":", 0), (": > sub/two", 137), ("echo next > sub/one", 137)] {
        let case = Case::new(["sh", "-c", script, program]);
        let case = case.around(r#"mkdir sub; : > sub/one; sleep 1.1; exec "$@""#);
        let outcome = lose_host_after(case, |running| shell(running, change));
        assert_eq!(outcome.status.as_shell(), status, "{change}: {outcome:?}");
    }
}

#[test]
fn a_change_is_harmless_if_the_first_run_has_not_relied_on_the_file() {
    let change = |running: &Running| shell(running, "echo next > full; : > sub/two");
    let before = "os.path.exists('sub/three'); open('sub/one').read(); print('once', flush=True)";
    let before =
        format!("{before}; os.close(os.open('early', os.O_CREAT | os.O_EXCL | os.O_WRONLY))");
    let program = format!(
        "import os; {before}\nos.close(os.open('ready', os.O_CREAT | os.O_EXCL | os.O_WRONLY))\n\
         while not os.path.exists('over'): open('full').read()\nprint(open('full').read(), end='')"
    );
    let case = Case::new(["python3", "-IBS", "-c", &program]);
    let case = case.around(r#"echo text > full; mkdir sub; : > sub/one; exec "$@""#);
    let outcome = lose_host_after(case, change);
    assert_eq!(
        (outcome.status.as_shell(), &outcome.stdout[..]),
        (0, &b"once\nnext\n"[..])
    );
}

#[test]
fn a_change_during_the_second_run_ends_it() {
    // The second run makes the change itself, as its caller might just then.
    let before = "\
if os.getpriority(os.PRIO_PROCESS, 0) == 19: os.truncate('sub/one', 1)
seen = open('sub/one').read()
open('pid', 'w').write(str(os.getpid()))";
    assert_eq!(
        between_with(before, mark_second_run, "print(seen)"),
        (137, String::new())
    );
}

#[test]
fn a_file_that_another_process_has_open_is_not_replaced() {
    let mut reader = None;
    let open = |running: &Running| reader = fs::File::open(running.work().join("log")).ok();
    let outcome = between_with("log = open('log', 'w')", open, "print('again')");
    assert_eq!(outcome, (137, String::new()));
}

#[test]
fn a_temporary_file_may_have_another_name() {
    let before = "name = os.urandom(8).hex(); file = open(name, 'xb', 0); file.write(b'text')";
    let after = "file.close(); os.rename(name, 'new'); print(open('new').read())";
    assert_eq!(between(before, after), (0, "text\n".to_owned()));
}

#[test]
fn the_second_run_finds_its_output_where_the_first_did() {
    let program = r"
import os
seen = []
for _ in range(3): seen += [os.lseek(1, 0, os.SEEK_CUR), os.fstat(1).st_size]; os.write(1, b'record\n')
os.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))
while not os.path.exists('over'): pass
print(*seen, os.lseek(1, 0, os.SEEK_CUR))";
    let case = Case::new(["python3", "-IBS", "-c", program]).around(r#""$@" > out; cat out"#);
    let said = String::from_utf8_lossy(&lose_host(case).stdout).into_owned();
    assert_eq!(said, "record\n".repeat(3) + "0 0 7 7 14 14 21\n");
}

#[test]
fn a_compiler_that_has_warned_starts_again() {
    let around = r##"printf '#warning once\n#include <stdio.h>\nint main(void) { puts("text"); }\n' > small.c
        cc1=$(gcc -print-prog-name=cc1); options="-quiet -I. -imultiarch $(gcc -print-multiarch) small.c"
        $cc1 $options -o right 2> warnings
        "$@" $cc1 $options -o out 2> log && cmp right out && cat log"##;
    let (case, holds) = Holds::of(Case::new(["env"]).around(around));
    let mut running = None;
    // Its first write is the warning.
    let held = holds.at(&["node2:", "write ends"], || {
        running = Some(Running::start(&case, Way::Elsewhere))
    });
    let running = running.expect("a job");
    // Other commands of a build make files in its directory.
    shell(&running, "grep -q small.c log; : > other.o");
    let runtime = running.await_processes("homenode-runtime")[0].pid;
    kill(Pid::from_raw(runtime), Signal::SIGKILL).expect("a runtime");
    let outcome = running.finish();
    drop(held);
    let said = String::from_utf8_lossy(&outcome.stdout);
    assert_eq!(outcome.status.as_shell(), 0, "{outcome:?}");
    assert_eq!(said.matches("small.c:1:2:").count(), 1, "{said}");
    assert!(said.contains("start again at home"), "{said}");
}
