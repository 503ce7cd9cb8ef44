//! `--detach`, `--attach` and `--cancel`. `ssh/detached.rs` has outages, reboots and queues.

use super::{NOTHING_LEFT, run};

/// `away` kills all of Homenode at home. `step` lets the job pass its next `pause`, which needs no file.
pub(super) const TOOLS: &str = r#"A='mosexec --whole --attach'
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
        echo $? $said; paused; state; mosps | grep -c -e 'sh -c .\?cat'
        $W --detach train true 2>&1; mosctl containers --end; step; await '[ "$(state)" = "train exit 3" ]'; cat file
        $A train 2> err; echo $?; cat err; $A train 2>&1; echo $?; $A other 2>&1; echo $?"#,
    );
    assert_eq!(
        said,
        "0 mosexec: train runs on 2: `mosexec --whole --attach train` shows its output, and --cancel in place of --attach ends it\n\
         train running\n2\n\
         mosexec: there is a detached job train already: choose another name, or collect that job with \
         `mosexec --whole --attach train`\n\
         made\ninput\nlast\n3\nerr\n\
         mosexec: train has been collected before: this is its output again\ninput\nerr\nlast\n3\n\
         mosexec: there is no detached job other: `mosps` lists those that you have\n125\n"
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

#[test]
fn a_job_that_has_changed_nothing_since_home_left_is_collected() {
    let said = output(
        r#"$W -q --detach train bash -c 'echo made > file; sync file; kill -STOP $$; echo done'
        paused; away; $A train & await 'mosps | grep -q "^ *[0-9].*bash -c"'; step; wait $!; echo $?"#,
    );
    assert_eq!(said, "done\n0\n");
}

/// The second process ignores SIGTERM, and has a file open.
#[test]
fn a_cancel_ends_other_groups_and_sessions_too() {
    let said = output(
        r#"$W -q --detach train bash -c 'timeout 999 sleep 998 &
            setsid -f bash -c "trap \"\" TERM; exec > half; echo part; exec sleep 997"; wait'
        await 'pgrep -xf "sleep 998" > /dev/null && pgrep -xf "sleep 997" > /dev/null'
        mosexec --whole --cancel train 2>&1 | sed "s|$PWD/||"; echo ${PIPESTATUS[0]}; pgrep -f '^sleep 99'; cat half"#,
    );
    assert_eq!(
        said,
        "mosexec: half is incomplete, and dated back to 1970\n143\npart\n"
    );
}

#[test]
fn a_job_ends_with_its_last_process() {
    for leave in ["", "away"] {
        let said = output(&format!(
            r#"$W -q --detach train bash -c 'echo * > /dev/null; exec 3> late
                (while kill -0 $$ 2> /dev/null; do :; done; kill -STOP $BASHPID; echo file >&3; echo output) & echo first'
            paused; {leave}
            step; $A train -q 2> /dev/null; echo $?; cat late; find late ! -newermt 1971-01-01"#
        ));
        assert_eq!(said, "first\noutput\n0\nfile\n");
    }
}

#[test]
fn a_daemon_that_keeps_a_job_from_ending_is_mentioned_and_its_cancel_is_no_success() {
    let said = output(
        r#"$W -q --detach train setsid -f sleep 999; $A train 2> said & await 'grep -qs "other processes" said'
        mosexec --whole --cancel train | cat; echo ${PIPESTATUS[0]}; wait $! 2> /dev/null; echo $?"#,
    );
    assert_eq!(said, "143\n143\n");
}

#[test]
fn piped_input_reaches_a_job_although_home_leaves() {
    let said = output(&format!(
        r#"seq 50000 | $W -q --detach train bash -c 'kill -STOP $$; mapfile all; read other < $0; echo ${{#all[@]}} $other' <(echo other)
        paused; away; step; {NOTHING_LEFT}; $A train -q
        seq 3 | while read n; do $W -q --detach job$n echo $n; done; for n in 1 2 3; do $A job$n; done
        yes | $W --detach train true 2>&1 | grep -c 'at most 64 MiB'; echo ${{PIPESTATUS[1]}}"#
    ));
    assert_eq!(said, "50000 other\n1\n2\n3\n1\n125\n");
}

#[test]
fn an_input_that_has_not_ended_stays_connected_and_never_ends_early() {
    let said = output(
        r#"mkfifo in; start() { $W --detach $1 cat < in 2> said & exec 3> in; wait $!; grep -c 'has not ended' said; }
        start slow; echo late >&3; exec 3>&-; $A slow; echo $?
        start cut; away; $A cut 2> said & await 'grep -qs "waits until --cancel" said'
        mosexec --whole --cancel cut | cat; wait $! 2> /dev/null; echo $?
        python3 -c 'import socket, subprocess, sys
ours, its = socket.socketpair(); start = lambda name, command: subprocess.run([*sys.argv[1:], name, command], stdin=its)
start("idle", "true"); subprocess.run(["mosexec", "--whole", "--attach", "idle"], check=True)
ours, its = socket.socketpair(); ours.sendall(b"socket\n"); ours.shutdown(socket.SHUT_WR); start("ended", "cat")' $W -q --detach; $A ended"#,
    );
    assert_eq!(said, "1\nlate\n0\n1\n143\nsocket\n");
}

/// Leaves a job that has ended without home. Its result is `out/model`.
fn saved() -> String {
    format!(
        r#"mkdir out; $W -q --detach train bash -c 'echo out/* > /dev/null; kill -STOP $$; echo weights > out/model; echo done'
        paused; away; step; {NOTHING_LEFT}"#
    )
}

#[test]
fn a_discard_spares_a_job_that_is_not_collected() {
    let said = output(&format!(
        "{}; $W --linger 0 --discard 2>&1; $A train 2> /dev/null; echo $?; cat out/model",
        saved()
    ));
    assert_eq!(
        said,
        "mosexec: nothing is discarded\n\
         mosexec: 2 keeps the changes of a detached job until `mosexec --whole --attach NAME` collects it\n\
         done\n0\nweights\n"
    );
}

/// flock(1) stands for a fetch that fails in the end.
#[test]
fn an_attach_waits_for_the_fetch_of_another() {
    let said = output(&format!(
        r#"{}; exec 3< $(echo .local/state/homenode/unsent/*-*-*); flock 3
        $A train 2> said 3<&- & await 'grep -qs "another fetch" said'; echo released; exec 3<&-; wait $!; echo $?; cat out/model"#,
        saved()
    ));
    assert_eq!(said, "released\ndone\n0\nweights\n");
}

#[test]
fn a_job_whose_changes_home_cannot_take_stays_until_it_can_or_is_cancelled() {
    for (then, expected) in [
        (
            "rm out/filler; $A train 2> /dev/null; echo $?; cat out/model",
            "done\n0\nweights\n",
        ),
        (
            "mosexec --whole --cancel train 2> /dev/null; echo $?; $W --linger 0 --discard 2> /dev/null",
            "done\n74\n",
        ),
    ] {
        let said = output(&format!(
            r#"{}; export W A; unshare -rm bash -c 'mount -t tmpfs -o size=4k none out; echo > out/filler
            $A train 2> said; echo $?; grep -c "is not collected" said; {then}'"#,
            saved()
        ));
        assert_eq!(said, format!("done\n74\n1\n{expected}"));
    }
}

/// The first `--attach` dies of SIGPIPE behind its fetch.
#[test]
fn the_conflicts_of_a_fetch_wait_for_the_attach_that_collects_the_job() {
    let said = output(&format!(
        r#"{}; echo home > out/model; mkfifo closed; exec 3<> closed 4> closed 3<&-; $A train >&4 2> /dev/null; echo $?
        $A train 2> said; echo $?; grep -c model.conflict said; cat out/*"#,
        saved()
    ));
    assert_eq!(said, "141\ndone\n74\n1\nhome\nweights\n");
}

#[test]
fn each_conflict_is_named() {
    let said = output(
        r#"mkdir d; $W -q --detach train bash -c 'echo d/* > /dev/null; kill -STOP $$; for i in {1..400}; do echo job > d/$i; done; kill -STOP $$'
        paused; away; for i in {1..400}; do echo home > d/$i; done; step; await '! pgrep -r R,S,D -f "^bash -c echo d" > /dev/null'
        $A train 2> said & await 'mosps | grep -q "^ *[0-9].*bash -c"'; step; wait $!; echo $?; grep -c conflict- said"#,
    );
    assert_eq!(said, "74\n400\n");
}

/// strace holds the runtime before it names the file of the saved changes.
#[test]
fn a_host_that_dies_before_it_has_saved_the_changes_gives_no_success() {
    let said = output(
        r#"$W -q --detach train bash -c 'echo * > /dev/null; kill -STOP $$; echo made > file'
        paused; away; runtime=$(pgrep homenode-runtim)
        strace -f -p $runtime -o /dev/null -e trace=/^rename -e inject=/^rename:delay_enter=1000s 2> attached & tracer=$!
        await 'grep -qs attached attached'; step; await 'test -s "$(echo .local/state/homenode/unsent/draft*)"'
        kill -9 $runtime $tracer; wait 2> /dev/null; touch -d yesterday .local/state/homenode/unsent/draft*
        $A train 2>&1 | grep -c 'are lost'; echo ${PIPESTATUS[0]}"#,
    );
    assert_eq!(said, "1\n137\n");
}

/// The fetch is stopped when home has some of its drafts. Then mosexec is killed, or home loses power.
#[test]
fn an_interrupted_fetch_leaves_no_draft() {
    for end in [
        "kill -9 $first; await '! ls -A out | grep -q fetch'",
        "pkill -9 homenode-guard; kill -9 $first $(pgrep -x homenode-whole)",
    ] {
        let said = output(&format!(
            r#"mkdir out; $W -q --detach train bash -c 'echo out/* > /dev/null; kill -STOP $$; for i in {{1..50}}; do echo $i > out/$i; done'
            paused; away; step; {NOTHING_LEFT}
            strace -DD -f -qq -o /dev/null -e trace=ftruncate -e inject=ftruncate:signal=STOP:when=40 $A train 2> /dev/null & first=$!
            await '[ $(ls -A out | grep -c fetch) -ge 19 ]'; {{ {end}; wait $first; }} 2> /dev/null; {NOTHING_LEFT}
            $A train 2> /dev/null; echo $?; ls -A out | wc -l; cat out/* | wc -l"#
        ));
        assert_eq!(said, "0\n50\n50\n");
    }
}

/// strace holds the deputy in the sync that precedes its confirmation of the writes.
#[test]
fn after_a_power_cut_the_files_that_a_job_has_open_go_on() {
    let said = output(
        r#"echo 0 > log; echo 0 rest > progress
        $W -q --detach train perl -e 'open L, ">>log"; open P, "+<progress"; opendir D, "."; readdir D; kill STOP, $$;
            for (1..3) { syswrite L, "$_\n"; sysseek P, 0, 0; syswrite P, $_; mkdir $_; kill STOP, $$ if $_ < 3 }'
        paused; deputy=$(pgrep -x homenode-whole); thread=$(ps -Lo tid,comm -p $deputy | awk '$2 == "from-log" { print $1 }')
        strace -p $thread -o synced -e trace=fsync -e inject=fsync:delay_enter=1000s 2> attached & tracer=$!
        await 'grep -qs attached attached'; step; await 'grep -qs fsync synced'
        await '! ps -Lo state=,comm= -p $deputy | grep -q "R outbox"'
        pkill -9 homenode-guard; { kill -9 $deputy $tracer; wait; } 2> /dev/null; away
        step; paused; $A train -q 2> said & until grep -q 3 log; do pkill -CONT perl; sleep 0.1; done
        wait $!; echo $?; cat log* progress*"#,
    );
    assert_eq!(said, "0\n0\n1\n2\n3\n3 rest\n");
}

#[test]
fn a_lock_that_home_has_refused_is_not_taken_while_home_is_away() {
    let said = output(
        r#"exec 3> file; flock 3
        $W -q --detach train perl -e 'open F, "file"; for (1..3) { print flock(F, 6) ? "taken\n" : "refused\n"; kill STOP, $$ }' 3>&-
        paused; away; step; paused; exec 3>&-; $A train & await 'mosps | grep -q "^ *[0-9].*perl -e"'; step; step; wait $!"#,
    );
    assert_eq!(said, "refused\nrefused\ntaken\n");
}

/// The host has removed the job's directory, and home goes down before it has removed the record.
#[test]
fn a_collection_that_is_cut_short_frees_the_name_at_the_next_attach() {
    let said = output(&format!(
        r#"$W -q --detach train echo done
        {{ strace -qq -o /dev/null -e trace=/^unlink -e inject=/^unlink:error=EIO:signal=KILL $A train; }} 2> /dev/null
        {NOTHING_LEFT}; $A train 2>&1; echo $?"#
    ));
    assert_eq!(
        said,
        "done\nmosexec: train has been collected before, or its start was interrupted: its name is free now\n125\n"
    );
}

#[test]
fn a_job_whose_handover_fails_can_be_cancelled() {
    let said = output(
        r#"mkdir out; $W -q --detach train bash -c 'echo out/* > /dev/null; kill -STOP $$; echo weights > out/model; kill -STOP $$; kill -STOP $$'
        paused; away; step; paused; export W A; unshare -rm bash -c 'mount -t tmpfs -o size=4k none out; echo > out/filler
        $A train 2>&1 | grep -c "attach again"; mosexec --whole --cancel train 2> /dev/null | cat; echo ${PIPESTATUS[0]}'
        $W --linger 0 --fetch 2> /dev/null; cat out/model"#,
    );
    assert_eq!(said, "1\n143\nweights\n");
}

/// strace kills each fetch at its second rename, when a file of home waits under another name.
#[test]
fn a_fetch_that_is_killed_gives_the_files_of_home_a_name() {
    let said = output(&format!(
        r#"mkdir out; echo a > out/a; echo b > out/b
        $W -q --detach train perl -e 'chdir "out"; stat for qw(a b c); kill STOP, $$; rename "a", "c"; rename "b", "a"; rename "c", "b"'
        paused; away; step; {NOTHING_LEFT}
        strace -f -qq -o /dev/null -e trace=rename -e inject=rename:error=EIO:signal=KILL:when=2 $A train 2> /dev/null; echo $?
        ls -A out; $A train 2> /dev/null; echo $?; cat out/*"#
    ));
    assert_eq!(said, "74\na\nb\n0\nb\na\n");
}
