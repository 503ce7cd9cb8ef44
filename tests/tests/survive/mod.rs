//! `mosexec --survive`: guests continue when their host is lost, and no effect is lost or made twice.

mod chains;

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;

use homenode_tests::{Case, Outcome, Running, Way};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::cluster::wait_for;

/// The host is lost right after the end of the process, whose last output waits for a full pipe. So much written memory
/// puts off the snapshot that would release it earlier.
#[test]
fn a_process_that_has_ended_keeps_its_status_and_output() {
    let program = "\
import os, time
memory = b'x' * (48 << 20)
os.write(1, b'last')
os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL)
while not os.path.exists('over'): time.sleep(0.01)";
    let case = surviving(["python3", "-BS", "-c", program])
        .env("HOMENODE_FAULT", "exited:1")
        .ignore("out")
        .around(r#"mkfifo out; exec "$@" 1<> out"#);
    let running = Running::start(&case, Way::AmongThree);
    let first = running.await_processes("homenode-runtime")[0].pid;
    wait_for(
        || running.work().join("ready").exists(),
        || "it is not ready".to_owned(),
    );
    let mut pipe = fs::File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(running.work().join("out"))
        .expect("its pipe");
    while pipe.write(&[0; 4096]).is_ok() {}
    fs::write(running.work().join("over"), "").expect("a file of our own");
    // Either the next node has started, or the job has ended.
    let is_handled = || {
        let runtimes = running.processes("homenode-runtime");
        runtimes.iter().any(|of| of.pid != first)
            || running.processes("homenode-homeproxy").is_empty()
    };
    wait_for(is_handled, || "its host is not lost".to_owned());
    let mut output = Vec::new();
    // EAGAIN: it is empty.
    let _ = pipe.read_to_end(&mut output);
    let outcome = running.finish();
    let _ = pipe.read_to_end(&mut output);
    output.retain(|byte| *byte != 0);
    assert_eq!((outcome.status.as_shell(), &output[..]), (0, &b"last"[..]));
}

/// A Python program whose host is to be lost between `before` and `after`. Its standard input is the file `full`.
fn python(before: &str, after: &str) -> Case {
    let program = format!(
        "import os, signal, time\n{before}\nos.close(os.open('ready', os.O_WRONLY | os.O_CREAT))\n\
         while not os.path.exists('over'): time.sleep(0.01)\n{after}"
    );
    surviving(["python3", "-BS", "-c", &program]).around(WITH_FULL)
}

/// Starts a command with the file `full` as its standard input.
const WITH_FULL: &str = r#"printf 0123456789 > full; exec "$@" < full"#;

fn surviving<const N: usize>(command: [&str; N]) -> Case {
    let case = Case::new(command).option("--survive");
    case.option("--lock").option("--verbose")
}

/// Returns what `mosps --why` says of a process.
fn why(pid: i32) -> String {
    let mosps = homenode_tests::mosexec().with_file_name("mosps");
    let shown = std::process::Command::new(mosps)
        .args(["--why", &pid.to_string()])
        .output();
    String::from_utf8_lossy(&shown.expect("mosps").stdout).into_owned()
}

/// Waits until a process runs on `node`, and would outlive it.
fn await_covered(pid: i32, node: u32) {
    let is_covered = |shown: &str| {
        shown.contains(&format!("on node {node}"))
            && !shown.contains("exposed")
            && !shown.contains("transit")
    };
    wait_for(|| is_covered(&why(pid)), || why(pid));
}

/// Loses the host, with `meanwhile` just before. Returns the status, the output, and what mosexec has said.
fn lose_host(case: &Case, meanwhile: impl Fn(&Running, &dyn Fn())) -> (i32, String, String) {
    lose_host_in(Way::Elsewhere, case, meanwhile)
}

fn lose_host_in(
    way: Way,
    case: &Case,
    meanwhile: impl Fn(&Running, &dyn Fn()),
) -> (i32, String, String) {
    let running = Running::start(case, way);
    let runtime = running.await_processes("homenode-runtime")[0].pid;
    let has_failed = || !fs::exists(format!("/proc/{runtime}/exe")).unwrap_or(false);
    wait_for(
        || running.work().join("ready").exists() || has_failed(),
        || "it is not ready".to_owned(),
    );
    meanwhile(&running, &|| send(runtime, Signal::SIGKILL));
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let Outcome {
        status,
        stdout,
        stderr,
        problems,
        ..
    } = running.finish();
    assert_eq!(problems, Vec::<String>::new());
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    println!("{}", text(&stderr));
    (status.as_shell(), text(&stdout), text(&stderr))
}

