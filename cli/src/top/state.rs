//! Everything that the screen shows. No terminal, no job and no clock: values in, values out.

use std::collections::{HashMap, HashSet, VecDeque};

use daemon::processes::sample::{Entry, Id, News, Node, Sample};
use node::api::job::Description;
use ratatui::layout::Rect;

use super::columns::named;
use super::keys::Command;
use super::menu::Menu;
use super::pages::Page;
use super::rows::{Filter, Line, Order, lines};
use super::settings::Settings;

/// Loads of a node that its graph can show.
const HISTORY_MAX: usize = 240;

/// Work for other threads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Quit,
    /// Draw everything again: another program may have written to the terminal.
    Redraw,
    /// Move processes: `home`, `best`, or a node.
    Move {
        pids: Vec<i32>,
        to: String,
    },
    Signal {
        processes: Vec<Id>,
        signal: i32,
    },
    /// Give processes these nice values.
    Nice {
        values: Vec<(Id, i32)>,
    },
    /// Let processes use only these processors at home.
    Processors {
        processes: Vec<Id>,
        allowed: Vec<usize>,
    },
}

/// A question about one process, for another thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Details,
    Page(Page),
    Processors,
}

/// Its answer.
#[derive(Debug)]
pub(super) enum Answer {
    Details(Details),
    Page(Vec<String>),
    Processors(Vec<Processor>),
}

/// A processor of the home node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Processor {
    pub(super) number: usize,
    /// Whether the process may use it.
    pub(super) is_allowed: bool,
}

/// Present meaning of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mode {
    /// Commands.
    List,
    /// The first digits of a pid.
    Pid(String),
    /// A text to search for; the process that was selected before.
    Search(String, Option<Id>),
    /// The text of the filter.
    Filter,
    Menu(Menu, Purpose),
    /// The help, from this line on.
    Help(usize),
    /// A page about one process.
    Page(Reading),
    /// These processes are to be given processors; those of the first one have been asked for.
    Asking(Vec<Id>),
}

/// A page that is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reading {
    pub(super) page: Page,
    pub(super) of: Id,
    pub(super) lines: Vec<String>,
    /// Only lines with this text are shown, whatever the case.
    pub(super) filter: String,
    /// The first line of the screen, among those that are shown.
    pub(super) from: usize,
}

/// Purpose of a menu.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Purpose {
    Move(Vec<i32>),
    Signal(Vec<Id>),
    Processors(Vec<Id>, Vec<Processor>),
    Sort,
    User,
    Setup,
}

/// What is known of one process beyond the list.
#[derive(Debug, Default)]
pub(super) struct Details {
    pub(super) description: Description,
    /// Its open files, by descriptor.
    pub(super) files: Vec<(u32, String)>,
}

/// Places on which the user can click.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A line of the table, by its place among all.
    Line(usize),
    /// The title of a column.
    Column(&'static str),
    Command(Command),
    /// A choice of the menu.
    Choice(usize),
    Node(usize),
}

/// Facts about the last drawing that keys and the mouse depend on.
#[derive(Debug, Clone, Default)]
pub(super) struct Drawn {
    /// First line of the table that was shown, and how many were.
    pub(super) offset: usize,
    pub(super) page: usize,
    /// Cells that commands had.
    pub(super) command_cells: u16,
    /// Highest first line of the page that is open, so that its end is seen.
    pub(super) text_from_max: usize,
    /// Nodes in one line, and the first that was shown.
    pub(super) nodes_in_line: usize,
    pub(super) node_offset: usize,
    /// What is where; what covers others comes later.
    pub(super) targets: Vec<(Rect, Target)>,
}

/// Everything that the screen shows.
#[derive(Debug)]
pub(super) struct State {
    pub(super) sample: Sample,
    /// Whether there was a first sample.
    pub(super) has_sample: bool,
    /// The table.
    pub(super) lines: Vec<Line>,
    /// The selected process, if it lives.
    pub(super) selected: Option<Id>,
    /// Whether that process stays selected wherever its line goes; else its line does.
    pub(super) follows: bool,
    pub(super) tagged: HashSet<Id>,
    /// Processes whose children are not shown.
    pub(super) folded: HashSet<Id>,
    pub(super) filter: Filter,
    /// The selected node, while keys are for nodes.
    pub(super) node: Option<usize>,
    /// Loads of nodes, the latest last.
    pub(super) history: HashMap<String, VecDeque<f64>>,
    /// What is known of a process beyond the list.
    pub(super) details: Option<(Id, Details)>,
    pub(super) mode: Mode,
    pub(super) settings: Settings,
    /// Latest message; the next key clears it.
    pub(super) said: String,
    pub(super) is_paused: bool,
    /// Whether processes are only looked at.
    pub(super) is_read_only: bool,
    /// Letters of commands that are scrolled out to the left.
    pub(super) shift: usize,
    pub(super) drawn: Drawn,
}

impl State {
    pub(super) fn new(settings: Settings) -> State {
        State {
            sample: Sample::default(),
            has_sample: false,
            lines: Vec::new(),
            selected: None,
            follows: false,
            tagged: HashSet::new(),
            folded: HashSet::new(),
            filter: Filter::default(),
            node: None,
            history: HashMap::new(),
            details: None,
            mode: Mode::List,
            settings,
            said: String::new(),
            is_paused: false,
            is_read_only: false,
            shift: 0,
            drawn: Drawn::default(),
        }
    }

