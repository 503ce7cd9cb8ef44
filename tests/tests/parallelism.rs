//! `mosexec -j`: how many processes tools run, and how many threads.

use std::fs;

use testbed::cluster::{Cluster, Said};

/// `all` has `N` recipes that wait for each other, so it ends only if so many run at once.
const MAKEFILE: &str = "\
all: $(addprefix meet,$(shell seq $(N)))
meet%:\n\t@touch $@.here; until [ $$(ls *.here | wc -l) = $(N) ]; do sleep 0.02; done
serial:\n\t@$(MAKE) -j1 deeper 2> /dev/null
deeper:\n\t@$(MAKE) alone1 alone2 alone3
alone%:\n\t@mkdir busy && sleep 0.1 && rmdir busy
nested:\n\t@mosexec -j5 make all N=5
killed: stay1 stay2 stay3
stay%:\n\t@touch $@.here; until [ -e stay3.here ]; do sleep 0.02; done; kill -9 $$PPID
";
/// Waits until the jobserver has so many tokens.
const TOKENS: &str = "\
import fcntl, sys, termios, time
while int.from_bytes(fcntl.ioctl(110, termios.FIONREAD, bytes(4)), 'little') != int(sys.argv[1]): time.sleep(0.02)";

fn run(cluster: &Cluster, script: &str) -> Said {
    let top = cluster.directory();
    for (name, content) in [("Makefile", MAKEFILE), ("tokens.py", TOKENS)] {
        fs::write(top.join(name), content).expect("a file of our own");
    }
    cluster.node(1).script(&format!(
        "set -e; cd {}; rm -f *.here; {script}",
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
    let threads = "sh -c 'getconf _NPROCESSORS_ONLN; xz -T0 -vv < /dev/null 2>&1 | grep -ao \"to [0-9]* thr\"; echo $OMP_NUM_THREADS'";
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
        "python3 tokens.py 4; {third} drain; python3 tokens.py 2; nproc; {third} undrain; python3 tokens.py 4; \
         make killed N=0; python3 tokens.py 4; nproc"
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
