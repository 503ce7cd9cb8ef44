//! Jobs of some kinds on five hosts, moved to and fro while links are cut, slow and lossy and hosts are
//! switched off and on, all as a seed says. The machine's time is not the seed's: a run that fails may
//! have to be tried again, but it tells what was done.

use std::fs;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use homenode_tests::{PATH, Random};
use testbed::cluster::{Cluster, Node, Said};

use super::{COUNTS, KILLED, await_nothing_left};

const NODES: u64 = 5;
/// Longest time that things happen.
const LENGTH: Duration = Duration::from_secs(30);
const JOBS_MAX: usize = 30;
/// Hosts that are off at once; the first is always on, since what jobs have done is looked at there.
const OFF_MAX: usize = 2;

/// Has some memory, waits again and again, and says what the memory holds.
const REMEMBERS: &str = "$| = 1; my @m = map { chr($_ % 251) x 65536 } 0..255; \
     for my $i (1..$ARGV[0]) { print \"$i\\n\"; $m[$i] .= \"x\" x $i; select(undef, undef, undef, 0.05); } \
     my $sum = 0; $sum += unpack('%32C*', $_) for @m; print \"$sum\\n\"; \
     open(my $lines, '>>', 'lines'); syswrite($lines, \"$ARGV[1]\\n\");";
/// Has children and pipes, and ends if one of them does not end well.
const FORKS: &str = "set -eo pipefail; for n in 1 2 3 4 5 6 7 8; do echo $n | sed s/$/:/ | tr : $1; sleep 0.3; done; echo $0 >>lines";

/// A program with its arguments, of which the last but for `COUNTS` and `FORKS` is its name.
fn command(kind: u64, name: &str) -> Vec<&str> {
    match kind {
        0 => vec!["sh", "-c", COUNTS, name, "600"],
        1 => vec!["perl", "-e", REMEMBERS, "120", name],
        _ => vec!["bash", "-c", FORKS, name, "+"],
    }
}

/// Native output of each kind of program.
fn outputs() -> [String; 3] {
    let directory = tempfile::tempdir().expect("a directory");
    [0, 1, 2].map(|kind| {
        let words = command(kind, "native");
        let mut native = Command::new(words[0]);
        native.args(&words[1..]).env_clear().env("PATH", PATH);
        let done = native.current_dir(&directory).output().expect(words[0]);
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).expect("text")
    })
}

struct Job {
    name: String,
    kind: u64,
    /// `None`: it had ended at once.
    pid: Option<u32>,
    running: Child,
}

/// The random events, and a log of them.
struct Course {
    cluster: Cluster,
    random: Random,
    began: Instant,
    jobs: Vec<Job>,
    moves: Vec<Child>,
    /// Links that are not as they should be, and when they are mended.
    broken: Vec<(usize, Instant)>,
    /// Hosts that are off, and when they are switched on.
    off: Vec<(usize, Instant)>,
    said: Vec<String>,
}

impl Course {
    fn home(&self) -> &Node {
        self.cluster.node(1)
    }

    fn say(&mut self, what: String) {
        let at = self.began.elapsed().as_secs_f64();
        self.said.push(format!("{at:6.2} {what}"));
    }

    /// From a tenth of a second on.
    fn soon(&mut self, tenths: u64) -> Instant {
        let tenths = 1 + self.random.below(tenths);
        Instant::now() + Duration::from_millis(100 * tenths)
    }

    fn start_job(&mut self) {
        let (kind, on) = (self.random.below(3), 1 + self.random.below(NODES));
        let name = format!("job{}", self.jobs.len());
        let node = format!("n{on}");
        let options = match on {
            1 => vec!["--best", "--"],
            _ => vec!["--on", &node, "--"],
        };
        let words = [options, command(kind, &name)].concat();
        let running = self.home().spawn("mosexec", &words);
        let pid = self.home().pid(&running);
        self.say(format!(
            "{name} of kind {kind}, pid {pid:?}, begins on {node}"
        ));
        self.jobs.push(Job {
            name,
            kind,
            pid,
            running,
        });
    }

    fn move_job(&mut self) {
        let last = self.jobs.len() as u64;
        let job = self.random.below(last.max(1)).max(last.saturating_sub(10)) as usize;
        let to = 1 + self.random.below(NODES);
        let Some((job, pid)) = self.jobs.get(job).and_then(|job| Some((job, job.pid?))) else {
            return;
        };
        let (pid, to) = (pid.to_string(), format!("n{to}"));
        let what = format!("{} goes to {to}", job.name);
        self.moves.push(self.home().spawn("migrate", &[&pid, &to]));
        self.say(what);
    }

