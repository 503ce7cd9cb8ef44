//! Files that a guest has mapped while processes beside it use them at home.

use homenode_tests::{
    Case, InSuite, Outcome, Running, Way, check, guest, guest_program, in_both_suites,
    kill_together,
};
use nix::unistd::geteuid;

/// The guest program, one half of which runs at home, started by `script`. In it `$other` is that
/// half, and `"$@"` the other one.
fn halves(program: &str, own: &[&str], script: &str) -> Case {
    let other = guest_program(program);
    let script = format!("other={}; {script}", other.display());
    let case = own
        .iter()
        .fold(guest(program), |case, argument| case.argument(*argument));
    case.around(&script)
}

fn nobody_sees_a_file_as_it_was(suite: InSuite) {
    news(suite, 2000);
}

#[test]
fn campaign_nobody_sees_a_file_as_it_was() {
    news(|way| way, 20_000);
}

fn news(suite: InSuite, turns: u32) {
    let case = |bytes, turns: u32| {
        let script = format!(
            "mkfifo told answers; head -c {bytes} /dev/zero > file
             $other reader & \"$@\"; status=$?
             wait $! && rm told answers file && exit $status"
        );
        halves("shared_news", &["writer"], &script).env("TURNS", &turns.to_string())
    };
    check(Way::Elsewhere, &case("8K", turns));
    check(suite(Way::Shuffled), &case("8K", turns / 10));
    // Only the parts that were written are compared.
    check(Way::Elsewhere, &case("256K", turns));
    check(suite(Way::Shuffled), &case("256K", turns / 10));
}

/// Whoever comes first, both end up where the semaphores work.
#[test]
fn semaphores_work_between_a_guest_and_others() {
    let name = format!("homenode-beside-{}", std::process::id());
    for (pause_before, pause_after) in [("0", "0"), ("0.3", "0"), ("0", "0.3")] {
        let script = format!(
            "(sleep {pause_before}; exec $other other {name}) & sleep {pause_after}
             \"$@\"; status=$?
             wait $! && rm count /dev/shm/sem.{name}-* && exit $status"
        );
        check(
            Way::Elsewhere,
            &halves("shared_turns", &["one", &name], &script),
        );
    }
}

/// The guest adds without a call while a process outside the job begins to do so. `reason`: why it runs at home then.
fn no_addition_of_an_outsider_is_lost(memory: &str, reason: &str) {
    let script = format!("mkfifo told; $other outside {memory} & \"$@\" && wait $!");
    let outcome = told(halves("outsider", &["inside", memory], &script));
    assert_eq!(outcome.stdout, b"lost: 0\n", "{outcome:?}");
    assert!(stderr(&outcome).contains(reason), "{outcome:?}");
}

#[test]
fn a_file_with_a_name_is_written_at_home() {
    no_addition_of_an_outsider_is_lost("file", "can find it by its name");
}

#[test]
fn a_segment_with_a_key_is_written_at_home() {
    no_addition_of_an_outsider_is_lost("segment", "can find it by its key");
}

#[test]
fn guests_are_home_before_an_outsider_gets_their_descriptor() {
    no_addition_of_an_outsider_is_lost("passed", "may pass");
}

#[test]
fn guests_are_home_before_their_file_gets_a_name() {
    no_addition_of_an_outsider_is_lost("linked", "may pass");
}

#[test]
fn guests_are_home_before_their_semaphore_gets_a_public_name() {
    let script = "import ctypes, os
libc, name = ctypes.CDLL(None), b'/%06d' % (os.getpid() % 10**6)
assert libc.sem_open(name, os.O_CREAT, 0o600, 0); libc.sem_unlink(name)";
    let outcome = told(Case::script("python3", script));
    assert!(stderr(&outcome).contains("may pass"), "{outcome:?}");
}

#[test]
fn a_process_does_not_leave_with_memory_that_outsiders_can_find() {
    let script = "import mmap, os, subprocess
def move(to): return subprocess.run([os.environ['MIGRATE'], str(os.getpid()), to]).returncode == 0
assert move('home')
file = open('file', 'w+b'); file.truncate(9); memory = mmap.mmap(file.fileno(), 9)
print(move('2')); os.remove('file'); print(move('2'))";
    let migrate = homenode_tests::mosexec().with_file_name("migrate");
    let case = Case::script("python3", script).env("MIGRATE", &migrate.to_string_lossy());
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    assert_eq!(outcome.stdout, b"False\nTrue\n", "{outcome:?}");
}

#[test]
fn memory_of_pools_and_of_linkers_stays_away() {
    let script = "import multiprocessing as mp, multiprocessing.shared_memory as shm, subprocess
memory = shm.SharedMemory(create=True, size=9); again = shm.SharedMemory(memory.name)
locks = [mp.get_context(method).Lock() for method in ('fork', 'spawn')]
memory.unlink()
subprocess.run('echo \"int main() {}\" | gcc -fuse-ld=gold -xc - && ./a.out', shell=True, check=True)";
    let outcome = told(Case::script("python3", script));
    assert_eq!(outcome.status.as_shell(), 0, "{outcome:?}");
    assert!(!stderr(&outcome).contains("moved home"), "{outcome:?}");
}

