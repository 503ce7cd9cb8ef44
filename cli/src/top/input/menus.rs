//! Menus: what each offers, and the effect of a choice.

use std::collections::BTreeSet;

use daemon::processes::sample::{Entry, Id};
use nix::sys::signal::Signal;
use ratatui::crossterm::event::KeyCode;

use crate::processes::size;
use crate::top::columns::{COLUMNS, Spec, arranged, named};
use crate::top::keys::Command;
use crate::top::menu::{Menu, Outcome};
use crate::top::schemes::SCHEMES;
use crate::top::settings::Settings;
use crate::top::state::{Action, Mode, Processor, Purpose, State};

/// Name of the choice whether changes stand out, and for how many seconds they then do.
const CHANGES: &str = "changes";
const CHANGES_SECONDS: u16 = 5;

impl State {
    /// Opens the menu of a command.
    pub(super) fn open(&mut self, command: Command) {
        let opened = match command {
            Command::Signal => self.signals(),
            Command::Move => self.destinations(),
            Command::Processors => {
                match self.targets() {
                    Ok(targets) => {
                        self.mode = Mode::Asking(targets.iter().map(|entry| entry.id()).collect());
                    }
                    Err(why) => self.say(why),
                }
                return;
            }
            Command::User => Ok(self.users()),
            Command::Setup => Ok((self.setup(), Purpose::Setup)),
            _ => Ok((sorts(&self.settings.sort), Purpose::Sort)),
        };
        match opened {
            Ok((menu, purpose)) => self.mode = Mode::Menu(menu, purpose),
            Err(why) => self.say(why),
        }
    }

    fn signals(&self) -> Result<(Menu, Purpose), String> {
        let targets = self.targets()?;
        let ids: Vec<Id> = targets.iter().map(|entry| entry.id()).collect();
        let label = |signal: Signal| {
            let number = signal as i32;
            (number.to_string(), format!("{number:2} {signal}"))
        };
        let title = format!("Send to {}", words(&targets));
        let mut menu = Menu::new(title, Signal::iterator().map(label).collect());
        menu.select(&(Signal::SIGTERM as i32).to_string());
        Ok((menu, Purpose::Signal(ids)))
    }

    fn destinations(&self) -> Result<(Menu, Purpose), String> {
        let targets = self.targets()?;
        let pids = targets.iter().map(|entry| entry.row.process.pid).collect();
        let mut choices = vec![
            ("home".to_owned(), "home".to_owned()),
            (
                "best".to_owned(),
                "best: where it is done soonest".to_owned(),
            ),
        ];
        let width = self.sample.nodes.iter().map(|node| node.name.len()).max();
        let width = width.unwrap_or(0);
        for node in &self.sample.nodes {
            let free = size(node.memory.saturating_sub(node.memory_used));
            let load = match (node.state, node.is_known) {
                ("up", true) => {
                    format!("{:.1} of {} cores, {free} free", node.runnable, node.cores)
                }
                (state, _) => state.to_owned(),
            };
            choices.push((node.name.clone(), format!("{:width$}  {load}", node.name)));
        }
        let mut menu = Menu::new(format!("Move {} to", words(&targets)), choices);
        // A private cluster has nodes on which nothing runs yet.
        menu.takes_any = true;
        Ok((menu, Purpose::Move(pids)))
    }

    /// Opens the menu with the processors that the first of these processes may use.
    pub(in crate::top) fn choose_processors(&mut self, ids: Vec<Id>, all: Vec<Processor>) {
        let what = match ids[..] {
            [(pid, _)] => format!("process {pid}"),
            _ => format!("{} tagged processes", ids.len()),
        };
        let choice = |Processor { number, is_allowed }: &Processor| {
            (
                number.to_string(),
                format!("{} CPU {number}", mark(*is_allowed)),
            )
        };
        let title = format!("At home {what} may use");
        let mut menu = Menu::new(title, all.iter().map(choice).collect());
        menu.hint = "Space changes, Enter sets, Esc closes";
        self.mode = Mode::Menu(menu, Purpose::Processors(ids, all));
    }

    fn users(&self) -> (Menu, Purpose) {
        let users: BTreeSet<&str> = self
            .sample
            .entries
            .iter()
            .map(|e| e.row.user.as_str())
            .collect();
        let all = (String::new(), "all users".to_owned());
        let one = |user: &str| (user.to_owned(), user.to_owned());
        let choices = std::iter::once(all).chain(users.into_iter().map(one));
        let mut menu = Menu::new("Show processes of".to_owned(), choices.collect());
        menu.select(self.filter.user.as_deref().unwrap_or_default());
        (menu, Purpose::User)
    }

    fn setup(&self) -> Menu {
        let settings = &self.settings;
        let mut choices: Vec<(String, String)> = switches(&mut settings.clone())
            .into_iter()
            .map(|(name, words, is_on)| (name.to_owned(), format!("{} {words}", mark(*is_on))))
            .collect();
        let changes = format!(
            "{} what is new, has moved or ended",
            mark(settings.changes > 0)
        );
        choices.push((CHANGES.to_owned(), changes));
        for scheme in SCHEMES {
            let is_on = settings.colour && settings.scheme == scheme.name;
            let label = format!("{} colours {}", mark(is_on), scheme.words);
            choices.push((scheme.name.to_owned(), label));
        }
        for column in arranged(settings)
            .into_iter()
            .filter(|column| column.is_optional())
        {
            let label = format!("{} column {}", mark(settings.shows(column)), column.title());
            choices.push((column.name.to_owned(), label));
        }
        let mut menu = Menu::new("Show".to_owned(), choices);
        menu.hint = "Enter changes, Esc closes; F7 F8 move a column";
        menu
    }

