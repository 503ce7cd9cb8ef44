//! Writes to the standard error that the command began with: for `mosexec --verbose` where the command runs, and when
//! and why its processes move; on a terminal what it waits for; at its end the report.
//!
//! A thread of its own writes: the reader may be slow, or a process that waits for the tracer.

use std::collections::HashMap;
use std::fs::File;
use std::io::IsTerminal;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, SyncSender, sync_channel};
use std::time::Duration;

use node::api::job_setup::Setup;
use node::api::{job, reason};
use node::progress;
use sys::proc_text::stat::{self, Field};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::user_message;

/// Most lines that wait for a slow reader; further ones are dropped.
const LINES_MAX: usize = 1000;
/// Longest time that a job which has ended waits for a slow reader.
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells the user of a job what becomes of it, if that was asked for.
#[derive(Default)]
pub(crate) struct Narrator {
    writer: Option<Writer>,
    /// Why processes are about to move, by pid; `None` stands for all.
    reasons: Mutex<HashMap<Option<i32>, String>>,
}

struct Writer {
    is_verbose: bool,
    /// Whether lines keep the figures behind a decision.
    has_figures: bool,
    /// Whether the command is process 1. Its end kills the home proxy at once, so a line cannot be written later.
    is_urgent: bool,
    lines: SyncSender<Word>,
    /// Closed when all lines before the command's end are written.
    written: Mutex<Receiver<()>>,
}

enum Word {
    /// A line, and a channel that is closed when it is written.
    Line(String, mpsc::Sender<()>),
    /// A line for a user who watches the terminal, and one for any user.
    Progress(String),
    Warning(String),
    /// The last lines. The writer ends behind them.
    Last(Vec<String>),
    /// The command has ended. Whoever reads its standard error may wait for that to be closed.
    Over,
}

impl Narrator {
    pub(crate) fn of(setup: &Setup) -> Narrator {
        if !setup.verbose
            && !setup.is_profiled()
            && !setup.names_obstacles()
            && setup.cluster.is_none()
            && setup.checkpoint.is_none()
        {
            return Narrator::default();
        }
        // Take it before the command runs, which may replace or close it.
        let Ok(stderr) = user_message::standard_error(setup.target) else {
            return Narrator::default();
        };
        let (lines, words) = sync_channel(LINES_MAX);
        let (writing, written) = mpsc::channel();
        let command = setup.target;
        let started = sys::thread::spawn("narrator", SMALL_STACK_BYTES, move || {
            write(stderr, command, &words);
            drop(writing);
            // Processes that go on without the command have nobody to tell.
            words.into_iter().for_each(drop);
        });
        let written = Mutex::new(written);
        let writer = started.ok().map(|_| Writer {
            is_verbose: setup.verbose,
            has_figures: setup.figures,
            is_urgent: setup.target == 1,
            lines,
            written,
        });
        Narrator {
            writer,
            ..Narrator::default()
        }
    }

    /// Says a line soon.
    pub(crate) fn say(&self, line: impl FnOnce() -> String) {
        if let Some(writer) = self.writer.as_ref().filter(|writer| writer.is_verbose) {
            let line = shown(&line(), writer.has_figures);
            let (writing, written) = mpsc::channel();
            // Both fail if the reader is too slow.
            if writer.lines.try_send(Word::Line(line, writing)).is_ok() && writer.is_urgent {
                let _ = written.recv_timeout(LAST_LINES_TIMEOUT);
            }
        }
    }

    /// Shows what the job waits for, unless the reader is too slow.
    pub(crate) fn show(&self, line: String) {
        self.writer
            .iter()
            .for_each(|writer| _ = writer.lines.try_send(Word::Progress(line.clone())));
    }

    /// Says a line without `--verbose`, too, unless the reader is too slow.
    pub(crate) fn warn(&self, line: &str) {
        self.writer
            .iter()
            .for_each(|writer| _ = writer.lines.try_send(Word::Warning(job::shown(line))));
    }

