//! Columns of the table of processes.

use std::cmp::Reverse;

use daemon::processes::sample::Entry;

use crate::processes::{Column, size, time};

use super::settings::Settings;

/// A column.
#[derive(Debug)]
pub(super) struct Spec {
    /// Name in the settings and menus.
    pub(super) name: &'static str,
    kind: Kind,
    /// Most cells. A pid gets what it needs.
    width_max: u16,
    /// Where there is little room, columns with lower ranks are shown.
    rank: u8,
    /// Whether the column is shown only if the user wants it.
    is_extra: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// As mosps shows it.
    Listed(Column),
    Nice,
    State,
    Threads,
    Parent,
    Age,
    Read,
    Written,
}

const fn listed(name: &'static str, column: Column, width_max: u16, rank: u8) -> Spec {
    spec(name, Kind::Listed(column), width_max, rank)
}

const fn spec(name: &'static str, kind: Kind, width_max: u16, rank: u8) -> Spec {
    Spec {
        name,
        kind,
        width_max,
        rank,
        is_extra: false,
    }
}

const fn extra(name: &'static str, kind: Kind, width_max: u16) -> Spec {
    Spec {
        is_extra: true,
        ..spec(name, kind, width_max, 8)
    }
}

/// All columns, in their order by default. The command is always the last, and gets the rest of a line.
pub(super) const COLUMNS: &[Spec] = &[
    listed("pid", Column::Pid, u16::MAX, 0),
    listed("user", Column::User, 9, 4),
    listed("home", Column::Home, 9, 10),
    listed("migr", Column::Migr, 12, 1),
    listed("nmigs", Column::Nmigs, 5, 9),
    spec("nice", Kind::Nice, 3, 8),
    spec("threads", Kind::Threads, 5, 12),
    spec("state", Kind::State, 1, 5),
    listed("cpu", Column::Cpu, 7, 2),
    listed("rss", Column::Rss, 8, 3),
    listed("fwd", Column::Fwd, 8, 6),
    listed("time", Column::Time, 11, 7),
    listed("why", Column::Why, 20, 11),
    extra("parent", Kind::Parent, u16::MAX),
    extra("age", Kind::Age, 11),
    extra("read", Kind::Read, 8),
    extra("written", Kind::Written, 8),
    listed("command", Column::Command, u16::MAX, 0),
];

/// Fewest cells of the command before another column is left out for it, and fewest of so many.
const COMMAND_MIN: u16 = 14;
const COMMAND_SHARE: u16 = 5;

/// The column with this name; that of CPU use if there is none.
pub(super) fn named(name: &str) -> &'static Spec {
    let found = COLUMNS.iter().find(|column| column.name == name);
    found.unwrap_or(&COLUMNS[8])
}

/// All columns in the user's order, the command last.
pub(super) fn arranged(settings: &Settings) -> Vec<&'static Spec> {
    let mut columns: Vec<&Spec> = COLUMNS.iter().collect();
    let place = |column: &&Spec| {
        let found = settings.order.iter().position(|name| name == column.name);
        (column.name == "command", found.unwrap_or(usize::MAX))
    };
    columns.sort_by_key(place);
    columns
}

impl Settings {
    /// Whether the column is shown where there is room.
    pub(super) fn shows(&self, column: &Spec) -> bool {
        let has = |names: &[String]| names.iter().any(|name| name == column.name);
        match column.is_extra {
            true => has(&self.shown),
            false => !column.is_optional() || !has(&self.hidden),
        }
    }

    /// Whether a column needs to know what processes read and write.
    pub(super) fn needs_bytes(&self) -> bool {
        let mut bytes = COLUMNS
            .iter()
            .filter(|column| matches!(column.kind, Kind::Read | Kind::Written));
        bytes.any(|column| self.shows(column) || self.sort == column.name)
    }

    /// Shows the column, or hides it if it is shown.
    pub(super) fn toggle(&mut self, column: &Spec) {
        let names = match column.is_extra {
            true => &mut self.shown,
            false => &mut self.hidden,
        };
        let before = names.len();
        names.retain(|name| name != column.name);
        if names.len() == before {
            names.push(column.name.to_owned());
        }
    }

    /// Moves the column one place to the left or, if `by` is positive, to the right.
    pub(super) fn shift_column(&mut self, name: &str, by: isize) {
        let mut names: Vec<String> = arranged(self)
            .iter()
            .map(|column| column.name.to_owned())
            .collect();
        // The command stays the last.
        let last = names.len().saturating_sub(2);
        let place = names.iter().position(|column| column == name);
        if let Some(place) = place.filter(|place| *place <= last) {
            let to = place.saturating_add_signed(by).min(last);
            names.swap(place, to);
            self.order = names;
        }
    }
}

