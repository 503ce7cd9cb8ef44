//! Checkpoints of whole jobs, as a user takes and restarts them in a shell.

use std::fs::{self, File};

use homenode_tests::{Case, Running, Way, guest_program, mosexec};
use image::checkpoint::file::{PREFIX_BYTES, Writer};
use image::checkpoint::schema::Checkpoint;
use testbed::cluster::Cluster;

/// Functions for all scripts. The timeout of the case ends a wait.
const PRELUDE: &str = r#"
set -eEu
trap 'echo "line $LINENO has failed: $BASH_COMMAND" >&2; tail -n 20 out >&2' ERR
PATH=$PROGRAMS:$PATH
await() { until eval "$1"; do sleep 0.02; done; }
# Starts a job in a process group of its own.
start() { setsid "$@" >> out & job=$!; }
# Ends all processes of that group at once, and waits for their home proxy, which may still write for them.
crash() {
    local proxy=$(sed -n 's/^TracerPid:.//p' /proc/$job/status)
    kill -KILL -- -$job
    wait $job || true
    await '! kill -0 -- -$job 2> /dev/null && [ ! -e /proc/$proxy ]'
}
# Checks that a command ends with a status and a message.
fails() { local status=0; "${@:3}" 2> said || status=$?; [ $status = $1 ] && grep -q "$2" said || { cat said >&2; false; }; }
# Saves the guest $TREE with these options of mosexec, and lets it end.
save_tree() {
    start ${before:-} mosexec "$@" -- "$TREE"
    await 'grep -qs ready out'
    migrate $job checkpoint saved
    touch over
    wait $job
    cp out original
    grep -q OK original
}
"#;

fn case(script: &str) -> Case {
    let programs = mosexec().with_file_name("");
    Case::script("bash", &format!("{PRELUDE}{script}"))
        .env("PROGRAMS", &programs.to_string_lossy())
        .env(
            "TREE",
            &homenode_tests::linker(guest_program("checkpoint_tree")).to_string_lossy(),
        )
        .env(
            "LINKER",
            &homenode_tests::linker("python3").to_string_lossy(),
        )
}

fn ends_well(running: Running) {
    let outcome = running.finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.problems, Vec::<String>::new(), "{said}");
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
}

pub(super) fn passes(script: &str) {
    ends_well(Running::start(&case(script), Way::Native));
}

#[test]
fn a_tree_continues_after_a_reboot() {
    passes(
        r#"
        before="unshare --time --monotonic 900000 --boottime 1000000"
        [ $UID = 0 ] || before="$before --map-current-user"
        save_tree
        rm fifo named
        mosexec --restart saved >> out
        cmp out original
        # Once more, and to another output.
        [ "$(mosexec --restart saved)" = "OK checkpoint_tree" ]"#,
    );
}

#[test]
fn a_tree_of_guests_continues_as_guests() {
    passes(
        "save_tree --embedded 2 --on 2
        rm over
        start mosexec --embedded 3 --on 3 --restart saved
        await 'mosps --why $job 2> /dev/null | grep -q \"on node 3;\"'
        migrate $job checkpoint second
        touch over
        wait $job
        cmp out original
        mosexec --restart second >> out
        cmp out original",
    );
}

/// The fault makes any migration home fail.
#[test]
fn guests_stay_on_their_host_and_home_keeps_no_copy_of_their_memory() {
    passes(
        r#"
        cat > large.py <<'END'
import mmap, os, signal, time
def wait():
    while not os.path.exists('over'): time.sleep(0.02)
shared, (reader, writer) = mmap.mmap(-1, 4096), os.pipe()
if os.fork() == 0:
    shared[:2] = b'ab'
    os.write(writer, b'xyz')
    wait()
    shared[2:3] = b'c'
    os._exit(7)
os.read(reader, 1)
large = bytes(range(256)) * (400 << 10)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGALRM])
os.kill(os.getpid(), signal.SIGUSR1)
signal.setitimer(signal.ITIMER_REAL, 900)
signal.setitimer(signal.ITIMER_VIRTUAL, 800)
spent = time.process_time()
print('ready', flush=True)
wait()
print(os.wait()[1] >> 8, shared[:3], os.read(reader, 9), large.count(b'\xfe\xff\x00'), *map(int, signal.sigpending()))
print(*(round(signal.getitimer(which)[0], -2) for which in (0, 1)), time.process_time() >= spent)
END
        start env HOMENODE_FAULT=restore mosexec --embedded 2 --on 2 -- python3 large.py
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        for pid in $job $(sed -n 's/^TracerPid:.//p' /proc/$job/status); do
            [ $(awk '/^VmHWM/ { print $2 }' /proc/$pid/status) -lt 80000 ]
        done
        touch over
        wait $job
        [ "$(echo $(cat out))" = "ready 7 b'abc' b'yz' 409599 10 900.0 800.0 True" ]
        cp out original
        mosexec --restart saved >> out
        cmp out original"#,
    );
}

