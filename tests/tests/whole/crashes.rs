//! kill -9 of each part, and changes that home cannot make: home's files are sound, the user is told, and `--fetch` gets the rest.

use super::{NOTHING_LEFT, output, run};

/// `pause JOB` starts a job, and returns when its command has stopped itself. `$inner` is that command, `$job` its mosexec.
/// `delay PID NAME CALLS` has strace (`$tracer`) delay the calls of one `$thread`.
const PAUSE: &str = r#"pause() {
    $W sh -c "touch ready; ls > /dev/null; $1" 2> said & job=$!
    await 'test -e ready && grep -q "^State:.T" /proc/$job/status'
    inner=$(pgrep -f '^sh -c touch ready'); deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
}
delay() {
    thread=$(ps -Lo tid,comm -p $1 | awk -v name=$2 '$2 == name { print $1 }')
    strace -p $thread -o /dev/null -e inject=$3 2> attached & tracer=$!
    await 'grep -qs attached attached'
}
dated_back() { find "$@" -type f ! -newermt 1971-01-01; }
"#;

#[test]
fn what_a_killed_deputy_has_not_got_is_fetched() {
    kill_the_deputy_and_fetch("true");
}

/// strace holds the runtime's thread that has killed the container, so the other threads see the job's end first.
#[test]
fn a_runtime_that_is_slow_after_its_kill_dates_back_no_finished_file() {
    kill_the_deputy_and_fetch(
        "strace -f -p $(pgrep -P $deputy homenode-runtim) -o /dev/null -e inject=pidfd_send_signal:delay_exit=1s 2> attached &
        await 'grep -qs attached attached'",
    );
}

/// Runs the commands `before_kill` when the job has made its changes.
fn kill_the_deputy_and_fetch(before_kill: &str) {
    let said = run(&format!(
        r#"{PAUSE}mkdir old; echo 1 > old/kept; echo 2 > gone; echo 3 > both; seq 50000 > long; cp long expected; echo end >> expected
        pause 'mv ready moved; cp moved ready; rm moved; ls old > /dev/null; sleep 0; kill -STOP $$
            mv old new; rm gone; echo job > both; echo end >> long; echo made > new/made; exec 3> half; echo part >&3; exec sleep 1000'
        halt $deputy; kill -CONT $inner; await 'pgrep -f "^sleep 1000" > /dev/null'; {before_kill}
        kill -9 $deputy; kill -CONT $job
        wait $job 2> /dev/null; echo $?; {NOTHING_LEFT}; grep -c -e --fetch said; echo home > both; ls -d old gone
        $W true 2>&1; $W --fetch 2>&1 | sed "s|$PWD/||g"; echo ${{PIPESTATUS[0]}}
        cat new/* both* half; cmp long expected; dated_back .; ls -d old gone 2> /dev/null; $W --fetch 2>&1"#
    ));
    assert_eq!(
        said.stdout,
        "137\n1\ngone\nold\n\
         mosexec: changes of an earlier job are missing here: `mosexec --whole --embedded 2 --fetch` gets them, and --discard drops them\n\
         mosexec: half is incomplete, and dated back to 1970\n\
         mosexec: both has been changed both at home and by the job: the job's version is both.conflict-2-1\n\
         mosexec: the changes of 5 files are fetched from 2\n74\n1\nmade\nhome\njob\npart\n./half\n\
         mosexec: 2 has no changes that did not reach home\n",
        "{said:?}"
    );
}

/// strace kills the deputy when it is about to date a file back, which it has just written.
#[test]
fn a_deputy_that_is_killed_within_a_batch_leaves_no_file_that_looks_finished() {
    // Either of the two survivors is enough.
    for disable in ["pkill -9 homenode-guard", "kill -STOP $job"] {
        let said = run(&format!(
            r#"{PAUSE}pause 'kill -STOP $$; until [ -e go ]; do sleep 0.05; done; exec 3> half; echo part >&3; sleep 1000'
            kill -CONT $job; await '! grep -q "^State:.T" /proc/$inner/status'; {disable}
            strace -f -p $deputy -o /dev/null -e trace=utimensat -P $PWD/half -e inject=utimensat:signal=KILL 2> attached &
            await 'grep -qs attached attached'; touch go; await 'test -s half && test -n "$(dated_back half)"'
            kill -CONT $job; wait; {NOTHING_LEFT}; grep -c 'half is incomplete' said"#
        ));
        assert_eq!(said.stdout, "1\n", "{said:?}");
    }
}

#[test]
fn the_files_of_a_killed_job_do_not_look_finished() {
    for (kill, teller) in [
        (
            "kill -9 $job",
            "await 'mosctl containers | grep -q \" in \"'; $W true 2> said",
        ),
        (
            "kill -9 $job; await 'test -n \"$(dated_back half)\"'; mosctl containers --end",
            &format!("{NOTHING_LEFT}; $W true 2> said"),
        ),
        ("mosctl containers --end", "true"),
        ("pkill -9 homenode-init", "true"),
        // When the runtime continues, its next look at the open files is overdue.
        (
            "halt $(pgrep homenode-runtim); pkill -9 homenode-init; sleep 1; pkill -CONT homenode-runtim",
            "true",
        ),
        // The thread that follows the job learns of its end a second after the container has ended.
        (
            "delay $(pgrep homenode-runtim) job recvmsg:delay_exit=1s; pkill -9 homenode-init",
            "true",
        ),
        // The deputy reads of the job's end a second after the lane of the log has closed.
        (
            "delay $deputy from-host recvfrom:delay_exit=1s:when=1; pkill -9 homenode-init",
            "true",
        ),
    ] {
        let said = run(&format!(
            r#"{PAUSE}echo old > opened; pause 'echo whole > done; sync done; exec 3> half 4>> opened; echo part >&3; kill -STOP $$; sleep 1000'
            kill -CONT $job; await 'test -s half'; {kill}; wait $job 2> /dev/null; echo $?; {teller}; dated_back done half opened; grep -c 'half is incomplete' said"#
        ));
        assert_eq!(said.stdout, "137\nhalf\n1\n", "{kill}: {said:?}");
    }
}

/// The runtime is told that a name is gone while a lookup beside it waits for home, so one of its threads waits for that lookup.
/// The deputy reads no request meanwhile, and a second strace shows when the runtime has got the lookup.
#[test]
fn a_killed_runtime_leaves_no_process_that_waits_for_it() {
    let said = run(&format!(
        r#"{PAUSE}mkdir large unseen; (cd large; touch $(seq 9000)); pause 'test -e large/1; kill -STOP $$; test -e large/unknown'
        delay $deputy from-host all:delay_enter=1000s; await 'grep -q "^State:.t" /proc/$thread/status'
        runtime=$(pgrep -P $deputy homenode-runtim); strace -f -p $runtime -qq -s 9999 -e trace=read 2> unseen/requests & spy=$!
        await '! grep -q "^TracerPid:.0" /proc/$runtime/task/*/status'; kill -CONT $inner; await 'grep -q unknown unseen/requests'; kill $spy; wait $spy
        rm large/1; await 'grep -qs "^State:.D" /proc/$runtime/task/*/status'
        kill -9 $runtime; await '! test -e /proc/$inner'; kill -9 $tracer; kill -CONT $job; wait $job 2> /dev/null; echo $?; {NOTHING_LEFT}"#
    ));
    assert_eq!(said.stdout, "137\n", "{said:?}");
}

