//! One sample of nodes, jobs and guests. CPU time and calls are shown as used since the last sample.

use std::collections::{BTreeMap, HashMap};
use std::thread;
use std::time::{Duration, Instant};

use node::api::daemon::{self, Guest, Status};
use node::api::job::{self, HOME_NODE, Kept, Listing, Process};
use procfs::{Current, FromRead};

use super::rows::{Names, Row, per, rows};

/// Time limit for an answer of the node daemon.
pub const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);

/// The node daemon's answer; `None`: there is no daemon, or it does not answer.
/// `own`: the name of a job's own daemon, which is asked instead.
pub fn ask_daemon<T>(
    own: Option<&str>,
    question: impl FnOnce(daemon::Client) -> anyhow::Result<T>,
) -> Option<T> {
    let client = daemon::Client::of_job(own).and_then(|client| client.within(DAEMON_TIMEOUT));
    client.and_then(question).ok()
}

/// One sample.
#[derive(Debug, Default)]
pub struct Sample {
    /// This node first.
    pub nodes: Vec<Node>,
    /// Processes of all jobs that may be seen, and guests of other nodes.
    pub entries: Vec<Entry>,
    /// Jobs or nodes that could not be asked.
    pub failure: Option<String>,
    /// Seconds since the last sample.
    pub passed: f64,
}

/// A process.
#[derive(Debug)]
pub struct Entry {
    /// What its job says, with the use since the last sample.
    pub row: Row,
    /// Whether this node runs it for a job of another node.
    pub is_guest: bool,
    /// Whether it is of a whole job or a task: its pid is then one of its container.
    pub is_whole: bool,
    /// Latest change since the first sample, and the seconds since then.
    pub news: Option<(News, f64)>,
    /// Bytes in a second that it has read by calls at home; `None`: not asked for.
    pub read: Option<u64>,
    /// Likewise, written.
    pub written: Option<u64>,
}

/// Change of a process that may stand out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// It was not in the sample before.
    Begun,
    /// It was on another node.
    Moved,
    /// It is in no sample any more.
    Ended,
}

/// A process, by pid and start time: no later one has both.
pub type Id = (i32, u64);

impl Entry {
    /// A process without a history.
    pub fn new(row: Row, is_guest: bool) -> Entry {
        Entry {
            row,
            is_guest,
            is_whole: false,
            news: None,
            read: None,
            written: None,
        }
    }

    /// Whether the process was there in the last sample, but not in this one.
    pub fn has_ended(&self) -> bool {
        matches!(self.news, Some((News::Ended, _)))
    }

    /// Returns what identifies it.
    pub fn id(&self) -> Id {
        (self.row.process.pid, self.row.process.began)
    }
}

/// Load of a node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Node {
    /// Without control characters.
    pub name: String,
    /// `up`, `drains` or `silent`.
    pub state: &'static str,
    /// The cores that it offers.
    pub cores: f64,
    /// Processes that want a core.
    pub runnable: f64,
    /// The node's own among them.
    pub runnable_own: f64,
    /// In bytes.
    pub memory: u64,
    /// Part of that which is in use.
    pub memory_used: u64,
    /// Whether its load has been reported.
    pub is_known: bool,
    /// Round-trip time and throughput from this node, if they have been measured.
    pub link: Option<String>,
    /// The same, with units.
    pub link_in_words: Option<String>,
    /// Seconds since its load was measured.
    pub age: f64,
}

impl Node {
    /// Share of its cores that programs want; more than 1 if they want more than there are.
    pub fn load(&self) -> f64 {
        self.runnable / self.cores.max(1.0)
    }
}

/// State remembered from the last sample.
#[derive(Default)]
pub struct Sampler {
    before: HashMap<Id, Before>,
    /// Time of the last sample.
    last: Option<Instant>,
    /// Empty: all processes.
    only: Vec<i32>,
    names: Names,
}

/// Of one process.
#[derive(Debug, Clone, Copy)]
struct Before {
    at: Instant,
    cpu: f64,
    /// Forwarded from this node, where it was then.
    calls: u64,
    node: u32,
    /// Bytes that it had read and written.
    bytes: Option<(u64, u64)>,
    news: Option<(News, Instant)>,
}

impl Sampler {
    /// Samples only these processes, if any are named.
    pub fn of(only: Vec<i32>) -> Sampler {
        Sampler {
            only,
            ..Sampler::default()
        }
    }