fn send(pid: i32, signal: Signal) {
    // ESRCH: the program has failed.
    let _ = kill(Pid::from_raw(pid), signal);
}

/// Returns the output of a program that has continued from a snapshot.
fn continued(case: &Case, meanwhile: impl Fn(&Running, &dyn Fn())) -> String {
    let (status, output, said) = lose_host(case, meanwhile);
    assert!(
        status == 0 && said.contains("from its snapshot"),
        "{status} {output}"
    );
    output
}

#[test]
fn effects_are_made_once() {
    let before = "\
print('once', flush=True)
first = os.read(0, 3)
os.mkdir('directory')
os.chdir('directory')
os.rename('../full', 'moved')
ends = os.pipe()
os.write(ends[1], b'piped')
with open('log', 'a') as log: log.write('line')
os.chdir('..')";
    let after = "print(first, os.read(0, 3), os.read(ends[0], 99), open('directory/log').read())";
    assert_eq!(
        continued(&python(before, after), |_, cut| cut()),
        "once\nb'012' b'345' b'piped' line\n"
    );
}

/// Whoever sees the new file may rely on what its creator has done before, such as reading an input.
#[test]
fn a_new_file_is_not_taken_back() {
    for create in [
        "os.close(os.open('flag', os.O_WRONLY | os.O_CREAT | os.O_EXCL))",
        "flag = open('flag', 'w')",
    ] {
        let program = format!(
            "import os, time\ninput = open('full').read()\n{create}\n\
             while not os.path.exists('over'): time.sleep(0.01)\nprint(input)"
        );
        let case = surviving(["python3", "-BS", "-c", &program])
            .around(&format!("ln -s flag ready; {WITH_FULL}"));
        let output = continued(&case, |running, lose| {
            fs::write(running.work().join("full"), "changed").expect("a file of our own");
            lose();
        });
        assert_eq!(output, "0123456789\n", "{create}");
    }
}

#[test]
fn memory_is_as_in_the_last_of_many_snapshots() {
    let before = "\
import hashlib, mmap, random
areas = [mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE) for _ in range(4)]
for _ in range(20):
    area = random.choice(areas)
    at = random.randrange(200) * 4096
    area[at:at + 9000] = random.randbytes(9000)
    random.choice(areas).madvise(mmap.MADV_DONTNEED, random.randrange(200) * 4096, 8192)
    area.resize(len(area) + 4096 * random.randrange(300))
    areas.append(mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE))
    digest = lambda: hashlib.md5(b''.join(area[:1 << 20] for area in areas)).digest()
    os.chdir('.')
last = digest()
os.chdir('.')";
    assert_eq!(
        continued(&python(before, "print(last == digest())"), |_, cut| cut()),
        "True\n"
    );
}

#[test]
fn a_guest_that_its_host_kills_continues() {
    let case = python("print('once', flush=True)", "print('end')");
    let output = continued(&case, |running, _| {
        let runtime = running.processes("homenode-runtime")[0].pid;
        let children = |pid: i32| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let child = |pid| children(pid).ok()?.split_whitespace().next()?.parse().ok();
        send(
            child(runtime).and_then(child).expect("a body"),
            Signal::SIGKILL,
        );
    });
    assert_eq!(output, "once\nend\n");
}

#[test]
fn a_stopped_process_continues_when_it_is_told_to() {
    let case = python("print('once', flush=True)", "print('end')");
    let output = continued(&case, |running, cut| {
        send(running.pid(), Signal::SIGSTOP);
        let status = || fs::read_to_string(format!("/proc/{}/status", running.pid()));
        let is_stopped = || status().is_ok_and(|text| text.contains("stop"));
        wait_for(is_stopped, || "it does not stop".to_owned());
        cut();
        send(running.pid(), Signal::SIGCONT);
    });
    assert_eq!(output, "once\nend\n");
}

#[test]
fn what_cannot_be_covered_ends_and_says_why() {
    let no_room = python("print('once', flush=True)", "").env("HOMENODE_FAULT", "store");
    let (status, output, said) = lose_host(&no_room, |running, cut| {
        let shown = why(running.pid());
        assert!(
            shown.contains("exposed") && shown.contains("cannot be written"),
            "{shown}"
        );
        cut();
    });
    assert_eq!((status, output.as_str()), (137, "once\n"));
    assert!(said.contains("make room there") && said.contains("since it was exposed"));
}