/// Another timeout makes another container. Its fetch asks the first one's runtime, which does not answer.
#[test]
fn a_fetch_that_waits_for_a_stopped_runtime_ends_with_its_container() {
    let said = run(&format!(
        r#"$W true; first=$(pgrep homenode-runtim); halt $first; $W --host-timeout 1h --fetch 2> /dev/null & job=$!
        await 'ps -eLo comm | grep -qx job'; pkill -9 -n homenode-init; wait $job 2> /dev/null; echo $?
        await '[ "$(pgrep homenode-runtim)" = $first ]'; kill -CONT $first; mosctl containers --end; {NOTHING_LEFT}"#
    ));
    assert_eq!(said.stdout, "137\n", "{said:?}");
}

#[test]
fn what_a_full_disk_has_refused_is_fetched_when_it_has_room() {
    let said = output(
        r#"head -c 3000000 /dev/urandom > given; mkdir small
        cat > script <<'END'
mount -t tmpfs -o size=4m none small; cd small; cp ../given filler; echo old > result
$W sh -c 'cp ../given part; mv part result' 2> ../said; echo $?; cat result; grep -c 'No space left\|--fetch' ../said
$W -q cat result; $W --fetch 2> /dev/null; echo $?
$W --linger 0 true 2>&1 | grep -c -e --fetch; rm filler; $W --fetch 2> /dev/null; echo $?; cmp ../given result; ls; $W true
$W cp ../given more 2> /dev/null; $W --discard 2>&1; $W true; mosctl containers --end
END
        W=$W unshare -rm sh script"#,
    );
    assert_eq!(
        said,
        "74\nold\n2\nold\n74\n1\n0\nresult\nmosexec: the changes that 2 has kept are discarded\n"
    );
}

/// A peer that does not read keeps the runtime alive, so home withdraws the failed change while the container ends.
#[test]
fn what_a_full_disk_has_refused_outlasts_the_end_of_a_running_job() {
    let said = output(
        r#"head -c 3000000 /dev/urandom > given; mkdir small
        cat > script <<'END'
mount -t tmpfs -o size=1m none small
python3 -c 'import socket as s, time; own = s.create_server("socket", family=s.AF_UNIX); time.sleep(1000)' & peer=$!
until [ -e socket ]; do sleep 0.02; done
$W python3 -c 'import shutil, socket as s, time
shutil.copy("given", "small"); own = s.socket(s.AF_UNIX); own.connect("socket"); own.settimeout(1)
try: own.sendall(bytes(50_000_000))
except TimeoutError: open("ready", "w").close(); time.sleep(1000)' 2> said & job=$!
until [ -e ready ]; do sleep 0.02; done
mosctl containers --end & wait $job 2> /dev/null; kill $peer; wait 2> /dev/null; grep -c -e --fetch said
mount -o remount,size=8m small; $W --linger 0 --fetch 2> /dev/null; cmp given small/given && echo fetched
END
        W=$W unshare -rm sh script"#,
    );
    assert_eq!(said, "1\nfetched\n");
}

#[test]
fn an_fsync_fails_if_home_cannot_write_the_file() {
    let said = run(r#"unshare -rm sh -c "mount -t tmpfs -o size=1m none /mnt
            $W --linger 0 dd if=/dev/zero of=/mnt/file bs=2M count=1 conv=fsync; echo \$?""#);
    assert_eq!(said.stdout, "1\n", "{said:?}");
}

#[test]
fn saved_changes_expire() {
    let said = output(&format!(
        r#"mkdir -p .cache/unsent; chmod 700 .cache; cd .cache/unsent; touch -d '15 days ago' old; touch -d '13 days ago' young
        $W --linger 0 true; {NOTHING_LEFT}; ls"#
    ));
    assert_eq!(said, "young\n");
}
