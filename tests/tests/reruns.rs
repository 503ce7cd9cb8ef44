//! A program whose host is lost starts again at home, unless it has had an effect that cannot be undone.

use std::fs;

use homenode_tests::{Case, Outcome, Running, Way};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::cluster::wait_for;

/// Kills the runtime of `case` when the file `ready` is there, between making the files `second` and `over`.
/// The host has a better processor than home, so the program starts again behind its prologue.
fn lose_host(case: Case) -> Outcome {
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
    fs::write(running.work().join("second"), "").expect("a file of our own");
    // ESRCH: the program has failed.
    let _ = kill(Pid::from_raw(runtime), Signal::SIGKILL);
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    outcome
}

/// Loses the host of a Python program between `before` and `after`. Beside it are the files `empty` and `full`, and its
/// standard input is `full`.
fn between(before: &str, after: &str) -> (i32, String) {
    let program = format!(
        "import os, resource, signal\n{before}\nos.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))\n\
         while not os.path.exists('over'): pass\n{after}"
    );
    let case = Case::new(["python3", "-BS", "-c", &program])
        .around(r#": > empty; echo text > full; exec "$@" < full"#);
    let outcome = lose_host(case);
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
if not os.path.exists('second'):
    os.write(1, b'first ')
    os.close(os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL))
    while True: pass
threading.Thread(target=lambda: print(os.write(1, b'first second '))).start()";
    let numbers = String::from_iter((0..50).map(|n| format!("{n} ")));
    for streams in [r#""$@" 2>&1 | cat"#, r#""$@" >> log 2>&1; cat log"#] {
        let outcome = lose_host(Case::new(["python3", "-BS", "-c", program]).around(streams));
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
