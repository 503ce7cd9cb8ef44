//! Effects of keys and the mouse, and the work that they give to other threads.

mod menus;
mod search;

use std::collections::HashSet;
use std::mem;

use daemon::processes::sample::Entry;
use ratatui::crossterm::event::{
    KeyCode, KeyEvent, KeyEventKind, KeyModifiers, MouseButton, MouseEvent, MouseEventKind,
};
use ratatui::layout::Position;

use super::keys::{self, Command};
use super::pages::Page;
use super::state::{Action, Mode, Purpose, Reading, State, Target, is_not_ours};

/// Longest text that can be typed, in bytes.
const TEXT_MAX: usize = 128;
/// Lines that one turn of the wheel scrolls.
const WHEEL: usize = 3;
/// Letters by which an arrow scrolls commands.
const SHIFT: usize = 8;
/// Letters by which commands can be scrolled; a listing has no more of them.
const SHIFT_MAX: usize = node::api::job::TEXT_BYTES_MAX;

impl State {
    /// The user has pressed a key.
    pub(super) fn key(&mut self, key: KeyEvent) -> Option<Action> {
        if key.kind == KeyEventKind::Release {
            return None;
        }
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        if is_control || key.modifiers.contains(KeyModifiers::ALT) {
            return match (key.code, is_control) {
                (KeyCode::Char('c'), true) => Some(Action::Quit),
                (KeyCode::Char('l'), true) => Some(Action::Redraw),
                (code, _) => self.key(keys::plain(code, is_control)?.into()),
            };
        }
        self.said.clear();
        match mem::replace(&mut self.mode, Mode::List) {
            Mode::List if self.node.is_some() => self.node_key(key.code),
            Mode::List => match keys::command(key.code)? {
                Command::Pid => self.pid_key(key, String::new()),
                command => self.command(command),
            },
            Mode::Pid(digits) => self.pid_key(key, digits),
            Mode::Search(text, from) => {
                self.search_key(key, text, from);
                None
            }
            Mode::Filter => {
                self.filter_key(key.code);
                None
            }
            Mode::Menu(menu, purpose) => self.menu_key(key.code, menu, purpose),
            Mode::Help(from) => {
                self.help_key(key.code, from);
                None
            }
            Mode::Page(reading) => {
                self.page_key(key.code, reading);
                None
            }
            // Whatever the user does instead.
            Mode::Asking(_) => self.key(key),
        }
    }

    /// The user has done something with the mouse.
    pub(super) fn mouse(&mut self, event: MouseEvent) -> Option<Action> {
        match event.kind {
            MouseEventKind::ScrollUp => (0..WHEEL).find_map(|_| self.key(KeyCode::Up.into())),
            MouseEventKind::ScrollDown => (0..WHEEL).find_map(|_| self.key(KeyCode::Down.into())),
            MouseEventKind::Down(MouseButton::Left) => {
                let at = Position::new(event.column, event.row);
                let mut targets = self.drawn.targets.iter().rev();
                let found = targets.find(|(area, _)| area.contains(at));
                self.click(found.map(|(_, target)| *target)?)
            }
            _ => None,
        }
    }

    fn click(&mut self, target: Target) -> Option<Action> {
        if let Mode::Menu(menu, purpose) = &mut self.mode {
            let Target::Choice(at) = target else {
                return None;
            };
            if menu.selected != at {
                menu.selected = at;
                menu.typed.clear();
                return None;
            }
            // The second click.
            let changes = matches!(purpose, Purpose::Processors(..));
            let key = if changes {
                KeyCode::Char(' ')
            } else {
                KeyCode::Enter
            };
            return self.key(key.into());
        }
        self.said.clear();
        self.mode = Mode::List;
        match target {
            Target::Line(place) => {
                self.node = None;
                self.select(place);
            }
            Target::Column(column) => self.sort_by(column),
            Target::Command(command) => return self.command(command),
            Target::Node(at) => self.node = Some(at),
            Target::Choice(_) => {}
        }
        None
    }

