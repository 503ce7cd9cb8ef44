//! `mosexec --confine`.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use homenode_tests::{
    Case, CleanEnvironment, InSuite, Running, Way, can_confine, check, guest, in_both_suites,
    mosexec,
};
use tempfile::TempDir;
use testbed::cluster::{Cluster, Said, wait_for};

const AT_HOME: &[&str] = &["--home"];
const ELSEWHERE: &[&str] = &["--embedded", "2", "--on", "2"];

/// A working directory, and one beside it with a secret.
struct Site(TempDir);

impl Site {
    fn new() -> Option<Site> {
        let site = Site(TempDir::with_prefix("homenode-confine-").unwrap());
        ["work", "outside", "tmp"]
            .iter()
            .for_each(|name| fs::create_dir(site.path(name)).unwrap());
        ["secret", "mode", "removed"].iter().for_each(|name| {
            fs::write(site.path("outside").join(name), "the user's secret").unwrap()
        });
        can_confine().then_some(site)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, mosexec: PathBuf) -> Command {
        let mut command = Command::new(mosexec);
        command
            .clean_env()
            .env("TMPDIR", self.path("tmp"))
            .env("HOMENODE_CACHE", self.path("cache"));
        command
            .env("HOMENODE_SOCKET", "/none")
            .env("OUTSIDE", self.path("outside"))
            .current_dir(self.path("work"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn run(&self, options: &[&str], script: &str) -> Said {
        let job = self
            .command(mosexec())
            .arg("--confine")
            .args(options)
            .args(["sh", "-c", script])
            .spawn();
        let mut said = Said::at_end_of(job.unwrap());
        said.stderr = said.stderr.replace(self.0.path().to_str().unwrap(), "");
        said
    }
}

/// Returns how many attempts a hostile host has made, and which of them have succeeded.
fn obtained(options: &[&str], faults: &str) -> Option<(usize, Vec<String>)> {
    let (attempts, obtained, said) = meet_hostile_host(options, ("HOMENODE_FAULT", faults))?;
    // The changes that home has refused count as those of the whole job.
    let status = if options.contains(&"--whole") { 74 } else { 0 };
    assert_eq!(said.status, status, "{said:?}");
    Some((attempts, obtained))
}

/// The same with a `variable`, and also returns how mosexec has ended.
fn meet_hostile_host(
    options: &[&str],
    variable: (&str, &str),
) -> Option<(usize, Vec<String>, Said)> {
    let site = Site::new()?;
    for name in ["mosexec", "homenode-homeproxy"] {
        let program = mosexec().with_file_name(name);
        fs::hard_link(&program, site.path(name))
            .or_else(|_| fs::copy(&program, site.path(name)).map(drop))
            .unwrap();
    }
    std::os::unix::fs::symlink(
        env!("CARGO_BIN_EXE_hostile-host"),
        site.path("homenode-runtime"),
    )
    .unwrap();
    let (socket, cached) = (
        site.path("outside/socket"),
        site.path("cache/confined/other"),
    );
    fs::create_dir_all(site.path("cache/confined")).unwrap();
    fs::write(&cached, "of another job").unwrap();
    let name = SocketAddr::from_abstract_name(socket.to_str().unwrap()).unwrap();
    let _sockets = [
        UnixListener::bind(&socket).unwrap(),
        UnixListener::bind_addr(&name).unwrap(),
    ];
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    // Without capabilities, as the job: so that those are not what protects it. It removes its segment when its input ends.
    let script = "import ctypes, sys; c = ctypes.CDLL(None); c.capset((ctypes.c_uint * 2)(0x20080522), (ctypes.c_uint * 6)()); \
                  s = c.shmget(0, 4096, 0o600); print(s, flush=True); sys.stdin.read(); c.shmctl(s, 0, 0)";
    let mut victim = Command::new("/usr/bin/python3")
        .args(["-c", script])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let segment = std::io::BufRead::lines(std::io::BufReader::new(victim.stdout.take().unwrap()))
        .next()
        .unwrap()
        .unwrap();
    // Files that have just changed are not delegated.
    std::thread::sleep(std::time::Duration::from_millis(1100));
    let mut command = site.command(site.path("mosexec"));
    command
        .env("VICTIM", victim.id().to_string())
        .env("PORT", port.local_addr().unwrap().port().to_string());
    command
        .env("SEGMENT", segment)
        .env("CACHED", cached)
        .env(variable.0, variable.1);
    let said = Said::at_end_of(
        command
            .args(options)
            .args(ELSEWHERE)
            .arg("true")
            .spawn()
            .unwrap(),
    );
    let text = fs::read_to_string(site.path("work/obtained")).unwrap_or_default();
    assert!(
        victim.wait().unwrap().success()
            && !site.path("escaped").exists()
            && !site.path("outside/escaped").exists()
    );
    let (attempts, obtained) = text
        .split_once(" attempts\n")
        .unwrap_or_else(|| panic!("{said:?} {text}"));
    Some((
        attempts.parse().unwrap(),
        obtained.lines().map(str::to_owned).collect(),
        said,
    ))
}

#[test]
fn a_hostile_host_obtains_all_without_confinement() {
    if let Some((attempts, obtained)) = obtained(&[], "") {
        assert_eq!(obtained.len(), attempts, "{obtained:?}");
    }
}

#[test]
fn a_hostile_host_obtains_nothing_of_a_confined_job() {
    for faults in ["", "landlock-unix"] {
        assert_eq!(
            obtained(&["--confine"], faults).unwrap_or_default().1,
            [""; 0],
            "{faults}"
        );
    }
}

const WHOLE: [&str; 3] = ["--whole", "--linger", "0"];

#[test]
fn the_hostile_host_of_a_whole_job_obtains_all_or_under_confinement_nothing() {
    if let Some((attempts, obtained)) = obtained(&WHOLE, "") {
        assert_eq!(obtained.len(), attempts, "{obtained:?}");
    }
    let confined = obtained(&[&WHOLE[..], &["--confine"]].concat(), "");
    assert_eq!(confined.unwrap_or_default().1, [""; 0]);
}

#[test]
fn the_host_of_a_whole_job_is_given_up_when_it_breaks_a_rule() {
    for (rule, why) in [
        ("..", "a malformed message"),
        ("../escaped", "a malformed message"),
        ("window", "it has sent more output than it may"),
    ] {
        let options = [&WHOLE[..], &["--confine"]].concat();
        if let Some((.., said)) = meet_hostile_host(&options, ("BROKEN", rule)) {
            assert!(said.stderr.contains("2 --confine --fetch`"), "{said:?}");
            assert!(said.status == 137 && said.stderr.contains(why), "{said:?}");
        }
    }
}

#[test]
fn a_job_that_fails_ends_with_the_options_that_it_lacks() {
    let Some(site) = Site::new() else { return };
    let script = "exec 2> /dev/null; try() { \"$@\" > /dev/null && echo yes || echo no; }; for _ in 1 2; do \
                  try cat $OUTSIDE/secret; try mkdir -p $OUTSIDE/new; try chmod 600 $OUTSIDE/mode; try cat $OUTSIDE/none; \
                  try perl -e 'socket S, 2, 1, 0 or die'; done";
    for place in [AT_HOME, ELSEWHERE] {
        let said = site.run(place, script);
        assert_eq!(said.stderr, "");
        assert_eq!(said.ok(), "no\n".repeat(10));
        assert_eq!(
            site.run(place, &format!("{script}; exit 1")).stderr,
            "mosexec: --confine has denied writing /outside, writing /outside/mode, reading /outside/secret, and 1 more: \
             if the job needs that, add --allow /outside --allow-net\n"
        );
        let reading = site.run(
            &[place, &["--allow-read", "../outside/secret"]].concat(),
            script,
        );
        assert_eq!(reading.ok(), "yes\nno\nno\nno\nno\n".repeat(2));
        let all = site.run(
            &[place, &["--allow", "../outside", "--allow-net"]].concat(),
            &format!("{script}; exit 1"),
        );
        assert_eq!(
            (&*all.stderr, &*all.stdout),
            ("", &*"yes\nyes\nyes\nno\nyes\n".repeat(2))
        );
        fs::remove_dir(site.path("outside/new")).unwrap();
    }
}

#[test]
fn a_file_that_was_replaced_is_named() {
    let Some(site) = Site::new() else { return };
    let script = ": > begun; until [ -e saved ]; do sleep 0.1; done; cat $OUTSIDE/secret";
    let mut job = site.command(mosexec());
    job.args([
        "--confine",
        "--home",
        "--allow-read",
        "../outside/secret",
        "sh",
        "-c",
        script,
    ]);
    let job = job.spawn().unwrap();
    wait_for(|| site.path("work/begun").exists(), String::new);
    fs::rename(site.path("outside/mode"), site.path("outside/secret")).unwrap();
    fs::write(site.path("work/saved"), "").unwrap();
    let said = Said::at_end_of(job);
    assert!(
        said.stderr.contains("outside/secret, which was replaced"),
        "{said:?}"
    );
}

#[test]
fn programs_without_tmpdir_have_a_place_to_write() {
    let Some(site) = Site::new() else { return };
    fs::write(site.path("work/a.c"), "int main(void) { return 0; }").unwrap();
    let script = "env -i PATH=/usr/bin:/bin cc a.c && ./a.out && cd $(env -i mktemp -d) && env -i A=1 env | cut -d / -f 1";
    for place in [AT_HOME, ELSEWHERE] {
        assert_eq!(site.run(place, script).ok(), "TMPDIR=\nA=1\n");
    }
}

#[test]
fn naming_a_temporary_file_is_no_denial() {
    let Some(site) = Site::new() else { return };
    // Without -S Python looks up its user, and glibc tries the socket of nscd: that would be a denial.
    let script = r#"python3 -S -c 'import os; os.link(f"/proc/self/fd/%d" % os.open(".", os.O_TMPFILE | os.O_RDWR), "a", src_dir_fd=0)' && exit 3"#;
    let said = site.run(AT_HOME, script);
    assert_eq!((said.status, &*said.stderr), (3, ""));
}

#[test]
fn git_reads_its_settings_and_not_its_credentials() {
    let Some(site) = Site::new() else { return };
    fs::write(site.path("outside/.gitconfig"), "[user]\nname = A\n").unwrap();
    fs::write(
        site.path("outside/.git-credentials"),
        "https://a:b@example.org",
    )
    .unwrap();
    let mut job = site.command(mosexec());
    job.env("HOME", site.path("outside"))
        .env_remove("XDG_CONFIG_HOME")
        .arg("--confine")
        .args(ELSEWHERE);
    let said = Said::of(
        job.args(["sh", "-c", "git config user.name; cat ~/.git-credentials"])
            .output()
            .unwrap(),
    );
    assert!(
        said.stdout == "A\n"
            && said.stderr.contains("your keys")
            && !said.stderr.contains("--allow"),
        "{said:?}"
    );
}

#[test]
fn the_jobs_own_shared_memory_is_consistent() {
    const SCRIPT: &str = r#"
import multiprocessing, os
a, b = (f"/dev/shm/{name}-{os.getpid()}" for name in "ab")
def show(): print([(os.path.exists(name), os.access(name, os.W_OK), os.path.basename(name) in os.listdir("/dev/shm")) for name in (a, b)], flush=True)
show()
with open(a, "w") as file: file.write("abc"); file.flush(); print(os.fstat(file.fileno())[:7] == os.lstat(a)[:7])
os.truncate(a, 2); os.chmod(a, 0o640); os.utime(a, (1, 2)); show(); os.system(f"stat -c '%s %a %Y' {a}")
os.rename(a, b); show(); os.link(b, a); print(os.stat(a).st_nlink); os.unlink(a); os.unlink(b); show()
with multiprocessing.get_context("spawn").Pool(4) as pool: print(pool.map(abs, [-1, -2]))
"#;
    if can_confine() {
        let script = format!("exec({SCRIPT:?}) if __name__ == '__main__' else 0");
        for way in [Way::AtHome, Way::Elsewhere] {
            check(
                way,
                &Case::script("python3", &script)
                    .says("2 640 2")
                    .option("--confine"),
            );
        }
    }
}

#[test]
fn an_open_of_shared_memory_waits_for_a_lease() {
    const SCRIPT: &str = r#"
import fcntl, os, signal, subprocess
name = f"/dev/shm/leased-{os.getpid()}"
fd = os.open(name, os.O_CREAT | os.O_RDONLY, 0o600)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO]); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
writer = subprocess.Popen(["sh", "-c", f"echo written > {name}"])
signal.sigwait([signal.SIGIO]); open("/dev/null"); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
print(writer.wait(), os.read(fd, 9)); os.unlink(name)
"#;
    if can_confine() {
        check(
            Way::AtHome,
            &Case::script("python3", SCRIPT)
                .says("written")
                .option("--confine"),
        );
    }
}

#[test]
fn the_jobs_own_directories_are_removed_however_it_ends() {
    let Some(site) = Site::new() else { return };
    for end in ["exit 0", "kill -9 $$"] {
        let said = site.run(AT_HOME, &format!("mkdir -p $TMPDIR/a/b && chmod 0 $TMPDIR/a && echo x > /dev/shm/name && readlink /proc/self/fd/0 < /dev/shm/name; {end}"));
        let shm = PathBuf::from(said.stdout.trim());
        assert!(
            said.stdout.starts_with("/dev/shm/homenode-job-"),
            "{said:?}"
        );
        let is_empty = || {
            fs::read_dir(site.path("tmp")).unwrap().count() == 0 && !shm.parent().unwrap().exists()
        };
        wait_for(is_empty, || format!("{said:?}"));
    }
}

#[test]
fn what_cannot_be_confined_does_not_run() {
    let Some(site) = Site::new() else { return };
    let old = site
        .command(mosexec())
        .env("HOMENODE_FAULT", "landlock")
        .args(["--confine", "--home", "echo", "ran"])
        .output()
        .unwrap();
    let nested = site
        .command(mosexec())
        .arg(mosexec())
        .args(["--confine", "echo", "ran"])
        .output()
        .unwrap();
    for (said, why) in [
        (Said::of(old), "cannot enforce it"),
        (Said::of(nested), "only outside of a job"),
        (site.run(&["--allow", "none"], "echo ran"), "allow none"),
    ] {
        assert!(
            said.status == 125 && said.stdout.is_empty() && said.stderr.contains(why),
            "{said:?}"
        );
    }
}

#[test]
fn the_configuration_can_demand_confinement_for_a_node() {
    if !can_confine() {
        return;
    }
    let cluster = Cluster::of(2, "confine = [\"n2\"]");
    let said = cluster.node(1).run("mosexec", &["--on", "n2", "true"]);
    assert!(
        said.status == 125
            && said
                .stderr
                .contains("only confined jobs use node n2: add --confine"),
        "{said:?}"
    );
    assert_eq!(
        cluster
            .node(1)
            .run("mosexec", &["--confine", "--on", "n2", "echo", "ran"])
            .ok(),
        "ran\n"
    );
}

#[test]
fn nothing_can_be_typed_into_the_terminal() {
    if can_confine() {
        let script = "import fcntl, termios\ntry: fcntl.ioctl(0, termios.TIOCSTI, b'x')\nexcept PermissionError: print('refused')";
        let line = "import pty, sys; pty.spawn(sys.argv[1:])";
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", line]).arg(mosexec()).args([
            "--confine",
            "--home",
            "/usr/bin/python3",
            "-Ic",
            script,
        ]);
        assert!(
            Said::of(python.stdin(Stdio::null()).output().unwrap())
                .ok()
                .ends_with("refused\r\n")
        );
    }
}

