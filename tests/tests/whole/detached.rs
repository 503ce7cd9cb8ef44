//! `--detach`, `--attach` and `--cancel`. `ssh/detached.rs` has outages, reboots and queues.

use super::{NOTHING_LEFT, run};

/// `away` kills all of Homenode at home. `step` lets the job pass its next `pause`, which needs no file.
const TOOLS: &str = r#"A='mosexec --whole --attach'
away() {
    pkill -9 -x homenode-whole; await '! pgrep homenode-[wg] > /dev/null'
    await '[ $(pgrep -c homenode-runtim) = 1 ]'
}
paused() { await 'pgrep -r T . > /dev/null'; }
step() { paused; pkill -CONT -r T .; }
state() { mosps --detached | awk 'NR > 1 { print $1, $3, $4 ~ /:/ ? "" : $4 }' | xargs; }
"#;

/// Returns the output of a script, which leaves neither a process nor a record.
fn output(script: &str) -> String {
    let said = run(&format!(
        "{TOOLS}{script}\n{NOTHING_LEFT}; find .local/state/homenode -mindepth 2"
    ));
    assert_eq!(said.stderr, "", "{said:?}");
    said.ok()
}

#[test]
fn a_job_outlives_mosexec_and_is_collected_once() {
    let said = output(
        r#"echo input > in
        said=$($W --detach train sh -c 'cat; echo err >&2; kill -STOP $$; echo made > file; echo last; exit 3' < in 2>&1)
        echo $? $said; paused; state; mosps | grep -c -e 'sh -c cat'
        $W --detach train true 2>&1; mosctl containers --end; step; await '[ "$(state)" = "train exit 3" ]'; cat file
        $A train 2> err; echo $?; cat err; $A train 2>&1; echo $?"#,
    );
    assert_eq!(
        said,
        "0 mosexec: train runs on 2: `mosexec --whole --attach train` shows its output, and --cancel in place of --attach ends it\n\
         train running\n2\n\
         mosexec: there is a detached job train already: choose another name, or collect that job with \
         `mosexec --whole --attach train`\n\
         made\ninput\nlast\n3\nerr\n\
         mosexec: there is no detached job train: `mosps` lists those that you have\n125\n"
    );
}

#[test]
fn a_command_that_cannot_be_executed_fails_at_once() {
    let said = output(
        "$W --detach typo no-such-program 2>&1; echo $?; $W --detach ../x true 2> /dev/null; echo $?",
    );
    assert_eq!(
        said,
        "mosexec: no-such-program: No such file or directory\n127\n125\n"
    );
}

#[test]
fn without_home_a_job_syncs_locks_and_listens_and_waits_only_for_a_file() {
    let said = output(
        r#"mkdir old later; echo 1 > old/kept; echo 2 > gone; head -c 9000000 /dev/urandom > /tmp/far$$; echo first > edited
        $W -q --detach train python3 -c "
import fcntl, os, signal, socket, sys
pause = lambda: os.kill(os.getpid(), signal.SIGSTOP)
log = open('log', 'a', buffering=1); print('before', file=log); os.fsync(log.fileno()); os.listdir('old'); open('edited').read()
[open(line.split()[-1], 'rb').read() for line in open('/proc/self/maps') if ' /' in line]; 'name'.encode('idna'); pause()
print('away', file=log); os.fsync(log.fileno()); os.rename('old', 'new'); os.remove('gone'); os.statvfs('.')
os.close(os.open('job.lock', os.O_CREAT | os.O_EXCL)); fcntl.flock(log, fcntl.LOCK_EX); os.posix_fallocate(os.open('big', os.O_CREAT | os.O_RDWR), 0, 99)
tcp = socket.create_server(('127.0.0.1', 8123)); unix = socket.socket(socket.AF_UNIX); unix.bind('socket'); unix.listen()
print(socket.socket().connect_ex(('127.0.0.1', 9))); pause()
print(len(open('/tmp/far$$', 'rb').read()), open('edited').read(), flush=True)
for listener in tcp, unix: listener.accept()[0].sendall(b'served\n')
print('after', file=log); os.remove('job.lock')"
        paused; away; state; echo second > edited; step; paused; step; cat log
        $A train > out & await 'grep -qs second out'; cat log new/kept; stat -c %s big; ls -d job.lock old gone 2> /dev/null
        await '! flock -n log true'; await 'cat 2> /dev/null < /dev/tcp/127.0.0.1/8123'
        python3 -c "import socket; s = socket.socket(socket.AF_UNIX); s.connect('socket'); print(s.recv(9))"
        wait $!; echo $?; cat out log; rm /tmp/far$$; ls job.lock 2> /dev/null; find log ! -newermt 1971-01-01"#,
    );
    assert_eq!(
        said,
        "train away\nbefore\nbefore\naway\n1\n99\njob.lock\nserved\nb'served\\n'\n0\n111\n9000000 second\n\nbefore\naway\nafter\n"
    );
}

#[test]
fn a_job_that_ends_without_home_leaves_the_host_and_is_fetched() {
    let said = output(&format!(
        r#"$W -q --detach train bash -c 'echo *; kill -STOP $$; echo made > file; echo done; kill $$' < /dev/null
        paused; away; step; {NOTHING_LEFT}; ls; $A train 2>&1 | tail -n 2; echo ${{PIPESTATUS[0]}}; cat file"#
    ));
    assert_eq!(said, "*\ndone\n143\nmade\n");
}