/// The fault makes any migration home fail. The last writes are in shared memory and, under `--survive`, held.
#[test]
fn guests_with_shared_files_or_snapshots_stay_on_their_host() {
    passes(
        r#"
        cat > shared.py <<'END'
import ctypes, mmap, os, threading, time
libc = ctypes.CDLL(None)
libc.shmat.restype = libc.sem_open.restype = ctypes.c_void_p
segment, name = libc.shmget(0, 8, 0o600), os.environ['SEMAPHORE'].encode()
attached = (ctypes.c_char * 8).from_address(libc.shmat(segment, None, 0))
libc.shmctl(segment, 0, None)
semaphore = ctypes.c_void_p(libc.sem_open(name, os.O_CREAT, 0o600, 0))
with open('mapped', 'w+b') as file:
    file.truncate(8)
    mapped = mmap.mmap(file.fileno(), 8)
thread = threading.Thread(target=os.mkdir, args=['made'])
thread.start(), thread.join()
print('ready', flush=True)
os.rmdir('made')
counters, own, value = [memoryview(of).cast('B').cast('Q') for of in (attached, mapped)], 0, ctypes.c_int()
large = b'x' * (40 << 20)
print('held', flush=True)
open('counts', 'w').close()
while not os.path.exists('over'):
    own += 1
    for counter in counters: counter[0] += 1
    libc.sem_post(semaphore)
    time.sleep(0.001)
libc.sem_getvalue(semaphore, ctypes.byref(value))
print(own == counters[0][0] == counters[1][0] == value.value, libc.sem_unlink(name), large.count(b'x') >> 20)
END
        export SEMAPHORE=/homenode-test-$$
        for options in --lock --survive; do
            rm -f out over counts
            start env HOMENODE_FAULT=restore mosexec $options --embedded 2 --on 2 -- $LINKER shared.py
            await '[ -e counts ]'
            migrate $job checkpoint saved
            migrate $job checkpoint saved
            touch over
            wait $job
            [ "$(echo $(cat out))" = "ready held True 0 40" ]
            await '! kill -0 -- -$job 2> /dev/null'
            mosexec --restart saved >> out
            [ "$(echo $(cat out))" = "ready held True 0 40" ]
        done"#,
    );
}

#[test]
fn a_job_with_snapshots_outlives_a_host_that_is_lost_during_a_checkpoint() {
    passes(
        r#"
        for fault in {stopped,amid-image,sent,answered}:1; do
            rm -f out over
            start env HOMENODE_FAULT=$fault mosexec --survive --embedded 2 --on 2 -- \
                sh -c 'echo ready; : > runs; until [ -e over ]; do :; done; echo end' 2> lost
            await '[ -e runs ]'
            migrate $job checkpoint saved
            touch over
            wait $job
            mosexec --restart saved >> out
            [ "$(echo $(cat out))" = "ready end" ]
            rm runs
        done"#,
    );
}

#[test]
fn a_guest_whose_library_is_deleted_comes_home_for_it() {
    passes(
        r#"
        cp "$(ldd /bin/sh | grep -o '/[^ ]*/libc.so.6')" .
        start mosexec --embedded 2 --on 2 -- env LD_LIBRARY_PATH=$PWD sh -c 'echo ready; until [ -e over ]; do :; done; echo end'
        await 'grep -qs ready out'
        rm libc.so.6
        migrate $job checkpoint saved
        crash
        touch over
        mosexec --restart saved >> out
        [ "$(echo $(cat out))" = "ready end" ]"#,
    );
}

