//! `--tasks`: programs of a job at home that run on a host as transactions.

use super::{NOTHING_LEFT, output, run};

/// `./task` computes, and then runs the Python in `X`, for which `where` is `there` or `home`. `job SCRIPT` runs a
/// script under `--tasks` that has run `./task` once already, so that its next runs are known to compute.
/// `meanwhile COMMANDS` runs the commands while a task pauses on its host.
const TASK: &str = r#"cat > task <<'END'
#!/usr/bin/python3
import os, signal, subprocess, sys, time
while time.process_time() < 0.15: pass
where = "home" if os.readlink("/proc/self/ns/pid") == "NAMESPACE" else "there"
def pause():
    """On a host, computes under the name `paused` until SIGUSR2 comes."""
    if where == "there":
        signal.pthread_sigmask(signal.SIG_BLOCK, [12]); import ctypes; ctypes.CDLL(None).prctl(15, b"paused")
        while not signal.sigpending(): pass
exec(os.environ.get("X", ""))
END
sed -i "s/NAMESPACE/$(readlink /proc/self/ns/pid)/" task; chmod +x task
meanwhile() { await 'pgrep -x paused > /dev/null'; eval "$1"; kill -USR2 $(pgrep -x paused); wait; }
export -f await meanwhile
job() { mosexec --tasks --spare-home --embedded 2 --linger 0 $OPTIONS bash -c "./task; $1; :"; }
"#;

fn printed(script: &str) -> String {
    output(&format!("{TASK}{script}; {NOTHING_LEFT}"))
}

