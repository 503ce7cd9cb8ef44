//! A job's processes at home: by their pid files, and by the ids that `mosps` shows.

use super::{NOTHING_LEFT, as_natively, output};

#[test]
fn a_process_lives_at_home_and_gets_signals_however_its_pid_file_is_made() {
    for (file, make) in [
        ("a.pid", "echo $$ > a.pid"),
        ("pidfile", "printf %s $$ > draft; mv draft pidfile"),
        (
            "X0-lock",
            r#"printf "%10d\n" $$ > draft; ln draft X0-lock; rm draft"#,
        ),
        (
            "pids/web",
            r#"mkdir pids; echo 1234567890 > pids/web; echo $$ 1<> pids/web; truncate -s ${#$} pids/web"#,
        ),
        ("dev.lock", r#"echo "{\"pid\": $$}" > dev.lock"#),
    ] {
        let said = as_natively(&format!(
            r#"mkfifo begun; echo old > setting
            $W bash -c 'trap "cat setting; : > heard" HUP; trap "echo last > result; exit 3" TERM; read < setting
                {make}; [ $(tr -dc 0-9 < {file}) = $$ ] && [ $(stat -c %s {file}) = $(cat {file} | wc -c) ] && echo own id
                echo > begun; while :; do sleep 0.02; done' &
            read < begun; pid=$(tr -dc 0-9 < {file}); kill -0 $pid && cat /proc/$pid/comm > name
            echo new > setting; kill -HUP $pid; await '[ -e heard ]'
            kill $pid; await '! kill -0 $pid 2> /dev/null'; cat result > seen; wait $!; echo $?; cat name seen"#
        ));
        assert_eq!(said, "own id\nnew\n3\nbash\nlast\n", "{file}");
    }
}

#[test]
fn a_daemon_is_stopped_resumed_and_killed_by_its_pid_file() {
    let said = output(&format!(
        r#"$W sh -c 'for _ in 1 2; do sleep 997 > /dev/null 2>&1 & echo $! >> all.pids; done'
        has() {{ await "[ \"\$(mosps --json | grep -c '\"state\": \"$1\"')\" = $2 ]"; }}
        set -- $(cat all.pids); mosps -o pid | grep -cw -e $1 -e $2
        kill -STOP $1; has T 1; kill -CONT $1; has T 0; kill -9 $1; has S 1
        $W sh -c 'kill $(tail -n 1 all.pids); while kill -0 $(tail -n 1 all.pids) 2> /dev/null; do sleep 0.02; done'
        kill -0 $2 2> /dev/null || echo gone; mosctl containers --end; {NOTHING_LEFT}"#
    ));
    assert_eq!(said, "2\ngone\n");
}

#[test]
fn a_lock_that_is_a_link_names_a_living_process() {
    let said = as_natively(
        r#"mkfifo begun; $W sh -c 'ln -s box-$$ SingletonLock; [ $(readlink SingletonLock) = box-$$ ] && echo own id
            echo > begun; exec sleep 997' &
        read < begun; link=$(readlink SingletonLock); kill ${link#box-}; wait $! 2> /dev/null; echo $?"#,
    );
    assert_eq!(said, "own id\n143\n");
}

#[test]
fn no_other_number_is_changed() {
    let said = as_natively(
        r#"$W sh -c 'echo $$ > count; echo "size = $$" > uv.lock; printf "%s\n" $$ /tmp/a.$$ > a.pid
            echo $$ > long.pid; seq 2000 | sed s/^/x/ > rest; cat rest >> long.pid'
        own=$(cat count); grep -c "^size = $own$" uv.lock; grep -c "^/tmp/a.$own$" a.pid; cat count rest | cmp - long.pid"#,
    );
    assert_eq!(said, "1\n1\n");
}

#[test]
fn kill_takes_the_ids_of_mosps() {
    let said = output(
        r#"$W sh -c 'sleep 996 & wait $!; echo $?' 2> /dev/null &
        await 'pid=$(mosps -o pid,command | awk "\$2 == \"sleep\" { print \$1 }"); [ $pid ]'; kill -USR1 $pid; wait $!
        kill -0 $pid 2> /dev/null || echo gone"#,
    );
    assert_eq!(said, "138\ngone\n");
}

#[test]
fn a_detached_job_outlasts_a_logout_and_its_pid_file_holds_again() {
    let said = output(
        r#"$W -q --detach job sh -c 'trap "[ \$(cat a.pid) = \$\$ ] && echo own id; exit" USR1; echo $$ > a.pid; while sleep 0.02; do :; done'
        await '[ -s a.pid ]'; first=$(cat a.pid); deputy=$(pgrep -x homenode-whole)
        halt $deputy; kill $first; kill -9 $deputy; await '! kill -0 $first 2> /dev/null'
        $W --attach job & await '[ "$(cat a.pid)" != $first ]'; kill -USR1 $(cat a.pid); wait $!; echo $?"#,
    );
    assert_eq!(said, "own id\n0\n");
}