    /// Takes in the next sample.
    pub(super) fn take_in(&mut self, sample: Sample) {
        if self.is_paused {
            return;
        }
        let place = self.place();
        let before = std::mem::replace(&mut self.sample, sample);
        let lives: HashSet<Id> = self.sample.entries.iter().map(Entry::id).collect();
        self.keep_ended(before.entries, &lives);
        self.has_sample = true;
        let nodes = &self.sample.nodes;
        self.history
            .retain(|name, _| nodes.iter().any(|node| node.name == *name));
        for node in nodes {
            let loads = self.history.entry(node.name.clone()).or_default();
            if loads.len() >= HISTORY_MAX {
                loads.pop_front();
            }
            loads.push_back(node.load());
        }
        self.node = self
            .node
            .filter(|_| !nodes.is_empty())
            .map(|at| at.min(nodes.len() - 1));
        self.tagged.retain(|id| lives.contains(id));
        self.folded.retain(|id| lives.contains(id));
        self.arrange();
        if !self.follows || self.place().is_none() {
            // The selected process may have ended: select the one in its place.
            let follows = self.follows;
            self.select(place.unwrap_or(0));
            self.follows = follows;
        }
    }

    /// Keeps showing processes that are no longer in the sample, for as long as changes stand out.
    fn keep_ended(&mut self, before: Vec<Entry>, lives: &HashSet<Id>) {
        let (passed, limit) = (self.sample.passed, f64::from(self.settings.changes));
        let ended = before
            .into_iter()
            .filter(|entry| !lives.contains(&entry.id()));
        let kept = ended.filter_map(|mut entry| {
            let since = match entry.news {
                Some((News::Ended, since)) => since + passed,
                _ => 0.0,
            };
            entry.news = Some((News::Ended, since));
            entry.row.percent_cpu = 0.0;
            (since < limit).then_some(entry)
        });
        self.sample.entries.extend(kept);
    }

    /// Takes in what another thread has found out about a process.
    pub(super) fn answer(&mut self, of: Id, answer: Answer) {
        match (answer, &mut self.mode) {
            (Answer::Details(details), _) => self.details = Some((of, details)),
            (Answer::Page(lines), Mode::Page(reading)) if reading.of == of => reading.lines = lines,
            (Answer::Processors(all), Mode::Asking(ids)) if ids.first() == Some(&of) => {
                let ids = std::mem::take(ids);
                self.choose_processors(ids, all);
            }
            // The user has gone on.
            _ => {}
        }
    }

    /// What is to be found out next, if anything.
    pub(super) fn question(&self) -> Option<(Id, Question)> {
        match &self.mode {
            Mode::Page(reading) => return Some((reading.of, Question::Page(reading.page))),
            Mode::Asking(ids) => return Some((*ids.first()?, Question::Processors)),
            _ => {}
        }
        let entry = self
            .entry()
            .filter(|entry| !entry.is_guest && !entry.has_ended())?;
        self.settings
            .details
            .then(|| (entry.id(), Question::Details))
    }

    /// Shows a message.
    pub(super) fn say(&mut self, text: String) {
        self.said = text;
    }

    /// Makes the lines of the table anew.
    pub(super) fn arrange(&mut self) {
        let order = Order {
            column: named(&self.settings.sort),
            is_inverted: self.settings.is_inverted,
            tree: self.settings.tree.then_some(&self.folded),
        };
        self.lines = lines(&self.sample.entries, &self.filter, order);
    }

    /// The process in a line.
    pub(super) fn at(&self, line: &Line) -> &Entry {
        &self.sample.entries[line.at]
    }

    /// Line of the selected process.
    pub(super) fn place(&self) -> Option<usize> {
        let selected = self.selected?;
        self.lines
            .iter()
            .position(|line| self.at(line).id() == selected)
    }

    /// The selected process.
    pub(super) fn entry(&self) -> Option<&Entry> {
        self.place().map(|place| self.at(&self.lines[place]))
    }

    /// Selects the process in a line, the last one if there are fewer.
    pub(super) fn select(&mut self, place: usize) {
        let last = self.lines.len().saturating_sub(1);
        let line = self.lines.get(place.min(last));
        self.selected = line.map(|line| self.at(line).id());
        self.follows = self.selected.is_some();
    }

    /// Sorts by another column; the other way round if it is the same.
    pub(super) fn sort_by(&mut self, column: &str) {
        self.settings.is_inverted = self.settings.sort == column && !self.settings.is_inverted;
        self.settings.sort = column.to_owned();
        self.arrange();
    }

    /// Tagged processes, else the selected one.
    ///
    /// # Errors
    /// In words, why nothing can be done with them.
    pub(super) fn targets(&self) -> Result<Vec<&Entry>, String> {
        if self.is_read_only {
            return Err("mostop was started to change nothing (--readonly)".to_owned());
        }
        let targets = self.meant();
        match targets.iter().find_map(|entry| is_not_ours(entry)) {
            Some(why) => Err(why),
            None if targets.is_empty() => Err("no process is selected".to_owned()),
            None => Ok(targets),
        }
    }

    /// Tagged processes, else the selected one.
    fn meant(&self) -> Vec<&Entry> {
        let entries = &self.sample.entries;
        match self.tagged.is_empty() {
            true => self.entry().into_iter().collect(),
            false => entries
                .iter()
                .filter(|e| self.tagged.contains(&e.id()))
                .collect(),
        }
    }

    /// The selected node, or any, if keys are for nodes.
    pub(super) fn selected_node(&self) -> Option<&Node> {
        self.sample.nodes.get(self.node?)
    }
}

/// Says why nothing can be done with a process on this node, if so.
pub(super) fn is_not_ours(entry: &Entry) -> Option<String> {
    let (pid, home) = (entry.row.process.pid, &entry.row.home);
    match (entry.has_ended(), entry.is_guest) {
        (true, _) => Some(format!("process {pid} has ended")),
        (_, true) => Some(format!(
            "process {pid} is a guest of node {home}: do this there"
        )),
        _ => None,
    }
}