impl Spec {
    pub(super) fn title(&self) -> &'static str {
        match self.kind {
            Kind::Listed(column) => column.title(),
            Kind::Nice => "NI",
            Kind::State => "S",
            Kind::Threads => "THR",
            Kind::Parent => "PPID",
            Kind::Age => "AGE",
            Kind::Read => "READ/S",
            Kind::Written => "WRITE/S",
        }
    }

    /// Whether the column is aligned to the right.
    pub(super) fn is_number(&self) -> bool {
        match self.kind {
            Kind::Listed(column) => column.is_number(),
            Kind::State => false,
            _ => true,
        }
    }

    /// Whether the column may be hidden.
    pub(super) fn is_optional(&self) -> bool {
        self.rank > 0
    }

    pub(super) fn text(&self, entry: &Entry) -> String {
        match self.kind {
            Kind::Listed(Column::Migr) if entry.is_guest => format!("<{}", entry.row.home),
            Kind::Listed(column) => column.text(&entry.row),
            Kind::Nice => entry.row.process.nice.to_string(),
            Kind::State => {
                let state = entry.row.process.state;
                let letter = state.filter(char::is_ascii_alphabetic);
                letter.unwrap_or('?').to_string()
            }
            Kind::Threads => entry.row.process.threads.to_string(),
            Kind::Parent => entry.row.process.parent.to_string(),
            // The node of a guest does not know when it began at home.
            Kind::Age if entry.is_guest => "?".to_owned(),
            Kind::Age => time(entry.row.process.age),
            Kind::Read => rate(entry.read),
            Kind::Written => rate(entry.written),
        }
    }

    /// Sorts places of entries by this column, those that are alike by pid.
    pub(super) fn sort(&self, entries: &[Entry], places: &mut [usize]) {
        let pid = |at: usize| entries[at].row.process.pid;
        match self.kind {
            Kind::Nice => places.sort_by_key(|at| (entries[*at].row.process.nice, pid(*at))),
            // Those that run come first.
            Kind::State => places.sort_by_key(|at| {
                let state = entries[*at].row.process.state;
                (state != Some('R'), state, pid(*at))
            }),
            Kind::Threads => {
                places.sort_by_key(|at| (Reverse(entries[*at].row.process.threads), pid(*at)));
            }
            Kind::Listed(column) if column.is_number() => places.sort_by(|a, b| {
                let order = column.order(&entries[*a].row, &entries[*b].row);
                order.then(pid(*a).cmp(&pid(*b)))
            }),
            Kind::Parent => places.sort_by_key(|at| (entries[*at].row.process.parent, pid(*at))),
            // The oldest come first, those that use most, too.
            Kind::Age => places.sort_by_key(|at| (entries[*at].row.process.began, pid(*at))),
            Kind::Read => places.sort_by_key(|at| (Reverse(entries[*at].read), pid(*at))),
            Kind::Written => places.sort_by_key(|at| (Reverse(entries[*at].written), pid(*at))),
            // The text of each is made once.
            Kind::Listed(_) => places.sort_by_cached_key(|at| (self.text(&entries[*at]), pid(*at))),
        }
    }
}

/// Bytes in a second.
fn rate(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), size)
}

/// Returns the columns that the user wants and that fit into `width` cells, with their widths. `widest`
/// returns how many cells the texts of a column need.
pub(super) fn fitting(
    width: u16,
    settings: &Settings,
    widest: impl Fn(&Spec) -> u16,
) -> Vec<(&'static Spec, u16)> {
    let wanted = arranged(settings)
        .into_iter()
        .filter(|column| settings.shows(column));
    let title = |column: &Spec| column.title().len() as u16;
    let mut columns: Vec<(&Spec, u16)> = wanted
        // One more for the mark of the column that is sorted by.
        .map(|column| {
            (
                column,
                widest(column).min(column.width_max).max(title(column) + 1),
            )
        })
        .collect();
    let last = columns.len() - 1;
    columns[last].1 = COMMAND_MIN.max(width / COMMAND_SHARE);
    while columns.iter().map(|(_, cells)| cells + 1).sum::<u16>() > width + 1 {
        let least = (0..columns.len()).max_by_key(|at| columns[*at].0.rank);
        match least.filter(|at| columns[*at].0.rank > 0) {
            Some(at) => drop(columns.remove(at)),
            None => break,
        }
    }
    let last = columns.len() - 1;
    let others: u16 = columns[..last].iter().map(|(_, cells)| cells + 1).sum();
    columns[last].1 = width.saturating_sub(others);
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_give_way_to_the_pid_and_the_command() {
        let mut settings = Settings::default();
        settings.toggle(named("why"));
        let names = |width| {
            let columns = fitting(width, &settings, |column| match column.name {
                "pid" => 7,
                _ => 5,
            });
            let cells: u16 = columns.iter().map(|(_, cells)| cells + 1).sum();
            assert!(
                cells <= width + 1 || columns.len() == 2,
                "{width}: {columns:?}"
            );
            assert!(columns[0].1 >= 7, "a pid is never cut");
            columns
                .iter()
                .map(|(column, _)| column.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(names(10), ["pid", "command"]);
        assert_eq!(names(40), ["pid", "migr", "cpu", "rss", "command"]);
        assert_eq!(named("no such column").name, "cpu");
        let extra = COLUMNS.iter().filter(|column| column.is_extra).count();
        assert_eq!(names(300).len(), COLUMNS.len() - 1 - extra);
    }

    #[test]
    fn columns_are_in_the_users_order() {
        let mut settings = Settings::default();
        settings.toggle(named("read"));
        settings.shift_column("cpu", -1);
        settings.shift_column("pid", -1);
        settings.shift_column("written", 1);
        settings.shift_column("command", -1);
        let shown = |settings: &Settings| {
            let columns = fitting(300, settings, |_| 5);
            columns
                .iter()
                .map(|(column, _)| column.name)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let expected =
            "pid user home migr nmigs nice threads cpu state rss fwd time why read command";
        assert_eq!(shown(&settings), expected);
        // As another version may have left it.
        settings.order = ["command", "gone", "rss"].map(str::to_owned).into();
        assert!(shown(&settings).starts_with("rss pid") && shown(&settings).ends_with("command"));
    }
}
