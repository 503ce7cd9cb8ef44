//! What else a job needs beside a working user: named pipes, passed descriptors, home's log, an interface, and a word
//! about daemons.

use super::{as_natively, output, run};

#[test]
fn datagrams_reach_a_unix_socket_of_home() {
    let said = as_natively(
        r#"python3 -c 'from socket import *; log = socket(AF_UNIX, SOCK_DGRAM); log.bind("log")
print([log.recv(99) for _ in "123"])' &
        await 'test -S log'; $W python3 -c 'from socket import *
for words in (b"one", b"two"), (b"three",):
    with socket(AF_UNIX, SOCK_DGRAM) as log:
        log.connect("log"); [log.send(word) for word in words]; assert not log.get_inheritable()'
        wait $!; $W python3 -c 'from socket import *; print(socket(AF_UNIX, SOCK_DGRAM).connect_ex("log"))'"#,
    );
    assert_eq!(said, "[b'one', b'two', b'three']\n111\n");
}

#[test]
fn a_process_that_is_not_dumpable_locks_and_connects() {
    let said = as_natively(
        r#"touch taken; flock taken $W python3 -c 'import ctypes, fcntl, socket, sqlite3
assert ctypes.CDLL(None).prctl(4, 0, 0, 0, 0) == 0
try: fcntl.flock(open("taken", "w"), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError: print("taken")
sqlite3.connect("base").execute("create table t(x)")
server = socket.create_server(("127.0.0.1", 0)); socket.create_connection(server.getsockname())
server = socket.socket(socket.AF_UNIX); server.bind("door"); server.listen()
socket.socket(socket.AF_UNIX).connect("door")'"#,
    );
    assert_eq!(said, "taken\n");
}

#[test]
fn a_daemon_at_home_that_does_the_work_is_named() {
    let said = output(
        r#"python3 -c 'import socket, time
listener = socket.create_server(("127.0.0.1", 4711)); open("ready", "w"); client, _ = listener.accept(); time.sleep(0.5)
while time.process_time() < 3: pass
client.close(); time.sleep(1000)' & server=$!
        await 'test -e ready'
        $W bash -c 'cat < /dev/tcp/127.0.0.1/4711' 2>&1 | grep -c "python3 (pid $server) on this machine"
        kill $server"#,
    );
    assert_eq!(said, "1\n");
}

#[test]
fn named_pipes_connect_both_sides() {
    let said = as_natively(
        r#"rm -f a b; mkfifo a b; seq 100000 > a & $W sh -c 'wc -l < a'; wc -l < a > count & $W sh -c 'seq 200000 > a'
        wait; cat count
        (exec 3> a 4< b; echo question >&3; cat <&4) &
        $W sh -c 'exec 3< a 4> b; read line <&3; echo $line answered >&4'; wait
        yes > a & $W head -n 1 a; wait $!; echo $?; : > a & $W cat a
        (await 'test -p made'; cat made > got) & $W sh -c 'mkfifo made; echo new > made'; wait; cat got; rm made"#,
    );
    assert_eq!(said, "100000\n200000\nquestion answered\ny\n141\nnew\n");
}

#[test]
fn a_reader_that_stays_gets_the_line_of_each_writer() {
    let said = as_natively(
        r#"rm -f pipe; mkfifo pipe; $W sh -c 'head -n 200 <> pipe' > got &
        for n in $(seq 200); do echo $n > pipe; sleep 0.00$((n % 3)); done; wait; seq 200 | cmp - got; echo $?"#,
    );
    assert_eq!(said, "0\n");
}

/// A `writer` of the pipe `a` that has given a job one line, and keeps the pipe open until the file `done` is there.
/// A second job runs until the file `end` is there, since an idle container closes its streams anyway.
const OUTLASTING: &str = r#"rm -f a done end busy; mkfifo a
$W sh -c 'touch busy; until test -e end; do sleep 0.02; done' & await 'test -e busy'
(exec 3> a; echo one >&3; await 'test -e done') & writer=$!
$W head -n 1 a
"#;

#[test]
fn a_pipe_has_no_reader_once_its_job_has_ended() {
    let said = as_natively(&format!(
        "{OUTLASTING}dd of=a oflag=nonblock < /dev/null 2>&1 | grep -c 'No such device'; touch done end; wait"
    ));
    assert_eq!(said, "one\n1\n");
}

#[test]
fn a_reader_waits_for_a_new_writer_when_an_earlier_one_has_gone() {
    let said = as_natively(&format!(
        r#"{OUTLASTING}touch done; wait $writer
        write() {{ await 'test -e opening'; rm opening; sleep 0.3; timeout 20 sh -c "echo $1 > a"; }}
        write two & $W sh -c 'touch opening; cat a'; wait $!
        (write three; write four) & $W sh -c 'for _ in 1 2; do touch opening; cat a; done'; touch end; wait"#
    ));
    assert_eq!(said, "one\ntwo\nthree\nfour\n");
}

/// Home has changed the directory, so it makes each name first. The job's call returns when the name may be gone.
#[test]
fn a_name_that_home_removes_at_once_is_made_all_the_same() {
    let said = as_natively(
        r#"rm -f end; python3 -c 'import os
while not os.path.exists("end"):
    for name in os.listdir():
        if name.startswith("made-"): (os.rmdir if "dir" in name else os.unlink)(name)' &
        $W python3 -c 'import os
for n in range(100):
    file = os.open(f"made-file{n}", os.O_WRONLY | os.O_CREAT); os.utime(file); os.close(file)
    os.mkdir(f"made-dir{n}"); os.symlink("to", f"made-link{n}")'
        echo $?; await '! ls | grep -q ^made-'; touch end; wait"#,
    );
    assert_eq!(said, "0\n");
}

#[test]
fn a_pipe_that_a_job_has_only_seen_or_has_closed_keeps_its_writer_waiting() {
    let said = as_natively(
        r#"rm -f pipe; mkfifo pipe; $W sh -c 'seq 3 > pipe & cat pipe'; echo kept > pipe &
        $W sh -c 'ls -l pipe; tar cf - pipe' > /dev/null
        cat pipe"#,
    );
    assert_eq!(said, "1\n2\n3\nkept\n");
}

/// `server` copies its first descriptor to its second, and `client` passes its input and output.
const PASSING: &str = r#"rm -f door; cat > pass.py <<'END'
import os, shutil, socket, sys, termios, time, tty
door = socket.socket(socket.AF_UNIX)
if sys.argv[1] == "server":
    door.bind("next"); door.listen(); os.rename("next", "door"); client = door.accept()[0]
    source, sink = socket.recv_fds(client, 1, 2)[1]
    if os.isatty(source):
        tty.setraw(source); client.recv(1); os.write(sink, b"raw\n"); typed = os.read(source, 1); client.recv(1)
        os.write(sink, b"%s %d\n" % (typed, os.get_terminal_size(source).columns))
    else:
        with open(source, "rb") as source, open(sink, "wb") as sink: shutil.copyfileobj(source, sink)
elif sys.argv[1] == "client":
    door.connect("door"); socket.send_fds(door, [b"."], [0, 1]); door.recv(1)
else:
    master, slave = os.openpty(); door.connect("door"); socket.send_fds(door, [b"."], [slave, slave])
    while termios.tcgetattr(slave)[3] & termios.ICANON: time.sleep(0.01)
    door.send(b"."); print(os.read(master, 4)); os.write(master, b"x")
    termios.tcsetwinsize(master, (10, 77)); door.send(b"."); door.recv(1); print(os.read(master, 99))
END
"#;

#[test]
fn passed_pipes_and_files_work_in_each_direction() {
    let said = as_natively(&format!(
        r#"{PASSING}seq 300000 > input
        for sides in ", $W" "$W ," "$W , $W"; do
            ${{sides%,*}} python3 pass.py server & await 'test -S door'
            {{ cat input | ${{sides#*,}} python3 pass.py client; echo last; }} | tail -n 2; wait; rm door
        done
        python3 pass.py server & await 'test -S door'
        $W sh -c '{{ python3 pass.py client < input; echo last; }} > output'; tail -n 2 output"#
    ));
    assert_eq!(said, "300000\nlast\n".repeat(4));
}

#[test]
fn a_passed_terminal_has_its_modes_and_size() {
    let said = as_natively(&format!(
        r#"{PASSING}for sides in ", $W" "$W ,"; do
            ${{sides%,*}} python3 pass.py server & await 'test -S door'; ${{sides#*,}} python3 pass.py terminal; wait
            rm door
        done"#
    ));
    assert_eq!(said, "b'raw\\n'\nb'x 77\\n'\n".repeat(2));
}

#[test]
fn a_terminal_that_is_passed_for_output_keeps_its_input() {
    let said = as_natively(
        r#"rm -f door; python3 -c 'import os, socket
door = socket.socket(socket.AF_UNIX); door.bind("next"); door.listen(); os.rename("next", "door")
client = door.accept()[0]
os.write(socket.recv_fds(client, 1, 2)[1][1], b"shown"); client.recv(1); client.send(b".")
client.recv(1)' & await 'test -S door'
        $W python3 -c 'import os, socket
master, slave = os.openpty(); door = socket.socket(socket.AF_UNIX); door.connect("door")
socket.send_fds(door, [b"."], [0, slave])
print(os.read(master, 5)); os.write(master, b"typed\n"); door.send(b"."); door.recv(1); print(os.read(slave, 9))'"#,
    );
    assert_eq!(said, "b'shown'\nb'typed\\n'\n");
}

#[test]
fn the_next_job_passes_any_descriptor_to_a_daemon() {
    let said = as_natively(
        r#"rm -f door; $W sh -c 'setsid python3 -c "$0" > /dev/null 2>&1 & until [ -e ready ]; do sleep 0.02; done
        rm ready' 'import os, socket
door = socket.socket(socket.AF_UNIX); door.bind("door"); door.listen(); open("ready", "w"); client = door.accept()[0]
os.eventfd_write(socket.recv_fds(client, 1, 1)[1][0], 42)' < /dev/null
        $W python3 -c 'import os, socket
door, counter = socket.socket(socket.AF_UNIX), os.eventfd(0); door.connect("door")
socket.send_fds(door, [b"."], [counter])
print(os.eventfd_read(counter))'"#,
    );
    assert_eq!(said, "42\n");
}

#[test]
fn a_descriptor_that_cannot_cross_is_named() {
    let said = output(
        r#"python3 -c 'import os, socket
door = socket.socket(socket.AF_UNIX); door.bind("next"); door.listen(); os.rename("next", "door")
print(socket.recv_fds(door.accept()[0], 1, 1)[:2], flush=True)' & await 'test -S door'
        $W python3 -c 'import os, socket
door = socket.socket(socket.AF_UNIX); door.connect("door"); socket.send_fds(door, [b"."], [os.memfd_create("")])
door.recv(1)' 2>&1 |
            grep -c 'has lost its descriptors'"#,
    );
    assert_eq!(said, "(b'.', [])\n1\n");
}

#[test]
fn a_program_of_another_format_starts_by_homes_rule() {
    let said = run(
        r#"printf '\177SAMPLE\0' > program; chmod +x program; mkdir rules
        unshare -rm mount -t binfmt_misc none rules 2> /dev/null || exit 0
        W=$W unshare -rm bash -c 'mount -t binfmt_misc none rules
        printf %s ":sample:M::\x7fSAMPLE::/bin/echo:" > rules/register
            $W grep -h interpreter /proc/sys/fs/binfmt_misc/sample; $W env ./program runs; echo 0 > rules/sample
            $W ls /proc/sys/fs/binfmt_misc; mosctl containers --end'"#,
    );
    match said.ok().as_str() {
        "" => eprintln!("NOT RUN: this kernel lacks binfmt_misc in user namespaces"),
        shown => assert_eq!(
            shown,
            "interpreter /bin/echo\n./program runs\nregister\nstatus\n"
        ),
    }
}
