//! As an ordinary user: everything works without root. Run by root, these tests become nobody; else
//! they run as whoever runs them.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use homenode_tests::{Case, InSuite, Running, Way, check, in_both_suites, migrate};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

fn as_user(case: Case, groups: &str) {
    as_user_in(Way::Elsewhere, case, groups);
}

fn as_user_in(way: Way, case: Case, groups: &str) {
    check(way, &of_user(case, groups));
}

/// Copies our programs to where that user can read them, and runs the command as that user.
fn of_user(case: Case, groups: &str) -> Case {
    let around = format!(
        r#"
        umask 022
        dir=$(mktemp -d -p /tmp) && trap 'rm -r "$dir"' EXIT && chmod 755 "$dir"
        if [ -x "${{1%/*}}/homenode-runtime" ]; then
            cp "${{1%/*}}"/{{mosexec,migrate,homenode-homeproxy,homenode-runtime}} "$dir"
            export MIGRATE=$dir/migrate
            shift
            set -- "$dir/mosexec" "$@"
        fi
        cd / && export HOME=/ TMPDIR=/tmp
        if [ "$(id -u)" = 0 ]; then
            setpriv --reuid 65534 --regid 65534 {groups} "$@"
        else
            "$@"
        fi"#
    );
    case.around(&around)
}

fn moved_to_and_fro(suite: InSuite) {
    let script = "import threading, time\n\
                  def work():\n\
                  \x20   for n in range(30): time.sleep(0.02)\n\
                  threads = [threading.Thread(target=work) for n in range(4)]\n\
                  [t.start() for t in threads]; [t.join() for t in threads]\n\
                  print(sum(range(100000)))";
    let case = Case::script("python3", script).says("4999950000");
    as_user_in(suite(Way::Shuffled), case, "--clear-groups");
}

/// Memory goes ahead of the process then, since faults within the kernel are not an ordinary user's to serve.
/// The process runs during its moves, and so must not end before them.
#[test]
fn moved_by_command_while_it_writes_much_memory() {
    let script = "import itertools, os, signal\n\
                  signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])\n\
                  memory = bytearray(8 << 20)\n\
                  with open(os.environ['PID_FILE'], 'w') as file: file.write(str(os.getpid()))\n\
                  print('ready', flush=True)\n\
                  for turn in itertools.cycle(range(1, 200)):\n    \
                      for page in range(0, len(memory), 4096): memory[page] = turn\n    \
                      assert memory[::4096] == bytes([turn]) * 2048\n    \
                      if signal.sigpending(): break";
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).expect("our own directory");
    let pid_file = directory.path().join("pid");
    let case = Case::script("python3", script)
        .option("--later-min=1")
        .env("PID_FILE", &pid_file.to_string_lossy())
        .env("HOMENODE_LOG", "info");
    let running = Running::start(&of_user(case, "--clear-groups"), Way::AmongThree);
    running.await_output("ready");
    let pid = fs::read_to_string(pid_file).expect("the program has written it");
    for to in ["3", "home", "2"] {
        let said = migrate(&[&pid, to]);
        assert_eq!(said, (Some(0), String::new()), "to {to}");
    }
    let pid = Pid::from_raw(pid.parse().expect("a pid"));
    kill(pid, Signal::SIGUSR1).expect("a process of one's own");
    let outcome = running.finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
    assert!(said.contains("have gone ahead of it"), "{said}");
}

/// The same by a timer. At fixed calls, a fast machine ends the program during its first move.
#[test]
fn shuffled_with_much_memory() {
    let script = "memory = bytearray(8 << 20)\n\
                  for turn in range(1, 200):\n    \
                      for page in range(0, len(memory), 4096): memory[page] = turn\n    \
                      assert memory[::4096] == bytes([turn]) * 2048\n\
                  print(memory.count(199))";
    let case = Case::script("python3", script).says("2048");
    as_user_in(Way::Wandering, case, "--clear-groups");
}

/// A process gets that filter when it comes home after it has asked for its usage.
#[test]
fn the_filter_that_counts_cpu_time_is_hidden() {
    let script = "import ctypes, os, re, subprocess
GET_SECCOMP, SET_NO_NEW_PRIVS, GET_NO_NEW_PRIVS = 21, 38, 39
def prctl(option, value=0): return ctypes.CDLL(None).prctl(*map(ctypes.c_long, (option, value, 0, 0, 0)))
def move(node):
    if 'MIGRATE' in os.environ: subprocess.run([os.environ['MIGRATE'], str(os.getpid()), node], check=True)
def tell(): print(prctl(GET_SECCOMP), prctl(GET_NO_NEW_PRIVS), prctl(GET_NO_NEW_PRIVS, 1), flush=True)
def status(): print(re.findall('(?:NoNewPrivs|Seccomp).*', open('/proc/self/status').read()), flush=True)
os.times(); move('home'); tell()
if not os.fork(): tell(); prctl(SET_NO_NEW_PRIVS, 2); tell(); prctl(SET_NO_NEW_PRIVS, 1); tell(); os._exit(0)
os.wait(); tell()
move('2'); tell(); status()
prctl(SET_NO_NEW_PRIVS, 1); tell(); status()
move('home'); tell()";
    let case = Case::script("python3", script)
        .says(" 1 -1\n")
        .needs_home("it moves there");
    as_user_in(Way::AmongThree, case, "--clear-groups");
}

