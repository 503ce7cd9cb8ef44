//! `mosexec -j`: how many processes tools run, and how many threads.

use std::fs;

use testbed::cluster::{Cluster, Said};

/// `all` has `N` recipes that wait for each other, so it ends only if so many run at once.
const MAKEFILE: &str = "\
all: $(addprefix meet,$(shell seq $(N)))
meet%:\n\t@touch $@.here; until [ $$(ls *.here | wc -l) = $(N) ]; do sleep 0.02; done
serial:\n\t@$(MAKE) -j1 deeper 2> /dev/null
deeper:\n\t@$(MAKE) three
three: alone1 alone2 alone3
cleared:\n\t@MAKEFLAGS= $(MAKE) -s three N=0
cleaned:\n\t@env -i PATH=$(PATH) make -s three N=0
goals:\n\t@$(MAKE) alone1 alone2 alone3
below:\n\t@$(MAKE) all
closed:\n\t@make all
run:\n\t+@$(COMMAND)
parts: part1 part2 part3
part1 part2 part3:\n\t@$(COMMAND)
steps: step1 step2 step3 step4 step5 step6
step1 step2 step3 step4 step5 step6:\n\t@sh step
alone%:\n\t@mkdir busy && sleep 0.1 && rmdir busy
nested:\n\t@mosexec -j5 make all N=5
killed: stay1 stay2 stay3
stay%:\n\t@touch $@.here; until [ -e stay3.here ]; do sleep 0.02; done; kill -9 $$PPID
";
/// Notes its beginning and its end. None ends before six have begun.
const STEP: &str = "echo 1 >> marks; until [ $(grep -c ^1 marks) -ge 6 ]; do sleep 0.02; done; sleep 0.1; echo -1 >> marks";
/// Prints the most steps that have run at once.
const PEAK: &str =
    "awk '{ now += $1; if (now > most) most = now } END { print most }' marks; rm marks";
/// Waits until the jobserver has so many tokens.
const TOKENS: &str = "\
import fcntl, sys, termios, time
while int.from_bytes(fcntl.ioctl(110, termios.FIONREAD, bytes(4)), 'little') != int(sys.argv[1]): time.sleep(0.02)";

fn run(cluster: &Cluster, script: &str) -> Said {
    let top = cluster.directory();
    for (name, content) in [
        ("Makefile", MAKEFILE),
        ("tokens.py", TOKENS),
        ("step", STEP),
    ] {
        fs::write(top.join(name), content).expect("a file of our own");
    }
    // No tool gets less than its native width, which must not depend on this machine.
    cluster.node(1).script(&format!(
        "set -e; taskset -pc 0,1 $$ > /dev/null; cd {}; rm -f *.here; {script}",
        top.display()
    ))
}

/// Three nodes of one core.
fn three() -> Cluster {
    let cluster = Cluster::of(3, "[guests]\ncpus = [0]");
    let _ = run(
        &cluster,
        "until [ $(mosctl cores) = 3 ]; do sleep 0.05; done",
    )
    .ok();
    cluster
}

#[track_caller]
fn prints(cluster: &Cluster, script: &str, expected: &str) {
    let said = run(cluster, script);
    assert_eq!(
        (said.status, said.stdout.trim(), &*said.stderr),
        (0, expected.trim(), ""),
        "{script}"
    );
}

#[test]
fn processes_are_counted_for_all_nodes_and_threads_for_one() {
    let cluster = three();
    let python = "python3 -c 'import os, multiprocessing as m; print(os.cpu_count(), len(os.sched_getaffinity(0)), len(m.Pool()._pool))'";
    prints(
        &cluster,
        &format!("mosexec -j {python}; mosexec -j --confine {python}"),
        "3 3 3\n3 3 3",
    );
    prints(
        &cluster,
        "mosexec -j env -i nproc; mosexec -j --nodes n2 nproc; mosexec -j77 nproc",
        "3\n2\n77",
    );
    prints(&cluster, "mosexec -j grep -c ^processor /proc/cpuinfo", "3");
    prints(&cluster, "mosexec -j getconf _NPROCESSORS_ONLN", "3");
    let threads = "sh -c 'perl -MPOSIX -le \"print sysconf 84\"; xz -T0 -vv < /dev/null 2>&1 | grep -ao \"to [0-9]* thr\"; echo $OMP_NUM_THREADS'";
    prints(
        &cluster,
        &format!("mosexec -j77 {threads}"),
        &run(&cluster, threads).ok(),
    );
    prints(
        &cluster,
        "mosexec --best nproc",
        &run(&cluster, "nproc").ok(),
    );
}

