//! A host whose processes are stopped while its kernel answers, and a command that has not begun there.

use super::{output, run};

/// Four containers wait at once: one whose job only says nothing, one for the timeout, one for Ctrl-C, and one for a
/// host that comes back.
#[test]
fn a_host_whose_runtime_is_stopped_is_silent() {
    let said = run(r#"start() {
            env --default-signal $W --host-timeout $2 sh -c 'echo begun; until [ -e go ]; do sleep 0.1; done' &> $1 &
            eval $1=$!; await "grep -qs begun $1"; runtime=$(pgrep -nx homenode-runtim)
        }
        start quiet 3h; start lost 9s; halt $runtime; start ended 1h; halt $runtime; start back 2h; halt $runtime
        kill -INT $ended; wait $ended; echo $?; await 'grep -q silent back'; kill -CONT $runtime
        wait $lost; echo $?; touch go; wait $back; echo $?; wait $quiet; grep -c 'is silent' lost quiet
        grep -c 'is back' back; kill -CONT $(pgrep homenode-runtim)"#);
    assert_eq!(said.stdout, "130\n137\n0\nlost:1\nquiet:0\n1\n", "{said:?}");
}

#[test]
fn a_signal_ends_a_job_whose_changes_do_not_arrive() {
    let said = run(
        r#"$W sh -c 'touch ready; until [ -e go ]; do sleep 0.02; done; echo late > file' 2> said & job=$!
        await 'test -e ready'; deputy=$(pgrep -x homenode-whole)
        strace -p $(ps -Lo tid,comm -p $deputy | awk '$2 == "from-log" { print $1 }') -o /dev/null -P $PWD/file \
            -e inject=pwrite64:delay_enter=1000s 2> attached & tracer=$!
        await 'grep -qs attached attached'; touch go; await 'test -e file && ! pgrep -x homenode-leader > /dev/null'
        await '! kill $job 2> /dev/null'; wait $job; echo $?; grep -c 'go on arriving' said
        kill -9 $tracer; await 'test -s file'"#,
    );
    assert_eq!(said.stdout, "143\n1\n", "{said:?}");
}

/// mosexec refuses the first working directory, and the container lacks the second.
#[test]
fn a_command_that_has_not_begun_runs_at_home_with_its_input() {
    let said = output(
        r#"mkdir -p top/hidden empty
        for directory in /proc ~/top/hidden; do
            cd $directory; echo input | $W -q --or-home --there ~/top=$HOME/empty sh -c 'grep -c homenode /proc/1/comm; cat'
        done"#,
    );
    assert_eq!(said, "0\ninput\n".repeat(2));
}
