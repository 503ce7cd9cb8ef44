//! The container outlasts its jobs, and ends by itself.

use super::{NOTHING_LEFT, output, run};

/// Defines `which`, which prints a number that only this container has.
const WHICH: &str =
    "which() { $W bash -c 'cat /dev/id 2> /dev/null || echo $SRANDOM | tee /dev/id'; }; ";

#[test]
fn later_and_concurrent_jobs_share_a_container_until_it_is_ended() {
    let said = output(&format!(
        r#"{WHICH}for n in 1 2 3 4; do $W sh -c 'echo $$' > pid$n & done; wait; sort -u pid? | wc -l
        first=$(which); [ $first = $(which) ] && echo same
        await 'mosctl containers | grep -q " in "'; mosctl containers | awk 'NR > 1 {{ print $1, $3 }}'; mosctl --json containers | grep -c '"ends_in_s"'
        mosctl containers --end 2; {NOTHING_LEFT}; [ $first = $(which) ] || echo another"#
    ));
    assert_eq!(said, "4\nsame\n2 0\n1\nanother\n");
}

#[test]
fn the_option_and_the_configuration_say_for_how_long() {
    output(&format!(
        r#"$W --linger 0 true; {NOTHING_LEFT}; $W --linger 1s true; {NOTHING_LEFT}
        mkdir homenode; echo 'linger = 0' > homenode/mosd.toml
        [ $UID != 0 ] || mount -t overlay -o lowerdir=$HOME:/etc none /etc
        $W true; {NOTHING_LEFT}"#
    ));
}

#[test]
fn a_daemon_keeps_the_container_and_its_changes_arrive() {
    let said = output(&format!(
        r#"$W --linger 0 sh -c 'setsid sh -c "until [ -e go ]; do sleep 0.05; done; echo late > file" < /dev/null > /dev/null 2>&1 &'
        mosctl containers | grep -c 'after its'; touch go; {NOTHING_LEFT}; cat file"#
    ));
    assert_eq!(said, "1\nlate\n");
}

#[test]
fn ending_a_container_kills_its_jobs_and_keeps_their_changes() {
    let said = run(
        r#"$W sh -c 'exec 3> file; echo word >&3; exec sleep 1000' & await 'pgrep -f "^sleep 1000" > /dev/null'
        mosctl containers --end; wait $!; echo $?; cat file"#,
    );
    assert_eq!(said.stdout, "137\nword\n", "{said:?}");
}

#[test]
fn other_programs_get_another_container() {
    let said = output(&format!(
        r#"{WHICH}mkdir bin; cp $(dirname $(type -p mosexec))/{{mosexec,mosd,homenode-runtime,homenode-homeproxy}} bin
        W=bin/$W; first=$(which); [ $first = $(which) ] && echo same
        cp bin/mosexec new; mv new bin/mosexec; [ $first = $(which) ] || echo another"#
    ));
    assert_eq!(said, "same\nanother\n");
}

#[test]
fn nothing_is_left_when_the_deputy_is_killed() {
    let said = run(&format!(
        r#"$W sh -c 'echo > ready; exec sleep 1000' & await 'test -e ready'
        kill -9 $(mosctl containers | awk 'NR == 2 {{ print $2 }}'); wait $!; echo $?; {NOTHING_LEFT}; pgrep -f '^sleep 1000'; $W echo again"#
    ));
    assert_eq!(said.stdout, "137\nagain\n", "{said:?}");
    assert!(
        said.stderr
            .contains("its latest changes of files may be missing"),
        "{said:?}"
    );
}

#[test]
fn tools_show_the_job() {
    let said = output(
        r#"$W sleep 1000 & await 'mosps | grep -q "sleep 1000"'; mosps | grep -c ' 2 .*whole.*sleep 1000'; kill $!; wait
        $W -v --report true 2>&1 | cut -c 1-33 | head -n 2"#,
    );
    assert_eq!(
        said,
        "1\nmosexec: the whole job runs on 2,\nmosexec: the whole job has run on\n"
    );
}
