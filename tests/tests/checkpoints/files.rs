//! Files that a job renames, rewrites or removes after its checkpoint, and checkpoints at a signal.

use super::jobs::passes;

#[test]
fn an_output_is_not_mixed_up_with_a_later_file_of_its_name() {
    // The next part is a new file, or the same inode.
    for keep in ["mv", "cp"] {
        passes(&format!(
            r#"
            start mosexec -- sh -c 'for part in a b; do
                {{ echo $part first; [ $part = a ] || echo more; : > at-$part
                   until [ -e go-$part ]; do sleep 0.02; done; echo $part last; }} > part.tmp
                {keep} part.tmp $part.out; done'
            await '[ -e at-a ]'
            migrate $job checkpoint saved
            : > go-a
            await '[ -e at-b ]'
            crash
            : > go-b
            mosexec --restart saved
            [ "$(echo $(cat a.out b.out))" = "a first a last b first more b last" ]"#
        ));
    }
}

#[test]
fn a_log_that_has_been_rotated_is_refused() {
    passes(
        r#"
        start mosexec -- sh -c 'exec 3>> log; echo old >&3; seq 9999 >&3; echo ready; until [ -e over ]; do sleep 0.02; done'
        await 'grep -qs ready out'
        migrate $job checkpoint saved --kill
        { echo new; seq 20000; } > log
        fails 125 "log has changed" mosexec --restart saved"#,
    );
}

/// A job that appends to `log`, and writes to its standard output, before and after it has waited.
const LOGS: &str = r#"
start mosexec -- sh -c 'exec 3>> log; echo first >&3; echo ready; until [ -e over ]; do sleep 0.02; done; echo last >&3; echo end'
await 'grep -qs ready out'
"#;

#[test]
fn what_others_append_after_a_job_is_saved_and_killed_stays_in_its_place() {
    passes(&format!(
        r#"{LOGS}
        migrate $job checkpoint saved --kill
        echo other | tee -a log >> out
        touch over
        mosexec --restart saved >> out
        [ "$(echo $(cat log out) saved*)" = "first other last ready other end saved" ]
        # Now the job has run since its checkpoint.
        mosexec --restart saved >> out 2> said
        [ "$(echo $(cat log out saved.aside-*/*-log))" = "first last ready end other last" ]"#
    ));
}

#[test]
fn what_a_restart_cuts_off_is_set_aside() {
    passes(&format!(
        r#"{LOGS}
        migrate $job checkpoint saved
        echo other | tee -a log >> out
        touch over
        wait $job
        mosexec --restart saved >> out 2> said
        [ "$(echo $(cat log out))" = "first last ready end" ]
        [ "$(echo $(cat saved.aside-*/*-log saved.aside-*/*-out))" = "other last other end" ]
        grep -q "log and another file after the checkpoint is set aside in $(pwd -P)/saved.aside-" said
        [ $(stat -c %a saved.aside-*) = 700 ]"#
    ));
}

#[test]
fn what_a_restart_overwrites_is_set_aside() {
    passes(
        r#"
        printf 1234 | tee mapped > unchanged
        start mosexec -- python3 -c 'import mmap, os, time
maps = [mmap.mmap(os.open(name, os.O_RDWR), 4) for name in ("mapped", "unchanged")]
output = open("output", "w"); print("own", file=output, flush=True); print("ready", flush=True)
while not os.path.exists("over"): time.sleep(0.02)'
        await 'grep -qs ready out'
        migrate $job checkpoint saved --kill
        echo of-another | tee mapped > output
        touch over
        mosexec --restart saved 2> said
        [ "$(echo $(cat output mapped) $(cat saved.aside-*/*))" = "own 1234 of-another of-another" ]"#,
    );
}

#[test]
fn options_of_sockets_and_seals_are_kept() {
    passes(
        r#"
        cat > job.py <<'END'
import fcntl, mmap, os, struct, time
from socket import *
listener = create_server(("127.0.0.1", 0))
sockets = [listener, create_connection(listener.getsockname()), listener.accept()[0], *socketpair(), socket(type=SOCK_DGRAM)]
options = [(SOL_SOCKET, SO_RCVTIMEO, struct.pack("ll", 7, 0)), (SOL_SOCKET, SO_SNDTIMEO, struct.pack("ll", 9, 0)),
           (SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 3)), (SOL_SOCKET, SO_KEEPALIVE, 1), (SOL_SOCKET, SO_RCVLOWAT, 5),
           (SOL_SOCKET, SO_RCVBUF, 30000), (IPPROTO_TCP, TCP_KEEPIDLE, 11), (IPPROTO_TCP, TCP_NODELAY, 0), (IPPROTO_IP, IP_TTL, 9)]
have = []
for one in sockets:
    for level, name, value in options:
        try: one.setsockopt(level, name, value); have.append((one, level, name))
        except OSError: pass
FUTURE_WRITE = 16
memfds = [os.memfd_create("m", flags) for flags in (0, *[os.MFD_ALLOW_SEALING] * 3)]
for fd in memfds: os.write(fd, b"content")
mapped = mmap.mmap(memfds[1], 7)
fcntl.fcntl(memfds[1], fcntl.F_ADD_SEALS, FUTURE_WRITE | fcntl.F_SEAL_SHRINK)
fcntl.fcntl(memfds[2], fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SEAL)
state = lambda: [one.getsockopt(level, name, 16) for one, level, name in have] + [fcntl.fcntl(fd, fcntl.F_GET_SEALS) for fd in memfds]
before = state()
print("ready", flush=True)
while not os.path.exists("over"): time.sleep(0.02)
mapped[:1] = b"C"
print([pair for pair in zip(before, state()) if pair[0] != pair[1]], len(have) > 40, os.pread(memfds[1], 7, 0))
END
        start mosexec -- python3 job.py
        await 'grep -qs ready out'
        migrate $job checkpoint saved --kill
        touch over
        mosexec --restart saved >> out
        [ "$(tail -n 1 out)" = "[] True b'Content'" ]"#,
    );
}