#[test]
fn sockets_and_descriptors_of_the_kernel_continue() {
    let script = r#"
        for options in --home "--embedded 2 --on 2"; do
            rm -f out over socket
            start mosexec $options -- "$GUEST"
            await 'grep -qs ready out'
            migrate $job checkpoint saved
            fails 125 'is in use: end the saved job first' mosexec --restart saved
            touch over
            wait $job
            await '! kill -0 -- -$job 2> /dev/null'
            mosexec $options --restart saved >> out
            [ "$(echo $(cat out))" = "ready OK checkpoint_descriptors" ]
        done"#;
    let guest = guest_program("checkpoint_descriptors");
    let case = case(script).env("GUEST", &guest.to_string_lossy());
    ends_well(Running::start(&case, Way::Native));
}

#[test]
fn system_v_segments_get_their_content_back() {
    passes(
        r#"
        cat > segments.py <<'END'
import ctypes, os, time
libc = ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
ids = [libc.shmget(0, 3 << 20, 0o600) for _ in range(2)]
both = [(ctypes.c_char * (3 << 20)).from_address(libc.shmat(id, None, 0)) for id in ids]
libc.shmctl(ids[1], 0, None)
for one in both: one[2 << 20] = b'a'
print(ids[0], flush=True)
while not os.path.exists('over'): time.sleep(0.02)
print(*(one.raw.replace(bytes(1), b'') for one in both))
for one in both: one[0] = b'b'
END
        start mosexec --embedded 2 --on 2 -- python3 segments.py
        await '[ -s out ]'
        id=$(cat out)
        trap 'ipcrm -m $id 2> /dev/null || true' EXIT
        migrate $job checkpoint saved
        fails 125 "segment $id is in use" mosexec --restart saved
        touch over
        wait $job
        await "[ \$(awk '\$2 == $id { print \$7 }' /proc/sysvipc/shm) = 0 ]"
        [ "$(mosexec --restart saved)" = "b'a' b'a'" ]
        ipcrm -m $id
        if [ -w /proc/sys/kernel/shm_next_id ] && [ $UID = 0 ]; then
            [ "$(unshare --ipc mosexec --restart saved)" = "b'a' b'a'" ]
        fi"#,
    );
}

#[test]
fn a_connection_without_a_saved_peer_is_refused() {
    passes(
        r#"
        for server in 'socket.AF_UNIX, ""' 'socket.AF_INET, ("127.0.0.1", 0)'; do
            rm -f out
            start mosexec -- python3 -c "import signal, socket
family, address = $server
server, client = socket.socket(family), socket.socket(family)
server.bind(address); server.listen(); client.connect(server.getsockname())
print('ready', flush=True); signal.pause()"
            await 'grep -qs ready out'
            fails 1 'descriptor 4 .* is not saved, or has not accepted it yet' migrate $job checkpoint saved
            crash
        done"#,
    );
}