    /// Makes a sample of the `listings` of jobs, and of the `failures` of others. `own`: the status of this node's
    /// daemon, and its guests if it has listed them. With `has_bytes` it tells what processes read and write, which
    /// takes more time.
    pub fn sample(
        &mut self,
        (listings, mut failures): (Vec<Listing>, Vec<String>),
        own: Option<(Status, Option<Vec<Guest>>)>,
        has_bytes: bool,
    ) -> Sample {
        let of_jobs: Vec<String> = listings
            .iter()
            .filter_map(|listing| listing.daemon.clone())
            .collect();
        let mut all: Vec<Entry> = Vec::new();
        for listing in listings {
            let is_whole = listing.stand_ins.is_some();
            let entry = |row| Entry {
                is_whole,
                ..Entry::new(row, false)
            };
            all.extend(rows(listing, &mut self.names).into_iter().map(entry));
        }
        // Without a daemon there are private nodes only, and no guests of others.
        let (status, guests) = own.unzip();
        if let Some(status) = &status {
            match guests.flatten() {
                Some(guests) => {
                    let guests = guests.into_iter();
                    all.extend(guests.map(|guest| entry(guest, &status.name, &mut self.names)));
                }
                None => failures.push("the node daemon does not list its guests".to_owned()),
            }
        }
        let of_jobs = of_jobs
            .iter()
            .filter_map(|name| ask_daemon(Some(name), daemon::Client::status));
        let mut nodes: Vec<Node> = Vec::new();
        for node in status
            .into_iter()
            .chain(of_jobs)
            .flat_map(|status| status.nodes)
        {
            if nodes.iter().all(|shown| shown.name != node.name) {
                nodes.push(of_cluster(node));
            }
        }
        if nodes.is_empty() {
            nodes = private(&all);
        }
        if !self.only.is_empty() {
            all.retain(|entry| self.only.contains(&entry.row.process.pid));
        }
        let now = Instant::now();
        let last = self.last.unwrap_or(now);
        let bytes = |entry: &Entry| bytes(entry.row.process.pid).filter(|_| !entry.is_guest);
        self.compare(&mut all, now, |entry| {
            has_bytes.then(|| bytes(entry)).flatten()
        });
        Sample {
            nodes,
            entries: all,
            failure: failures.into_iter().next().map(|why| job::shown(&why)),
            passed: now.saturating_duration_since(last).as_secs_f64(),
        }
    }

    /// Puts in what was used since the last sample, where there was one.
    fn compare(
        &mut self,
        entries: &mut [Entry],
        now: Instant,
        bytes: impl Fn(&Entry) -> Option<(u64, u64)>,
    ) {
        let is_first = self.last.replace(now).is_none();
        let mut seen = HashMap::new();
        for entry in entries {
            let id = entry.id();
            let bytes = bytes(entry);
            let row = &mut entry.row;
            let process = &row.process;
            let was = self.before.get(&id);
            let news = match was {
                Some(was) if was.node != process.node => Some((News::Moved, now)),
                Some(was) => was.news,
                None => (!is_first).then_some((News::Begun, now)),
            };
            let is = Before {
                at: now,
                cpu: process.cpu,
                calls: process.calls,
                node: process.node,
                bytes,
                news,
            };
            let since = |at: Instant| now.saturating_duration_since(at).as_secs_f64();
            entry.news = news.map(|(news, at)| (news, since(at)));
            if let Some(was) = was {
                let passed = now.saturating_duration_since(was.at).as_secs_f64();
                // CPU time falls when a process has moved: the time used on the old node is
                // reported later.
                row.percent_cpu = per((is.cpu - was.cpu) * 100.0, passed).max(0.0);
                let calls = match was.node == is.node {
                    true => is.calls.saturating_sub(was.calls),
                    false => is.calls,
                };
                row.forwarded_per_second = per(calls as f64, passed);
                if let (Some(before), Some(bytes)) = (was.bytes, is.bytes) {
                    let rate = |now: u64, before| per(now.saturating_sub(before) as f64, passed);
                    entry.read = Some(rate(bytes.0, before.0) as u64);
                    entry.written = Some(rate(bytes.1, before.1) as u64);
                }
            }
            seen.insert(id, is);
        }
        self.before = seen;
    }
}

/// Bytes that process `pid` has read and written by calls, proc_pid_io(5). None of another user's.
fn bytes(pid: i32) -> Option<(u64, u64)> {
    let io = procfs::process::Io::from_file(format!("/proc/{pid}/io")).ok()?;
    Some((io.rchar, io.wchar))
}

/// A guest of another node, which runs on the node `here`.
fn entry(guest: Guest, here: &str, names: &mut Names) -> Entry {
    let why = reasons::Reason::Guest(guest.home.clone(), guest.home_pid);
    let process = Process {
        pid: guest.pid,
        parent: guest.parent,
        uid: guest.uid,
        command: guest.command,
        title: guest.title,
        name: guest.name,
        began: guest.began,
        node: HOME_NODE,
        host: here.to_owned(),
        cpu: guest.cpu,
        cpu_there: Some(guest.cpu),
        memory: Some(guest.memory),
        nice: guest.nice,
        state: guest.state,
        threads: guest.threads,
        why: Some(why.to_string()),
        why_word: Some(why.word().to_owned()),
        ..Process::default()
    };
    let row = Row {
        user: names.of(guest.uid),
        home: guest.home,
        kept: Kept::Free,
        percent_cpu: 0.0,
        forwarded_per_second: 0.0,
        process,
    };
    Entry::new(row, true)
}

