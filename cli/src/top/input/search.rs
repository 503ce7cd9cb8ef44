//! Finding processes and nodes by what the user types.

use daemon::processes::sample::Id;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::edit;
use crate::top::state::{Action, Mode, State};

impl State {
    /// Selects a process by the first digits of its pid. Any other key has its usual meaning.
    pub(super) fn pid_key(&mut self, key: KeyEvent, mut digits: String) -> Option<Action> {
        let KeyCode::Char(digit @ '0'..='9') = key.code else {
            return self.key(key);
        };
        digits.push(digit);
        let pid = |place: usize| self.at(&self.lines[place]).row.process.pid.to_string();
        let mut places = 0..self.lines.len();
        let whole = places.clone().find(|place| pid(*place) == digits);
        match whole.or_else(|| places.find(|place| pid(*place).starts_with(&digits))) {
            Some(place) => {
                self.select(place);
                self.mode = Mode::Pid(digits);
            }
            None => self.say(format!("there is no process {digits}")),
        }
        None
    }

    pub(super) fn search_key(&mut self, key: KeyEvent, mut text: String, from: Option<Id>) {
        let is_back = key.modifiers.contains(KeyModifiers::SHIFT);
        match key.code {
            KeyCode::Enter => return,
            KeyCode::Esc => {
                self.selected = from;
                return;
            }
            KeyCode::F(3) => self.find(&text, if is_back { -1 } else { 1 }),
            KeyCode::Up => self.find(&text, -1),
            KeyCode::Down => self.find(&text, 1),
            code => {
                edit(&mut text, code);
                self.find(&text, 0);
            }
        }
        self.mode = Mode::Search(text, from);
    }

    /// Selects a process with this text in its command, user or pid, or a node with it in its name: the
    /// next one by `step`, with 0 the present one if it has it.
    fn find(&mut self, text: &str, step: isize) {
        let text = text.to_lowercase();
        if text.is_empty() {
            return;
        }
        if let Some(node) = self.node {
            let nodes = &self.sample.nodes;
            let has = |at: usize| nodes[at].name.to_lowercase().contains(&text);
            match next(node, nodes.len(), step, has) {
                Some(at) => self.node = Some(at),
                None => self.say("not found".to_owned()),
            }
            return;
        }
        let has = |place: usize| {
            let row = &self.at(&self.lines[place]).row;
            let fields = [
                &row.process.command,
                &row.process.name,
                &row.user,
                &row.process.pid.to_string(),
            ];
            fields
                .iter()
                .any(|field| field.to_lowercase().contains(&text))
        };
        match next(self.place().unwrap_or(0), self.lines.len(), step, has) {
            Some(place) => self.select(place),
            None => self.say("not found".to_owned()),
        }
    }

    pub(super) fn filter_key(&mut self, key: KeyCode) {
        match key {
            KeyCode::Enter | KeyCode::F(4) => return,
            KeyCode::Esc => self.filter.text.clear(),
            code => edit(&mut self.filter.text, code),
        }
        self.arrange();
        self.keep_selection();
        if key != KeyCode::Esc {
            self.mode = Mode::Filter;
        }
    }

    /// Selects the first process if the selected one is not shown any more.
    pub(super) fn keep_selection(&mut self) {
        if self.place().is_none() {
            self.select_first();
        }
    }

    /// Selects the first line, whatever process is in it.
    pub(super) fn select_first(&mut self) {
        self.select(0);
        self.follows = false;
    }
}

/// The first of `count` places, from `start` on and round, that has what is searched for.
fn next(start: usize, count: usize, step: isize, has: impl Fn(usize) -> bool) -> Option<usize> {
    let mut places = (0..count).map(|further| match step {
        0 => (start + further) % count,
        1.. => (start + 1 + further) % count,
        _ => (start + 2 * count - 1 - further) % count,
    });
    places.find(|place| has(*place))
}
