//! Defaults, `mosctl setup`, `status` and `clean`, and the users who have no terminal.

use testbed::cluster::Said;
use testbed::hardware::CORES;

use super::PRELUDE;

/// Each ssh host is a shell of this machine with a home directory of its own. `large` has 16 cores, and `off` fails.
const HOSTS: &str = r#"top=$PWD; mkdir homenode project; cd project; git init -q; config=$top/homenode/mosd.toml
cat > ../login <<END
#!/bin/sh
echo \$2 >> $top/logins; mkdir -p $top/\$2; cd; unset XDG_CONFIG_HOME
case \$2 in large) export $CORES=16 ;; off) echo 'No route to host' >&2; exit 255 ;; esac
HOME=$top/\$2 exec setsid -fw sh
END
chmod +x ../login; export HOMENODE_SSH=$top/login
host() { mosexec "$@" sh -c 'echo ${HOMENODE_HOST:-home}'; }
"#;

/// Runs a script as an ordinary user, since root's configuration is the machine's.
fn run(script: &str) -> Said {
    let hosts = HOSTS.replace("$CORES", CORES);
    super::run(&format!(
        "cat > script <<'SCRIPT'\n{PRELUDE}{hosts}{script}\nSCRIPT\nexec unshare --map-user=1 --map-group=1 bash script"
    ))
}

fn output(script: &str) -> String {
    let said = run(script);
    assert_eq!(said.stderr, "", "{said:?}");
    said.ok()
}

#[test]
fn after_setup_a_plain_command_runs_in_the_chosen_way() {
    let said = output(
        r#"host; printf '# mine\r\nlinger = "1m"\r\n' > $config
        mosctl setup large | grep -c 'runs all of a job on one host'; cp $config once
        mosctl setup > /dev/null; cmp once $config; grep -c mine $config
        host; host --home; HOMENODE_WAY=home host
        mosexec sh -c 'echo $MAKEFLAGS'; mosexec --no-jobs sh -c 'echo "[$MAKEFLAGS]"'
        mosctl setup large,off 2> said || grep -c 'No route to host' said; cmp once $config"#,
    );
    let jobs = said.lines().nth(6).unwrap_or_default();
    assert!(jobs.starts_with("-j"), "{said}");
    assert_eq!(
        said,
        format!("home\n1\n1\nlarge\nhome\nhome\n{jobs}\n[]\n1\n")
    );
}

#[test]
fn before_setup_each_command_names_that_step() {
    let script = "for command in 'mosexec -v true' mosctl\\ {status,clean};
        do $command 2>&1 | grep -cm1 'mosctl setup HOST'; done";
    assert_eq!(output(script), "1\n1\n1\n");
}

#[test]
fn an_option_beats_a_variable_which_beats_the_project_and_the_user() {
    let said = output(
        r#"printf '\xef\xbb\xbfway = "Whole"\r\nssh = "a"\r\njobs = 3\r\n' > $config
        jobs() { mosexec "$@" sh -c 'echo $CTEST_PARALLEL_LEVEL'; }
        jobs; echo 'jobs = 4' > .homenode.toml; jobs; HOMENODE_JOBS=5 jobs; HOMENODE_JOBS=5 jobs --whole -j6
        HOMENODE_SSH_HOSTS=b host; HOMENODE_SSH_HOSTS=b host --ssh a
        HOMENODE_LINGER=2h mosctl config | sed "s,$top,," | tr -s ' '"#,
    );
    let table = "KEY VALUE FROM\nway Whole /homenode/mosd.toml:1\nssh a /homenode/mosd.toml:2\n\
        jobs 4 /project/.homenode.toml:1\nlinger 2h HOMENODE_LINGER\nor_home false default\n\
        there - default\nbring - default\n";
    assert_eq!(said, format!("3\n4\n5\n6\nb\na\n{table}"));
}

#[test]
fn a_mistake_in_a_file_is_named_with_its_line_and_nothing_runs() {
    for (file, text, why) in [
        ("$config", "way = 'wholl'", "expected whole, tasks"),
        ("$config", "wya = 'whole'", "unknown field `wya`"),
        ("$config", "linger = [1, 2]", "takes one value"),
        (".homenode.toml", "ssh = ['a']", "chooses no host"),
        (".homenode.toml", "jobs = 'many'", "expected true, false"),
    ] {
        let said = run(&format!(
            "printf \"\\n{text}\\n\" > {file}; mosexec echo run"
        ));
        let is_named = [why, "line 2", ".toml"].map(|part| said.stderr.contains(part));
        let found = (said.status, &*said.stdout, is_named);
        assert_eq!(found, (125, "", [true; 3]), "{said:?}");
    }
}