#[test]
fn a_shell_with_children() {
    let script = "id; ls / | wc -l; for i in 1 2 3; do echo $i | cat | cat; done; (sleep 0.1; echo late) & wait";
    as_user(Case::script("sh", script).says("late\n"), "--clear-groups");
}

fn processes_that_share_memory_run_apart(suite: InSuite) {
    let script = include_str!("../programs/pools.py").replace(r#""fork", "spawn""#, r#"["fork"]"#);
    let case = Case::script("python3", &script).option("--apart");
    as_user_in(suite(Way::Wandering), case, "--clear-groups");
}

#[test]
fn with_supplementary_groups() {
    as_user(Case::new(["id"]).says("uid="), "--groups 4,24");
}

#[test]
fn forbidden_actions_are_refused() {
    let script = "cat /etc/shadow 2>&1 >/dev/null | tail -c 20; : >/etc/homenode 2>&1; echo $?";
    as_user(Case::script("bash", script), "--clear-groups");
}

#[test]
fn threads_and_python() {
    let script = "import threading\n\
                  threads = [threading.Thread(target=print, args=(n,)) for n in range(1)]\n\
                  [t.start() for t in threads]; [t.join() for t in threads]\n\
                  print(open('/proc/self/comm').read())";
    as_user(
        Case::script("python3", script).says("python3"),
        "--clear-groups",
    );
}

#[test]
fn programs_that_the_user_may_execute_and_not_read() {
    let script = "cp /bin/cat /tmp/homenode-$$; chmod 111 /tmp/homenode-$$; \
                  echo text | /tmp/homenode-$$; rm -f /tmp/homenode-$$";
    as_user(Case::script("sh", script).says("text\n"), "--clear-groups");
}

in_both_suites! {
    moved_to_and_fro
    processes_that_share_memory_run_apart
}

/// No lease can be had on root's file. The program learns of the write by a result, by a signal, or only by its
/// mapping.
#[test]
fn a_mapping_follows_the_file_of_another_user_that_is_overwritten() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: files of another user need root");
    }
    for (sharing, wait) in [
        ("MAP_SHARED", "os.read(fifo, 1)"),
        ("MAP_PRIVATE", "os.read(fifo, 1)"),
        ("MAP_SHARED", "signal.sigwait([signal.SIGUSR1])"),
        ("MAP_SHARED", "while mapped[:3] != b'new': pass"),
    ] {
        let directory = tempfile::tempdir_in("/tmp").expect("a temporary directory");
        let [data, fifo] = ["data", "fifo"].map(|name| directory.path().join(name));
        fs::write(&data, "old").expect("a file");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::empty()).expect("a named pipe");
        for (path, mode) in [(directory.path(), 0o777), (&data, 0o644), (&fifo, 0o666)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("our own file");
        }
        let script = format!(
            "import mmap, os, signal
os.chdir({:?}); signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); fifo = os.open('fifo', os.O_RDWR)
mapped = mmap.mmap(os.open('data', os.O_RDONLY), 0, mmap.{sharing}, mmap.PROT_READ)
with open('pid', 'w') as file: file.write(str(os.getpid()))
print(mapped[:].decode(), flush=True)
{wait}
print(mapped[:].decode())",
            directory.path()
        );
        let case = Case::script("python3", &script).option("--verbose");
        let running = Running::start(&of_user(case, "--clear-groups"), Way::Elsewhere);
        running.await_output("old");
        let pid = fs::read_to_string(directory.path().join("pid")).expect("the program's file");
        // Without O_TRUNC: natively, too, a mapping of the empty file would cause SIGBUS.
        let file = fs::File::options().write(true).open(&data);
        (file.and_then(|mut file| file.write_all(b"new"))).expect("our own file");
        let pid = Pid::from_raw(pid.parse().expect("a pid"));
        // Either fails if the program has ended.
        let _ = kill(pid, Signal::SIGUSR1);
        let mut pipe = fs::File::options();
        let _ = (pipe.read(true).write(true).open(&fifo)).and_then(|mut it| it.write_all(b"x"));
        let outcome = running.finish();
        assert_eq!(outcome.stdout, b"old\nnew\n", "{wait}: {outcome:?}");
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert!(said.contains("writes a file that it has mapped"), "{said}");
    }
}