#[test]
fn an_attach_that_is_cut_short_leaves_the_job_and_one_that_loses_its_deputy_goes_on() {
    let said = output(
        r#"$W -q --detach train bash -c 'for i in 1 2 3; do seq ${i}000000 ${i}999999; kill -STOP $$; done'
        $A train | head -n 1; set -m; $A train > first & await 'test -s first'; kill -INT $!; set +m; wait 2> /dev/null
        $A train -q > out & step; await 'grep -qs 2000000 out'; pkill -9 -x homenode-whole; paused; step; step
        wait $!; echo $?; seq 1000000 3999999 | cmp - out"#,
    );
    assert_eq!(said, "1000000\n0\n");
}

#[test]
fn a_lost_relay_is_replaced_without_the_user() {
    let said = output(
        r#"echo far > lacked; $W -q --detach train sh -c 'kill -STOP $$; exec cp lacked copy'
        paused; pkill -9 -P $(pgrep -x homenode-whole) homenode-runtim; step
        await '[ "$(state)" = "train exit 0" ]'; $A train -q 2> /dev/null; cat copy"#,
    );
    assert_eq!(said, "far\n");
}

#[test]
fn what_both_sides_have_written_meanwhile_is_kept_apart() {
    let said = output(
        r#"echo old > both; $W -q --detach train bash -c 'read < both; exec 3<> both; kill -STOP $$; echo job >&3; kill -STOP $$; echo more >&3'
        paused; away; echo home > both; step; paused; $A train 2> said & await 'test -e both.conflict-2-1'
        await 'mosps | grep -q "^ *[0-9].*bash -c"'; step; wait $!; echo $?; cat both*; sed "s|$PWD/||g" said"#,
    );
    assert_eq!(
        said,
        "74\nhome\njob\nmore\nmosexec: both has been changed both at home and by the job: the job's version is both.conflict-2-1\n"
    );
}

#[test]
fn a_job_is_cancelled_and_one_whose_runtime_is_killed_is_reported() {
    let said = output(
        r#"$W -q --detach one sh -c 'trap "echo saved > file; exit 7" TERM; echo begun; kill -STOP $$; sleep 99'
        paused; mosexec --whole --cancel one; echo $?; cat file
        $W -q --detach two sh -c 'echo begun; kill -STOP $$'; paused
        await '[ $(find .local/state -name output -size +0 | wc -l) = 1 ]'; pkill -9 homenode-runtim
        $A two -q 2>&1 | cat; echo ${PIPESTATUS[0]}"#,
    );
    assert_eq!(
        said,
        "begun\n7\nsaved\nbegun\n\
         mosexec: the job has ended with its runtime: changes that had not come home by then are lost\n137\n"
    );
}

/// A first deputy is stopped until the job has ended, in the replay of its changes.
#[test]
fn a_job_that_ends_within_a_handover_is_collected_all_the_same() {
    let said = output(
        r#"$W -q --detach train bash -c 'echo * > /dev/null; kill -STOP $$; echo made > file; kill -STOP $$; echo more >> file; echo done'
        paused; away; step; paused; inner=$(pgrep -r T .)
        strace -f -qq -o /dev/null -e trace=umask -e inject=umask:signal=STOP:when=3 $A train 2> said > out &
        await 'test -e file'; kill -CONT $inner; await '! kill -0 $inner 2> /dev/null'
        until test -s out; do pkill -CONT homenode-whole; sleep 0.1; done; wait $!; echo $?; cat out file"#,
    );
    assert_eq!(said, "0\ndone\nmade\nmore\n");
}

/// Starts a job that is paused before each of its two outputs. `room BYTES` limits the files of its runtime.
const WITHOUT_ROOM: &str = r#"$W -q --detach train bash -c 'kill -STOP $$; echo first; kill -STOP $$; printf "%s\n" {1..9000}; exit 3'
paused; inner=$(pgrep -r T .); runtime=$(pgrep -o homenode-runtim)
room() { prlimit --fsize=$1: --pid $runtime; }; room 0
check() { echo $1; { echo first; seq 9000; } | cmp - out; }
"#;

#[test]
fn all_output_is_shown_although_the_disk_of_the_host_stays_full() {
    let said = output(&format!(
        r#"{WITHOUT_ROOM} $A train -q > out 2> said & step; await 'grep -qs "waits for room" said'; step
        wait $!; check $?"#
    ));
    assert_eq!(said, "3\n");
}

#[test]
fn without_home_the_last_output_waits_for_room() {
    let said = output(&format!(
        r#"{WITHOUT_ROOM} away; step; step; await '! kill -0 $inner 2> /dev/null'; sleep 1; room unlimited
        {NOTHING_LEFT}; $A train -q > out 2> /dev/null; check $?"#
    ));
    assert_eq!(said, "3\n");
}

/// The first start is stopped between making its record's directory and locking that.
#[test]
fn two_starts_at_once_both_succeed() {
    let said = output(
        r#"record=$HOME/.local/state/homenode/detached/one
        strace -qq -o /dev/null -P $record -e inject=openat:signal=STOP:when=1 $W -q --detach one echo 1 & first=$!
        await 'test -d $record'; $W -q --detach two echo 2 & second=$!
        await "grep -q -- '->' /proc/locks || ! kill -0 $second 2> /dev/null"
        while kill -0 $first 2> /dev/null; do pkill -CONT mosexec; sleep 0.1; done; wait; $A one -q; $A two -q"#,
    );
    assert_eq!(said, "1\n2\n");
}