#[test]
fn a_file_grows_beyond_what_guests_may_share() {
    let script = "import mmap, os\n\
                  file = open('file', 'w+b'); file.truncate(4096)\n\
                  first = mmap.mmap(file.fileno(), 4096); first[0] = 7\n\
                  file.truncate(1 << 40)\n\
                  last = mmap.mmap(file.fileno(), 4096, offset=(1 << 40) - 4096); last[5] = 8\n\
                  print(os.pread(file.fileno(), 1, 0), os.pread(file.fileno(), 1, (1 << 40) - 4091))\n\
                  os.remove('file')";
    check(Way::Elsewhere, &Case::script("python3", script).as_linker());
}

/// Runs a case on node 2 and returns how it ends, with all that is said about moves.
fn told(case: Case) -> Outcome {
    let outcome = Running::start(&case.option("--verbose"), Way::Elsewhere).finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    outcome
}

fn stderr(outcome: &Outcome) -> String {
    String::from_utf8_lossy(&outcome.stderr).into_owned()
}

/// Runs Python beside a disk of 1 MiB, with a shared mapping `memory` of a new file of so many `bytes` there.
fn on_small_disk(bytes: u32, then: &str) -> Option<Outcome> {
    if !geteuid().is_root() {
        eprintln!("NOT RUN: mounts need root");
        return None;
    }
    let script = format!(
        "import ctypes, faulthandler, mmap, os\n\
         file = open('/tmp/mnt/file', 'w+b'); file.truncate({bytes})\n\
         memory = mmap.mmap(file.fileno(), {bytes})\n\
         {then}"
    );
    let around = "exec unshare --mount bash -c '
                      mount -t tmpfs -o size=1m --mkdir none /tmp/mnt || exit 99
                      ulimit -c 0; \"$@\"; echo $?; ls /tmp/mnt' bash \"$@\"";
    Some(told(
        Case::script("python3", &script).around(around).as_linker(),
    ))
}

const STORES: &str = "for at in range(0, len(memory), 4096): memory[at] = 1";

#[test]
fn a_store_into_a_file_that_outgrows_its_disk_gets_sigbus() {
    let then = format!("faulthandler.enable()\n{STORES}");
    if let Some(outcome) = on_small_disk(2 << 20, &then) {
        assert_eq!(outcome.stdout, b"135\nfile\n", "{outcome:?}");
        // The program's own handler has run.
        for expected in ["Fatal Python error: Bus error", "its disk has no room"] {
            assert!(stderr(&outcome).contains(expected), "{outcome:?}");
        }
    }
}

/// Natively the file has no room either, and the program ends at its first such write.
#[test]
fn the_disk_is_full_when_changes_come_home() {
    for next in [
        "os.rename('/tmp/mnt/file', '/tmp/mnt/complete')",
        "memory.close(); os._exit(0)",
        "os._exit(0)",
        "if os.fork() == 0: os.rename('/tmp/mnt/file', '/tmp/mnt/complete')",
        "ctypes.CDLL(None).iopl(0); os.rename('/tmp/mnt/file', '/tmp/mnt/complete')",
    ] {
        let fill = "with open('/tmp/mnt/other', 'wb') as other: other.write(bytes(900 << 10))";
        let Some(outcome) = on_small_disk(1 << 19, &format!("{fill}\n{STORES}\n{next}")) else {
            return;
        };
        assert_eq!(outcome.stdout, b"135\nfile\nother\n", "{next}: {outcome:?}");
        let expected = "cannot write /tmp/mnt/file: No space left on device";
        assert_eq!(stderr(&outcome).matches(expected).count(), 1, "{outcome:?}");
    }
}

#[test]
fn another_process_cuts_the_file() {
    let script = "import mmap, os, time\n\
                  file = open('file', 'w+b'); file.truncate(8192)\n\
                  memory = mmap.mmap(file.fileno(), 8192); memory[5000] = 1\n\
                  open('ready', 'w')\n\
                  while not os.path.exists('cut'): time.sleep(0.001)\n\
                  child = os.fork()\n\
                  if child == 0: os._exit(memory[5000])\n\
                  print('ended by signal', os.WTERMSIG(os.waitpid(child, 0)[1]))";
    let around = "\"$@\" & until [ -e ready ]; do sleep 0.01; done
                  truncate -s 100 file; touch cut; wait $!";
    let case = Case::script("python3", script).around(around).as_linker();
    check(Way::Elsewhere, &case.says("ended by signal 7"));
}