    /// Carries out a command of the list.
    pub(super) fn command(&mut self, command: Command) -> Option<Action> {
        let place = self.place().unwrap_or(0);
        let page = self.drawn.page.max(1);
        self.follows |= command.is_about_process();
        match command {
            Command::Quit => return Some(Action::Quit),
            Command::Up => self.select(place.saturating_sub(1)),
            Command::Down => self.select(place + 1),
            Command::PageUp => self.select(place.saturating_sub(page)),
            Command::PageDown => self.select(place + page),
            Command::First => self.select_first(),
            Command::Last => self.select(usize::MAX),
            // Done above.
            Command::Follow => {}
            Command::LineStart => self.shift = 0,
            Command::LineEnd => self.shift_to_end(),
            Command::Page(page) => self.open_page(page),
            Command::Left => self.shift = self.shift.saturating_sub(SHIFT),
            Command::Right => self.shift = (self.shift + SHIFT).min(SHIFT_MAX),
            Command::Help => self.mode = Mode::Help(0),
            Command::Search => self.mode = Mode::Search(String::new(), self.selected),
            Command::Filter => self.mode = Mode::Filter,
            Command::Tree => {
                self.settings.tree = !self.settings.tree;
                self.arrange();
            }
            Command::Fold => self.fold(),
            Command::FoldAll => self.fold_all(),
            Command::Paths => self.settings.paths = !self.settings.paths,
            Command::Names => self.settings.names = !self.settings.names,
            Command::SortBy(column) => {
                self.settings.is_inverted = false;
                self.settings.sort = column.to_owned();
                self.arrange();
            }
            Command::Invert => {
                self.settings.is_inverted = !self.settings.is_inverted;
                self.arrange();
            }
            Command::Details => self.settings.details = !self.settings.details,
            Command::Tag => self.tag(place),
            Command::TagChildren => self.tag_children(),
            Command::Untag => self.tagged.clear(),
            Command::Nodes => self.node = (!self.sample.nodes.is_empty()).then_some(0),
            Command::Pause => self.is_paused = !self.is_paused,
            Command::Back => self.show_all(),
            Command::Pid => {}
            Command::NiceLess => return self.nice(-1),
            Command::NiceMore => return self.nice(1),
            Command::Sort
            | Command::User
            | Command::Setup
            | Command::Signal
            | Command::Processors
            | Command::Move => self.open(command),
        }
        None
    }

    /// Scrolls so that the end of the selected command is seen.
    fn shift_to_end(&mut self) {
        let letters = self
            .entry()
            .map(|entry| entry.row.process.command.chars().count());
        let room = usize::from(self.drawn.command_cells);
        self.shift = letters.unwrap_or(0).saturating_sub(room).min(SHIFT_MAX);
    }

    fn open_page(&mut self, page: Page) {
        let Some(entry) = self.entry() else {
            return self.say("no process is selected".to_owned());
        };
        if let Some(why) = is_not_ours(entry) {
            return self.say(why);
        }
        let of = entry.id();
        self.follows = true;
        self.mode = Mode::Page(Reading {
            page,
            of,
            lines: vec!["…".to_owned()],
            filter: String::new(),
            from: 0,
        });
    }

    /// Letters choose lines, as in a menu.
    fn page_key(&mut self, key: KeyCode, mut reading: Reading) {
        let (last, page) = (self.drawn.text_from_max, self.drawn.page.max(1));
        let from = reading.from.min(last);
        reading.from = match key {
            KeyCode::Esc | KeyCode::Enter | KeyCode::F(10) => return,
            KeyCode::Up => from.saturating_sub(1),
            KeyCode::Down => from + 1,
            KeyCode::PageUp => from.saturating_sub(page),
            KeyCode::PageDown => from + page,
            KeyCode::Home => 0,
            KeyCode::End => last,
            code => {
                edit(&mut reading.filter, code);
                0
            }
        };
        reading.from = reading.from.min(last);
        self.mode = Mode::Page(reading);
    }

