//! Peak memory and page faults count on whichever nodes a process has had them.

use homenode_tests::{Case, Running, Way, check, mosexec};

/// `fill` touches 64 MiB of small pages, and frees them. `tells` prints whether a usage has `times` as many faults, and that peak.
const PRELUDE: &str = "import mmap, os, resource, subprocess, sys
def move(node): os.system(f'{migrate} {os.getpid()} {node} 2> /dev/null')
def fill():
    with mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE) as memory:
        memory.madvise(mmap.MADV_NOHUGEPAGE)
        for at in range(0, 64 << 20, 4096): memory[at] = 1
def tells(usage, times=1):
    print(64 <= usage.ru_maxrss >> 10 < 100 or usage.ru_maxrss, 0 <= usage.ru_minflt - times * 16384 < 12000 or usage.ru_minflt)
def child(*nodes):
    if pid := os.fork(): return pid
    move(nodes[0]); fill()
    for node in nodes[1:]: move(node)
    os._exit(0)
";

fn is_true(script: &str, lines: usize) {
    let migrate = mosexec().with_file_name("migrate");
    let case = Case::script(
        "python3",
        &format!("migrate = {migrate:?}\n{PRELUDE}{script}"),
    );
    check(Way::AmongThree, &case.says(&"True True\n".repeat(lines)));
}

#[test]
fn a_process_keeps_its_own_over_moves() {
    let script = "fill()
for node in 2, 3, 1, 2: move(node); tells(resource.getrusage(resource.RUSAGE_SELF))
fill(); move(1); tells(resource.getrusage(resource.RUSAGE_SELF), 2)";
    is_true(script, 5);
    is_true(
        "move(1); move(3); fill(); move(1); tells(resource.getrusage(resource.RUSAGE_SELF))",
        1,
    );
}

#[test]
fn a_parent_on_a_host_learns_those_of_its_children() {
    let script = "for nodes in [2], [3], [1, 3], [3, 1]: tells(os.wait4(child(*nodes), 0)[2])
tells(resource.getrusage(resource.RUSAGE_CHILDREN), 4)";
    is_true(script, 5);
}

#[test]
fn so_does_a_parent_that_has_come_home() {
    let script =
        "os.waitpid(child(3), 0); move(1); tells(resource.getrusage(resource.RUSAGE_CHILDREN))
for nodes in [2], [1, 3], [3, 1]: tells(os.wait4(child(*nodes), 0)[2])";
    is_true(script, 4);
}

#[test]
fn a_small_child_has_a_small_peak() {
    let script = "peaks = [int(subprocess.check_output(['time', '-o/dev/stdout', '-f%M', 'true'])) for node in (2, 3, 1) if not move(node)]
print(min(peaks) > 500 or peaks, max(peaks) < 6000 or peaks)";
    is_true(script, 1);
}

#[test]
fn time_learns_the_peak_at_home_and_outside_the_job() {
    let script = r#"export PATH=$(dirname "$0"):$PATH; fill='$bytes = 1e8; $text = "x" x $bytes'
        peak() { awk '{ print ($1 > 97000 && $1 < 120000) ? "true" : $1 }' figure; }
        time='time -o figure -f %M'
        command $time mosexec --embedded 2 --on 2 perl -e "$fill"; peak
        command $time mosexec --embedded 2 --on 2 sh -c 'perl -e "$0"; true' "$fill"; peak
        command $time mosexec --embedded 2 --on 2 perl -e "$fill; undef \$text; system qq(migrate \$\$ 1)"; peak
        mosexec --embedded 2 --on 1 $time perl -e "system qq(migrate \$\$ 2); $fill"; peak"#;
    let case = Case::script("bash", script).argument(mosexec());
    let done = Running::start(&case, Way::Native).finish();
    assert_eq!(
        String::from_utf8_lossy(&done.stdout),
        "true\n".repeat(4),
        "{done:?}"
    );
}

/// As the host's kernel does when it is out of memory. The body is the only large process of its pid namespace.
#[test]
fn time_learns_the_peak_of_a_guest_that_is_killed_on_its_host_in_a_call() {
    let script = r#"mkfifo unopened
        command time -o figure -f %M "$0" --embedded 2 --on 2 perl -e '
            $bytes = 1e8; $text = "x" x $bytes; open $pid, ">pid"; print $pid $$; close $pid; sysopen $never, "unopened", 0' &
        until [ -s pid ] && grep -qs '^wait_for_partner\|^fifo_open' /proc/$(cat pid)/wchan; do sleep 0.05; done
        kill -9 $(grep -lsE '^RssAnon:\s*(9[0-9]{4}|[0-9]{6}) ' /proc/[0-9]*/status | cut -d / -f 3); wait
        tail -n 1 figure | awk '{ print ($1 > 97000 && $1 < 120000) ? "true" : $1 }'"#;
    let apart = r#"exec unshare $([ $UID = 0 ] || echo --map-current-user) --pid --fork --mount-proc bash -c "$1" "$0""#;
    let case = Case::script("bash", apart)
        .argument(mosexec())
        .argument(script)
        .time_limit(30);
    let done = Running::start(&case, Way::Native).finish();
    assert_eq!(String::from_utf8_lossy(&done.stdout), "true\n", "{done:?}");
}

/// The child moves itself, and computes until it has used half a second. Its parent never leaves home.
#[test]
fn a_parent_at_home_counts_what_its_children_have_used_elsewhere() {
    let child = "import os, subprocess, time
subprocess.run([os.environ['MIGRATE'], str(os.getpid()), '2'], check=True)
began = time.process_time()
while time.process_time() < began + 0.5: sum(range(100000))";
    let parents = [
        "TIMEFORMAT='%U %S'; { time python3 -c \"$CHILD\"; } 2>&1",
        "exec python3 -c 'import os, subprocess; subprocess.run([\"python3\", \"-c\", os.environ[\"CHILD\"]])
for _ in range(50): os.getppid()
print(*os.times()[2:4])'",
    ];
    for parent in parents {
        let script = r#"exec "$0" --embedded 2 --on 1 bash -c "$PARENT""#;
        let case = Case::script("sh", script).argument(mosexec());
        let case = case.env("PARENT", parent).env("CHILD", child);
        let migrate = mosexec().with_file_name("migrate");
        let case = case.env("MIGRATE", &migrate.to_string_lossy());
        let outcome = Running::start(&case, Way::Native).finish();
        assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
        let said = String::from_utf8_lossy(&outcome.stdout);
        let seconds: f64 = said.split_whitespace().flat_map(str::parse::<f64>).sum();
        assert!(seconds >= 0.45, "{parent}: {outcome:?}");
    }
}