/// Once is enough: it comes home at the first time. Python's own mmap would keep the file open.
#[test]
fn others_open_the_file_all_the_time() {
    let script = "import ctypes, os, time\n\
                  libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p\n\
                  file = os.open('file', os.O_RDWR | os.O_CREAT, 0o600); os.ftruncate(file, 8192)\n\
                  at = libc.mmap(None, ctypes.c_size_t(8192), 3, 1, file, ctypes.c_long(0))\n\
                  os.close(file); memory = (ctypes.c_ubyte * 8192).from_address(at)\n\
                  for turn in range(3000):\n\
                  \x20   memory[turn] = 1; os.stat('/')\n\
                  \x20   if turn == 1000: open('ready', 'w')\n\
                  \x20   if turn > 1000: time.sleep(0.0005)\n\
                  print(sum(memory)); open('over', 'w')";
    let around = "\"$@\" & until [ -e ready ]; do sleep 0.01; done
                  until [ -e over ]; do cat file > /dev/null; sleep 0.01; done; wait $!";
    let outcome = told(Case::script("python3", script).around(around).as_linker());
    assert_eq!(String::from_utf8_lossy(&outcome.stdout), "3000\n");
    let said = stderr(&outcome);
    let expected = "moved home: a process at home opens";
    assert_eq!(said.matches(expected).count(), 1, "{said}");
}

/// The guest cannot move, since its main thread has ended. It writes only after the two processes at home have been told to wait.
#[test]
fn a_process_waits_at_home_as_long_as_a_guest_has_its_memory() {
    let script = r#"
import ctypes, mmap, os, threading, time
def await_that(is_so):
    while not is_so(): time.sleep(0.01)
ATTACH = """import mmap, os, time
while not os.path.exists('mapped'): time.sleep(0.01)
file = open('file', 'r+b')
print(mmap.mmap(file.fileno(), 9)[0])"""
def write(memory, doomed):
    await_that(lambda: ') Z' in open('/proc/self/stat').read())
    open('mapped', 'w')
    await_that(lambda: open('log').read().count('waits: it has mapped shared memory') == 2)
    os.kill(doomed, 15); print(os.waitpid(doomed, 0)[1], flush=True)
    memory[0] = 7; os._exit(0)
children = [os.posix_spawn('/usr/bin/python3', ['python3', '-c', ATTACH], {}) for _ in range(2)]
file = open('file', 'w+b'); file.truncate(9)
threading.Thread(target=write, args=(mmap.mmap(file.fileno(), 9), children[0])).start()
ctypes.CDLL(None).pthread_exit(0)"#;
    // The faults have new programs start at home, and keep the guest from migrating there.
    let case = Case::script("python3", script)
        .env("HOMENODE_FAULT", "capture,executed")
        .as_linker();
    let outcome = Running::start(&case.around(r#""$@" 2> log | cat"#), Way::Elsewhere).finish();
    assert_eq!(
        String::from_utf8_lossy(&outcome.stdout),
        "15\n7\n",
        "{outcome:?}"
    );
}

#[test]
fn a_file_that_nobody_may_change() {
    let script = "import mmap, os\n\
                  try: os.open('file', os.O_RDWR)\n\
                  except OSError as error: print(error.errno)\n\
                  file = os.open('file', os.O_RDONLY)\n\
                  try: mmap.mmap(file, 5)\n\
                  except OSError as error: print(error.errno)\n\
                  shared = mmap.mmap(file, 5, mmap.MAP_SHARED, mmap.PROT_READ)\n\
                  own = mmap.mmap(file, 5, mmap.MAP_PRIVATE)\n\
                  own[0] = 65; print(shared[:], own[:])";
    let around = "echo text > file; chmod 400 file; chattr +i file 2> /dev/null
                  \"$@\"; status=$?
                  chattr -i file 2> /dev/null; rm -f file; exit $status";
    let case = Case::script("python3", script).around(around);
    check(Way::Elsewhere, &case.says("b'text\\n' b'Aext\\n'"));
}

#[test]
fn the_user_learns_what_a_lost_host_had_not_sent() {
    let script = "import mmap, time\n\
                  file = open('counters', 'w+b'); file.truncate(8192)\n\
                  memory = mmap.mmap(file.fileno(), 8192)\n\
                  print('ready', flush=True); memory[0] = 1; time.sleep(300)";
    let case = Case::script("python3", script).as_linker();
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    kill_together(&running.processes("homenode-runtime"));
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    let said = stderr(&outcome);
    assert!(said.starts_with("mosexec: node 2 is lost"), "{said}");
    assert!(
        said.contains("last may be missing in /")
            && said.ends_with("/counters. With --survive a job outlives its hosts\n"),
        "{said}"
    );
}

#[test]
fn processes_with_much_shared_memory_and_many_calls_stay_away() {
    if !sys::userfault::watches_writes() {
        eprintln!("NOT RUN: this kernel does not tell what was written");
        return;
    }
    let outcome = told(guest("shared_calls").env("TURNS", "60"));
    assert_eq!(outcome.status.as_shell(), 0, "{outcome:?}");
    assert!(!stderr(&outcome).contains("moved home"), "{outcome:?}");
}

in_both_suites! {
    nobody_sees_a_file_as_it_was
}