#[test]
fn an_ordinary_user_keeps_ids_and_gains_no_capability() {
    let script = r#"
        save_tree
        mosexec --embedded 2 --on 2 --restart saved >> out
        cmp out original
        rm over
        start mosexec -- sh -c 'echo $$ > pid; until [ -e over ]; do sleep 0.02; done; echo $$; id -u; grep -h -e CapPrm -e CapAmb /proc/$$/status /proc/self/status | cut -f2 | uniq'
        await '[ -s pid ]'
        migrate $job checkpoint saved
        crash
        : > out
        start mosexec --embedded 2 --restart saved
        await 'migrate $job 2 2> /dev/null'
        touch over
        wait $job
        [ "$(echo $(cat out))" = "$(cat pid) $UID 0000000000000000" ]"#;
    let around = r#"
        [ $UID = 0 ] || exec "$@"
        dir=$(mktemp -d -p /tmp) && trap 'rm -r "$dir"' EXIT
        cp "$PROGRAMS"/{mosexec,migrate,homenode-homeproxy,homenode-runtime} "$TREE" "$dir"
        printf %s "$SCRIPT" > "$dir/script"
        chown -R 54321 "$dir" && cd "$dir"
        export HOME=$dir TMPDIR=/tmp PROGRAMS=$dir TREE=$dir/${TREE##*/} HOMENODE_CACHE=$dir/cache
        setpriv --reuid 54321 --regid 54321 --clear-groups bash script"#;
    let case = case(script).env("SCRIPT", &format!("{PRELUDE}{script}"));
    ends_well(Running::start(&case.around(around), Way::Native));
}

#[test]
fn processes_that_have_given_up_root_do_not_regain_it() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    passes(
        r#"
        cat > user.py <<'END'
import ctypes, mmap, os, socket, threading, time
def rights():
    lines = open('/proc/thread-self/status').readlines()
    return [line for line in lines if line.startswith(('Uid', 'Gid', 'Groups', 'Cap'))], os.stat('/proc/self/status').st_uid
def check():
    before = rights()
    os.write(1, b'ready\n')
    while not os.path.exists('over'): time.sleep(0.02)
    os.write(1, b'%d\n' % (rights() == before))
libc, listener = ctypes.CDLL(None), socket.socket(socket.AF_UNIX)
libc.shmat.restype = ctypes.c_void_p
segment = libc.shmget(0, 4096, 0o600)
libc.shmat(segment, None, 0), libc.shmctl(segment, 0, None)
listener.bind('own/socket')
file = os.open('own/mapped', os.O_RDWR | os.O_CREAT, 0o600)
os.ftruncate(file, 4096)
mapped, other = mmap.mmap(file, 4096), threading.Thread(target=check)
other.start(), check(), other.join()
print(*(os.stat('own/' + name)[4:6] for name in ('socket', 'mapped')))
END
        chmod 755 . ..
        for options in --home "--embedded 2 --on 2"; do
            rm -rf out over own
            install -d -o 54321 own
            start mosexec $options -- sh -c 'setpriv --reuid 54321 --regid 54322 --groups 7,9 --bounding-set -chown \
                --inh-caps +net_raw --ambient-caps +net_raw python3 user.py; id -u'
            await '[ "$(grep -sc ready out)" = 2 ]'
            migrate $job checkpoint saved
            crash
            rm own/*
            touch over
            mosexec $options --restart saved >> out
            [ "$(echo $(cat out))" = "ready ready 1 1 (54321, 54322) (54321, 54322) 0" ]
        done"#,
    );
}

/// The file is rewritten to have a vDSO that differs from that of this kernel.
#[test]
fn a_tree_continues_under_another_kernel_and_moves() {
    let script = r#"
        save_tree
        rm over
        echo saved
        await '[ -e other ]'
        start mosexec --embedded 2 --restart other
        await 'migrate $job 2 2> /dev/null'
        migrate $job home
        command=$(cut -d ' ' -f 1 /proc/$(cut -d ' ' -f 1 /proc/$job/task/$job/children)/task/*/children)
        grep -q '^8000.*vdso' /proc/$command/maps
        migrate $job checkpoint second
        touch over
        wait $job
        cmp out original
        mosexec --restart second >> out
        cmp out original"#;
    let running = Running::start(&case(script), Way::Native);
    running.await_output("saved");
    let path = |name| running.work().join(name);
    let bytes = fs::read(path("saved")).expect("a checkpoint");
    let mut saved = Checkpoint::read(&mut &bytes[..], bytes.len() as u64).expect("a checkpoint");
    saved.kernel = "another".into();
    *saved.vdso.last_mut().expect("a vDSO") ^= 1;
    // It keeps its permissions.
    let file = File::create(path("saved")).expect("an own file");
    let mut writer = Writer::after(&file, 0).expect("room");
    writer.append(&bytes[PREFIX_BYTES..]).expect("room");
    writer.finish(&saved).expect("room");
    fs::rename(path("saved"), path("other")).expect("an own file");
    ends_well(running);
}

/// Each job is saved at whatever moment, killed and restarted three times. It begins with an inherited pipe.
fn survives_crashes(options: &str, prepare: &str, command: &str) {
    passes(&format!(
        r#"
        {prepare}
        lines() {{ wc -l < out; }}
        : > out
        start mosexec {options} -- {command} 7< <(true)
        for round in 1 2 3; do
            seen=$(lines)
            await '[ $(lines) -ge $((seen + 5)) ]'
            migrate $job checkpoint saved
            crash
            start mosexec {options} --restart saved
        done
        touch over
        wait $job
        seq $(($(lines) - 1)) | cat - <(echo end) | cmp - out"#
    ));
}

