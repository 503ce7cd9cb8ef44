//! Watches what more cores do not speed up: the single threads that serve a whole job, and the job's own critical path.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use simulator::measured::{Serial, Width};
use testbed::rack::{FAR, HOME, Rack};

/// Interval at which the tracers and the run queue are sampled, and the samples from one reading of all CPU times to the next. A
/// thread that ends loses what it has used since.
const INTERVAL: Duration = Duration::from_millis(4);
const SAMPLES_BETWEEN_READINGS: u32 = 64;

const PROXY: &str = "homenode-homeproxy";
const RUNTIME: &str = "homenode-runtime";
/// The programs that serve a job.
const SERVING: [&str; 6] = [PROXY, RUNTIME, "mosd", "ssh", "sshd", "sshd-session"];
/// The calls in which a tracer waits for a tracee or a lock. It waits for work in another.
const WAITS: [i64; 3] = [libc::SYS_waitid, libc::SYS_wait4, libc::SYS_futex];

struct Watch {
    /// The directory of the processes of each node, with the node's name in the results.
    nodes: [(&'static str, PathBuf); 2],
    cores: f64,
    /// By their directories.
    threads: BTreeMap<PathBuf, Serial>,
    programs: BTreeMap<PathBuf, (&'static str, f64)>,
    /// Directories of the first threads of home proxies and runtimes.
    tracers: Vec<PathBuf>,
    span: f64,
}

/// Runs `work`, and returns the CPU seconds of the thread that has served it most on the server. Threads must outlast it.
pub(crate) fn busiest_on_server<T>(rack: &Rack, work: impl FnOnce() -> T) -> (T, f64) {
    let mut watch = Watch::of(rack);
    watch.read_times();
    let (before, done) = (watch.threads.clone(), work());
    watch.read_times();
    let on_server = watch
        .threads
        .iter()
        .filter(|(_, thread)| thread.name.starts_with("server"));
    let used = on_server
        .map(|(path, thread)| thread.cpu - before.get(path).map_or(0.0, |before| before.cpu));
    (done, used.fold(0.0, f64::max))
}

/// Runs `work`, and watches `rack` meanwhile.
pub(crate) fn watch<T>(rack: &Rack, work: impl FnOnce() -> T) -> (T, Width) {
    let mut watch = Watch::of(rack);
    let done = std::thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let watch = &mut watch;
        scope.spawn(move || {
            let (mut last, mut count) = (Instant::now(), 0);
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let passed = std::mem::replace(&mut last, Instant::now()).elapsed();
                watch.sample(passed.as_secs_f64());
                if count % SAMPLES_BETWEEN_READINGS == 0 {
                    watch.read_times();
                }
                count += 1;
            }
        });
        let done = work();
        drop(running);
        done
    });
    (done, watch.into_width())
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Parses the word with this `index`.
fn number(text: &str, index: usize) -> Option<f64> {
    text.split([' ', '/']).nth(index)?.trim().parse().ok()
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.map(|entry| entry.path())
}

impl Watch {
    fn of(rack: &Rack) -> Watch {
        let processes = |node| {
            format!(
                "/proc/{}/root/proc",
                rack.cluster.hosts().first_process(node)
            )
        };
        Watch {
            nodes: [("laptop", HOME), ("server", FAR)]
                .map(|(name, of)| (name, processes(of).into())),
            cores: std::thread::available_parallelism().map_or(1.0, |cores| cores.get() as f64),
            threads: BTreeMap::new(),
            programs: BTreeMap::new(),
            tracers: Vec::new(),
            span: 0.0,
        }
    }

    /// Takes the present state for that of the seconds that have `passed`.
    fn sample(&mut self, passed: f64) {
        // This thread runs, too.
        let runnable = number(&text("/proc/loadavg"), 3).unwrap_or(1.0) - 1.0;
        self.span += passed * (self.cores / runnable.max(self.cores));
        for tracer in &self.tracers {
            let call = number(&text(tracer.join("syscall")), 0);
            if let Some(thread) = self.threads.get_mut(tracer)
                && call.is_some_and(|call| WAITS.contains(&(call as i64)))
            {
                thread.waited += passed;
            }
        }
    }

    fn read_times(&mut self) {
        self.tracers.clear();
        for (node, processes) in self.nodes.clone() {
            for process in entries(&processes) {
                let file = fs::read_link(process.join("exe")).unwrap_or_default();
                if let Some(program) = SERVING.iter().find(|name| file.ends_with(name)) {
                    self.read_process(node, program, process);
                }
            }
        }
    }

    fn read_process(&mut self, node: &str, program: &'static str, process: PathBuf) {
        const TICKS_A_SECOND: f64 = 100.0;
        let stat = text(process.join("stat"));
        let fields = stat.rsplit_once(") ").unwrap_or_default().1;
        let (Some(user), Some(system)) = (number(fields, 11), number(fields, 12)) else {
            return;
        };
        for thread in entries(&process.join("task")) {
            let Some(nanoseconds) = number(&text(thread.join("schedstat")), 0) else {
                continue;
            };
            let is_first = thread.file_name() == process.file_name();
            let is_tracer = is_first && [PROXY, RUNTIME].contains(&program);
            let name = match (is_tracer, is_first) {
                (true, _) => format!("{node}: {program}, tracer"),
                (_, true) => format!("{node}: {program}"),
                _ => format!("{node}: {program}, {}", text(thread.join("comm")).trim()),
            };
            // Bodies begin as copies of the runtime, with one thread.
            if is_tracer && number(fields, 17) > Some(1.0) {
                self.tracers.push(thread.clone());
            }
            let serial = self.threads.entry(thread).or_default();
            (serial.name, serial.cpu) = (name, nanoseconds / 1e9);
        }
        let seconds = (user + system) / TICKS_A_SECOND;
        self.programs.insert(process, (program, seconds));
    }

    fn into_width(self) -> Width {
        let cpu_of = |name| {
            let meant = self.programs.values().filter(|(of, _)| *of == name);
            meant.map(|(_, seconds)| seconds).sum()
        };
        let mut threads = Vec::from_iter(self.threads.into_values());
        threads.sort_by(|a, b| b.busy().total_cmp(&a.busy()));
        let mut names = std::collections::BTreeSet::new();
        threads.retain(|thread| thread.busy() > 0.0 && names.insert(thread.name.clone()));
        Width {
            threads,
            proxy_cpu: cpu_of(PROXY),
            runtime_cpu: cpu_of(RUNTIME),
            span: self.span,
            native_span: 0.0,
        }
    }
}