#[test]
fn a_process_is_covered_again_when_there_is_room() {
    let case = python("print('once', flush=True)", "print('end')")
        .around(r#"export TMPDIR=$PWD/later; exec "$@""#);
    let output = continued(&case, |running, cut| {
        let shown = why(running.pid());
        assert!(shown.contains("cannot be written"), "{shown}");
        fs::create_dir(running.work().join("later")).expect("a directory of our own");
        await_covered(running.pid(), 2);
        cut();
    });
    assert_eq!(output, "once\nend\n");
}

#[test]
fn a_job_goes_on_to_another_node() {
    let case = python("print('once', flush=True)", "print('end')");
    let (status, output, _) = lose_host_in(Way::AmongThree, &case, |running, cut| {
        cut();
        await_covered(running.pid(), 3);
    });
    assert_eq!((status, output.as_str()), (0, "once\nend\n"));
}

/// Counts in the shared `memory` and in its own. The former is ahead of the snapshot when the host is lost.
fn shared_writes_are_taken_back(memory: &str, shown: impl Fn(&Running) -> u8) {
    let program = format!(
        "\
import ctypes, mmap, os, time
file, libc = open('full', 'r+b'), ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
{memory}
counter, own = memoryview(memory).cast('B').cast('Q'), 0
counter[0] = 0
os.mkdir('ready')
while not os.path.exists('over'):
    counter[0] += 1
    own += 1
    os.getpgid(0)
    time.sleep(0.01)
print(counter[0] == own)"
    );
    let case = surviving(["python3", "-BS", "-c", &program]).around(WITH_FULL);
    let output = continued(&case.as_linker(), |running, cut| {
        wait_for(|| shown(running) >= 3, || "it does not count".to_owned());
        cut();
    });
    assert_eq!(output, "True\n");
}

#[test]
fn writes_to_a_shared_file_are_taken_back() {
    shared_writes_are_taken_back("memory = mmap.mmap(file.fileno(), 8)", |running| {
        fs::read(running.work().join("full")).expect("its file")[0]
    });
}

#[test]
fn writes_to_a_system_v_segment_are_taken_back() {
    let memory = "\
segment = libc.shmget(0, 8, 0o600)
memory = (ctypes.c_char * 8).from_address(libc.shmat(segment, None, 0))
libc.shmctl(segment, 0, None)";
    // To read the segment would bring the guest home.
    let ticks = std::cell::Cell::new(0);
    shared_writes_are_taken_back(memory, |_| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        ticks.replace(ticks.get() + 1)
    });
}

/// The host is lost after the mapping has ended with its process, but before it has reported that end.
#[test]
fn a_shared_file_stays_as_long_as_a_snapshot_maps_it() {
    let program = "\
import mmap, os
file = open('full', 'r+b')
memory = mmap.mmap(file.fileno(), 8)
os.mkdir('once')
memory[0] += 1
os._exit(memory[0])";
    let case = surviving(["python3", "-BS", "-c", program]).around(WITH_FULL);
    let outcome = Running::start(
        &case.as_linker().env("HOMENODE_FAULT", "unused:1"),
        Way::Elsewhere,
    )
    .finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(said.contains("from its snapshot"), "{said}");
    assert_eq!(outcome.status.as_shell(), i32::from(b'1'), "{said}");
}

/// The snapshot of the mkdir has the thread, and so much written memory puts off the next one.
#[test]
fn a_thread_that_has_ended_is_not_listed() {
    let program = "\
import os, threading, time
end = threading.Event()
thread = threading.Thread(target=end.wait)
thread.start()
os.mkdir('with')
memory = b'x' * (64 << 20)
end.set(), thread.join()
print(any(time.sleep(0.1) or len(os.listdir('/proc/self/task')) == 1 for _ in range(20)))";
    let case = surviving(["python3", "-BS", "-c", program]);
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    assert_eq!(outcome.stdout, b"True\n", "{outcome:?}");
}

/// The host must not answer it: home would learn of it too late for a snapshot.
#[test]
fn the_close_of_a_pipe_exposes_nobody() {
    let program = "import os\nfor _ in range(5): [os.close(end) for end in os.pipe()]";
    let case = surviving(["python3", "-BS", "-c", program]).env("HOMENODE_LOG", "debug");
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
    let mut reasons = Vec::from_iter(said.lines().filter_map(|line| line.split_once("exposed: ")));
    reasons.retain(|(_, why)| *why != "its snapshot is being written");
    reasons.dedup();
    assert!(matches!(reasons[..], [(_, "it has ended")]), "{said}");
}