#[test]
fn directories_and_results_of_the_defaults_add_up_and_can_be_turned_off() {
    let said = output(
        r#"printf 'ssh = "a"\nthere = ["target"]\n' > $config; mkdir -p parts/{x,y}
        printf 'there = ["parts/*/out"]\nbring = ["target/*.pdf"]\n' > .homenode.toml
        make='mkdir -p target parts/{x,y}/out; touch target/$0.{o,pdf} parts/{x,y}/out/$0'
        mosexec --whole bash -c "$make" one; mosexec --whole --no-bring bash -c "$make" two
        mosexec --whole --no-there --no-bring bash -c "$make" three; find target parts -type f | sort
        mosexec --there scratch sh -c 'echo $HOMENODE_HOST'"#,
    );
    let files =
        "parts/x/out/three\nparts/y/out/three\ntarget/one.pdf\ntarget/three.o\ntarget/three.pdf\n";
    assert_eq!(said, format!("{files}a\n"));
}

#[test]
fn status_shows_all_that_a_host_has_and_clean_spares_what_cannot_be_made_again() {
    let said = output(
        r#"echo 'ssh = ["a", "off"]' > $config; export XDG_STATE_HOME=
        kinds() { mosctl status --json a | python3 -c 'import json, sys
print(*sorted({it["kind"] for it in json.load(sys.stdin)["hosts"][0]["kept"] if it["bytes"]}))'; }
        mosexec --ssh a --there target sh -c 'seq 9999 > target/kept'
        mosexec --whole --ssh a sh -c 'touch begun; exec sleep 600' & await '[ -e begun ]'
        mosctl status > shown; grep -c '^a .* up$\|^off .*No route to host$\|/project$\|sleep 600$' shown
        mosctl clean a 2> said || grep -c 'has processes' said
        { mosctl containers --end $(mosctl containers | awk '$3 == 1 { print $2 }'); wait; } 2> /dev/null
        mosctl containers | wc -l
        mkdir -p ../a/.local/state/homenode/unsent; seq 9999 > ../a/.local/state/homenode/unsent/1-2.changes
        kinds; mosctl clean a > /dev/null; kinds; mosctl clean a --saved > /dev/null; kinds
        mosctl clean a --lasting; find ../a -name '*homenode*' -o -type f; await '! pgrep "^homen|mosd" > /dev/null'"#,
    );
    let kinds = "cache lasting programs saved\nlasting saved\nlasting\n";
    assert_eq!(
        said,
        format!("5\n1\n2\n{kinds}Nothing of Homenode is left on a.\n")
    );
}

#[test]
fn the_output_of_a_collected_job_can_be_read_again() {
    let said = output(
        r#"mosexec -q --ssh a --detach once sh -c 'echo out; echo error >&2; exit 3'
        for _ in 1 2; do mosexec -q --attach once 2> errors; echo $? $(cat errors); done
        mosps --detached | grep -c once || :"#,
    );
    assert_eq!(said, "out\n3 error\nout\n3 error\n0\n");
}

#[test]
fn a_command_in_a_sandbox_leaves_nothing_on_the_host() {
    // The server's shell begins outside of the sandbox, as that of an sshd does.
    output(
        r#"python3 -c 'import socket, subprocess, sys
door = socket.socket(socket.AF_UNIX); door.bind("door"); door.listen()
while True:
    own, _ = door.accept(); _, fds, *_ = socket.recv_fds(own, 1, 3)
    subprocess.run([sys.argv[1], "-T", "a"], stdin=fds[0], stdout=fds[1], stderr=fds[2]); kept = own
    for fd in fds: socket.close(fd)' $HOMENODE_SSH & server=$!; await '[ -S door ]'
        echo 'import socket; own = socket.socket(socket.AF_UNIX); own.connect("'$PWD'/door")
socket.send_fds(own, [b"."], [0, 1, 2]); own.recv(1)' > knock.py
        HOMENODE_SSH="python3 $PWD/knock.py" \
            unshare --map-current-user --pid --fork --mount-proc mosexec --whole --ssh a true || exit
        await '! pgrep "^homen|mosd" > /dev/null'; kill $server"#,
    );
}

/// An ssh that holds the first connection from `cut` on. A later one begins at `mend`. It lets the first one deliver
/// its backlog and close, before it passes on that the host is ready.
const RELAY: &str = r#"import os, subprocess, sys, threading, time
def wait(name):
    while not os.path.exists(name): time.sleep(0.01)
os.chdir(os.path.dirname(__file__)); is_first = not os.path.exists("first"); open("first" if is_first else "later", "w")
if not is_first: wait("mend")
host = subprocess.Popen(["../login", "-T", "a"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
def send():
    while (data := os.read(0, 4096)) and not (is_first and os.path.exists("cut")): host.stdin.write(data)
threading.Thread(target=send, daemon=True).start()
while data := host.stdout.read(4096):
    if is_first and os.path.exists("cut"): wait("ready"); os.write(1, data); break
    if not is_first and b"ready" in data: open("ready", "w"); wait("closed"); time.sleep(0.5)
    sys.stdout.buffer.write(data); sys.stdout.flush()
open("closed", "w"); os._exit(0)"#;

#[test]
fn a_host_hears_of_the_end_although_the_old_connection_closes_before_the_new_one_answers() {
    let _ = run(&format!(
        r#"cat > relay.py <<'END'
{RELAY}
END
        HOMENODE_SSH="python3 $PWD/relay.py" mosexec --ssh a --home \
            sh -c 'touch cut; until [ -e later ]; do sleep 0.02; done' || exit
        sleep 1; touch mend; await '! pgrep mosd'"#
    ))
    .ok();
}

#[test]
fn jobs_that_start_together_share_one_login() {
    let said = output(
        r#"mkdir begun; seq 6 | xargs -P 6 -I {} mosexec --whole --ssh a sh -c \
            'touch begun/{}; until [ $(ls begun | wc -l) = 6 ]; do sleep 0.05; done'; cat ../logins"#,
    );
    assert_eq!(said, "a\n");
}

#[test]
fn no_command_panics_when_its_reader_has_left() {
    let said = output(
        r#"echo 'ssh = "a"' > $config
        for command in 'mosctl '{status,'status --json',config,nodes,cores,cache,there,containers,doctor,man} \
            'mosctl completions bash' mosps 'mosps --detached' 'mosexec --help' \
            'mosexec -v --report --whole true' 'mosexec --on nowhere true' 'migrate 1 a'
        do python3 -c 'import os, subprocess, sys
reader, writer = os.pipe(); os.close(reader)
if subprocess.call(sys.argv[1:], stdout=writer, stderr=writer) in (101, -6): print(sys.argv)' $command; done"#,
    );
    assert_eq!(said, "");
}

#[test]
fn a_setuid_program_is_told_that_the_job_is_the_cause() {
    let said = run(
        r#"cp /usr/bin/python3 plain; cp plain setuid; chmod u+s setuid
        for program in plain setuid
        do $W ./$program -c 'import os; os.setuid(0)' 2>&1 | grep -c '^mosexec: .* is setuid'; done"#,
    );
    assert_eq!(said.ok(), "0\n1\n");
}

#[test]
fn the_report_counts_other_work_on_the_host() {
    let said = output(
        r#"$W --stats stats sh -c 'touch begun; exec cat' < <(await '[ -e begun ]'; python3 -c 'import time
while time.process_time() < 1: pass')
        python3 -c 'import json; own = json.load(open("stats"))["whole"]
print(own["cpu_others_us"] > 5e5 > own["cpu_away_us"])'"#,
    );
    assert_eq!(said, "True\n");
}

#[test]
fn only_a_whole_job_is_told_its_host() {
    let said = output("host --embedded 2 --on 2; host --embedded 2 --on 2 --whole");
    assert_eq!(said, "home\n2\n");
}

#[test]
fn tasks_within_a_whole_job_just_run() {
    assert_eq!(output("$W mosexec --tasks echo run"), "run\n");
}

#[test]
fn a_whole_job_ends_after_its_process_was_stopped_and_continued() {
    let said = output(
        r#"$W sleep 600 & job=$!; await 'pid=$(mosps -o pid,command | awk "/sleep 600/ { print \$1 }"); [ $pid ]'
        state() { [[ $(ps -o state= -p $job) = $1 ]]; }
        pkill -STOP -x sleep; await 'state T'; pkill -CONT -x sleep; await 'state [SR]'; kill $pid
        while state '?'; do sleep 0.02; done; wait $job; echo $?"#,
    );
    assert_eq!(said, "143\n");
}
