//! kill -9 of each part, and changes that home cannot make: home's files are sound, the user is told, and `--fetch` gets the rest.

use super::{NOTHING_LEFT, output, run};

/// `pause JOB` starts a job, and returns when its command has stopped itself. `$inner` is that command, `$job` its mosexec.
/// `delay PID NAME CALLS` has strace (`$tracer`) delay the calls of one `$thread`.
pub(super) const PAUSE: &str = r#"pause() {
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
        pause 'mv ready moved; cp moved ready; rm moved; sync ready; ls old > /dev/null; sleep 0; kill -STOP $$
            mv old new; rm gone; echo job > both; echo end >> long; echo made > new/made; exec 3> half; echo part >&3; exec sleep 1000'
        halt $deputy; kill -CONT $inner; await 'pgrep -f "^sleep 1000" > /dev/null'; {before_kill}
        kill -9 $deputy; kill -CONT $job
        wait $job 2> /dev/null; echo $?; {NOTHING_LEFT}; grep -c -e --fetch said; echo home > both; ls -d old gone
        $W true 2>&1 | sed "s|$PWD/||g; s/ls > .* ago/.../"; $W --fetch 2>&1 | sed "s|$PWD/||g"; echo ${{PIPESTATUS[0]}}
        cat new/* both* half; cmp long expected; dated_back .; ls -d old gone 2> /dev/null; $W --fetch 2>&1"#
    ));
    assert_eq!(
        said.stdout,
        "137\n1\ngone\nold\n\
         mosexec: changes of `sh -c touch ready; ..., are missing here: both, half, long and 2 more\n\
         mosexec: `mosexec --whole --embedded 2 --fetch` gets them, and --discard drops them\n\
         mosexec: half is incomplete, and dated back to 1970\n\
         mosexec: both has been changed both at home and by the job: the job's version is both.conflict-2-1\n\
         mosexec: the changes of 5 files are fetched from 2\n74\n1\nmade\nhome\njob\npart\n./half\n\
         mosexec: 2 has no changes that did not reach home\n",
        "{said:?}"
    );
}

/// strace holds the deputy in the write of a file.
#[test]
fn a_deputy_that_is_killed_within_a_batch_leaves_no_file_that_looks_finished() {
    // Either of the two survivors is enough.
    for disable in ["pkill -9 homenode-guard", "kill -STOP $job"] {
        let said = run(&format!(
            r#"{PAUSE}pause 'kill -STOP $$; until [ -e go ]; do sleep 0.05; done; exec 3> half; echo part >&3; sleep 1000'
            kill -CONT $job; await '! grep -q "^State:.T" /proc/$inner/status'; {disable}
            strace -f -p $deputy -o /dev/null -e trace=pwrite64 -P $PWD/half -e inject=pwrite64:delay_exit=1000s 2> attached & tracer=$!
            await 'grep -qs attached attached'; touch go; await 'test -s half'; kill -9 $deputy $tracer
            await 'test -n "$(dated_back half)"'
            kill -CONT $job; wait 2> /dev/null; {NOTHING_LEFT}; grep -c 'half is incomplete' said"#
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

/// Defines `behind COMMANDS`, which runs a job on the disk `small`. Home fills that disk when the job has started, so
/// the job's writes succeed. It has read their bytes before, so they are made before home reports the first failure. The
/// job's messages are in `said`.
const FILLED: &str = r#"head -c 3000000 /dev/urandom > given; mkdir small
cat > filled <<'END'
mount -t tmpfs -o size=4m none small; cd small
behind() {
    rm -f ../begun ../go; : > filler
    $W sh -c "cp ../given /dev/null; touch ../begun; until [ -e ../go ]; do sleep 0.02; done; $1" 2> ../said &
    until [ -e ../begun ]; do sleep 0.02; done; cat ../given ../given 2> /dev/null > filler; touch ../go; wait $!
    echo $?
}
END
"#;

fn on_a_filled_disk(script: &str) -> String {
    output(&format!(
        "{FILLED}cat filled - > script <<'END'\n{script}\nmosctl containers --end\nEND\nW=$W unshare -rm bash script"
    ))
}

#[test]
fn what_a_full_disk_has_refused_is_fetched_when_it_has_room() {
    let said = on_a_filled_disk(
        r#"echo old > result; behind 'cp ../given part; mv part result'; cat result
        grep -c 'No space left\|--fetch' ../said
$W -q cat result; $W --fetch 2> /dev/null; echo $?; cat result
$W --linger 0 true 2>&1 | grep -c -e --fetch; rm filler; $W --fetch 2> /dev/null; echo $?; cmp ../given result; ls -A
$W true
rm result; behind 'cp ../given more'; $W --discard 2>&1; $W true"#,
    );
    assert_eq!(
        said,
        "74\nold\n2\nold\n125\nold\n1\n0\nresult\n74\nmosexec: the changes that 2 has kept are discarded\n"
    );
}

#[test]
fn after_a_failure_home_removes_truncates_and_replaces_nothing() {
    let said = on_a_filled_disk(
        r#"for name in moved cut patched replaced again; do cp ../given ../$name; done; mkdir ../tree
        echo leaf > ../tree/leaf
behind 'mv ../moved .; cd ..; : > cut; echo x | dd of=patched conv=notrunc status=none; sed -i 1d replaced; rm -r tree again
    echo new > again; echo made > made; echo scratch > scratch; sync scratch; rm scratch'
check() { for name in moved cut patched replaced again; do cmp -s ../given ../$name && printf y || printf n; done
cat ../tree/leaf ../made; }
check; grep -c 'an earlier change has failed' ../said; test -e ../scratch; echo $?
$W --fetch 2> /dev/null; echo $?; check
rm filler; $W --fetch 2> /dev/null; echo $?; check 2> /dev/null; cmp ../given moved; cat ../again ../cut
ls -A .. | grep -c 'sed\|fetch'"#,
    );
    assert_eq!(
        said,
        "74\nyyyyyleaf\nmade\n8\n1\n125\nyyyyyleaf\nmade\n0\nnnnnnmade\nnew\n0\n"
    );
}

#[test]
fn changes_are_saved_on_a_host_that_has_room_for_one_copy() {
    let said = on_a_filled_disk(
        r#"mkdir ../host; mount -t tmpfs -o size=4500k none ../host; mkdir ../host/tmp
        cover --bind ../host/tmp
export XDG_STATE_HOME=$HOME/host HOMENODE_CACHE=$HOME/host/cache; behind 'cp ../given result'
grep -c 'not lost' ../said
mount -o remount,size=20m ../host; rm filler; $W --fetch 2> /dev/null; cmp ../given result && echo fetched"#,
    );
    assert_eq!(said, "74\n1\nfetched\n");
}

#[test]
fn changes_that_cannot_be_saved_wait_for_room() {
    let said = on_a_filled_disk(
        r#"mkdir ../host; mount -t tmpfs -o size=100k none ../host
export XDG_STATE_HOME=$HOME/host HOMENODE_CACHE=$HOME/host/cache; behind 'cp ../given result'
grep -c 'cannot save' ../said
mount -o remount,size=20m ../host; rm filler; $W --fetch 2> /dev/null; cmp ../given result && echo fetched"#,
    );
    assert_eq!(said, "74\n1\nfetched\n");
}

#[test]
fn saved_changes_outlast_a_holiday_and_the_cache() {
    let said = on_a_filled_disk(
        r#"behind 'cp ../given result'; mosctl containers --end; rm -r filler ../.cache; cd ..
touch -d '400 days ago' .local/state/homenode/unsent/*; $W true 2>&1 | grep -o 'saved .*' | sed "s|$PWD||"
# The last release has saved them here.
mkdir -p .cache/unsent; mv .local/state/homenode/unsent/* .cache/unsent; $W --fetch 2> /dev/null
cmp given small/result && echo fetched"#,
    );
    assert_eq!(
        said,
        "74\nsaved 400 days ago, are missing here: /small/result\nfetched\n"
    );
}

#[test]
fn a_lost_job_removes_its_incomplete_targets() {
    let said = run(&format!(
        r#"printf '%s\n' 'all: download joined done' 'done: ; echo whole > $@' \
            'download: ; {{ echo part; sleep $(PAUSE); echo rest; }} > $@' 'joined: ; echo part > $@; sleep $(PAUSE); echo rest >> $@' > Makefile
        for loss in 'kill -9 $deputy' 'mosctl containers --end'; do
            rm -f download joined done; $W make -s -j3 PAUSE=1000 2> /dev/null & job=$!
            await 'test -s download -a -s joined -a -s done'; $W sync joined done
            deputy=$(mosctl containers | awk 'NR == 2 {{ print $2 }}')
            eval $loss; wait $job 2> /dev/null; {NOTHING_LEFT}; $W make -j1 PAUSE=0 | grep -c whole
            cat download joined | xargs
        done"#
    ));
    assert_eq!(
        said.stdout,
        "0\npart rest part rest\n".repeat(2),
        "{said:?}"
    );
}

#[test]
fn a_fetch_gets_the_results_so_far_of_a_job_that_runs_on() {
    let said = run(&format!(
        r#"{PAUSE}pause 'kill -STOP $$; echo 1 > epoch; kill -STOP $$; echo 2 > epoch; kill -STOP $$; sleep 1000'
        halt $deputy
        for _ in 1 2; do
            kill -CONT $inner; sleep 0.2; await 'grep -q "^State:.T" /proc/$inner/status'
            $W --host-timeout 1h --fetch 2>&1 | grep -c 'still runs'; cat epoch*
        done; kill -9 $deputy; kill -CONT $job; wait 2> /dev/null"#
    ));
    assert_eq!(said.stdout, "1\n1\n1\n2\n", "{said:?}");
}

/// A peer that does not read keeps the runtime alive, so home withdraws the failed change while the container ends.
#[test]
fn what_a_full_disk_has_refused_outlasts_the_end_of_a_running_job() {
    let said = output(
        r#"head -c 3000000 /dev/urandom > given; mkdir small
        cat > script <<'END'
mount -t tmpfs -o nr_inodes=1 none small
python3 -c 'import socket as s, time; own = s.create_server("socket", family=s.AF_UNIX); time.sleep(1000)' & peer=$!
until [ -e socket ]; do sleep 0.02; done
$W python3 -c 'import shutil, socket as s, time
shutil.copy("given", "small"); own = s.socket(s.AF_UNIX); own.connect("socket"); own.settimeout(1)
try: own.sendall(bytes(50_000_000))
except TimeoutError: open("ready", "w").close(); time.sleep(1000)' 2> said & job=$!
until [ -e ready ]; do sleep 0.02; done
mosctl containers --end & wait $job 2> /dev/null; kill $peer; wait 2> /dev/null; grep -c -e --fetch said
mount -o remount,nr_inodes=9 small; $W --linger 0 --fetch 2> /dev/null; cmp given small/given && echo fetched
END
        W=$W unshare -rm bash script"#,
    );
    assert_eq!(said, "1\nfetched\n");
}

/// The job's line goes to a terminal, which waits for no other change.
#[test]
fn nobody_hears_of_an_fsync_in_a_private_directory_before_home_has_made_it() {
    let said = run(
        r#"$W true; prlimit --fsize=1000000 --pid $(mosctl containers | awk 'NR == 2 { print $2 }')
        echo 'mkdir -m 700 $1; dd if=/dev/zero of=$1/file bs=$1 count=1 conv=fsync status=none; echo synced' > job
        script -qec "$W -q sh job 1k" /dev/null | grep -c synced
        script -qc "$W -q sh job 2M; echo status \$?" /dev/null > said; grep -c 'status 137' said
        grep -c synced said; grep -c 'fsync of .*2M/file' said
        await 'ls .local/state/homenode/unsent 2> /dev/null | grep -qv draft'; $W --fetch 2> /dev/null
        stat -c %s */file*"#,
    );
    assert_eq!(said.stdout, "1\n1\n0\n1\n1024\n2097152\n", "{said:?}");
}

/// A limit of the deputy refuses the write.
#[test]
fn an_fsync_fails_if_home_cannot_write_the_file() {
    let said = run(
        r#"$W true; prlimit --fsize=1000000 --pid $(mosctl containers | awk 'NR == 2 { print $2 }')
        for file in file /tmp/file; do $W -q dd if=/dev/zero of=$file bs=2M count=1 conv=fsync; echo $?; done"#,
    );
    assert_eq!(said.stdout, "1\n1\n", "{said:?}");
}

/// So many writers keep the file server busy that some are within open(2) when they are told to stop.
#[test]
fn a_file_that_a_job_is_just_truncating_when_mosexec_is_killed_is_dated_back() {
    let said = run(r#"for round in {1..8}; do
            mkdir $round; $W sh -c "for n in \$(seq 4); do while :; do echo whole > $round/\$n; done & done; wait" & job=$!
            await "[ \$(ls $round | wc -l) = 4 ]"; kill -9 $job; wait $job 2> /dev/null
            await "! pgrep -f '^sh -c for n' > /dev/null"; $W true 2> /dev/null
        done
        mosctl containers --end; find [1-8] -type f -size 0 -newermt 1971-01-01"#);
    assert_eq!(said.ok(), "");
}