#[test]
fn temporary_files_come_back_whether_they_are_open_or_not() {
    let script = r#"
        cat > job <<'END'
own=$(mktemp -d); trap 'rm -r "$own" /tmp/count.$$' EXIT
mkdir -m 750 $own/empty; cp /bin/sleep $own/nap; ln -s nap $own/link; echo 1 > /tmp/count.$$; cd $own
{ seq 100000; echo ready >&3; until [ -e $OLDPWD/over ]; do ./link 0.02; done; } 3>&1 > >(sort -n -S 1M | wc -l > lines)
wait $!; echo 2 >> /tmp/count.$$
echo $(cat lines /tmp/count.$$) $(stat -c %a . empty)
END
        start mosexec $options -- bash job
        await 'grep -qs ready out && ls $TMPDIR/sort* > /dev/null 2>&1'
        echo stranger > /tmp/the-file-of-another-program
        migrate $job checkpoint saved
        touch over
        wait $job
        rm /tmp/the-file-of-another-program
        [ "$(mosexec --restart saved)" = "100000 1 2 700 750" ]
        [ ! -e /tmp/the-file-of-another-program ]"#;
    for options in ["", "--embedded 2 --on 2"] {
        passes(&format!("options='{options}'{script}"));
    }
}

#[test]
fn a_closed_temporary_file_is_reset_and_a_refusal_leaves_none_behind() {
    passes(
        r#"
        echo one > input
        start mosexec -- sh -c 'exec 3< input; list=$(mktemp); echo 1 > $list; echo ready
            until [ -e over ]; do sleep 0.02; done; echo 2 >> $list; echo $(cat $list)'
        await 'grep -qs ready out'
        migrate $job checkpoint saved
        touch over
        wait $job
        [ "$(mosexec --restart saved)" = "1 2" ]
        rm $TMPDIR/tmp.*
        echo two > input
        fails 125 "input has changed" mosexec --restart saved
        [ -z "$(ls $TMPDIR)" ]"#,
    );
}

/// A script that waits in a call which any handled signal would end, and would clean up.
const WARNED: &str = r#"
cat > job.py <<'END'
import os, select, signal
signal.signal(signal.SIGTERM, lambda *_: (print('cleans up', flush=True), os._exit(3)))
if os.fork() == 0: os.execlp('sh', 'sh', '-c', 'until [ -e over ]; do sleep 0.02; done')
os.kill(os.getpid(), signal.SIGWINCH)
print('ready', flush=True)
print('child', os.wait()[1], flush=True)
os.kill(os.getpid(), signal.SIGTERM)
END
ended() { local status=0; wait $job || status=$?; [ $status = $1 ]; }
"#;

#[test]
fn a_signal_saves_and_kills_a_job_that_never_sees_it() {
    for options in ["", "--embedded 2 --on 2"] {
        passes(&format!(
            r#"{WARNED}
            start mosexec {options} --checkpoint saved --checkpoint-on term -- python3 job.py 2> said
            await 'grep -qs ready out'
            # As a batch system does: all of its processes, and the home proxy.
            kill -- -$job $(sed -n 's/^TracerPid:.//p' /proc/$job/status)
            ended 137
            grep -q 'mosexec --restart .*saved' said
            touch over
            start mosexec --checkpoint second --checkpoint-on 15 --restart saved
            ended 3
            [ "$(echo $(cat out))" = "ready child 0 cleans up" ] && [ ! -e second ]"#
        ));
    }
}

#[test]
fn a_job_that_cannot_be_saved_gets_its_signal() {
    passes(&format!(
        r#"{WARNED}
        fails 125 'expected TERM' mosexec --checkpoint saved --checkpoint-on KILL true
        fails 125 checkpoint-every mosexec --checkpoint saved true
        mkdir gone
        start mosexec --checkpoint gone/saved --checkpoint-on SIGTERM -- python3 job.py 2> said
        await 'grep -qs ready out'
        rmdir gone
        kill $job
        ended 3
        touch over
        grep -q 'no checkpoint' said"#
    ));
}