    fn show_all(&mut self) {
        self.filter = Default::default();
        self.shift = 0;
        self.arrange();
    }

    fn fold(&mut self) {
        if let Some(id) = self.selected.filter(|_| self.settings.tree) {
            if !self.folded.remove(&id) {
                self.folded.insert(id);
            }
            self.arrange();
        }
    }

    fn fold_all(&mut self) {
        self.folded = match self.folded.is_empty() {
            true => self.sample.entries.iter().map(Entry::id).collect(),
            false => HashSet::new(),
        };
        self.arrange();
        self.keep_selection();
    }

    fn tag(&mut self, place: usize) {
        if let Some(id) = self.entry().map(Entry::id) {
            if !self.tagged.remove(&id) {
                self.tagged.insert(id);
            }
            self.select(place + 1);
        }
    }

    fn tag_children(&mut self) {
        let Some(root) = self.entry().map(Entry::id) else {
            return;
        };
        let mut pids = HashSet::from([root.0]);
        self.tagged.insert(root);
        loop {
            let before = pids.len();
            for entry in &self.sample.entries {
                let process = &entry.row.process;
                if pids.contains(&process.parent) && pids.insert(process.pid) {
                    self.tagged.insert(entry.id());
                }
            }
            if pids.len() == before {
                return;
            }
        }
    }

    fn nice(&mut self, by: i32) -> Option<Action> {
        let value = |entry: &&Entry| {
            let nice = entry.row.process.nice.saturating_add(by);
            (entry.id(), nice.clamp(-20, 19))
        };
        match self.targets() {
            Ok(targets) => Some(Action::Nice {
                values: targets.iter().map(value).collect(),
            }),
            Err(why) => {
                self.say(why);
                None
            }
        }
    }

    fn help_key(&mut self, key: KeyCode, from: usize) {
        let last = keys::BINDINGS.len();
        self.mode = match key {
            KeyCode::Down => Mode::Help((from + 1).min(last)),
            KeyCode::Up => Mode::Help(from.saturating_sub(1)),
            KeyCode::PageDown | KeyCode::Char(' ') => Mode::Help((from + 10).min(last)),
            KeyCode::PageUp => Mode::Help(from.saturating_sub(10)),
            _ => Mode::List,
        };
    }

    /// Keys while a node is selected.
    fn node_key(&mut self, key: KeyCode) -> Option<Action> {
        let (at, last) = (self.node?, self.sample.nodes.len().saturating_sub(1));
        let in_line = self.drawn.nodes_in_line.max(1);
        let to = match key {
            KeyCode::Up => at.saturating_sub(in_line),
            KeyCode::Down => at + in_line,
            KeyCode::Left => at.saturating_sub(1),
            KeyCode::Right => at + 1,
            KeyCode::PageUp => at.saturating_sub(10 * in_line),
            KeyCode::PageDown => at + 10 * in_line,
            KeyCode::Home => 0,
            KeyCode::End => last,
            KeyCode::Enter => {
                let name = self.selected_node().map(|node| node.name.clone());
                self.filter.host = name;
                self.node = None;
                self.arrange();
                self.keep_selection();
                return None;
            }
            KeyCode::Esc | KeyCode::Tab => {
                self.node = None;
                return None;
            }
            _ => {
                let command = keys::command(key)?;
                // Searches among the nodes.
                self.node = self.node.filter(|_| command == Command::Search);
                return self.command(command);
            }
        };
        self.node = Some(to.min(last));
        None
    }
}

fn edit(text: &mut String, key: KeyCode) {
    match key {
        KeyCode::Backspace => drop(text.pop()),
        KeyCode::Char(letter) if !letter.is_control() && text.len() < TEXT_MAX => text.push(letter),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