#[test]
fn python_keeps_its_paths_and_can_pin_a_worker() {
    let cluster = three();
    let own = "mkdir -p own; echo 'print(\"mine\")' > own/sitecustomize.py; PYTHONPATH=own";
    let python = "python3 -c 'import os, sys; os.sched_setaffinity(0, [max(os.sched_getaffinity(0))]); \
                  print(sys.path, os.environ[\"PYTHONPATH\"], len(os.sched_getaffinity(0)))'";
    prints(
        &cluster,
        &format!("{own} mosexec -j999 {python}"),
        &run(&cluster, &format!("{own} {python}")).ok(),
    );
}

#[test]
fn make_runs_as_many_as_there_are_cores_unless_it_is_told() {
    let cluster = three();
    for script in [
        "mosexec -j make N=3",
        "mosexec -j make -j6 N=6",
        "mosexec -j sh -c 'migrate $$ n2; make N=3'",
        "mosexec -j python3 -c 'import subprocess; subprocess.check_call([\"make\", \"N=3\"])'",
        "mosexec -j make -s serial N=0",
        "mosexec -j1 make -s deeper N=0",
        "make -s -j2 nested N=0",
        "mosexec -j make -s nested N=0",
        "mosexec -j make -s closed N=3",
        "mosexec -j --confine make N=3",
    ] {
        prints(&cluster, script, "");
    }
}

#[test]
fn tokens_follow_the_nodes_and_outlast_their_holder() {
    let cluster = three();
    let third = format!(
        "mosctl --config {}/mosd.toml",
        cluster.node(3).directory().display()
    );
    let steps = format!(
        "tokens() {{ make -s run N=0 COMMAND=\"python3 tokens.py $1\"; }}; tokens 4; {third} drain; tokens 2; nproc; {third} undrain; \
         tokens 4; make killed N=0; tokens 4; nproc"
    );
    assert_eq!(
        run(&cluster, &format!("mosexec -j sh -c '{steps}'")).ok(),
        "2\n3\n"
    );
}

#[test]
fn a_job_without_another_node_says_so() {
    let cluster = Cluster::of(1, "");
    for option in ["-j", "--best"] {
        let said = run(&cluster, &format!("mosexec {option} echo ran"));
        assert!(
            said.stderr.contains("no other node") && said.stderr.lines().count() == 1,
            "{said:?}"
        );
        assert_eq!(said.ok(), "ran\n");
    }
}

/// Each of these `scripts` prints the `expected` text, with `job` standing for a mosexec with this `number`.
#[track_caller]
fn each_prints(number: u32, scripts: &[(&str, &str)]) {
    let cluster = Cluster::of(1, "");
    for (script, expected) in scripts {
        prints(
            &cluster,
            &format!(
                "job() {{ mosexec --embedded 2 -j{number} -- \"$@\"; }}; peak() {{ {PEAK}; }}; {script}"
            ),
            expected,
        );
    }
}

#[test]
fn nested_builds_share_one_budget() {
    let parts = r"for part in 1 2 3; do { printf 'builddir = %s\nrule r\n command = sh step\n' $part; seq -f 'build t%g: r' 6; } > part$part.ninja; done
        printf 'rule r\n command = make -s steps N=0\nbuild a: r\nbuild b: r\n' > build.ninja";
    each_prints(
        6,
        &[
            (parts, ""),
            ("job make -s parts N=0 COMMAND='make steps'; peak", "6"),
            // On one core each ninja may run two. The first can have taken all tokens by then.
            (
                "taskset -pc 0 $$ > log; job make -s parts N=0 COMMAND='ninja -f $@.ninja' > log; peak | grep -cx '[678]'",
                "1",
            ),
            ("job ninja > log; peak", "6"),
        ],
    );
}

#[test]
fn runners_that_run_side_by_side_each_get_the_number() {
    let tool = r#"mkdir -p upper/homenode; printf '\357\273\277[[tool]]\r\nnames = ["runner"]\r\narguments = ["-w{n}"]\r\noptions = ["-w"]\r\n' > upper/homenode/mosd.toml
        printf '#!/usr/bin/env sh\necho "$@"; : > begun; until [ -e go ]; do sleep 0.02; done' > runner; chmod +x runner
        echo './runner a & until [ -e begun ]; do sleep 0.02; done; rm begun; ./runner b & until [ -e begun ]; do sleep 0.02; done
              : > go; wait; ./runner c; ./runner -w2' > script
        unshare -rm sh -c 'mount -t tmpfs etc /etc; cp -r upper/homenode /etc; mosexec --embedded 2 -j6 sh script'"#;
    each_prints(6, &[(tool, "-w6 a\n-w6 b\n-w6 c\n-w2")]);
}