    fn set(&mut self, name: &str) {
        let settings = &mut self.settings;
        if let Some(scheme) = SCHEMES.iter().find(|scheme| scheme.name == name) {
            let is_on = settings.colour && settings.scheme == name;
            settings.colour = !is_on;
            settings.scheme = scheme.name.to_owned();
        } else if name == CHANGES {
            settings.changes = if settings.changes > 0 {
                0
            } else {
                CHANGES_SECONDS
            };
        } else if let Some(column) = COLUMNS.iter().find(|column| column.name == name) {
            settings.toggle(column);
        } else {
            let mut switches = switches(settings).into_iter();
            if let Some((_, _, is_on)) = switches.find(|switch| switch.0 == name) {
                *is_on = !*is_on;
            }
        }
    }

    pub(super) fn menu_key(
        &mut self,
        key: KeyCode,
        mut menu: Menu,
        purpose: Purpose,
    ) -> Option<Action> {
        let chosen = menu
            .choices
            .get(menu.selected)
            .map(|choice| choice.value.clone());
        let key = match (key, &purpose) {
            (KeyCode::Char(' '), Purpose::Setup) => KeyCode::Enter,
            (KeyCode::F(by @ 7..=8), Purpose::Setup) => {
                let name = chosen.unwrap_or_default();
                self.settings
                    .shift_column(&name, if by == 7 { -1 } else { 1 });
                self.mode = Mode::Menu(self.setup().at(&name), purpose);
                return None;
            }
            (KeyCode::Char(' '), Purpose::Processors(ids, all)) => {
                let (ids, mut all) = (ids.clone(), all.clone());
                if let Some(processor) = all.get_mut(menu.selected) {
                    processor.is_allowed = !processor.is_allowed;
                }
                self.choose_processors(ids, all);
                if let Mode::Menu(menu, _) = &mut self.mode {
                    menu.select(&chosen.unwrap_or_default());
                }
                return None;
            }
            _ => key,
        };
        let value = match menu.key(key) {
            Outcome::Open => {
                self.mode = Mode::Menu(menu, purpose);
                return None;
            }
            Outcome::Closed => return None,
            Outcome::Chosen(value) => value,
        };
        match purpose {
            Purpose::Move(pids) => {
                self.say(format!("moving to {value} …"));
                return Some(Action::Move { pids, to: value });
            }
            Purpose::Signal(processes) => {
                let signal = value.parse().ok()?;
                return Some(Action::Signal { processes, signal });
            }
            Purpose::Processors(processes, all) => {
                let allowed = all.iter().filter(|processor| processor.is_allowed);
                let allowed: Vec<usize> = allowed.map(|processor| processor.number).collect();
                if allowed.is_empty() {
                    self.say("a process needs a processor: choose one with Space".to_owned());
                    self.choose_processors(processes, all);
                    return None;
                }
                return Some(Action::Processors { processes, allowed });
            }
            Purpose::Sort => {
                self.settings.sort = value;
                self.arrange();
            }
            Purpose::User => {
                self.filter.user = Some(value).filter(|user| !user.is_empty());
                self.arrange();
                self.keep_selection();
            }
            Purpose::Setup => {
                self.set(&value);
                self.mode = Mode::Menu(self.setup().at(&value), purpose);
            }
        }
        None
    }
}

/// Settings that are on or off: name, words in the menu, and the setting.
fn switches(settings: &mut Settings) -> [(&'static str, &'static str, &mut bool); 6] {
    [
        ("nodes", "nodes", &mut settings.nodes),
        (
            "details",
            "details of the selected process",
            &mut settings.details,
        ),
        ("paths", "paths of programs", &mut settings.paths),
        (
            "names",
            "names that processes have themselves",
            &mut settings.names,
        ),
        ("mouse", "mouse", &mut settings.mouse),
        (
            "unicode",
            "lines and graphs in Unicode",
            &mut settings.unicode,
        ),
    ]
}

fn mark(is_on: bool) -> &'static str {
    if is_on { "[x]" } else { "[ ]" }
}

/// Names the processes that something is to be done with.
fn words(targets: &[&Entry]) -> String {
    match targets {
        [Entry { row, .. }] => {
            let process = &row.process;
            let letters = process.program_name().chars();
            let name: String = letters.take(16).collect();
            format!("process {} ({})", process.pid, node::api::job::shown(&name))
        }
        _ => format!("{} tagged processes", targets.len()),
    }
}

fn sorts(present: &str) -> Menu {
    let choice = |column: &Spec| (column.name.to_owned(), column.title().to_owned());
    let mut menu = Menu::new("Sort by".to_owned(), COLUMNS.iter().map(choice).collect());
    menu.select(named(present).name);
    menu
}