const SCRIPT: &str = r#"cat > script <<'END'
n=0
until [ -e over ]; do n=$(expr $n + 1); echo $n; done | cat | while read -r n; do
    cat <<INNER | tr -d x
x$n
INNER
done
echo end
END"#;

#[test]
fn a_shell_script_writes_each_line_once() {
    survives_crashes("", SCRIPT, "sh script");
}

#[test]
fn a_shell_script_of_guests_writes_each_line_once() {
    survives_crashes("--embedded 2 --on 2", SCRIPT, "sh script");
}

#[test]
fn campaign_a_shell_script_of_guests_that_have_snapshots_writes_each_line_once() {
    survives_crashes("--survive --embedded 2 --on 2", SCRIPT, "sh script");
}

#[test]
fn a_pool_of_python_writes_each_line_once() {
    let prepare = "cat > pool.py <<'END'
import multiprocessing, os, time
total = multiprocessing.Value('q', 0)
def work(n):
    time.sleep(0.01)
    with total.get_lock():
        total.value += 1
    return n
with multiprocessing.get_context('fork').Pool(3) as pool:
    done = 0
    while not os.path.exists('over'):
        for done in pool.imap(work, range(done + 1, done + 7)):
            print(done, flush=True)
print('end' if total.value == done else 'wrong')
END";
    survives_crashes("--embedded 2 --on 2", prepare, "python3 pool.py");
}

#[test]
fn make_writes_each_line_once() {
    let prepare = r#"cat > Makefile <<'END'
N = 1
all: one two
	@if [ -e over ]; then echo end; else exec $(MAKE) N=$$(($(N) + 1)); fi
one:
	@sleep 0.05
two:
	@echo $(N)
END"#;
    survives_crashes("", prepare, "make -s -j3");
}

#[test]
fn mosexec_stands_in_for_the_restarted_command() {
    passes(
        r#"
        cat > signals.py <<'END'
import os, signal
handled = {signal.SIGRTMIN, signal.SIGRTMIN + 1, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, handled)
print('ready', flush=True)
while (got := signal.sigwait(handled)) != signal.SIGUSR1:
    print(got - signal.SIGRTMIN, flush=True)
os._exit(42)
END
        start mosexec -- python3 signals.py
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        crash
        restart() { : > out; start mosexec --restart saved; await 'migrate $job checkpoint second 2> /dev/null'; }
        ends() { local status=0; wait $job || status=$?; [ $status = $1 ]; }
        # Real-time signals queue: one for the whole group would show if it came twice.
        restart
        kill -RTMIN -- -$job
        await 'grep -q 0 out'
        kill -RTMIN+1 $job
        await 'grep -q 1 out'
        [ "$(echo $(cat out))" = "0 1" ]
        kill -USR1 $job
        ends 42
        restart
        kill -TERM $job
        ends 143
        # Nothing may be left behind.
        restart
        kill -KILL $job
        ends 137"#,
    );
}

#[test]
fn files_that_have_changed_are_refused_before_any_is_cut_back() {
    passes(
        r#"
        echo one > input; echo two > updated; echo three > $TMPDIR/scratch
        start mosexec -- sh -c 'exec 3< input 4<> updated 5>> log 6< $TMPDIR/scratch; echo first >&5; echo ready
            until [ -e over ]; do sleep 0.02; done; cat <&6 >&5; rm $TMPDIR/scratch'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        touch over
        wait $job
        cp log whole
        for name in input updated log; do
            cp $name kept
            printf X 1<> $name
            fails 125 "$name has changed" mosexec --restart saved
            cp kept $name
            cmp log whole
        done
        mosexec --restart saved
        cmp log whole"#,
    );
}