/// A node as the daemon knows it.
fn of_cluster(node: daemon::Node) -> Node {
    let state = node.state();
    let name = job::shown(&node.name);
    match node.load {
        None => Node {
            name,
            state,
            ..Node::default()
        },
        Some(load) => Node {
            name,
            state,
            cores: f64::from(load.cores),
            runnable: f64::from(load.runnable),
            runnable_own: f64::from(load.runnable_own),
            memory: load.memory,
            memory_used: load.memory_used(),
            link: node.link.round_trip.map(|_| {
                format!(
                    "{} {}M",
                    node.link.round_trip_text(),
                    node.link.throughput_text()
                )
            }),
            link_in_words: node.link.summary(),
            age: node.age.unwrap_or(0.0),
            is_known: true,
        },
    }
}

/// Private nodes of jobs: each is this machine, and has what their processes use of it.
fn private(entries: &[Entry]) -> Vec<Node> {
    let cores = thread::available_parallelism().map_or(1.0, |cores| cores.get() as f64);
    let memory = procfs::Meminfo::current().map_or(0, |memory| memory.mem_total);
    let mut nodes = BTreeMap::new();
    for Entry { row, .. } in entries {
        let name = job::shown(&row.process.host);
        let node = nodes.entry(name.clone()).or_insert_with(|| Node {
            name,
            state: "up",
            cores,
            memory,
            is_known: true,
            ..Node::default()
        });
        node.runnable += row.percent_cpu / 100.0;
        node.runnable_own = node.runnable;
        node.memory_used += row.process.memory.unwrap_or(0);
    }
    nodes.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(pid: i32, node: u32) -> Row {
        Row {
            process: Process {
                pid,
                node,
                host: node.to_string(),
                memory: Some(3 << 19),
                ..Process::default()
            },
            user: "ann".to_owned(),
            home: "1".to_owned(),
            kept: Kept::Free,
            percent_cpu: 99.94,
            forwarded_per_second: 12.0,
        }
    }

    fn own(row: Row) -> Entry {
        Entry::new(row, false)
    }

    #[test]
    fn usage_since_the_last_sample_is_shown() {
        let mut sampler = Sampler::default();
        let began = Instant::now();
        let at = |cpu: f64, calls: u64, node: u32| {
            let mut row = row(7, node);
            (row.process.cpu, row.process.calls) = (cpu, calls);
            [own(row)]
        };
        let shown = |all: &[Entry]| (all[0].row.percent_cpu, all[0].row.forwarded_per_second);
        let bytes = |read: u64| move |_: &Entry| Some((read, 0));
        let mut first = at(10.0, 500, 2);
        sampler.compare(&mut first, began, bytes(0));
        assert_eq!(
            shown(&first),
            (99.94, 12.0),
            "as its job says: there was no sample before"
        );
        let mut second = at(11.0, 700, 2);
        sampler.compare(&mut second, began + Duration::from_secs(2), bytes(8192));
        assert_eq!(shown(&second), (50.0, 100.0));
        assert_eq!((second[0].read, second[0].written), (Some(4096), Some(0)));
        assert_eq!(second[0].news, None);
        let mut moved = at(9.0, 30, 3);
        sampler.compare(&mut moved, began + Duration::from_secs(3), bytes(8192));
        assert_eq!(shown(&moved), (0.0, 30.0));
        assert_eq!(moved[0].news, Some((News::Moved, 0.0)));
        sampler.compare(&mut [], began + Duration::from_secs(4), bytes(0));
        assert!(sampler.before.is_empty());
    }

    #[test]
    fn private_nodes_have_what_their_processes_use() {
        let entries = [row(7, 2), row(8, 1), row(9, 2)].map(own);
        let nodes = private(&entries);
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["1", "2"]);
        assert_eq!(nodes[1].memory_used, 2 * (3 << 19));
        assert!((nodes[1].runnable - 1.9988).abs() < 1e-9, "{nodes:?}");
    }

    #[test]
    fn a_guest_says_where_it_is_at_home() {
        let guest = Guest {
            home: "beta".to_owned(),
            pid: 77,
            home_pid: 4711,
            ..Guest::default()
        };
        let entry = entry(guest, "alpha", &mut Names::default());
        let why = entry.row.process.why.as_deref();
        assert_eq!(why, Some("its home is node beta, as process 4711"));
        assert!(entry.is_guest && entry.row.process.host == "alpha");
    }
}
