//! The user's list of hosts. Its one host, `box`, is a shell at home, which the file `login` starts.

use super::site::Site;

/// Runs a script with that list, after one job that has logged in. `$alone` are home's cores.
fn with_list(script: &str) -> Option<String> {
    let site = Site::of(0)?;
    std::fs::write(site.path("terminal.py"), TERMINAL).unwrap();
    let said = site.sh(1, &format!(
        "set -e; mkdir box; alone=$(mosctl cores); export HOMENODE_SSH='sh login' HOMENODE_SSH_HOSTS=box
         login() {{ echo \"$1; HOME=$PWD/box exec sh\" > login; }}; held='until [ -e go ]; do sleep 0.02; done'
         login :; mosexec -j true; {script}"
    ));
    site.await_nothing_left(&[1]);
    Some(said)
}

/// Runs a command on a terminal, and prints what that shows. When its first argument appears there, it makes the file `go`, and types a line.
const TERMINAL: &str = "
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0: os.execvp(sys.argv[2], sys.argv[2:])
seen = b''
try:
    while True:
        seen += os.read(terminal, 1)
        if seen.endswith(sys.argv[1].encode()): open('go', 'w'); os.write(terminal, b'typed\\n')
except OSError: sys.stdout.buffer.write(seen)";

#[track_caller]
pub(super) fn prints(script: &str, expected: &str) {
    with_list(script).inspect(|said| assert_eq!(said, expected));
}

#[test]
fn a_job_starts_before_a_known_host_answers_and_counts_it_only_then() {
    prints(
        "login \"$held\"; echo $(($(mosexec -j nproc) / alone))
         mosexec -j sh -c ': > go; migrate $$ box; mosps -o host,pid | grep -c \"^box *$$$\"'
         login 'sleep 0.3'; until [ $(mosexec -j nproc) = $((2 * alone)) ]; do :; done",
        "1\n1\n",
    );
}

#[test]
fn a_job_that_needs_no_host_does_not_log_in() {
    prints(
        "login 'echo >> logins'; : > logins; printf 'all:\\n\\t@python3 -c pass; node -e 0; sleep 0.3' > Makefile
         mosexec -j make; mosexec -j python3 -c 'import multiprocessing, time; time.sleep(0.3)'; wc -l < logins",
        "0\n",
    );
}

#[test]
fn a_job_logs_in_when_it_fills_home() {
    prints(
        "login ': > logged-in'; printf 'all:\\n\\t@until [ -e logged-in ]; do i=0; while [ $$((i += 1)) -lt 9999 ]; do :; done; done' > Makefile
         taskset -c 0 mosexec -j make",
        "",
    );
}

#[test]
fn python_and_node_cause_the_logins_when_they_count() {
    // A login that takes over three seconds is not waited for.
    prints(
        r#"login 'echo >> logins'
         counts() { until : > logins; [ "$(mosexec -j "$@")" = "0 $((2 * alone)) 0" ]; do :; done; }
         counts python3 -c 'import os; print(os.path.getsize("logins"), len(os.sched_getaffinity(0)), int("HOMENODE_CORES" in os.environ))'
         counts node -e 'console.log(fs.statSync("logins").size + "", os.cpus().length + "", +("HOMENODE_CORES" in process.env) + "")'"#,
        "",
    );
}

#[test]
fn short_jobs_count_a_host_again_when_it_is_back() {
    prints(
        "login 'sleep 0.2; echo No route >&2; exit 255'
         mosexec -j sh -c 'nproc > /dev/null; until grep -q route said; do sleep 0.02; done' 2> said; wc -l < said
         login \"$held\"; echo $(($(mosexec -j nproc) / alone)); : > go
         until grep -q Ok cache/ssh/login-box.json; do sleep 1; mosexec -j true; done
         echo $(($(mosexec -j sh -c \"while [ \\$(nproc) = $alone ]; do sleep 0.05; done; nproc\" 2>&1) / alone))",
        "1\n1\n2\n",
    );
}

#[test]
fn the_list_is_a_cluster_to_mosctl_and_to_on() {
    prints(
        "mosctl nodes | grep -c '^box .* up '; mosctl doctor | grep 'runs on.*box'
         { cat /bin/true; head -c 1M /dev/urandom; } > program; chmod 700 program; mosexec -v --on box ./program 2>&1
         until mosctl cache | grep -q ^box; do sleep 0.1; done; mosctl cache --clear | tail -n 1
         login 'echo No route >&2; exit 255'; mosctl doctor | grep -c '^FAILS.*box: No route'; mosexec --on box true || echo $?",
        "1\nok    a program runs on ssh host box\nmosexec: runs on node box\n0.0 MiB are used on the ssh hosts\n1\n125\n",
    );
}

#[test]
fn a_host_that_has_asked_for_a_password_is_waited_for() {
    prints(
        "rm cache/ssh/login-*; login '{ printf Password: >&0; read word; } <> /dev/tty; echo $word >> words'
         for _ in 1 2; do python3 terminal.py Password: mosexec -q -j wc -l words | tail -n 1; done; uniq words",
        "1 words\r\n2 words\r\ntyped\n",
    );
}

#[test]
fn a_long_login_is_shown_on_a_terminal_only() {
    prints(
        "login \"$held\"; export TERM=xterm; counts='nproc > /dev/null'
         python3 terminal.py never mosexec -q -j sh -c \"$counts\" & mosexec -j sh -c \"$counts\" 2>&1; wait
         for way in -j '--ssh box'; do python3 terminal.py 'logging in to box' mosexec $way sh -c \"$counts; $held\"; echo; rm go; done | grep -c 'logging in to box: '",
        "2\n",
    );
}

#[test]
fn one_named_host_is_a_node_like_any_other_for_a_threaded_program() {
    prints(
        "for way in '--ssh box' '--on box' ''; do seq 9999 | mosexec -qj $way xz -T0 | xz -d | tail -n 1; done",
        "9999\n9999\n9999\n",
    );
}

#[test]
fn a_long_job_with_idle_hosts_says_why() {
    // Others make the host look busy.
    prints(
        "for _ in $(seq $((2 * alone))); do timeout 12 chrt --idle 0 sh -c 'while :; do :; done' & done
         printf 'all:\\n\\t@-timeout 12 nice sh -c \"while :; do :; done\"' > Makefile
         python3 terminal.py never mosexec --lock -j make -sj1 | grep -o 'too few.*:'; wait",
        "too few workers, as make was given a worker count:\n",
    );
}

#[test]
fn a_host_that_may_make_no_namespaces_is_named_and_not_counted() {
    prints(
        "login \"HOME=$PWD/box exec unshare -r sh -c 'echo 0 > /proc/sys/user/max_pid_namespaces; exec unshare --map-user=9 --map-group=9 sh'\"
         echo $(($(mosctl cores 2> said) / alone)); grep -c 'cannot use box: start the namespaces.*sysctl' said",
        "1\n1\n",
    );
}

#[test]
fn hosts_that_share_a_home_and_a_pid_do_not_disturb_each_other() {
    prints(
        "rm -r box/.cache; login \"HOME=$PWD/box exec unshare --pid --fork --mount-proc sh\"
         echo $(($(mosexec --ssh a,b,c -j nproc 2>&1) / alone)); find box -name 'new.*'",
        "4\n",
    );
}

#[test]
fn the_programs_cross_compressed_unless_the_host_lacks_gzip() {
    prints(
        r#"mkdir bare; ln -s /usr/bin/* bare; rm bare/gzip
        for path in /usr/bin $PWD/bare; do
            rm -r box/.cache got 2> /dev/null || :; mkfifo got; wc -c < got > bytes &
            login "tee got | PATH=$path HOME=$PWD/box sh; exit"; mosexec --ssh box echo runs; wait $!
            echo $((3 * $(cat bytes) < 2 * $(cat box/.cache/homenode/programs/*/* | wc -c)))
        done"#,
        "runs\n1\nruns\n0\n",
    );
}