#[test]
fn a_command_that_waits_for_a_token_gets_its_signals() {
    // make holds one of two tokens until the third command of ninja has ended. On one core two need none.
    let script = r#"taskset -pc 0 $$ > log; printf 'rule r\n command = until [ -e over ]; do sleep 0.02; done\nbuild a: r\nbuild b: r\nbuild c: r\n' > build.ninja
        printf 'all: b a\na:\n\t@echo $$$$ > pid; exec ninja\nb:\n\t@until [ -e over ]; do sleep 0.02; done\n' > two.mk
        job make -f two.mk > log 2>&1 &
        until [ -s pid ] && third=$(cut -d ' ' -f 3 /proc/$(cat pid)/task/*/children) && grep -qsx sh /proc/$third/comm; do sleep 0.02; done
        kill -USR1 $third; while [ -e /proc/$third ]; do sleep 0.02; done; : > over; wait; grep -c FAILED log"#;
    each_prints(3, &[(script, "1")]);
}

#[test]
fn the_word_of_the_user_holds_for_all_below_it() {
    each_prints(
        999,
        &[
            (
                "job make -s cleared N=0; job make -s cleaned N=0; job make -s -j1 cleared N=0",
                "",
            ),
            (
                "job make -s alone1 alone2 N=0; job make -s goals N=0; job make -s alone1 below N=3",
                "",
            ),
            (
                "[ $(job make -s -j1 run N=0 COMMAND=nproc) = $(nproc) ]; job make -s -j998 run N=0 COMMAND=nproc",
                "998",
            ),
            ("job taskset -c 0 sh -c 'make -s three N=0; nproc'", "1"),
            (
                "job python3 -c 'import os; os.sched_setaffinity(0, [0]); os.system(\"nproc\")'",
                "1",
            ),
        ],
    );
}

#[test]
fn what_is_set_for_a_tool_does_not_reach_its_children() {
    let same = |command| {
        format!(
            "{command} | sort > native; job {command} | sort | grep -v ^HOMENODE_JOBS | diff -I ^_= native -"
        )
    };
    each_prints(
        999,
        &[
            (&same("ls /proc/self/fd"), ""),
            (&same("python3 -c 'import os; os.system(\"env\")'"), ""),
            (
                &same("python3 -I -c 'import os; print(os.getenv(\"PYTHONPATH\"))'"),
                "",
            ),
            (
                &same(
                    "env PYTHONPATH= python3 -c 'import os, sys; print([os.getenv(\"PYTHONPATH\")], sys.path)'",
                ),
                "",
            ),
            (
                &same(
                    "env NODE_OPTIONS=--no-warnings node -p 'process.env.NODE_OPTIONS + Object.keys(require.cache)'",
                ),
                "",
            ),
            ("job node -p 'os.cpus().length'", "999"),
            (
                "pipe=$(job make -s run N=0 COMMAND='readlink /proc/self/fd/110'); [ $pipe ]; while [ -e $pipe ]; do sleep 0.02; done",
                "",
            ),
        ],
    );
}

#[test]
fn each_core_that_is_shown_can_be_pinned_to() {
    each_prints(
        999,
        &[
            (
                "job sh -c 'taskset -c $(($(nproc) - 1)) nproc; taskset 0x100000000000000000000 nproc'",
                "1\n1",
            ),
            (
                "job python3 -c 'import ctypes, os; print(ctypes.CDLL(None).sched_setaffinity(0, 128, (1 << max(os.sched_getaffinity(0))).to_bytes(128, \"little\")))'",
                "0",
            ),
            (
                "job /usr/bin/python3 -c 'import psutil; own = psutil.Process().cpu_affinity; print(len(own()), own([998]), len(own()))'",
                "999 None 1",
            ),
        ],
    );
}

#[test]
fn every_tool_keeps_its_native_width() {
    let files = r#"echo ': > $1.$2.here; until [ $(ls $1.*.here | wc -l) = $3 ]; do sleep 0.02; done' > meet
        for part in part1 part2 part3; do
            { printf 'builddir = %s\nrule r\n command = sh meet %s $out %s\n' $part $part $(($(nproc) + 1)); seq -f 'build t%g: r' 0 $(nproc); } > $part.ninja
        done"#;
    each_prints(
        3,
        &[
            (files, ""),
            (
                "job make -s parts N=0 COMMAND='sh meet all $@ 3; ninja -f $@.ninja; sh meet end $@ 3' > log",
                "",
            ),
            (
                "job make -s parts N=0 COMMAND='mkdir $@.d; make -C $@.d -f ../Makefile -j$$(nproc) N=3; sh meet end $@ 3'",
                "",
            ),
            (
                "job make -s parts N=0 COMMAND='seq 3 | xargs -P$$(nproc) -I{} sh meet all $@{} 9'",
                "",
            ),
            (
                "mosexec --embedded 2 -j1 ninja -f part1.ninja > log; [ $(mosexec --embedded 2 -j1 nproc) = $(nproc) ]",
                "",
            ),
        ],
    );
}

#[test]
fn cargo_runs_its_native_number_without_tokens_and_more_with_them() {
    let script = format!(
        r#"PATH=$(dirname {}):$PATH; export CARGO_HOME=$PWD/cargo RUSTC_WRAPPER=$PWD/wrapper
        printf '[workspace]\nresolver = "2"\nmembers = ["c?"]' > Cargo.toml
        for c in c1 c2 c3 c4; do mkdir -p $c/src; : > $c/src/lib.rs; printf '[package]\nname = "%s"\nedition = "2021"' $c > $c/Cargo.toml; done
        printf '#!/bin/sh\ncase $3 in c?) : > $3.here; until [ $(ls *.here | wc -l) -ge $WIDE ]; do sleep 0.02; done;; esac; exec "$@"' > wrapper
        chmod +x wrapper; WIDE=$(nproc) mosexec --embedded 2 -j1 cargo check -q --offline --target-dir one
        rm *.here; job env WIDE=4 cargo check -q --offline --target-dir four; ls *.here | wc -l"#,
        env!("CARGO")
    );
    each_prints(4, &[(&script, "4")]);
}

#[test]
fn tokens_that_a_recipe_has_taken_return() {
    let script = r#"echo 'head -c 3 <&110 > taken; $1' > thief
        job sh -c 'make -s run N=0 COMMAND="bash thief"; make N=4'; cat taken"#;
    each_prints(4, &[(script, "+++")]);
}

#[test]
fn a_name_is_no_proof_of_a_tool() {
    each_prints(
        77,
        &[
            (
                "for name in parallel ninja go; do cp /bin/echo $name; job ./$name build; done",
                "build\nbuild\nbuild",
            ),
            (
                "echo 'echo $* # like GNU Parallel' | tee parallel > snakemake; job sh parallel 1; job sh snakemake -c all",
                "1\n-c all",
            ),
            (
                "for name in make cargo python3 node nproc; do cp /usr/bin/env $name; job env -i ./$name; done",
                "",
            ),
            (
                "job sh -c 'cp /usr/bin/nproc .; ./nproc; cp /usr/bin/env nproc; env -i ./nproc'",
                "77",
            ),
            (
                "ln -s /usr/bin/python3 python3.14t; job ./python3.14t -c 'import os; print(os.cpu_count())'",
                "77",
            ),
        ],
    );
}

#[test]
fn python_is_shown_as_many_cpus_as_it_counts_and_can_be_pinned_to_each() {
    let python = r#"cat > pins.py <<'END'
import os, psutil
every = os.sched_getaffinity(0)
for cpu in sorted(every):
    os.sched_setaffinity(0, [cpu])
    assert os.sched_getaffinity(0) == {cpu} and psutil.Process().cpu_affinity() == [cpu]
if not os.fork(): os._exit(os.sched_getaffinity(0) != {cpu})
assert os.wait()[1] == 0
os.sched_setaffinity(0, every)
print(len(list(every)), os.sched_getaffinity(0) == every)
END
        job /usr/bin/python3 pins.py"#;
    each_prints(77, &[(python, "77 True")]);
    each_prints(3, &[(python, "3 True")]);
}

#[test]
fn only_the_number_of_a_program_changes() {
    let python = r#"cat > own.py <<'END'
import inspect, os, pickle, sys
class Machine: cores = os.cpu_count
files = set()
sys.settrace(lambda frame, *_: files.add(frame.f_code.co_filename))
import colorsys
cores, affinity = Machine().cores(), os.sched_getaffinity(0)
sys.settrace(None)
print(cores, [name for name in files if 'sitecustomize.py' in name], type(affinity), os.cpu_count)
print(inspect.isbuiltin(os.cpu_count), pickle.loads(pickle.dumps(os.cpu_count)) is os.cpu_count)
END
        job python3 own.py"#;
    let node = r#"echo 'if (!process.getuid()) process.setuid(65534);
        new (require("worker_threads").Worker)("console.log(process.noDeprecation)", { eval: true })' > own.js
        job node --no-deprecation own.js; job node --max-old-space-size=200 --no-deprecation own.js"#;
    each_prints(
        77,
        &[
            (
                python,
                "77 [] <class 'set'> <built-in function cpu_count>\nTrue True",
            ),
            (node, "true\ntrue"),
            (
                "job make -s run N=0 COMMAND='readlink /proc/self/fd/110' | tr -cd a-zBLRS",
                "tmp",
            ),
        ],
    );
}

/// A home of two cores, and a host of so many `cores` with `more` in its configuration.
fn with_server(cores: u16, more: &str) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.prepare("").offer_cores(2);
    cluster.prepare(more).offer_cores(cores);
    cluster.join(1);
    cluster.join(2);
    prints(
        &cluster,
        &format!(
            "until [ $(mosctl cores) = {} ]; do sleep 0.05; done",
            cores + 2
        ),
        "",
    );
    cluster
}

#[test]
fn a_pool_gets_no_more_workers_than_it_has_descriptors_for() {
    let script = "mosexec -j sh -c 'ulimit -Sn 64; python3 -c \"import multiprocessing as m; print(len(m.Pool()._pool))\"'";
    prints(&with_server(64, ""), script, "8");
}

#[test]
fn a_private_cluster_spares_home() {
    let script = "mosexec --embedded 2 --spare-home bash -c 'until [ -e over ]; do for ((i = 0; i < 20000; i++)); do :; done; done' &
        until mosps --why $! 2>&1 | grep -q 'on node 2;'; do sleep 0.1; done; : > over; wait $!";
    prints(&Cluster::of(1, ""), script, "");
}

#[test]
fn a_host_without_memory_adds_no_commands() {
    let script = r"echo 'echo 1 >> marks; sleep 0.3; echo -1 >> marks' > step
        { printf 'rule r\n command = sh step\n'; seq -f 'build t%g: r' 9; } > build.ninja
        mosexec -j make -s steps N=0; mosexec -j ninja > log
        { printf 'rule m\n command = migrate $$PPID n2\nbuild moved: m\nrule r\n command = sh step\n'; seq -f 'build t%g: r moved' 9; } > build.ninja
        mosexec -j --lock ninja > log";
    let peak = run(
        &with_server(32, "memory = \"64M\""),
        &format!("{script}; {PEAK}"),
    )
    .ok();
    assert!(matches!(peak.trim().parse(), Ok(1..=3)), "{peak}");
}

/// The programs mostly sleep on the host, which has fewer cores than it offers. At home they compute, and so keep their slots.
#[test]
fn the_programs_of_a_lost_host_start_again_as_home_has_room_or_a_signal_comes() {
    let cluster = with_server(16, "");
    let script = format!(
        r#"echo 'until (-e "end") {{ for (1..300000) {{}} select undef, undef, undef, 0.05 if (times)[0] > 0.3 && !-e "lost" }}' > spin
        printf 'all: 1 2 3 4 5 6 7\n1:\n\t@perl spin\n2 3 4 5 6 7:\n\t@until grep -q "moved n1" log; do sleep 0.1; done; perl spin; echo $$? >> ends' > spin.mk
        says() {{ until [ $(grep -c "$2" log) -ge $1 ]; do sleep 0.05; done; }}
        : > log; mosexec -v -j --spare-home --survive make -f spin.mk 2>> log &
        until [ $(mosps -o host,command | grep -c '^n2 *perl') = 7 ]; do sleep 0.1; done
        : > lost; kill -9 $(pgrep -P $(pgrep -f "mos[d].*{}") -f homenode-runtime)
        says 2 'at home.*is lost'; sleep 0.5; grep -c 'at home.*is lost' log
        kill $(mosps -o pid,host,command | awk '$2 == "n2" && $3 == "perl" {{ pid = $1 }} END {{ print pid }}')
        until [ -s ends ]; do sleep 0.05; done; : > end; wait $!; echo $(cat ends)"#,
        cluster.node(2).directory().display()
    );
    prints(&cluster, &script, "2\n143 0 0 0 0 0");
}
