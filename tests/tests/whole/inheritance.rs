//! What the command inherits from mosexec, and mosexec from the command.

use std::time::Duration;

use testbed::cgroup::Cgroup;

use super::{as_natively, output};

#[test]
fn streams_and_the_status_are_relayed() {
    as_natively(
        r#"head -c 30000000 /dev/urandom > data; cat data | $W cat | cmp - data
        $W sh -c 'echo out; echo err >&2; echo three >&3; exit 42' > out 2> err 3> three; echo $?; cat out err three
        $W sh -c 'for n in $(seq 200); do echo $n; echo e$n >&2; done' 2>&1 | md5sum
        $W cat <(echo one) /dev/stdin <<< two
        $W yes | head -n 1; echo ${PIPESTATUS[0]}
        $W ./missing 2> /dev/null; echo $?; $W ./data 2> /dev/null; echo $?
        $W sh -c 'ls /proc/$$/fd' <&- 7< /dev/null 300> /dev/null
        python3 -c 'import subprocess, sys; print(subprocess.run(sys.argv[1:]).returncode)' $W sh -c 'kill -SEGV $$'"#,
    );
}

#[test]
fn input_that_the_job_does_not_read_is_left_to_the_next_program() {
    as_natively(
        r#"seq 3 | while read n; do $W echo $n; done
        seq 3 | { $W sh -c 'read n; echo job $n'; cat; }
        seq 5 > list; { read n; $W head -n 2; cat; } < list
        exec 4< list; rm list; { $W sh -c 'read n; echo job $n'; cat; } <&4"#,
    );
}

#[test]
fn so_is_the_rest_of_a_long_input() {
    as_natively(
        r#"seq 900000 | { $W head -c 20000 | cksum; $W head -c 2500001 | cksum; $W sh -c 'head -c 99999; exec <&-; echo' | cksum; cksum; }
        seq 900000 | { $W dd bs=1000 count=50 iflag=fullblock status=none | cksum; $W cksum; }
        seq 900000 > list; exec 4< list; rm list; { $W head -c 1234567 | cksum; cksum; } <&4"#,
    );
}

#[test]
fn no_input_is_lost_if_another_process_reads_what_the_job_was_offered() {
    as_natively(
        r#"seq 100000 > all; cat all | {
            $W sh -c 'touch ready; until [ -e go ]; do sleep 0.02; done; cat' <&0 > job &
            await 'test -e ready'; head -c 4096 > other; touch go; wait $!
        }
        tail -c $(($(wc -c < all) - 4096)) job | cat other - | cmp all -; echo $?"#,
    );
}

#[test]
fn a_socket_works_both_ways_and_can_be_half_closed() {
    as_natively(
        r#"python3 - $W <<'END'
import socket, subprocess, sys
ours, theirs = socket.socketpair()
job = subprocess.Popen(sys.argv[1:] + ["tr", "a-z", "A-Z"], stdin=theirs, stdout=theirs)
ours.sendall(b"word"); ours.shutdown(socket.SHUT_WR); job.wait()
# The job's end has not shut the socket down for others.
theirs.sendall(b"!"); theirs.close(); print(ours.makefile().read())
END"#,
    );
}

#[test]
fn each_job_has_its_own_environment_limits_mask_directory_and_signals() {
    as_natively(
        r#"show() { $W sh -c 'echo "$WORD" ${PWD##*/in-}; umask; ulimit -n; ulimit -s; nice; touch new; stat -c %a new; id -u; uname -n'
            $W grep -E '^Sig(Ign|Blk)' /proc/self/status; }
        mkdir in-a in-b
        (cd in-a; umask 077; ulimit -n 100; trap '' INT; export WORD=$'a\xff\n'; show | od -c; stat -c %a new)
        (cd in-b; umask 002; ulimit -s 4000; renice -n 3 $BASHPID > /dev/null; show; stat -c %a new)"#,
    );
}

#[test]
fn a_signal_reaches_the_command_or_its_group_as_it_was_sent() {
    let said = as_natively(
        r#"cat > job <<'END'
(trap 'echo child $n; exit' USR1; trap 'echo too early' USR2; echo > ready; while :; do sleep 0.05 & wait; done) &
trap 'echo command; echo > handled' USR2; trap '' USR1; echo > trapped
while ! wait; do :; done
END
        set -m; $W bash job 2> /dev/null & set +m
        await 'test -e ready -a -e trapped'; kill -USR2 $!; await 'test -e handled'; kill -USR1 -$!; wait $!; echo $?"#,
    );
    assert_eq!(said, "command\nchild\n0\n");
}

#[test]
fn the_job_ends_when_mosexec_is_killed() {
    output(
        r#"$W sh -c 'sleep 1000 & echo > ready; wait' & await 'test -e ready'
        kill -9 $!; wait $! 2> /dev/null; await '! pgrep -f "^sleep 1000" > /dev/null'"#,
    );
}

#[test]
fn make_gets_the_cores_of_the_host() {
    let said = output(
        r#"printf 'all:\n\t@echo $(filter -j%%,$(MAKEFLAGS)) $$CTEST_PARALLEL_LEVEL\nouter:\n\t+@$(W) make -s\n' > Makefile
        $W make; $W -j3 make; $W -j3 make -j5; MAKEFLAGS=-j4 $W -j3 make
        $W -j make | cmp - <(echo -j$(nproc) $(nproc)); make -j77 outer W="$W" | cmp - <(echo -j$(nproc) $(nproc))"#,
    );
    assert_eq!(said, "\n-j3 3\n-j5 3\n-j4 3\n");
}

#[test]
fn a_part_of_a_core_in_a_quota_gets_a_worker() {
    for (share, workers) in [(0.9, 1), (1.75, 2)] {
        let quota = match Cgroup::limited(share, Duration::from_millis(90)) {
            Ok(quota) => quota,
            Err(error) => return eprintln!("NOT RUN: no cgroup can be made: {error:#}"),
        };
        let limited = quota.script();
        let said = output(&format!(
            r#"limited() {{ sh -c '{limited}' sh "$@"; }}; workers=$(($(nproc) < {workers} ? $(nproc) : {workers}))
            echo $(($(limited $W --linger 0 -j printenv CTEST_PARALLEL_LEVEL) - workers)) $(($(limited mosctl cores) - workers))"#
        ));
        assert_eq!(said, "0 0\n", "{share}");
    }
}

#[test]
fn a_mosexec_within_the_job_joins_it() {
    assert_eq!(
        output("$W mosexec --whole --ssh nowhere mosexec echo word"),
        "word\n"
    );
}

#[test]
fn no_file_of_the_job_takes_the_place_of_a_descriptor_that_cannot_cross() {
    let said = output(
        r#"with_socket() { python3 -c 'import os, socket, sys
own = socket.socket(type=socket.SOCK_DGRAM); os.dup2(os.dup(own.fileno()), int(sys.argv[1])); os.execvp(sys.argv[2], sys.argv[2:])' "$@"; }
        with_socket 3 $W python3 -c 'import os; file = open("result", "w"); os.write(3, b"message")' 2>&1 | grep -c 'Bad file'; cat result
        with_socket 0 $W true 2>&1 | grep -c 'cannot pass descriptor 0'"#,
    );
    assert_eq!(said, "1\n1\n");
}
