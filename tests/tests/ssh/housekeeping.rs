//! What a server does to its users: limits, emptied caches, refused logins, and a clock that runs while home sleeps.
//! The host is that of [`lists`](super::lists).

use super::lists::prints;

/// Runs a `program` of perl on a host with this `limit`, in the words of ulimit.
fn comes_home_before(limit: &str, program: &str) {
    let script = format!(
        "login 'ulimit {limit}'; ulimit -s 200000; mosexec --ssh box --lock perl -e '{program}; print qq(done\\n)' 2> said
         sed 's/.*has left node box and continues at home: it was near its host.s limit of.*(\\(.*\\))/\\1/' said"
    );
    prints(&script, &format!("done\nulimit {}\n", &limit[..2]));
}

#[test]
fn a_guest_leaves_before_its_cpu_time_is_used_up_even_if_it_blocks_the_warning() {
    comes_home_before(
        "-t 6",
        "use POSIX; sigprocmask SIG_BLOCK, POSIX::SigSet->new(SIGXCPU); do { $x++ for 1..1e6 } until (times)[0] > 6.5",
    );
}

#[test]
fn no_allocation_fails_for_a_limit_of_the_host() {
    let map = |protection, bytes| {
        format!("($at = syscall 9, 0, {bytes}, {protection}, 0x4022, -1, 0) > 0 or die")
    };
    comes_home_before("-v 1000000", &map(0, "4 << 30"));
    comes_home_before(
        "-v 1000000",
        &format!(
            "{}; syscall(25, $at, 4096, 4 << 30, 1) > 0 or die",
            map(3, "4096")
        ),
    );
    comes_home_before(
        "-d 1000000",
        &format!(
            "{}; syscall(10, $at, 1 << 30, 3) and die",
            map(0, "1 << 30")
        ),
    );
    comes_home_before(
        "-d 1000000",
        "$at = syscall 12, 0; syscall(12, $at + (1 << 30)) > $at or die; syscall 12, $at",
    );
}

#[test]
fn a_stack_grows_as_far_as_at_home() {
    comes_home_before(
        "-s 8192",
        "sub deep { ++$n < 30000 and @x = sort { deep() } 1, 2; 0 } deep",
    );
}

#[test]
fn a_host_whose_cache_was_emptied_still_takes_guests() {
    prints(
        r#"mosexec --ssh box,other --on box sh -c 'rm -r box/.cache; { cat /bin/echo; head -c 2M /dev/urandom; } > new; chmod 700 new; ./new runs
           rm -rf box/.cache; migrate $$ other; ./new moves; mosps -o host,pid | grep -c "^other *$$$"' 2>&1"#,
        "runs\nmoves\n1\n",
    );
}

#[test]
fn a_refused_login_is_repeated_once_and_only_by_a_job_that_needs_the_host() {
    prints(
        "login 'echo >> logins; echo Permission denied \\(publickey\\). >&2; exit 255'; rm cache/ssh/login-*
         for job in true nproc; do for _ in 1 2 3 4; do mosexec -j $job > /dev/null 2>&1; done; wc -l < logins; done
         login :; mosctl doctor | grep -c '^ok.*runs on ssh host box'; mosexec -j true 2>&1",
        "1\n2\n1\n",
    );
}

#[test]
fn the_next_job_counts_a_host_that_is_back() {
    // A login that is slower than a round trip to another continent is not waited for.
    prints(
        "until login 'echo No route to host >&2; exit 255'; mosctl cores > /dev/null 2>&1; grep -q Err cache/ssh/login-box.json &&
            login : && [ $(mosexec -j nproc 2> /dev/null) = $((2 * alone)) ]; do :; done",
        "",
    );
}

#[test]
fn a_job_that_has_started_offline_uses_its_host_later() {
    prints(
        r#"login '[ -e online ] || { echo Network is unreachable >&2; exit 255; }'
           mosexec -j sh -c "nproc > online.new; mv online.new online; while [ \$(nproc) = $alone ]; do sleep 0.2; done" 2> /dev/null
           echo $(($(cat online) / alone))"#,
        "1\n",
    );
}

#[test]
fn the_monotonic_clock_does_not_go_back_after_home_has_slept() {
    prints(
        r#"cat > clock.py <<'END'
import os, sys, time
before = time.monotonic()
print(before >= float(sys.argv[1]), flush=True)
if sys.argv[1] == "0": os.execv(sys.executable, [sys.executable, "clock.py", str(before)])
os.system(f"migrate {os.getpid()} home")
print(time.monotonic() >= before)
# modify_ldt works only at home.
import ctypes; ctypes.CDLL(None).syscall(154, 0, 0, 0)
print(time.monotonic() >= before)
END
        HOMENODE_FAULT=awake mosexec --ssh box --lock python3 clock.py 0"#,
        "True\nTrue\nTrue\nTrue\n",
    );
}

#[test]
fn a_disk_in_which_ssh_was_started_is_free_when_the_job_ends() {
    let job = "cp login disk; cd disk; exec mosexec --ssh box md5sum a* > out 2> errors";
    prints(&crate::job_end::with_disk(job), "free 0\n");
}
