//! The timeline of a job, in the Trace Event Format of Chrome, which Perfetto opens.
//!
//! A node is a "process" of that format. Its "threads" are a track for each process that ran there, with its
//! programs and moves, and one for the waits of each guest thread. Pure: times come in as microseconds since
//! the start of the job.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Write};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::accounting::stats::Program;
use crate::accounting::waits::{Target, Wait};

/// Most spans of programs, and most of waits.
const SPANS_MAX: usize = 20_000;
/// Most characters of a command line or a directory.
const TEXT_CHARS_MAX: usize = 200;
/// First id of a track: above all numbers of nodes, which are ids of the same kind to Perfetto.
const FIRST_TRACK: usize = 1_000_000;

/// The timeline of one job.
#[derive(Default)]
pub(crate) struct Timeline {
    /// What each living process does at present; the span has no end yet.
    open: HashMap<i32, Span<Activity>>,
    activities: Vec<Span<Activity>>,
    waits: Vec<Span<Waiting>>,
    /// Number of short spans that were dropped.
    left_out: usize,
}

#[derive(Clone)]
struct Span<T> {
    node: u32,
    /// The process, or the thread that waits.
    id: i32,
    from_us: u64,
    to_us: u64,
    what: T,
}

#[derive(Clone)]
struct Activity {
    name: Arc<Name>,
    phase: Phase,
}

#[derive(Default)]
struct Name {
    program: String,
    command: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// From an execve until the program runs on a host.
    Starts,
    /// The process is stopped, and migrates from this node.
    Moves(u32),
    Runs,
}

/// One wait, or several in a row.
struct Waiting {
    /// `None`: different ones.
    call: Option<&'static str>,
    directory: Option<String>,
    count: u64,
    distance_us: u64,
    at_home_us: u64,
}

impl Timeline {
    /// Records that a process begins on `node`, with the program of its parent.
    pub(crate) fn born(&mut self, pid: i32, parent: Option<i32>, node: u32, now_us: u64) {
        let parent = parent.and_then(|pid| self.open.get(&pid));
        let name = parent.map_or_else(
            || {
                let (program, command) = ("mosexec".to_owned(), String::new());
                Arc::new(Name { program, command })
            },
            |span| Arc::clone(&span.what.name),
        );
        self.begin(pid, node, (name, Phase::Runs), now_us);
    }

    /// Records that a process has executed a program. `is_sent`: the program goes to the host on `node`.
    pub(crate) fn executed(
        &mut self,
        pid: i32,
        program: &Program,
        node: u32,
        is_sent: bool,
        now_us: u64,
    ) {
        let name = Name {
            program: program.comm.clone(),
            command: cut(&program.command.join(" ")),
        };
        let phase = if is_sent { Phase::Starts } else { Phase::Runs };
        self.begin(pid, node, (Arc::new(name), phase), now_us);
    }

    /// Records that a process was stopped at `stopped_us` to migrate to `node`.
    pub(crate) fn moves(&mut self, pid: i32, node: u32, stopped_us: u64) {
        if let Some(span) = self.open.get(&pid) {
            let next = (Arc::clone(&span.what.name), Phase::Moves(span.node));
            self.begin(pid, node, next, stopped_us);
        }
    }

    /// Records that a process runs after a start or a move.
    pub(crate) fn running(&mut self, pid: i32, now_us: u64) {
        if let Some(span) = self.open.get(&pid)
            && span.what.phase != Phase::Runs
        {
            let next = (Arc::clone(&span.what.name), Phase::Runs);
            self.begin(pid, span.node, next, now_us);
        }
    }

    /// Ends the open span of a process, and returns when: never before its start.
    pub(crate) fn ended(&mut self, pid: i32, now_us: u64) -> u64 {
        let Some(mut span) = self.open.remove(&pid) else {
            return now_us;
        };
        let to_us = now_us.max(span.from_us);
        span.to_us = to_us;
        if self.activities.len() >= SPANS_MAX {
            self.left_out += keep_longest(&mut self.activities);
        }
        self.activities.push(span);
        to_us
    }

    fn begin(&mut self, pid: i32, node: u32, (name, phase): (Arc<Name>, Phase), now_us: u64) {
        let from_us = self.ended(pid, now_us);
        let span = Span {
            node,
            id: pid,
            from_us,
            to_us: from_us,
            what: Activity { name, phase },
        };
        self.open.insert(pid, span);
    }

    /// Records a wait that began at `from_us` and is over at `now_us`.
    pub(crate) fn waited(&mut self, wait: &Wait, from_us: u64, now_us: u64) {
        if self.waits.len() >= SPANS_MAX {
            join_closest(&mut self.waits);
            self.left_out += keep_longest(&mut self.waits);
        }
        let took_us = wait.distance_us.saturating_add(wait.at_home_us);
        let directory = match &wait.target {
            Target::Directory(path) => Some(cut(&path.to_string_lossy())),
            _ => None,
        };
        self.waits.push(Span {
            node: wait.node,
            id: wait.tid,
            from_us,
            to_us: from_us.saturating_add(took_us).min(now_us),
            what: Waiting {
                call: Some(wait.call),
                directory,
                count: 1,
                distance_us: wait.distance_us,
                at_home_us: wait.at_home_us,
            },
        });
    }