#[test]
fn a_job_that_is_killed_with_its_checkpoint_has_changed_no_file_since() {
    passes(
        r#"
        cat > counts.py <<'END'
import os
counter, count = os.open('counter', os.O_RDWR | os.O_CREAT), 0
os.fork() or os.read(os.pipe()[0], 1)
print('ready', flush=True)
while not os.path.exists('over'):
    assert int(os.pread(counter, 20, 0) or 0) == count
    count += 1
    os.pwrite(counter, b'%d' % count, 0)
os.kill(int(open(f'/proc/self/task/{os.getpid()}/children').read()), 9)
print('end')
END
        killed() { local status=0; wait $job || status=$?; [ $status = 137 ]; }
        start mosexec --embedded 2 --on 2 -- python3 counts.py
        await 'grep -qs ready out'
        fails 1 'No such file' migrate $job checkpoint missing/saved --kill
        migrate $job checkpoint saved --kill
        killed
        cp counter former
        start mosexec --restart saved
        await '! cmp -s counter former'
        migrate $job checkpoint saved --kill
        killed
        touch over
        mosexec --restart saved >> out
        [ "$(echo $(cat out))" = "ready end" ]"#,
    );
}

#[test]
fn a_job_without_random_addresses_is_saved_and_restarted() {
    passes(
        r#"
        start setarch -R mosexec -- sh -c 'echo ready; until [ -e over ]; do :; done; cat /proc/self/personality'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        crash
        touch over
        [ "$(setarch -R mosexec --restart saved)" = 00040000 ]"#,
    );
}

#[test]
fn the_former_checkpoint_is_kept_if_another_fails() {
    passes(
        r#"
        mkfifo fifo
        start mosexec -- sh -c 'echo ready; until [ -e next ]; do sleep 0.02; done; exec 3< fifo; echo open; read -r line <&3'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        cp saved former
        touch next
        exec 8> fifo
        await 'grep -q open out'
        fails 1 'fifo) of process [0-9]* is a pipe to a process that is not saved' migrate $job checkpoint saved
        cmp saved former
        [ "$(ls -A | grep saved)" = saved ]
        echo >&8
        wait $job"#,
    );
}

#[test]
fn a_host_that_is_lost_during_a_checkpoint_leaves_a_whole_file_or_none() {
    passes(
        r#"
        for moment in stopped amid-image sent answered; do
            rm -f out saved over
            start env HOMENODE_FAULT=$moment:1 mosexec --embedded 2 --on 2 -- \
                sh -c 'cd .; echo ready; until [ -e over ]; do :; done; echo end' 2> lost
            await 'grep -qs ready out'
            migrate $job checkpoint saved 2> said || [ -s said -a ! -e saved ]
            status=0; wait $job || status=$?
            [ $status = 137 ]
            touch over
            [ ! -e saved ] || [ "$(mosexec --restart saved)" = end ]
            [ -z "$(ls -A | grep 'saved.')" ]
        done"#,
    );
}

#[test]
fn a_job_that_is_moved_while_it_is_saved_restarts() {
    passes(
        r#"
        start mosexec --embedded 3 --on 2 -- "$TREE"
        await 'grep -qs ready out'
        until [ -e enough ]; do for node in 3 home 2; do migrate --job $job $node 2> /dev/null || true; done; done &
        mover=$!
        for round in 1 2 3 4 5; do migrate $job checkpoint saved$round; done
        touch enough
        wait $mover
        touch over
        wait $job
        cp out original
        for round in 1 2 3 4 5; do
            mosexec --restart saved$round >> out
            cmp out original
        done"#,
    );
}

#[test]
fn without_namespaces_only_a_single_process_restarts() {
    passes(
        r#"
        forbidden() { unshare -Ur sh -c 'echo 0 > /proc/sys/user/max_pid_namespaces; exec "$@"' sh "$@"; }
        save_tree
        fails 125 'its processes need their pids' forbidden mosexec --restart saved
        rm over out
        start mosexec -- python3 -c 'import os, threading, time
def wait():
    while not os.path.exists("over"): time.sleep(0.02)
threads = [threading.Thread(target=wait) for _ in range(20)]
[thread.start() for thread in threads]
print("ready", flush=True)
[thread.join() for thread in threads]
print("end")'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        crash
        touch over
        fails 0 'with new ids' forbidden mosexec --restart saved >> out
        [ "$(echo $(cat out))" = "ready end" ]"#,
    );
}