#[test]
fn a_task_has_what_a_local_child_has_and_its_files_are_at_home_before_its_end() {
    let said = printed(
        r#"echo input > in; job 'umask 027; exec 5> >(cat > five); X="print(where, sys.argv, os.umask(0), os.environ[\"LD_LIBRARY_PATH\"], input())
open(\"made\", \"w\").write(\"whole\"); os.write(5, b\"five\n\"); sys.exit(7)" LD_LIBRARY_PATH=/a ./task < in
            echo $? $(< made); exec 5>&-; wait $!; cat five
            X="os.kill(os.getpid(), 15)" ./task; echo $?' 2> /dev/null"#,
    );
    assert_eq!(said, "there ['./task'] 23 /a input\n7 whole\nfive\n143\n");
}

/// The first task pauses only if its host has been denied the secret.
#[test]
fn the_tasks_of_a_confined_job_have_its_rights() {
    if !homenode_tests::can_confine() {
        return;
    }
    let said = printed(
        r#"mkdir w read; echo secret > secret; echo open > read/file; mv task w; cd w
        cat > cases <<'END'
try() { X="def attempt(path, mode='r'):
    try: file = open(path, mode); mode == 'w' or file.read(); return 'may'
    except PermissionError: return 'denied'
$1" ./task; }
try "attempt('../secret') == 'denied' and pause(); print(attempt('../secret'))"
try "print(where, attempt('../read/file'), attempt('made', 'w'))"; ls made
try "print(where, attempt('$TMPDIR/own', 'w'))"; ls $TMPDIR | grep own
try "print(where); sys.exit(3)"; echo $?
try "os.remove('made'); print(where, attempt('../read/new', 'w'))"; echo * ../read/*
END
        OPTIONS="--confine --allow-read ../read" job '. ./cases' & meanwhile :"#,
    );
    let expected = "denied\nthere may may\nmade\nthere may\nown\nhome\n3\nhome denied\ncases task ../read/file\n";
    assert_eq!(said, expected);
}

#[test]
fn a_confined_job_gets_only_tasks_through_the_doors_of_its_supervisor() {
    if !homenode_tests::can_confine() {
        return;
    }
    let said = printed(
        r#"mkdir w; mv task w; cd w; tools=$(dirname $(command -v mosps))
        OPTIONS="--confine --allow-read $tools" job 'X="print(where)" ./task
            mosps --why $$ 2>&1 | grep -o "cannot use tools on itself"
            mosctl containers --end > /dev/null 2>&1; X="print(where)" ./task'"#,
    );
    assert_eq!(said, "there\ncannot use tools on itself\nthere\n");
}

#[test]
fn a_task_has_the_ids_of_its_process_at_home() {
    let said = printed(
        r#"job 'X="print(where, os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0))" ./task > ids & wait
            echo there $! $$ $(ps -o pgid=,sid= $$) | diff - ids'"#,
    );
    assert_eq!(said, "");
}

#[test]
fn signals_reach_a_task_which_is_committed_before_its_parent_sees_the_end() {
    let said = printed(
        r#"job 'X="signal.signal(10, lambda *_: (print(where), sys.exit(3))); pause()" ./task &
            await "pgrep -x paused > /dev/null"; kill -USR1 $!; wait $!; echo $?
            X="open(\"log\", \"w\").write(where); pause()" ./task &
            await "pgrep -x paused > /dev/null"; kill $!; wait $!; echo $? $(< log)' 2> /dev/null"#,
    );
    assert_eq!(said, "there\n3\n143 there\n");
}

#[test]
fn nothing_of_a_task_is_visible_before_its_end_or_after_sigkill() {
    let said = printed(
        r#"mkdir w; job 'export X="os.fsync(open(\"w/made\", \"w\")); print(where, flush=True); pause()"
            ./task > w/out & await "pgrep -x paused > /dev/null"; kill -9 $!; wait; echo $(ls -A w) $(< w/out)
            await "! pgrep -x paused > /dev/null"
            ./task > w/out & meanwhile "echo \$(ls -A w) \$(< w/out)"; echo $(ls -A w) $(< w/out)' 2> /dev/null"#,
    );
    assert_eq!(said, "out\nout\nmade out there\n");
}

/// Each case has what the task does, what home does while the task pauses, and where the task has its effects.
#[test]
fn a_task_starts_again_if_home_has_changed_what_it_depends_on() {
    let cases = [
        ("open('old').read()", "echo new > old", "home"),
        ("open('old').read()", "touch other", "there"),
        ("os.path.exists('new')", "touch new", "home"),
        ("open('new', 'a')", "touch new", "home"),
        ("os.stat('link/file')", "ln -sfn other link", "home"),
        ("os.listdir('dir')", "touch dir/new", "there"),
        (
            "open('dir/own', 'a'); os.listdir('dir')",
            "touch dir/new",
            "home",
        ),
        (
            "import fcntl; where == 'home' or fcntl.flock(open('old'), 2)",
            "exec 5< old; flock -s 5",
            "home",
        ),
        (
            "import fcntl; fcntl.flock(open('old'), 1)",
            "exec 5< old; flock -s 5",
            "there",
        ),
        ("open('old', 'r+')", "exec 5>> old", "home"),
        ("os.read(4, 1)", "read -n 1 <&4", "home"),
    ];
    for (does, change, place) in cases {
        let said = printed(&format!(
            r#"mkdir dir other; touch {{dir,other}}/file; ln -s dir link; echo old | tee list > old
            export Y="{does}; pause(); print(where)"
            job 'exec 4< list; X=$Y ./task & meanwhile "{change}"'"#
        ));
        assert_eq!(said.trim(), place, "{does}, and at home {change}");
    }
}

#[test]
fn a_task_that_does_more_than_compute_on_files_is_dropped_and_the_report_says_why() {
    let cases = [
        ("os.kill(os.getppid(), 0)", "calls kill(2)"),
        ("import socket; socket.socket()", "calls socket(2)"),
        (
            "import ctypes; ctypes.CDLL(None).syscall(999)",
            "unknown system call 999",
        ),
        ("open(f'/proc/{os.getppid()}/stat')", "it uses /proc/"),
        ("time.sleep(99 * (where == 'there'))", "it waits"),
        (
            "subprocess.Popen(['sleep', '99' if where == 'there' else '0'])",
            "leaves a process behind",
        ),
        ("assert input() == 'line'", "reads a pipe"),
        (
            "import fcntl; fcntl.flock(1, 2)",
            "a file that it has inherited",
        ),
        ("os.stat('out')", "its output file by a path"),
        ("os.rename('dir', 'new')", "calls rename(2)"),
        ("os.open('fifo', os.O_RDWR)", "it opens /"),
    ];
    for (does, why) in cases {
        let said = run(&format!(
            r#"{TASK}mkdir dir; mkfifo fifo; export Y="open('log', 'a').write(where); {does}"
            OPTIONS=--report job 'X=$Y ./task <<< line > out; cat log'"#
        ));
        let is_named = |line: &str| line.contains("task (1): dropped on 2: ") && line.contains(why);
        assert_eq!(said.stdout, "home", "{does}: {said:?}");
        assert!(said.stderr.lines().any(is_named), "{does}: {said:?}");
    }
}

#[test]
fn a_long_program_that_cannot_be_a_task_becomes_a_guest_whose_programs_are_tasks() {
    let said = printed(
        r#"cp task other; cat > own <<'END'
import socket; socket.socket(); open("dropped", "w")
while not os.path.exists("moved"): sum(range(10**6))
for _ in range(2): subprocess.run("./other", env={"X": "print(where)"})
END
        { await '[ -e dropped ] && grep -q "task.* moved 1" said'; touch moved; } &
        OPTIONS=-v job 'X=$(< own) ./task; echo $?' 2> said | tail -n 2"#,
    );
    assert_eq!(said, "there\n0\n");
}

#[test]
fn a_file_may_change_before_the_task_opens_it() {
    let said = printed(
        r#"echo 1 > count; export Y='pause(); file = open("count", "r+"); print(where, file.read(), end=""); file.write("3")'
        job 'X=$Y ./task & meanwhile "echo 2 > count"'; cat count"#,
    );
    // The host may not have heard of the change yet.
    assert!(
        ["there 2\n2\n3", "home 2\n2\n3"].contains(&&*said),
        "{said}"
    );
}

/// The first run of the last task never ends. Each host has had a task before.
#[test]
fn a_late_task_also_starts_on_an_idle_host() {
    let said = printed(
        r#"cat > job <<'END'
./task; export X='pause(); print(where)'
for n in $(seq $((2 * $(nproc)))); do ./task > /dev/null & done
await '[ $(pgrep -cx homenode-keeper) = 2 ]'; await 'kill -USR2 $(pgrep -x paused) 2> /dev/null; jobs > /dev/null; [ -z "$(jobs -r)" ]'
./task & await 'pgrep -x paused > first'; await 'pgrep -x paused | grep -vxf first > second'
kill -USR2 $(< second); wait; await '! pgrep -x paused > /dev/null'
END
        mosexec --tasks --spare-home --embedded 3 --linger 0 bash job"#,
    );
    assert_eq!(said, "there\n");
}

#[test]
fn a_task_writes_to_a_file_without_a_name() {
    let said = printed(
        r#"echo 'import subprocess, tempfile; subprocess.run("./task"); file = tempfile.TemporaryFile()
subprocess.run("./task", env={"X": "print(where)"}, stdout=file); file.seek(0); print(file.read())' > parent
        job 'python3 parent'"#,
    );
    assert_eq!(said, "b'there\\n'\n");
}

#[test]
fn a_task_may_use_what_it_has_made_itself() {
    let said = printed(
        r#"cat > own <<'END'
import fcntl, mmap, multiprocessing, socket, sqlite3
server = socket.socket(socket.AF_UNIX); server.bind("socket"); server.listen()
socket.socket(socket.AF_UNIX).connect("socket"); os.remove("socket")
child = subprocess.Popen(["sleep", "99"], start_new_session=True); os.killpg(child.pid, 9); child.wait()
with multiprocessing.Pool(2) as pool: print(pool.map(abs, [-1, -2]))
database = sqlite3.connect("db"); database.execute("pragma journal_mode=wal"); database.execute("create table t (a)"); database.close()
file = open("mapped", "r+b"); mmap.mmap(file.fileno(), 0)[0] = 66
print(where)
END
        echo A > mapped; job 'X=$(< own) ./task'; cat mapped; ls db*"#,
    );
    assert_eq!(said, "[1, 2]\nthere\nB\ndb\n");
}

/// A child is killed in a call that the stopped supervisor cannot take. Python's handlers restart no call.
#[test]
fn only_a_signal_with_a_handler_makes_a_lost_call_drop_its_task() {
    let said = printed(
        r#"export CALLS='signal.signal(2, lambda *_: None); os.kill(os.getpid(), int(sys.argv[1]))
if where == "there" and not os.fork():
    while True: os.access("/usr", 0)
pause(); print(where)'
        lose() {
            local task=$(pgrep -x paused); local child=$(pgrep -P $task) supervisor=$(ps -o ppid= $task)
            kill -STOP $supervisor; await "ps -o s= $supervisor | grep -q T"; await "ps -o s= $child | grep -q '[SD]'"
            kill -9 $child; await "ps -o s= $child | grep -q Z"; kill -CONT $supervisor
        }
        for signal in 0 2; do job "X=\$CALLS ./task $signal" & meanwhile lose; done"#,
    );
    assert_eq!(said, "there\nhome\n");
}

/// Each case has what the task does to `old`, which is also named `alias`, and where it has its effects.
#[test]
fn a_file_of_home_stays_the_same_file_under_the_names_that_a_task_gives_it() {
    let cases = [
        ("os.link('old', 'new')", "there old new alias"),
        ("os.rename('old', 'new')", "there new alias"),
        (
            "os.link('old', 'l'); os.remove('old'); os.rename('l', 'new'); open('old', 'x')",
            "there new alias",
        ),
        (
            "os.mkdir('d'); os.link('old', 'd/l'); os.rename('d', 'e'); os.link('e/l', 'new')",
            "there old new alias",
        ),
        (
            "os.link('old', 'new'); os.rename('new', 'alias')",
            "home old new alias",
        ),
        (
            "os.chmod('old', 0o700); assert os.access('alias', os.X_OK) or where == 'there'",
            "home old alias",
        ),
    ];
    for (does, expected) in cases {
        let said = printed(&format!(
            r#"echo old > old; ln old alias; exec 5< old; export Y="{does}; print(where)"
            echo $(job 'X=$Y ./task' 5<&-; for name in old new alias; do [ $name -ef /dev/fd/5 ] && echo $name; done)"#
        ));
        assert_eq!(said.trim(), expected, "{does}");
    }
}

#[test]
fn the_descriptors_of_a_task_keep_their_kinds_and_offsets() {
    let said = printed(
        r#"printf 'one\ntwo\n' > list; job '{ echo first; X="os.write(1, b\"????? %s\" % os.read(0, 4)); os.pwrite(1, where.encode(), 6)" ./task; cat; } < list > out
            echo unread | { X="import stat; print(where, [stat.S_ISFIFO(os.fstat(it).st_mode) for it in (0, 1)])" ./task; cat; } | cat'; cat out"#,
    );
    assert_eq!(said, "there [True, True]\nunread\nfirst\nthere one\ntwo\n");
}

#[test]
fn the_parent_of_a_task_learns_what_that_has_used() {
    let said = printed(
        r#"cat > parent <<'END'
import os, resource, subprocess
os.environ["X"] = "print(where); x = b'x' * 100_000_000"
subprocess.run("./task", stdout=subprocess.DEVNULL)
usage = os.wait4(subprocess.Popen("./task").pid, 0)[2]
both = resource.getrusage(resource.RUSAGE_CHILDREN)
print(usage.ru_utime + usage.ru_stime >= 0.15, usage.ru_maxrss > 90_000, both.ru_utime + both.ru_stime >= 0.3)
END
        job 'python3 parent'"#,
    );
    assert_eq!(said, "there\nTrue True True\n");
}

/// The parent has to wait for its processor, so its child is gone before the parent is stopped to be watched.
#[test]
fn so_does_a_parent_that_is_slow_to_wake() {
    let said = printed(
        r#"cat > parent <<'END'
import os, subprocess
subprocess.run("./task")
child = subprocess.Popen("./task", env={"X": "pause(); print(where)"})
cpu = min(os.sched_getaffinity(0))
script = f"taskset -cp {cpu} {os.getpid()}; chrt -b -p 0 {os.getpid()}; renice 10 {os.getpid()}; until pgrep -x paused; do :; done; kill -USR2 $(pgrep -x paused); while :; do :; done"
busy = subprocess.Popen(["taskset", "-c", str(cpu), "sh", "-c", script], stdout=subprocess.DEVNULL)
usage = os.wait4(child.pid, 0)[2]
busy.kill()
print(usage.ru_utime + usage.ru_stime >= 0.15)
END
        job 'python3 parent'"#,
    );
    assert_eq!(said, "there\nTrue\n");
}

#[test]
fn a_shell_learns_what_the_tasks_of_its_build_have_used() {
    let said = printed(
        r#"printf 'all: a b c\na b c:\n\t@./task\n' > Makefile; export TIMEFORMAT='%U %S'
        job 'make; { time X="print(where)" make -j1; } 2> times'
        awk '{ print ($1 + $2 >= 0.45) }' times"#,
    );
    assert_eq!(said, "there\nthere\nthere\n1\n");
}

#[test]
fn a_build_that_ends_while_its_host_starts_says_nothing_and_leaves_nothing() {
    let said = printed(
        r#"for time in 0 0.1 0.15 0.2 0.4; do printf 'all:\n\t@sleep %s; echo done\n' $time > Makefile
            mosexec --tasks --embedded 2 --linger 0 make 2>&1
        done"#,
    );
    assert_eq!(said, "done\n".repeat(5));
}

#[test]
fn a_build_has_the_native_result_and_a_task_gets_a_jobserver() {
    let said = printed(
        r#"printf 'all: a b c d\n\t@cat $^ | sort | uniq -c\n%%:\n\t+@./task > $@\nMakefile: ;\n' > Makefile
        printf 'all:\n\t@:\n' > inner
        export X='subprocess.run(["make", "-f", "inner"], close_fds=False, check=where == "there") if where == "there" else 0; print("done")'
        OPTIONS='-j3 --report' job 'make' 2> report; grep -c 'tasks on hosts *[1-4],' report; grep -c 'make.*jobserver' report; :"#,
    );
    assert_eq!(said, "done\n      4 done\n1\n0\n");
}

#[test]
fn programs_that_could_not_work_stay_at_home_and_the_report_says_why() {
    let cases = [
        ("CFLAGS=-march=native ./task", "(=native)"),
        ("ulimit -n 20; ./task", "only a few files"),
        ("setpriv --no-new-privs ./task", "another sandbox"),
        (
            "python3 with 'os.set_inheritable(os.eventfd(0), True)'",
            "descriptor 3 cannot cross: anon_inode:[eventfd]",
        ),
        (
            "python3 with 'os.set_inheritable(os.memfd_create(\"m\"), True)'",
            "descriptor 3 cannot cross: /memfd:m",
        ),
        (
            "python3 with 'import fcntl; os.set_inheritable(os.open(\"line\", 0), True); fcntl.lockf(3, 1); os.execl(\"./task\", \"./task\")'",
            "record lock",
        ),
    ];
    for (line, why) in cases {
        let said = run(&format!(
            r#"{TASK}echo 'import os, sys; os.spawnle(0, "./task", "./task", {{}}); exec(sys.argv[1]); os.spawnl(0, "./task", "./task")' > with
            cat > line <<'END'
export X='print(where)'; {line}
END
            OPTIONS=--report job '. ./line'"#
        ));
        let is_named =
            |line: &str| line.contains("kept at home     task (1): ") && line.contains(why);
        assert_eq!(said.stdout, "home\n", "{line}: {said:?}");
        assert!(said.stderr.lines().any(is_named), "{line}: {said:?}");
    }
}

#[test]
fn a_kind_stays_whose_first_run_leaves_a_daemon() {
    let said = printed(r#"X="subprocess.Popen(['sleep', '0.1'])" job "X='print(where)' ./task""#);
    assert_eq!(said, "home\n");
}

#[test]
fn the_tasks_of_a_lost_host_start_again_and_leave_no_saved_changes() {
    lose_the_host("kill -9 $runtime");
}

#[test]
fn so_do_those_of_a_silent_host() {
    lose_the_host("kill -STOP $runtime; await '[ -s printed ]'; kill -9 $runtime 2> /dev/null");
}

/// strace holds the deputy's threads that serve the tasks, until the deputy has stopped taking jobs.
#[test]
fn so_does_a_task_that_hears_of_the_loss_late() {
    lose_the_host(
        r#"named() { ps -Lo tid,comm -p $(pgrep -o homenode-whole) | awk -v name=$1 '$2 == name { print $1 }'; }
        strace -p "$(named client)" -o /dev/null -e inject=futex:delay_exit=1000s 2> attached & tracer=$!; disown
        await '[ "$(grep -sc attached attached)" = $(named client | wc -l) ]'
        kill -9 $runtime; await '[ -z "$(named accept)" ]'; kill -9 $tracer"#,
    );
}

/// Runs the `commands` outside the job, when all tasks are on the host.
fn lose_the_host(commands: &str) {
    let said = run(&format!(
        r#"{TASK}{{ await '[ $(pgrep -cx paused) = 2 ]'; runtime=$(pgrep -o homenode-runtim); {commands}; }} &
        job 'X="f = open(\"log\", \"a\"); f.write(where); f.flush(); os.fsync(f); pause()" ./task & a=$!
            X="print(where, flush=True); pause()" ./task > printed & b=$!
            for pid in $a $b; do wait $pid; echo $?; done; cat printed log'; {NOTHING_LEFT}; $W --linger 0 true 2>&1"#
    ));
    assert_eq!(said.stdout, "0\n0\nhome\nhome", "{said:?}");
}

#[test]
fn a_task_with_an_illegal_instruction_starts_again_at_home() {
    let said =
        printed(r#"job "X='where == \"there\" and os.kill(os.getpid(), 4); print(where)' ./task""#);
    assert_eq!(said, "home\n");
}

#[test]
fn a_reader_gets_the_end_of_an_output_that_a_task_closes_and_then_waits() {
    let said = printed(
        r#"export Y='
os.close(1)
while not os.path.exists("end"): time.sleep(0.01)
open("ran", "w").write(where)'; job 'X=$Y ./task | { cat; touch end; }'; cat ran"#,
    );
    assert_eq!(said, "home");
}

/// The deputy is stopped, so the host hears of the task only after the change.
#[test]
fn a_task_runs_its_program_even_if_that_is_gone_right_after_its_spawn() {
    for change in ["rm program", "cp /bin/echo other; mv other program"] {
        let said = printed(&format!(
            r#"cp /usr/bin/python3 program; export -f halt; export X='print(where)'
            job './program task; deputy=$(pgrep -o homenode-whole); halt $deputy; ./program task &
                await "[[ \$(readlink /proc/$!/exe) = */mosexec ]]"; {change}; kill -CONT $deputy; wait $!; echo $?' | tail -n 3"#
        ));
        assert_eq!(said, "there\nhome\n0\n", "{change}");
    }
}

