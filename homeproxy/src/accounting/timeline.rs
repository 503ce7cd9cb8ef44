//! The timeline of a job, in the Trace Fact Format of Chrome, which Perfetto opens.
//!
//! A node is a "process" of that format. Its "threads" are a track for each process that ran there, with its
//! programs and moves, and one for the waits of each guest thread. Pure: times come in as microseconds since
//! the start of the job.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Write};

use serde_json::{Value, json};

use crate::accounting::fact::{Entry, Fact};
use crate::accounting::life::{Activity, Phase};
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
    activities: Vec<Span<Activity>>,
    waits: Vec<Span<Waiting>>,
    /// Number of short spans that were dropped.
    left_out: usize,
}

/// A time in which a process or a thread did one thing.
#[derive(Clone)]
pub(super) struct Span<T> {
    pub(super) node: u32,
    /// The process, or the thread that waits.
    pub(super) id: i32,
    pub(super) from_us: u64,
    pub(super) to_us: u64,
    pub(super) what: T,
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
    pub(super) fn apply(&mut self, entry: &Entry<'_>) {
        if let Some(span) = &entry.closed {
            self.add(span.clone());
        }
        if let Fact::Waited { wait, ago_us } = entry.event {
            self.waited(wait, entry.now_us().saturating_sub(ago_us), entry.now_us());
        }
    }

    /// Records an activity that is over.
    pub(super) fn add(&mut self, span: Span<Activity>) {
        if self.activities.len() >= SPANS_MAX {
            self.left_out += keep_longest(&mut self.activities);
        }
        self.activities.push(span);
    }

    /// Records a wait that began at `from_us` and is over at `now_us`.
    fn waited(&mut self, wait: &Wait, from_us: u64, now_us: u64) {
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

    /// Writes the trace.
    pub(super) fn write(
        mut self,
        out: impl Write,
        node_name: &dyn Fn(u32) -> String,
    ) -> io::Result<()> {
        sort(&mut self.activities);
        sort(&mut self.waits);
        // By node, process or thread, and whether it is for waits. A process is named after its last program there.
        let mut labels = BTreeMap::new();
        for span in &self.activities {
            let label = format!("{} {}", span.what.name(), span.id);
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
    fn name(&self) -> &str {
        self.program
            .as_ref()
            .map_or("mosexec", |program| &program.comm)
    }

    fn describe(&self, node_name: &dyn Fn(u32) -> String) -> Description {
        let (category, name) = match self.phase {
            Phase::Starts => ("start", format!("start of {}", self.name())),
            Phase::Moves { from, .. } => ("move", format!("move from node {}", node_name(from))),
            Phase::Runs => ("program", self.name().to_owned()),
        };
        let command = self.program.as_ref().map(|of| cut(&of.command.join(" ")));
        let args = json!({"command": command.unwrap_or_default()});
        (category, name, args)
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
mod tests {
    use super::*;
    use crate::accounting::life::replay::{at, born, ended, placed, replay};

    fn written(timeline: Timeline) -> Value {
        let mut text = Vec::new();
        let name = |node| format!("n{node}");
        timeline.write(&mut text, &name).unwrap();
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
        let came_home = Fact::CameHome {
            reason: &reasons::Reason::Asked,
            page_bytes: 0,
            since: Some(at(300)),
        };
        let events = [
            (0, 10, born(None, 1)),
            (100, 10, placed(2)),
            (150, 10, Fact::Running),
            (160, 10, Fact::Running),
            (200, 11, born(Some(10), 2)),
            (250, 11, ended(0)),
            (340, 10, came_home),
        ];
        let mut timeline = Timeline::default();
        let lives = replay(events, |entry| timeline.apply(entry));
        lives.activities(1000).for_each(|span| timeline.add(span));
        let trace = written(timeline);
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
        assert_eq!(summary(&written(timeline)), expected);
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
            timeline.waited(&read(pid, 4), 0, 10);
            let end_us = if pid == 7 { 1000 } else { 10 };
            let life = [(0, pid, born(None, 1)), (end_us, pid, ended(0))];
            replay(life, |entry| timeline.apply(entry));
        }
        let kept = [timeline.activities.len(), timeline.waits.len()];
        assert!(kept.iter().all(|kept| *kept <= SPANS_MAX));
        assert_eq!(kept[0] + kept[1] + timeline.left_out, 2 * count);
        assert!(timeline.activities.iter().any(|span| span.id == 7));
    }
}