/// OpenBLAS binds each of its buffers.
#[test]
fn calls_that_only_ask_need_no_snapshot() {
    let program = "\
import ctypes, mmap, os
memory, libc = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE), ctypes.CDLL(None)
start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory)))
for _ in range(100):
    libc.syscall(237, start, 4096, 1, None, 0, 0), libc.syscall(239, None, None, 0, None, 0)
    os.getuid(), os.getcwd(), os.sched_get_priority_max(0)";
    let case = surviving(["python3", "-BS", "-c", program]).env("HOMENODE_LOG", "debug");
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
    assert!(
        said.contains("exposed: it has ended") && !said.contains("exposed: it called"),
        "{said}"
    );
    assert!(said.matches("waits for a snapshot").count() < 20, "{said}");
}

#[test]
fn both_ends_of_a_pipe_are_lost_at_once() {
    let writer = "\
import os, time
last = 0
while not os.path.exists('over'):
    own = os.urandom(4).hex()
    print(last, own, flush=True)
    last = own
    time.sleep(0.01)
print(last, 'end')";
    let reader = "\
import os, sys
last = '0'
for number, line in enumerate(sys.stdin):
    before, own = line.split()
    assert before == last
    last = own
    if number == 10: os.mkdir('ready')
print(last)";
    let script = r#"python3 -BS -c "$0" | python3 -BS -c "$1""#;
    let (status, output, said) = lose_host(
        &surviving(["sh", "-c", script, writer, reader]),
        |_, cut| cut(),
    );
    assert_eq!((status, output.as_str()), (0, "end\n"));
    assert!(said.matches("from its snapshot").count() >= 2);
}

/// Each line names the random number of the one before it, and each snapshot has 4 MiB.
#[test]
fn output_is_held_and_written_once() {
    let program = "\
import os
last, memory = b'0', bytearray(4 << 20)
def line(write):
    global last
    memory[::4096] = os.urandom(1024)
    own = os.urandom(2).hex().encode()
    write([last + b' ', own + b'\\n'])
    last = own
for _ in range(200): line(lambda parts: os.write(1, b''.join(parts)))
os.mkdir('ready')
while not os.path.exists('over'): line(lambda parts: os.writev(1, parts))
os.write(1, last + b' end\\n')";
    let terminal = r#"python3 -c 'import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) != 0)' sh -c 'exec "$@" 2>&3' sh "$@" 3>&2"#;
    for output in [r#"exec "$@""#, r#""$@" > out; cat out"#, terminal] {
        let case = surviving(["python3", "-BS", "-c", program]).around(output);
        let (status, output, said) = lose_host(&case.env("HOMENODE_LOG", "info"), |_, cut| cut());
        let mut last = "0";
        for (before, own) in output.lines().filter_map(|line| line.split_once(' ')) {
            assert_eq!(before, std::mem::replace(&mut last, own));
        }
        assert!(status == 0 && last == "end" && said.contains("from its snapshot"));
        assert!((1..100).contains(&said.matches("snapshot of process").count()));
    }
}

/// The reader ends the program, which has no further effect, when it has got the output and its end.
#[test]
fn held_output_appears_by_itself() {
    let before = "memory = b'x' * (17 << 20)\nos.write(1, b'once\\n')\nos.close(1)";
    let program = format!(
        "import os, time\nos.chdir('.')\n{before}\nwhile not os.path.exists('over'): time.sleep(0.01)"
    );
    let case =
        surviving(["python3", "-BS", "-c", &program]).around(r#""$@" | { cat; touch over; }"#);
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    assert!(
        outcome.stdout == b"once\n" && outcome.problems.is_empty(),
        "{outcome:?}"
    );
}

#[test]
fn a_close_is_taken_back() {
    let program = "\
import os, time
os.chdir('.')
first = os.pread(0, 3, 0)
os.close(0)
os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL)
while not os.path.exists('over'): time.sleep(0.01)
print(first)";
    let case = surviving(["python3", "-BS", "-c", program]).around(WITH_FULL);
    assert_eq!(continued(&case, |_, cut| cut()), "b'012'\n");
}

