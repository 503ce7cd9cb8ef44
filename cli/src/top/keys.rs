//! Keys and their commands: one table, for the user's keys as for the help screen.

use ratatui::crossterm::event::KeyCode::{self, Char, F};

use super::pages::Page;

/// Effect of a key in the list of processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Help,
    Setup,
    Search,
    /// The digit that was typed is the first one of a pid.
    Pid,
    Filter,
    User,
    Tree,
    Fold,
    FoldAll,
    Paths,
    Names,
    Sort,
    SortBy(&'static str),
    Invert,
    NiceLess,
    NiceMore,
    Signal,
    Move,
    Processors,
    Details,
    Page(Page),
    Follow,
    Tag,
    TagChildren,
    Untag,
    Nodes,
    Pause,
    Back,
    Quit,
    Up,
    Down,
    PageUp,
    PageDown,
    First,
    Last,
    Left,
    Right,
    LineStart,
    LineEnd,
}

/// Keys of one command.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) keys: &'static [KeyCode],
    pub(super) command: Command,
    /// The keys as the help screen names them; empty: it does not.
    pub(super) shown: &'static str,
    pub(super) help: &'static str,
}

const fn binding(
    keys: &'static [KeyCode],
    command: Command,
    shown: &'static str,
    help: &'static str,
) -> Binding {
    Binding {
        keys,
        command,
        shown,
        help,
    }
}

/// All keys. They are those of htop, as far as it has them.
pub(super) const BINDINGS: &[Binding] = &[
    binding(
        &[Char('G')],
        Command::Move,
        "G",
        "move to another node, home, or where it is best",
    ),
    binding(
        &[KeyCode::Enter, Char('i')],
        Command::Details,
        "Enter i",
        "why it stays, its nodes, calls and files",
    ),
    binding(
        &[Char('w')],
        Command::Page(Page::Command),
        "w e",
        "whole command line; environment",
    ),
    binding(&[Char('e')], Command::Page(Page::Environment), "", ""),
    binding(
        &[Char('l')],
        Command::Page(Page::Files),
        "l x s",
        "open files; locks; forwarded system calls",
    ),
    binding(&[Char('x')], Command::Page(Page::Locks), "", ""),
    binding(&[Char('s')], Command::Page(Page::Calls), "", ""),
    binding(
        &[Char('/'), F(3)],
        Command::Search,
        "F3 /",
        "search; F3 again for the next",
    ),
    binding(
        &[
            Char('0'),
            Char('1'),
            Char('2'),
            Char('3'),
            Char('4'),
            Char('5'),
            Char('6'),
            Char('7'),
            Char('8'),
            Char('9'),
        ],
        Command::Pid,
        "0 … 9",
        "select the process with this pid",
    ),
    binding(
        &[Char('\\'), F(4)],
        Command::Filter,
        "F4 \\",
        "show only these users or commands",
    ),
    binding(&[Char('u')], Command::User, "u", "show one user's"),
    binding(
        &[KeyCode::Tab],
        Command::Nodes,
        "Tab",
        "select a node, / finds one; Enter shows only its processes",
    ),
    binding(&[Char('t'), F(5)], Command::Tree, "F5 t", "tree"),
    binding(
        &[Char('+'), Char('-')],
        Command::Fold,
        "+ -",
        "fold or unfold a branch",
    ),
    binding(
        &[Char('*')],
        Command::FoldAll,
        "*",
        "fold or unfold all branches",
    ),
    binding(
        &[Char('p')],
        Command::Paths,
        "p",
        "show or hide paths of programs",
    ),
    binding(
        &[Char('m')],
        Command::Names,
        "m",
        "show or hide names that processes have themselves",
    ),
    binding(
        &[F(6), Char('<'), Char('>'), Char(','), Char('.')],
        Command::Sort,
        "F6 < >",
        "sort by a column",
    ),
    binding(
        &[Char('P')],
        Command::SortBy("cpu"),
        "P M T N",
        "sort by CPU, memory, time, pid",
    ),
    binding(&[Char('M')], Command::SortBy("rss"), "", ""),
    binding(&[Char('T')], Command::SortBy("time"), "", ""),
    binding(&[Char('N')], Command::SortBy("pid"), "", ""),
    binding(&[Char('I')], Command::Invert, "I", "reverse the order"),
    binding(
        &[Char('F')],
        Command::Follow,
        "F",
        "keep it selected wherever it goes; Home: the first line",
    ),
    binding(
        &[Char(' ')],
        Command::Tag,
        "Space",
        "tag: keys then mean all tagged",
    ),
    binding(
        &[Char('c')],
        Command::TagChildren,
        "c",
        "tag with all descendants",
    ),
    binding(&[Char('U')], Command::Untag, "U", "untag all"),
    binding(&[Char('k'), F(9)], Command::Signal, "F9 k", "send a signal"),
    binding(
        &[F(7), Char(']')],
        Command::NiceLess,
        "F7 ]",
        "more of the CPU (root only)",
    ),
    binding(
        &[F(8), Char('[')],
        Command::NiceMore,
        "F8 [",
        "less of the CPU",
    ),
    binding(
        &[Char('a')],
        Command::Processors,
        "a",
        "processors that it may use at home",
    ),
    binding(
        &[Char('Z')],
        Command::Pause,
        "Z",
        "pause or resume the display",
    ),
    binding(
        &[F(2), Char('S')],
        Command::Setup,
        "F2 S",
        "columns and their order, colours, mouse",
    ),
    binding(
        &[KeyCode::Left],
        Command::Left,
        "← → ^ $",
        "scroll long commands; to their beginning, to the end",
    ),
    binding(&[KeyCode::Right], Command::Right, "", ""),
    binding(&[Char('^')], Command::LineStart, "", ""),
    binding(&[Char('$')], Command::LineEnd, "", ""),
    binding(
        &[KeyCode::Esc],
        Command::Back,
        "Esc",
        "back; show all again",
    ),
    binding(
        &[F(1), Char('h'), Char('?')],
        Command::Help,
        "F1 h ?",
        "this help",
    ),
    binding(&[F(10), Char('q')], Command::Quit, "F10 q", "quit"),
    binding(&[KeyCode::Up], Command::Up, "", ""),
    binding(&[KeyCode::Down], Command::Down, "", ""),
    binding(&[KeyCode::PageUp], Command::PageUp, "", ""),
    binding(&[KeyCode::PageDown], Command::PageDown, "", ""),
    binding(&[KeyCode::Home], Command::First, "", ""),
    binding(&[KeyCode::End], Command::Last, "", ""),
];