#[test]
fn a_task_has_a_terminal_leaves_typed_input_alone_and_hears_ctrl_c() {
    let said = printed(
        r#"cat > line <<'END'
X='print(where, os.isatty(1)); open("/dev/tty", "w").write("direct\n")' ./task; touch shown; read line; echo $line > got
trap : INT; X='signal.signal(2, lambda *_: os._exit(5)); pause()' ./task; echo $? >> got
X='open("asked", "w").write(input() + where)' ./task
END
        export -f job; { echo first; await 'pgrep -x paused > /dev/null'; printf '\3'; await 'grep -q 5 got'; echo second; await '[ -s asked ]'; } |
            SHELL=/bin/bash script -qec "trap : INT; job '. ./line'" /dev/null | grep -a 'True\|direct'
        cat got asked"#,
    );
    assert_eq!(said, "there True\r\ndirect\r\nfirst\n5\nsecondhome");
}

#[test]
fn nothing_is_left_when_the_job_is_killed() {
    printed(
        r#"set -m; job 'X="pause()" ./task' &
        await 'pgrep -x paused > /dev/null'; disown; kill -9 -$!; set +m; await '! pgrep -x paused > /dev/null'"#,
    );
}

#[test]
fn mosps_blames_no_option_that_was_not_given() {
    let said = super::output(
        r#"mosexec --tasks --embedded 2 sh -c 'sleep 99 & sleep 2; mosps --why $!; kill $!'"#,
    );
    assert!(
        said.contains("under --tasks") && !said.contains("--lock"),
        "{said}"
    );
}