#[test]
fn a_process_that_watches_a_directory_hears_once_of_its_new_file() {
    const IN_CREATE_AND_DELETE: u32 = 0x300;
    let before = format!(
        "import ctypes, struct\nlibc = ctypes.CDLL(None)\nos.mkdir('watched')\nevents = libc.inotify_init()\n\
         libc.inotify_add_watch(events, b'watched', {IN_CREATE_AND_DELETE})\n\
         os.chdir('.')\nnew = os.open('watched/new', os.O_WRONLY | os.O_CREAT | os.O_EXCL)\n\
         os.open('ready', os.O_WRONLY | os.O_CREAT | os.O_EXCL)"
    );
    let program = format!(
        "import os, time\n{before}\nwhile not os.path.exists('over'): time.sleep(0.01)\n\
         print([hex(mask) for (mask,) in struct.iter_unpack('4xI24x', os.read(events, 999))])"
    );
    let case = surviving(["python3", "-BS", "-c", &program]);
    assert_eq!(continued(&case, |_, cut| cut()), "['0x100']\n");
}

/// Python has relocated megabytes of its files, whose writes the kernel does not track.
#[test]
fn a_snapshot_has_only_what_has_changed() {
    if !sys::userfault::watches_writes() {
        return eprintln!("NOT RUN: this kernel does not tell what was written");
    }
    let case = surviving([
        "python3",
        "-BS",
        "-c",
        "import os\nfor _ in range(5): os.chdir('.')",
    ]);
    let outcome = Running::start(&case.env("HOMENODE_LOG", "info"), Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    let kib = |line: &str| {
        line.split_once(" KiB in")?
            .0
            .rsplit(' ')
            .next()?
            .parse::<u32>()
            .ok()
    };
    assert!(
        said.lines()
            .filter_map(kib)
            .min()
            .is_some_and(|kib| kib < 256),
        "{said}"
    );
}

/// Each write is held.
#[test]
fn held_output_precedes_what_follows_it() {
    let program = "\
import os, sys
held = lambda text: os.write(1, text)
held(b'seek\\n')
assert os.lseek(1, 0, os.SEEK_CUR) == 5
held(b'read\\n')
assert open('out').read() == 'seek\\nread\\n'
held(b'last\\n')
exec(sys.argv[1])";
    for end in [
        "os._exit(0)",
        "os.abort()",
        "os.execl('/bin/true', 'true')",
        "os.system('')",
    ] {
        let case = surviving(["python3", "-BS", "-c", program, end]);
        let case = case.around(r#"ulimit -c 0; { "$@"; echo next; } > out; cat out"#);
        let outcome = Running::start(&case, Way::Elsewhere).finish();
        assert_eq!(outcome.stdout, b"seek\nread\nlast\nnext\n", "{outcome:?}");
    }
}

#[test]
fn a_process_that_needs_many_snapshots_goes_home() {
    let program = "import os\nwhile not os.path.exists('over'): os.chdir('.')";
    let case = Case::new(["python3", "-BS", "-c", program])
        .option("--survive")
        .option("--verbose")
        .around(r#""$@" 2>&1 | { grep -m1 'snapshots take'; touch over; cat > /dev/null; }"#);
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    assert!(
        outcome.problems.is_empty() && !outcome.stdout.is_empty(),
        "{outcome:?}"
    );
}

/// Runs a pool whose workers start by `method`, and loses its host.
fn pool(method: &str) {
    let program = "\
import multiprocessing, os, sys, time
with multiprocessing.get_context(sys.argv[1]).Pool(2) as pool:
    rounds = 0
    while not os.path.exists('over') or rounds < 2:
        assert pool.map(abs, range(-4, 0), 1) == [4, 3, 2, 1]
        pool.map(time.sleep, [0.05] * 2, 1)
        rounds += os.path.exists('over')
        os.close(os.open('ready', os.O_WRONLY | os.O_CREAT))
print('end')";
    let case = surviving(["python3", "-BS", "-c", program, method]);
    let output = continued(&case, |running, cut| {
        await_covered(running.pid(), 2);
        cut();
    });
    assert_eq!(output, "end\n");
}

#[test]
fn a_pool_continues_together() {
    pool("fork");
}

/// They share named semaphores.
#[test]
fn a_pool_of_spawned_workers_continues_together() {
    pool("spawn");
}

#[test]
fn calls_that_change_only_their_process_expose_nobody() {
    let before = "\
import ctypes
libc = ctypes.CDLL(None)
libc.prctl(15, b'named'); libc.prctl(29, ctypes.c_long(70000)); libc.personality(0x40000)
os.umask(0o27); os.setpriority(os.PRIO_PROCESS, 0, 19)";
    let after = "print(open('/proc/self/comm').read(5), libc.prctl(30), libc.personality(-1), os.umask(0), os.nice(0))";
    let case = python(before, after).env("HOMENODE_LOG", "debug");
    let (_, output, said) = lose_host(&case, |_, cut| cut());
    assert!(said.contains("from its snapshot") && !said.contains("exposed: it called"));
    assert_eq!(output, "named 70000 262144 23 19\n");
}

/// Two workers on a host and one at home count under a lock, in shared memory, in their own, and in a file.
#[test]
fn a_pool_on_two_nodes_has_each_effect_once() {
    let program = "\
import multiprocessing as mp, os, time
count, results, log = mp.Value('q'), mp.SimpleQueue(), os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def work(own=0):
    while not os.path.exists('over'):
        with count.get_lock(): count.value += 1; own += 1; os.write(log, b'x'); count.value += 1
        time.sleep(0.02)
    results.put(own)
workers = [mp.Process(target=work) for _ in range(3)]
for worker in workers: worker.start()
with open('pids', 'w') as file: print(workers[0].pid, workers[1].pid, file=file)
os.rename('pids', 'ready')
print(sum(results.get() for _ in workers) * 2 == count.value == os.fstat(log).st_size * 2)";
    let options = ["--survive", "--verbose", "--apart", "--embedded=2"];
    let case = options.iter().fold(
        Case::new(["python3", "-BS", "-c", program]),
        |case, option| case.option(option),
    );
    let running = Running::start(&case, Way::AtHome);
    wait_for(
        || running.work().join("ready").exists(),
        || "it is not ready".to_owned(),
    );
    let pids = fs::read_to_string(running.work().join("ready")).expect("its file");
    for pid in pids.split_whitespace() {
        wait_for(
            || homenode_tests::migrate(&[pid, "2"]).0 == Some(0),
            || why(running.pid()),
        );
    }
    let length = || {
        fs::metadata(running.work().join("log"))
            .expect("its file")
            .len()
    };
    let before = length();
    wait_for(|| length() > before + 30, || "they do not count".to_owned());
    pids.split_whitespace()
        .for_each(|pid| await_covered(pid.parse().expect("a pid"), 2));
    // The near host has started later.
    let runtimes = running.await_processes("homenode-runtime");
    send(
        runtimes.iter().map(|of| of.pid).min().expect("a runtime"),
        Signal::SIGKILL,
    );
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(
        outcome.stdout == b"True\n" && said.matches("from its snapshot").count() == 2,
        "{said}"
    );
}

#[test]
fn a_header_is_overwritten_once() {
    let program = "\
import os, time
file, count = os.open('own', os.O_RDWR | os.O_CREAT | os.O_EXCL), 0
for _ in range(64): os.write(file, bytes(8))
os.mkdir('ready')
for count in range(9):
    assert os.pread(file, 1, 0)[0] == count
    os.pwrite(file, bytes([count + 1]), 0); os.getpgid(0)
while not os.path.exists('over'): time.sleep(0.01)";
    let case = surviving(["python3", "-BS", "-c", program]).env("HOMENODE_LOG", "debug");
    let (status, _, said) = lose_host(&case, |running, cut| {
        wait_for(
            || fs::read(running.work().join("own")).is_ok_and(|own| own[0] == 9),
            || "it does not count".to_owned(),
        );
        cut();
    });
    assert!(status == 0 && !said.contains("neither wait nor be taken back"));
}

/// The host is lost while the program writes. A reader that polls must see each length and each line for good.
#[test]
fn no_reader_sees_a_file_shrink() {
    for mode in [">", "+>", ">>"] {
        let program = "open LOG, $ARGV[0], 'log'; mkdir 'ready'; until (-e 'over') { syswrite LOG, ++$count . ' ' . time . qq(\\n); select $x, $x, $x, 0.005 }";
        let (status, _, said) =
            lose_host(&surviving(["perl", "-e", program, mode]), |running, cut| {
                let read = || fs::read_to_string(running.work().join("log")).unwrap_or_default();
                wait_for(|| read().lines().count() > 50, read);
                let before = read();
                cut();
                let mut seen = before.clone();
                while seen.len() < before.len() + 3000 {
                    let now = read();
                    assert!(now.starts_with(&seen), "{mode}: {seen} has become {now}");
                    seen = now;
                }
            });
        assert_eq!(status, 0, "{said}");
    }
}