    /// Writes the trace. Processes that still run end at `now_us` in it.
    pub(crate) fn write(
        mut self,
        out: impl Write,
        node_name: &dyn Fn(u32) -> String,
        now_us: u64,
    ) -> io::Result<()> {
        for pid in Vec::from_iter(self.open.keys().copied()) {
            self.ended(pid, now_us);
        }
        sort(&mut self.activities);
        sort(&mut self.waits);
        // By node, process or thread, and whether it is for waits. A process is named after its last program there.
        let mut labels = BTreeMap::new();
        for span in &self.activities {
            let label = format!("{} {}", span.what.name.program, span.id);
            labels.insert((span.node, span.id, false), label);
        }
        for span in &self.waits {
            let label = format!("{} waits for home", span.id);
            labels.insert((span.node, span.id, true), label);
        }
        let tracks: HashMap<_, _> = labels.keys().copied().zip(FIRST_TRACK..).collect();
        let nodes: BTreeSet<u32> = labels.keys().map(|(node, ..)| *node).collect();

        let nodes = nodes.into_iter().map(|node| {
            let args = json!({"name": format!("node {}", node_name(node))});
            json!({"ph": "M", "name": "process_name", "pid": node, "args": args})
        });
        let labels = labels.iter().map(|(track, label)| {
            let (node, id, args) = (track.0, tracks.get(track), json!({"name": label}));
            json!({"ph": "M", "name": "thread_name", "pid": node, "tid": id, "args": args})
        });
        let activities = events(&self.activities, &tracks, false, |activity| {
            activity.describe(node_name)
        });
        let waits = events(&self.waits, &tracks, true, Waiting::describe);

        let mut out = io::BufWriter::new(out);
        let other = json!({"spans_left_out": self.left_out});
        write!(out, "{{\"otherData\":{other},\"traceEvents\":[")?;
        let all = nodes.chain(labels).chain(activities).chain(waits);
        for (index, event) in all.enumerate() {
            write!(out, "{}\n{event}", if index == 0 { "" } else { "," })?;
        }
        writeln!(out, "\n]}}")?;
        out.flush()
    }
}

/// Category, name and arguments of an event.
type Description = (&'static str, String, Value);

impl Activity {
    fn describe(&self, node_name: &dyn Fn(u32) -> String) -> Description {
        let (category, name) = match self.phase {
            Phase::Starts => ("start", format!("start of {}", self.name.program)),
            Phase::Moves(from) => ("move", format!("move from node {}", node_name(from))),
            Phase::Runs => ("program", self.name.program.clone()),
        };
        (category, name, json!({"command": self.name.command}))
    }
}

impl Waiting {
    fn describe(&self) -> Description {
        let mut args = json!({
            "count": self.count,
            "distance_us": self.distance_us,
            "at_home_us": self.at_home_us,
        });
        if let Some(directory) = &self.directory {
            args["directory"] = directory.as_str().into();
        }
        ("wait", self.call.unwrap_or("calls").to_owned(), args)
    }
}

/// Turns sorted spans into "complete" events. Those of one track must not overlap, and the start of a wait is
/// an estimate.
fn events<'a, T>(
    spans: &'a [Span<T>],
    tracks: &'a HashMap<(u32, i32, bool), usize>,
    are_waits: bool,
    describe: impl Fn(&T) -> Description + 'a,
) -> impl Iterator<Item = Value> + 'a {
    let (mut last_track, mut last_us) = (None, 0);
    spans.iter().map(move |span| {
        let track = tracks.get(&(span.node, span.id, are_waits));
        let earliest_us = if track == last_track { last_us } else { 0 };
        let from_us = span.from_us.max(earliest_us);
        (last_track, last_us) = (track, span.to_us.max(from_us));
        let (category, name, args) = describe(&span.what);
        json!({
            "ph": "X", "cat": category, "name": name, "pid": span.node, "tid": track,
            "ts": from_us, "dur": last_us - from_us, "args": args,
        })
    })
}

