//! Calls that are answered without home, by delegations.

use std::fs;

use homenode_tests::{Case, Running, Way, check, guest};
use node::api::job::Client;

#[test]
fn habits_of_programs_give_the_native_results() {
    habits("100");
}

#[test]
fn campaign_more_habits_of_programs() {
    habits("1000");
}

fn habits(sequences: &str) {
    let case = || guest("files_habits").env("SEQUENCES", sequences);
    check(Way::Elsewhere, &case().env("SEED", "2"));
    check(Way::Elsewhere, &case().env("SEED", "3").env("THREADS", "1"));
}

/// A build looks for its tools before it has made them.
#[test]
fn a_program_that_was_missing_is_found_as_soon_as_it_is_built() {
    let script = "mkdir 1 2 3; echo 'int main() {}' > tool.c; sleep 1.1
for n in 1 2 3; do
    (for _ in $(seq 40); do env PATH=$PWD/$n:/a:/b:/c:/d tool 2> /dev/null; done
     cc -o $n/tool tool.c && env PATH=$PWD/$n tool && touch $n/ran) &
done; wait; echo */ran";
    let case = Case::script("sh", script).says("1/ran 2/ran 3/ran");
    check(Way::Elsewhere, &case);
}

#[test]
fn a_move_loses_nothing_that_a_host_has_answered() {
    const WORK: &str = "import os, time
whole, end, count = open('/etc/passwd', 'rb').read(), time.time() + .5, 0
while time.time() < end:
    fd = os.open('/etc/passwd', 0)
    assert fd == 3 and os.read(fd, 9) + os.read(fd, 9) == whole[:18]
    count += 1
    os.write(1, b'%d\\n' % count)
    os.close(fd)
os.write(1, b'%d whole\\n' % (count + 1))";
    let script = "for n in 1 2 3 4 5 6; do python3 -S work.py | awk '$1 != NR { exit } $2 { print $2 }'; done";
    let case = Case::script("sh", script)
        .file("work.py", WORK)
        .says("whole");
    check(Way::Stirred, &case);
}

/// How many calls reach home each time that `work` runs, once it is a habit.
fn calls(work: &str, option: &str) -> f64 {
    const TIMES: u32 = 4000;
    let script = format!(
        "import os, time\n\
         out = os.popen('cat > /dev/null', 'w')\n\
         near, far = os.pipe(); file = os.open('file', os.O_CREAT | os.O_RDWR)\n\
         for _ in range(500): {work}; time.sleep(.002)\n\
         print('ready', flush=True)\n\
         while not os.path.exists('begin'): time.sleep(.01)\n\
         for _ in range({TIMES}): {work}\n\
         print('done', flush=True)\n\
         while not os.path.exists('end'): time.sleep(.01)"
    );
    let running = Running::start(
        &Case::script("python3", &script).option(option),
        Way::Elsewhere,
    );
    let [before, after] = [("ready", "begin"), ("done", "end")].map(|(said, answer)| {
        running.await_output(said);
        let listing = Client::of_process(running.pid()).and_then(Client::list);
        fs::write(running.work().join(answer), "").expect("a file of our own");
        listing.expect("a job that runs").calls
    });
    assert_eq!(running.finish().problems, Vec::<String>::new());
    (after - before) as f64 / f64::from(TIMES)
}

#[test]
fn a_small_file_is_read_without_home() {
    let work = "fd = os.open('/etc/passwd', 0); os.read(fd, 99); os.close(fd)";
    assert!(calls(work, "--path-cache=off") > 0.9);
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn marking_all_descriptors_for_exec_ends_no_early_answers() {
    let work = "import ctypes; _ or ctypes.CDLL(None).syscall(436, 3, 99, 4); os.close(os.open('/etc/passwd', 0))";
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn small_writes_do_not_wait_for_home() {
    let work = "os.write(out.fileno(), b'x')";
    assert!(calls(work, "--no-write-behind") > 0.9);
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn seeks_in_a_written_file_do_not_wait_for_home() {
    assert!(calls("os.lseek(file, 1, os.SEEK_CUR)", "--path-cache=host") < 0.5);
}

#[test]
fn a_stranger_that_opens_a_busy_pipe_is_heard() {
    let script = "import os, itertools\n\
                  near, far = os.pipe(); os.dup2(far, 9)\n\
                  for n in itertools.count():\n  \
                    if n == 5000: print('ready', flush=True)\n  \
                    os.write(far, b'x')\n  \
                    if b'!' in os.read(near, 9): break";
    let running = Running::start(&Case::script("python3", script), Way::Elsewhere);
    running.await_output("ready");
    fs::write(format!("/proc/{}/fd/9", running.pid()), "!").expect("a pipe of our own");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

#[test]
fn a_guest_that_only_looks_sees_a_change_by_a_stranger() {
    let script = "import os, time\n\
                  path = os.getcwd() + '/new'; time.sleep(1.1)\n\
                  for _ in range(500): os.access(path, 0); time.sleep(.001)\n\
                  print('ready', flush=True)\n\
                  while not os.access(path, 0): pass";
    let case = Case::script("python3", script).option("--path-cache=host");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    fs::write(running.work().join("new"), "").expect("a file of our own");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

#[test]
fn a_directory_is_walked_without_home() {
    let work = "d = os.open('/usr/bin', os.O_DIRECTORY | os.O_NOFOLLOW); os.stat('env', dir_fd=d); os.close(d); os.listdir('/usr')";
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn writes_to_a_file_do_not_wait_for_home() {
    let work = "os.write(file, b'x' * 500)";
    assert!(calls(work, "--no-write-behind") > 0.9);
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn status_and_flag_of_a_new_file_come_with_its_open() {
    let work = "import fcntl; _ or open('new', 'w').close(); fd = os.open('new', 0); fcntl.fcntl(fd, 2, 0); os.fstat(fd); os.close(fd)";
    assert!(calls(work, "--path-cache=off") < 1.5);
}

#[test]
fn a_new_file_is_known_to_be_closed_on_exec_or_not() {
    let work = "import fcntl; fd = os.open('new', os.O_CREAT | os.O_WRONLY); assert fcntl.fcntl(fd, 1) == 1; os.close(fd)";
    assert!(calls(work, "--path-cache=host") < 2.5);
}

/// Its opens are probed like those of a small file, where they would end the delegation of a large one.
#[test]
fn a_large_program_of_the_user_is_opened_without_home() {
    let work = "os.path.exists('large') or (open('large', 'w').truncate(2 << 20), os.chmod('large', 0o700), time.sleep(1.1)); \
                os.close(os.open('large', 0))";
    assert!(calls(work, "--path-cache=host") < 0.5);
}

#[test]
fn content_comes_with_opens_again_when_it_is_read_again() {
    let work = "fd = os.open('/etc/passwd', 0); _ < 100 or os.read(fd, 99); os.close(fd)";
    assert!(calls(work, "--path-cache=off") < 1.5);
}
