//! `--tasks`: programs of a job at home that run on a host as whole jobs.

use super::{NOTHING_LEFT, output, run};

/// `./task` computes, and then runs the Python in `X`, for which `where` is `there` or `home`. `job SCRIPT` runs a
/// script under `--tasks` that has run `./task` once already, so that its next runs are known to compute.
const TASK: &str = r#"cat > task <<'END'
#!/usr/bin/python3
import os, signal, subprocess, sys, time
while time.process_time() < 0.15: pass
where = "there" if open("/proc/1/comm").read() == "homenode-init\n" else "home"
def wait_for(name):
    while not os.path.exists(name): time.sleep(0.01)
exec(os.environ.get("X", ""))
END
chmod +x task; export -f await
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

#[test]
fn signals_reach_a_task_and_its_parent() {
    let said = printed(
        r#"job 'trap "echo parent" USR2
            X="signal.signal(10, lambda *_: (os.kill(os.getppid(), 12), sys.exit(3))); open(\"ready\", \"w\").write(where); time.sleep(99)" ./task &
            await "[ -s ready ]"; kill -USR1 $!; while wait $!; s=$?; [ $s -gt 128 ]; do :; done; echo $s $(< ready)'"#,
    );
    assert_eq!(said, "parent\n3 there\n");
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
child = subprocess.Popen("./task", env={"X": "wait_for('slow'); os.remove('slow'); print(where)"})
cpu = min(os.sched_getaffinity(0))
script = f"taskset -cp {cpu} {os.getpid()}; chrt -b -p 0 {os.getpid()}; renice 10 {os.getpid()}; : > slow; while :; do :; done"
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
        ("LD_PRELOAD=libm.so.6 ./task", "(LD_PRELOAD)"),
        ("X= ./task 0; ./task $$", "pid of a process at home"),
        ("setpriv --no-new-privs ./task", "another sandbox"),
        ("ipcmk -Q > /dev/null; ./task", "System V"),
        (
            "python3 with 'os.set_inheritable(os.eventfd(0), True)'",
            "descriptor 3 cannot cross: anon_inode:[eventfd]",
        ),
        (
            "python3 with 'os.set_inheritable(os.memfd_create(\"m\"), True)'",
            "descriptor 3 cannot cross: /memfd:m",
        ),
        (
            "python3 with 'import multiprocessing as m; x = m.get_context(\"spawn\").Lock()'",
            "share memory",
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
fn a_kind_stays_whose_first_run_has_shared_memory_or_leaves_a_daemon() {
    let firsts = [
        "import mmap; f = open('/dev/shm/m', 'w+b'); f.truncate(9); m = mmap.mmap(f.fileno(), 9); time.sleep(0.1); os._exit(0)",
        "subprocess.Popen(['sleep', '0.1'])",
    ];
    for first in firsts {
        assert_eq!(
            printed(&format!(r#"X="{first}" job "X='print(where)' ./task""#)),
            "home\n",
            "{first}"
        );
    }
}

#[test]
fn a_task_of_a_lost_host_starts_again_unless_something_of_it_has_arrived() {
    lose_the_host("kill -9 $runtime");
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
        r#"{TASK}export PAUSE='
if where == "there":
    import ctypes; ctypes.CDLL(None).prctl(15, b"paused"); time.sleep(99)
print(where, os.environ["N"], flush=True)'
        {{ await '[ $(pgrep -cx paused) = 3 -a -s printed ]'; runtime=$(pgrep -o homenode-runtim); {commands}; }} &
        job 'echo input | N=clean X="import tempfile; os.fsync(tempfile.mkstemp()[0])$PAUSE; print(input())" ./task > clean & a=$!
            N=wrote X="f = open(\"log\", \"a\"); f.write(\"line\"); f.flush(); os.fsync(f)$PAUSE" ./task & b=$!
            N=printed X="print(where, flush=True)$PAUSE" ./task > printed & c=$!
            for pid in $a $b $c; do wait $pid; echo $?; done; cat clean log printed'; {NOTHING_LEFT}"#
    ));
    assert_eq!(
        said.stdout, "0\n137\n137\nhome clean\ninput\nlinethere\n",
        "{said:?}"
    );
    assert!(
        said.stderr.contains("has ended with its container on 2"),
        "{said:?}"
    );
}

#[test]
fn a_task_with_an_illegal_instruction_starts_again_at_home() {
    let said =
        printed(r#"job "X='where == \"there\" and os.kill(os.getpid(), 4); print(where)' ./task""#);
    assert_eq!(said, "home\n");
}

/// The task stops its leader, so home hears long before the task's end that its streams are closed.
#[test]
fn so_does_a_task_whose_end_is_reported_late() {
    let said = printed(
        r#"job "X='where == \"there\" and (os.kill(os.getppid(), 19), os.kill(os.getpid(), 4)); print(where)' ./task" &
        await 'pgrep -r T homenode-leader > leader'; sleep 1.2; kill -CONT $(< leader); wait $!"#,
    );
    assert_eq!(said, "home\n");
}

#[test]
fn the_output_of_a_task_ends_when_the_task_closes_it() {
    let said = printed(
        r#"job 'X="where == \"there\" or sys.exit(); os.close(1); wait_for(\"end\"); open(\"ran\", \"w\").write(where)" ./task |
            { cat; touch end; }'; cat ran"#,
    );
    assert_eq!(said, "there");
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
fn a_task_takes_from_the_terminal_only_what_it_reads_and_hears_ctrl_c() {
    let said = printed(
        r#"cat > line <<'END'
X='open("ready", "w").write(where); wait_for("typed"); time.sleep(0.3)' ./task; read line; echo $line > got
X='open("asked", "w").write(input() + where)' ./task
trap : INT; X='signal.signal(2, lambda *_: os._exit(5)); open("waits", "w").write(where); time.sleep(99)' ./task; echo $? >> got
END
        export -f job; { await '[ -s ready ]'; echo first; touch typed; await '[ -s got ]'; echo second
            await '[ -s waits ]'; printf '\3'; await 'grep -q 5 got'; } | SHELL=/bin/bash script -qec "trap : INT; job '. ./line'" /dev/null > /dev/null
        cat ready got asked"#,
    );
    assert_eq!(said, "therefirst\n5\nsecondthere");
}

#[test]
fn nothing_is_left_when_the_job_is_killed() {
    printed(
        r#"set -m; job 'X="open(\"ready\", \"w\").write(where); time.sleep(99)" ./task' &
        await 'grep -sq there ready'; disown; kill -9 -$!; set +m"#,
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