fn cut(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

fn sort<T>(spans: &mut [Span<T>]) {
    spans.sort_by_key(|span| (span.node, span.id, span.from_us));
}

/// Joins waits of one thread that follow each other closely, until half of [`SPANS_MAX`] are left or each
/// thread has one.
fn join_closest(waits: &mut Vec<Span<Waiting>>) {
    // The time that a joined span would cover. By the gap alone a span would swallow all its successors.
    let extent = |first: &Span<Waiting>, next: &Span<Waiting>| {
        let is_same_track = (first.node, first.id) == (next.node, next.id);
        is_same_track.then(|| next.to_us.saturating_sub(first.from_us))
    };
    sort(waits);
    let mut extent_max_us = 1;
    while waits.len() > SPANS_MAX / 2 && extent_max_us < u64::MAX {
        extent_max_us = extent_max_us.saturating_mul(2);
        waits.dedup_by(|next, first| {
            if extent(first, next).is_none_or(|us| us > extent_max_us) {
                return false;
            }
            first.to_us = first.to_us.max(next.to_us);
            let (sum, more) = (&mut first.what, &next.what);
            sum.call.take_if(|call| Some(*call) != more.call);
            sum.directory
                .take_if(|directory| Some(&*directory) != more.directory.as_ref());
            sum.count += more.count;
            sum.distance_us = sum.distance_us.saturating_add(more.distance_us);
            sum.at_home_us = sum.at_home_us.saturating_add(more.at_home_us);
            true
        });
    }
}

/// Keeps the longest spans, half of [`SPANS_MAX`]. Returns how many were dropped.
fn keep_longest<T>(spans: &mut Vec<Span<T>>) -> usize {
    let dropped = spans.len().saturating_sub(SPANS_MAX / 2);
    spans.sort_by_key(|span| Reverse(span.to_us.saturating_sub(span.from_us)));
    spans.truncate(SPANS_MAX / 2);
    dropped
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test ends at the first failure")]
mod tests {
    use super::*;

    fn written(timeline: Timeline, now_us: u64) -> Value {
        let mut text = Vec::new();
        let name = |node| format!("n{node}");
        timeline.write(&mut text, &name, now_us).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    fn spans(trace: &Value) -> impl Iterator<Item = &Value> {
        let events = trace["traceEvents"].as_array().unwrap().iter();
        events.filter(|event| event["ph"] == "X")
    }

    fn summary(trace: &Value) -> Vec<String> {
        let line = |span: &Value| {
            let [node, name, from, length] = ["pid", "name", "ts", "dur"].map(|key| &span[key]);
            format!("{node} {} {from}+{length}", name.as_str().unwrap())
        };
        spans(trace).map(line).collect()
    }

    fn read(tid: i32, distance_us: u64) -> Wait {
        Wait {
            node: 2,
            tid,
            call: "read",
            target: Target::Directory("/data".into()),
            distance_us,
            at_home_us: 1,
        }
    }

    #[test]
    fn a_process_that_starts_on_a_host_and_comes_home() {
        let cat = Program {
            comm: "cat".into(),
            command: vec!["cat".into(), "\"file\"".into()],
        };
        let mut timeline = Timeline::default();
        timeline.born(10, None, 1, 0);
        timeline.executed(10, &cat, 2, true, 100);
        timeline.running(10, 150);
        timeline.running(10, 160);
        timeline.born(11, Some(10), 2, 200);
        timeline.ended(11, 250);
        timeline.moves(10, 1, 300);
        timeline.running(10, 340);
        let trace = written(timeline, 1000);
        let expected = [
            "1 mosexec 0+100",
            "1 move from node n2 300+40",
            "1 cat 340+660",
            "2 start of cat 100+50",
            "2 cat 150+150",
            "2 cat 200+50",
        ];
        assert_eq!(summary(&trace), expected);
        assert_eq!(trace["traceEvents"][1]["args"]["name"], "node n2");
        assert_eq!(
            spans(&trace).last().unwrap()["args"]["command"],
            "cat \"file\""
        );
    }

    #[test]
    fn waits_neither_overlap_nor_end_in_the_future() {
        let mut timeline = Timeline::default();
        timeline.waited(&read(10, 99), 0, 500);
        timeline.waited(&read(10, 99), 90, 500);
        timeline.waited(&read(11, u64::MAX), 50, 500);
        let expected = ["2 read 0+100", "2 read 100+90", "2 read 50+450"];
        assert_eq!(summary(&written(timeline, 500)), expected);
    }

    #[test]
    fn the_waits_of_a_long_job_are_joined_evenly() {
        let (mut timeline, count) = (Timeline::default(), 3 * SPANS_MAX as u64);
        for number in 0..count {
            timeline.waited(&read(10, 4), 10 * number, u64::MAX);
        }
        assert!(timeline.waits.len() <= SPANS_MAX);
        let counts = || timeline.waits.iter().map(|span| span.what.count);
        assert_eq!((counts().sum::<u64>(), timeline.left_out), (count, 0));
        assert!(counts().all(|count| count <= 16));
    }

    #[test]
    fn of_many_processes_the_longest_are_kept() {
        let (mut timeline, count) = (Timeline::default(), 2 * SPANS_MAX);
        for pid in 0..count as i32 {
            timeline.born(pid, None, 1, 0);
            timeline.waited(&read(pid, 4), 0, 10);
            timeline.ended(pid, if pid == 7 { 1000 } else { 10 });
        }
        let kept = [timeline.activities.len(), timeline.waits.len()];
        assert!(kept.iter().all(|kept| *kept <= SPANS_MAX));
        assert_eq!(kept[0] + kept[1] + timeline.left_out, 2 * count);
        assert!(timeline.activities.iter().any(|span| span.id == 7));
    }
}