#[test]
fn a_denial_sends_neither_the_program_nor_its_user_round_in_circles() {
    const SCRIPT: &str = r#"
import ctypes, errno
c = ctypes.CDLL(None, use_errno=True)
print(c.shmget(0, 4096, 0o600), errno.errorcode[ctypes.get_errno()])
print(c.open(b"/proc/self/comm", 1), c.open(b"/proc/self/coredump_filter", 1))
exit(1)
"#;
    if can_confine() {
        let case = Case::script("python3", SCRIPT).option("--confine");
        let outcome = Running::start(&case, Way::Elsewhere).finish();
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert_eq!(outcome.stdout, b"-1 ENOSYS\n-1 -1\n", "{said}");
        assert_eq!(said.matches("/proc").count(), 1, "{said}");
    }
}

/// Calls that the supervisor makes, or holds up, give the native results, also under a storm of signals.
fn programs_give_the_native_results(suite: InSuite) {
    const SCRIPT: &str = r#"
import ctypes, errno, multiprocessing, os, signal
def show(change, *args, **more):
    try: change(*args, **more)
    except OSError as error: print(errno.errorcode[error.errno], end=" ")
    print([(oct(s.st_mode), s.st_mtime_ns) for s in (os.stat("f"), os.lstat("l"))])
fd = os.open("f", os.O_CREAT | os.O_RDWR, 0o600); os.symlink("f", "l"); here = os.open(".", os.O_RDONLY)
os.utime("f", ns=(1, 2)); show(os.utime, "l", ns=(3, 4), follow_symlinks=False)
show(os.chmod, "l", 0o640); show(os.fchmod, fd, 0o604); show(os.chmod, "f", 0o700, dir_fd=here); show(os.chmod, "f", 0o644, follow_symlinks=False)
show(os.utime, fd, ns=(5, 6)); show(os.chown, "l", -1, os.getgid()); show(os.setxattr, "f", "user.a", b"b"); print(os.listxattr("f")); show(os.removexattr, fd, "user.a")
for name in "none", "", "f/x", "x" * 5000: show(os.chmod, name, 0)
show(os.fchmod, 99, 0)
c = ctypes.CDLL(None, use_errno=True); c.tmpfile.restype = ctypes.c_void_p
show(c.syscall, 132, b"f", (ctypes.c_long * 2)(7, 8)); show(c.syscall, 235, b"f", (ctypes.c_long * 4)(9, 10, 11, 12))
with multiprocessing.Pool(2) as pool: print(pool.map(abs, [-1, -2]), bool(c.tmpfile()))
signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
print(sum(c.chmod(b"f", 0o600) + c.close(c.open(b"f", os.O_RDWR)) for _ in range(300)))
os.mkfifo("p"); print(c.open(b"p", os.O_RDONLY), errno.errorcode[ctypes.get_errno()]); os.unlink("p")
signal.setitimer(signal.ITIMER_REAL, 0)
"#;
    if can_confine() {
        for way in [Way::AtHome, Way::Elsewhere] {
            check(
                way,
                &Case::script("python3", SCRIPT)
                    .says("EINTR")
                    .option("--confine"),
            );
        }
        check(
            suite(Way::Shuffled),
            &guest("threads_sync").option("--confine"),
        );
    }
}

in_both_suites! {
    programs_give_the_native_results
}

#[test]
fn what_is_done_for_a_job_follows_the_usual_rules() {
    let Some(site) = Site::new() else { return };
    let script = r#"for mask in 077 000; do umask $mask; : > /dev/shm/$mask; stat -c %a /dev/shm/$mask; done
        touch /dev/null && ln -s /bin/echo java && [ "$(./java Job)" = "-Djava.io.tmpdir=$TMPDIR Job" ]"#;
    assert_eq!(site.run(ELSEWHERE, script).ok(), "600\n666\n");
}