/// The bar at the bottom: key, label, command, and the rank by which labels give way.
pub(super) const BAR: &[(&str, &str, Command, u8)] = &[
    ("F1", "Help", Command::Help, 0),
    ("F2", "Setup", Command::Setup, 9),
    ("F3", "Search", Command::Search, 4),
    ("F4", "Filter", Command::Filter, 3),
    ("F5", "Tree", Command::Tree, 6),
    ("F6", "Sort", Command::Sort, 5),
    ("F7", "Nice-", Command::NiceLess, 7),
    ("F8", "Nice+", Command::NiceMore, 8),
    ("F9", "Signal", Command::Signal, 2),
    ("G", "Move", Command::Move, 1),
    ("F10", "Quit", Command::Quit, 0),
];

impl Command {
    /// Whether the command means the selected process, and not its line.
    pub(super) fn is_about_process(self) -> bool {
        matches!(
            self,
            Command::Move
                | Command::Processors
                | Command::Signal
                | Command::NiceLess
                | Command::NiceMore
                | Command::Details
                | Command::Follow
                | Command::Tag
                | Command::TagChildren
                | Command::Fold
        )
    }
}

/// The key that means the same without Ctrl or Alt, as htop has them.
pub(super) fn plain(key: KeyCode, is_control: bool) -> Option<KeyCode> {
    match (key, is_control) {
        (Char('a'), true) => Some(Char('^')),
        (Char('e'), true) => Some(Char('$')),
        (Char('h'), false) => Some(KeyCode::Left),
        (Char('j'), false) => Some(KeyCode::Down),
        (Char('k'), false) => Some(KeyCode::Up),
        (Char('l'), false) => Some(KeyCode::Right),
        _ => None,
    }
}

/// The command of a key.
pub(super) fn command(key: KeyCode) -> Option<Command> {
    let found = BINDINGS.iter().find(|binding| binding.keys.contains(&key));
    found.map(|binding| binding.command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_one_command_and_every_command_is_explained() {
        let keys: Vec<&KeyCode> = BINDINGS.iter().flat_map(|binding| binding.keys).collect();
        for key in &keys {
            assert_eq!(
                keys.iter().filter(|other| other == &key).count(),
                1,
                "{key:?}"
            );
        }
        for binding in BINDINGS {
            assert_eq!(
                binding.shown.is_empty(),
                binding.help.is_empty(),
                "{binding:?}"
            );
        }
        for (key, _, command, _) in BAR {
            let is_its = |binding: &&Binding| binding.command == *command;
            let binding = BINDINGS.iter().find(is_its).map(|binding| binding.shown);
            assert!(binding.is_some_and(|shown| shown.contains(key)), "{key}");
        }
    }
}