#[test]
fn nothing_is_left_of_a_job_that_is_killed_while_it_is_saved_or_restarted() {
    passes(
        r#"
        start mosexec -- python3 -c 'import threading
for _ in range(300): threading.Thread(target=threading.Event().wait).start()
print("ready", flush=True)'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        migrate $job checkpoint second & asked=$!
        # While it makes calls for the capture all signals are blocked.
        until grep -q 'SigBlk:.ffff' /proc/$job/status || ! kill -0 $asked; do :; done
        crash
        wait $asked || true
        [ -z "$(ls -A | grep '^[.]')" ]
        start mosexec --restart saved
        first_child() { cut -d ' ' -f 1 /proc/$1/task/$1/children; }
        threads() { ls /proc/$(first_child $(first_child $job))/task | wc -l; }
        until [ $(threads 2> /dev/null) -gt 1 ]; do :; done
        kill -KILL $job
        wait $job || true"#,
    );
}

#[test]
fn a_restarted_job_belongs_to_the_cluster() {
    let cluster = Cluster::of(2, "");
    let (home, host) = (cluster.node(1), &cluster.node(2).name);
    let script = format!(
        r#"
        await() {{ for try in $(seq 9000); do eval "$1" && return; sleep 0.02; done; echo "not: $1" >&2; exit 1; }}
        mosexec --lock --on {host} -- sh -c 'echo $$ > pid; until [ -e over ]; do sleep 0.1; done; [ $$ = $(cat pid) ]' &
        await '[ -s pid ]'
        migrate $! checkpoint saved
        touch over
        wait $!
        rm over
        mosexec --lock --on {host} --restart saved &
        await 'mosps --why $! | grep -q "on node {host};"'
        await 'migrate $! home'
        touch over
        wait $!"#
    );
    drop(home.script(&script).ok());
}

/// Runs `script` with `lesser COMMAND`, in which `/proc/cpuinfo` lacks AVX, and `save FILE OPTIONS`, which saves a job of mosexec.
fn passes_on_two_processors(script: &str) {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: mounts need root");
    }
    let functions = r#"
        sed 's/ avx / /' /proc/cpuinfo > cpuinfo
        printf '#!/bin/sh\nexec unshare --mount sh -c %s sh "$@"\n' "'mount --bind cpuinfo /proc/cpuinfo && exec \"\$@\"'" > lesser
        chmod +x lesser
        save() { start "${@:2}"; await "grep -qs ready out && migrate $job checkpoint $1 --kill 2> /dev/null"; wait $job || true; }
        waits='echo ready; until [ -e over ]; do :; done; echo done'"#;
    passes(&format!("{functions}\n{script}"));
}

#[test]
fn a_job_needs_only_the_level_of_its_processor_option() {
    passes_on_two_processors(
        r#"
        save first mosexec --processor x86-64-v2 -- sh -c "$waits"
        save second mosexec --restart first
        touch over
        for file in first second; do ./lesser mosexec --restart $file | grep -q done; done"#,
    );
}

#[test]
fn the_user_can_name_the_level_of_a_checkpoint() {
    passes_on_two_processors(
        r#"
        save saved mosexec -- sh -c "$waits"
        touch over
        fails 125 'may use: avx. .*--processor' ./lesser mosexec --restart saved
        fails 125 'may use: avx. ' ./lesser mosexec --restart saved --processor x86-64-v3
        ./lesser mosexec --restart saved --processor x86-64-v2 | grep -q done"#,
    );
}

#[test]
fn a_missing_instruction_is_named_and_leaves_the_checkpoint_whole() {
    // No processor executes `push %es` in 64-bit mode.
    passes(
        r#"
        echo 'int main(void) { __asm__ volatile(".byte 0x06"); }' | gcc -x c - -o newer
        ulimit -c 0
        start mosexec -- sh -c 'echo ready; until [ -e over ]; do :; done; ./newer; echo $?; until [ -e end ]; do :; done'
        await "grep -qs ready out && migrate $job checkpoint saved --kill"
        wait $job || true
        cp saved copy
        touch over
        for place in --home '--embedded 2 --on 2'; do
            rm -f end said
            mosexec $place --restart saved --processor x86-64 > second 2> told & job=$!
            await 'grep -qs 132 second'
            grep -q 'uses an instruction that this processor lacks' told
            fails 1 'instruction that this processor lacks' migrate $job checkpoint saved
            touch end
            wait $job
            rm second
        done
        cmp saved copy"#,
    );
}