    fn break_link(&mut self) {
        let number = 1 + self.random.below(NODES) as usize;
        if !self.cluster.hosts().is_on(number) || self.broken.iter().any(|(n, _)| *n == number) {
            return;
        }
        let hosts = self.cluster.hosts();
        let how = self.random.below(4);
        let (what, tenths) = match how {
            0 => {
                hosts.lossy(number, 20);
                ("lossy", 60)
            }
            1 => {
                hosts.slow(number, "5mbit");
                ("slow", 60)
            }
            // Home is not cut off for so long that all is lost.
            2 if number != 1 => {
                hosts.cut(number);
                ("cut for long", 250)
            }
            _ => {
                hosts.cut(number);
                ("cut", 25)
            }
        };
        self.say(format!("the link of n{number} is {what}"));
        let until = self.soon(tenths);
        self.broken.push((number, until));
    }

    fn power_off(&mut self) {
        let number = 2 + self.random.below(NODES - 1) as usize;
        if self.off.len() >= OFF_MAX || !self.cluster.hosts().is_on(number) {
            return;
        }
        self.cluster.power_off(number);
        self.broken.retain(|(n, _)| *n != number);
        self.say(format!("n{number} is switched off"));
        let until = self.soon(100);
        self.off.push((number, until));
    }

    /// Mends links and switches on hosts whose time has come, or all.
    fn repair(&mut self, all: bool) {
        let now = Instant::now();
        let is_due = |(_, until): &(usize, Instant)| all || *until <= now;
        for (number, _) in self
            .broken
            .extract_if(.., |broken| is_due(broken))
            .collect::<Vec<_>>()
        {
            self.cluster.hosts().mend(number);
            self.say(format!("the link of n{number} is mended"));
        }
        for (number, _) in self
            .off
            .extract_if(.., |off| is_due(off))
            .collect::<Vec<_>>()
        {
            self.cluster.power_on(number);
            self.say(format!("n{number} is switched on"));
        }
    }

    fn run(&mut self) {
        while self.began.elapsed() < LENGTH {
            self.repair(false);
            match self.random.below(100) {
                0..40 if self.jobs.len() < JOBS_MAX => self.start_job(),
                0..75 => self.move_job(),
                75..92 => self.break_link(),
                _ => self.power_off(),
            }
            let pause = 50 + self.random.below(500);
            std::thread::sleep(Duration::from_millis(pause));
        }
        self.repair(true);
    }

    /// How each job ended, and what it has done.
    fn judge(&mut self, outputs: &[String; 3]) {
        for moved in std::mem::take(&mut self.moves) {
            let said = Said::at_end_of(moved);
            assert!(matches!(said.status, 0 | 1), "migrate: {said:?}");
        }
        let mut right = 0;
        let jobs = std::mem::take(&mut self.jobs);
        let ended: Vec<(String, u64, Said)> = jobs
            .into_iter()
            .map(|job| (job.name, job.kind, Said::at_end_of(job.running)))
            .collect();
        let lines = fs::read_to_string(self.home().directory().join("lines")).unwrap_or_default();
        for (name, kind, said) in &ended {
            let done = lines.lines().filter(|line| line == name).count();
            let output = &outputs[*kind as usize];
            let is_said = said.stderr.contains("mosexec: ");
            let is_right = match said.status {
                0 => said.stdout == *output && done == 1,
                KILLED => is_said && output.starts_with(&said.stdout) && done <= 1,
                // The node that it was to begin on could not be reached.
                125 => is_said && said.stdout.is_empty() && done == 0,
                _ => false,
            };
            let (status, printed) = (said.status, said.stdout.lines().count());
            let stderr = said.stderr.trim_end();
            assert!(is_right, "{name} of kind {kind}, {done} lines: {said:?}");
            right += usize::from(status == 0);
            self.say(format!("{name}: {status} after {printed} lines {stderr}"));
        }
        self.say(format!("{right} of {} jobs ended with 0", ended.len()));
        assert!(right > 0, "none ended as natively");
    }
}

impl Drop for Course {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.said.join("\n"));
            println!("{}", self.home().run("mosps", &[]).stdout);
            for number in 1..=NODES as usize {
                let node = self.cluster.node(number);
                println!("-- log of {}\n{}", node.name, node.log());
                if self.cluster.hosts().is_on(number) {
                    println!("-- left: {:?}", self.cluster.hosts().processes(number));
                }
            }
        }
    }
}

#[test]
fn whatever_happens_no_job_hangs_or_does_anything_twice() {
    let seed = homenode_tests::seed();
    println!("SEED={seed}");
    let Some(cluster) = Cluster::of_hosts(NODES as u8, "") else {
        return;
    };
    let mut course = Course {
        cluster,
        random: Random::new(seed),
        began: Instant::now(),
        jobs: Vec::new(),
        moves: Vec::new(),
        broken: Vec::new(),
        off: Vec::new(),
        said: Vec::new(),
    };
    let outputs = outputs();
    course.run();
    course.judge(&outputs);
    await_nothing_left(&course.cluster, &[1, 2, 3, 4, 5]);
    println!("{}", course.said.join("\n"));
}