    /// Says a line about process `pid`, which begins with its name: `make[4711]`.
    pub(crate) fn say_of(&self, pid: i32, predicate: impl FnOnce() -> String) {
        self.say(|| {
            // Fails if the process has ended.
            let name = sys::proc_text::read(format!("/proc/{pid}/comm")).unwrap_or_default();
            format!("{}[{pid}] {}", name.trim_end(), predicate())
        });
    }

    /// Sets or removes the reason for the next move of a process, or of all.
    pub(crate) fn set_reason(&self, pid: Option<i32>, why: Option<&str>) {
        match why {
            Some(why) => lock(&self.reasons).insert(pid, why.to_owned()),
            None => lock(&self.reasons).remove(&pid),
        };
    }

    /// Returns the reason for the present move of a process.
    pub(crate) fn reason(&self, pid: i32) -> Option<String> {
        let reasons = lock(&self.reasons);
        reasons.get(&Some(pid)).or(reasons.get(&None)).cloned()
    }

    /// Says that a process has moved between two nodes.
    pub(crate) fn say_moved(&self, pid: i32, from: &str, to: &str) {
        let why = self.reason(pid).map(|why| format!(": {why}"));
        self.say_of(pid, || {
            format!("moved {from} → {to}{}", why.unwrap_or_default())
        });
    }

    /// Says the last lines. Returns when they are written, or the reader is too slow.
    pub(crate) fn conclude(&self, lines: Vec<String>) {
        if let Some(writer) = self.writer.as_ref().filter(|_| !lines.is_empty())
            && writer.lines.try_send(Word::Last(lines)).is_ok()
        {
            let _ = lock(&writer.written).recv_timeout(LAST_LINES_TIMEOUT);
        }
    }

    /// The command has ended: the lines so far are the last.
    pub(crate) fn command_over(&self) {
        if let Some(writer) = &self.writer {
            let _ = writer.lines.try_send(Word::Over);
        }
    }

    /// Returns when the last line is written, or the reader is too slow.
    pub(crate) fn finish(&self) {
        // A command that something else traces may go on.
        self.command_over();
        if let Some(writer) = &self.writer {
            let _ = lock(&writer.written).recv_timeout(LAST_LINES_TIMEOUT);
        }
    }
}

/// Returns a line without control characters, and without the figures of its reason unless they are wanted.
pub(crate) fn shown(line: &str, has_figures: bool) -> String {
    job::shown(if has_figures {
        line
    } else {
        reason::split(line).0
    })
}

/// Writes lines to the command's standard error until the command is over. It is kept open: a command may end
/// right after a line was said.
fn write(stderr: File, command: i32, words: &Receiver<Word>) {
    let say = |line: &String| user_message::write_to(&stderr, line).is_ok();
    let is_watched = || progress::takes_lines(&stderr) && is_in_foreground(command);
    loop {
        match words.recv() {
            // The next line finds out if the reader is gone.
            Ok(Word::Line(line, _) | Word::Progress(line) | Word::Warning(line))
                if is_watched() =>
            {
                _ = progress::insert(&stderr, &line)
            }
            Ok(Word::Line(line, _writing)) if say(&line) => {}
            Ok(Word::Warning(line)) => _ = say(&line),
            Ok(Word::Progress(line)) if !stderr.is_terminal() => _ = say(&line),
            Ok(Word::Progress(_)) => {}
            Ok(Word::Last(lines)) => {
                // Nobody is left to hear of an error.
                let _ = lines.iter().all(say);
                return;
            }
            _ => return,
        }
    }
}

/// Whether process `pid` is no job in the background of a terminal.
fn is_in_foreground(pid: i32) -> bool {
    let foreground = stat::field::<i32>(pid, Field::ForegroundGroup);
    foreground == Some(-1) || foreground == stat::field(pid, Field::Group)
}
