//! The lines of the table: which processes are shown, and in which order.

use std::collections::{HashMap, HashSet};

use daemon::processes::sample::{Entry, Id};

use super::columns::Spec;

/// Deepest level of the tree whose lines are drawn; processes below stand on it.
const DEPTH_MAX: u8 = 60;

/// One line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Line {
    /// Place of the process in the sample.
    pub(super) at: usize,
    /// Ancestors that are shown; 0 also where there is no tree.
    pub(super) depth: u8,
    /// Bit n: more children of the ancestor at depth n follow below.
    pub(super) more: u64,
    /// Whether children are folded away.
    pub(super) is_folded: bool,
}

impl Line {
    /// Lines that connect the process with its parent and siblings.
    pub(super) fn branches(&self) -> String {
        let mut text = String::new();
        for level in 1..=self.depth {
            let more = self.more & 1 << level != 0;
            text.push_str(match (level == self.depth, more) {
                (true, true) => "├─ ",
                (true, false) => "└─ ",
                (false, true) => "│  ",
                (false, false) => "   ",
            });
        }
        text
    }
}

/// Processes that are shown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// Part of the user's name or the command, whatever the case; `|` separates several.
    pub(super) text: String,
    pub(super) user: Option<String>,
    /// Name of the node where they run.
    pub(super) host: Option<String>,
}

impl Filter {
    fn allows(&self, entry: &Entry, words: &[String]) -> bool {
        let row = &entry.row;
        let is_of =
            |wanted: &Option<String>, is: &str| wanted.as_ref().is_none_or(|name| name == is);
        let has = |text: &str| {
            let text = text.to_lowercase();
            words.iter().any(|word| text.contains(word))
        };
        is_of(&self.user, &row.user)
            && is_of(&self.host, &row.process.host)
            && (words.is_empty()
                || has(&row.process.command)
                || row.process.title.as_ref().is_some_and(|title| has(title))
                || has(&row.user))
    }

    fn words(&self) -> Vec<String> {
        let words = self.text.split('|').filter(|word| !word.is_empty());
        words.map(str::to_lowercase).collect()
    }
}

/// Order of the processes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Order<'a> {
    pub(super) column: &'static Spec,
    pub(super) is_inverted: bool,
    /// `Some`: as a tree, without the children of these.
    pub(super) tree: Option<&'a HashSet<Id>>,
}

/// Returns the lines of the table.
pub(super) fn lines(entries: &[Entry], filter: &Filter, order: Order<'_>) -> Vec<Line> {
    let words = filter.words();
    let mut places: Vec<usize> = (0..entries.len())
        .filter(|at| filter.allows(&entries[*at], &words))
        .collect();
    order.column.sort(entries, &mut places);
    if order.is_inverted {
        places.reverse();
    }
    match order.tree {
        Some(folded) => tree(entries, &places, folded),
        None => {
            let line = |at| Line {
                at,
                ..Line::default()
            };
            places.into_iter().map(line).collect()
        }
    }
}

fn tree(entries: &[Entry], places: &[usize], folded: &HashSet<Id>) -> Vec<Line> {
    let pid = |at: usize| entries[at].row.process.pid;
    let shown: HashSet<i32> = places.iter().map(|at| pid(*at)).collect();
    let mut children: HashMap<i32, Vec<usize>> = HashMap::new();
    let mut roots = Vec::new();
    for at in places {
        let parent = entries[*at].row.process.parent;
        match parent != pid(*at) && shown.contains(&parent) {
            true => children.entry(parent).or_default().push(*at),
            false => roots.push(*at),
        }
    }
    let mut lines = Vec::with_capacity(places.len());
    let mut is_done = vec![false; entries.len()];
    // A job can name parents in a circle: none of these is a root, but all are to be seen.
    for root in roots.iter().chain(places) {
        // Each with whether it is below a process that is folded.
        let mut open = vec![(
            Line {
                at: *root,
                ..Line::default()
            },
            false,
        )];
        while let Some((mut line, is_hidden)) = open.pop() {
            if std::mem::replace(&mut is_done[line.at], true) {
                continue;
            }
            let below = children.get(&pid(line.at)).map_or(&[][..], Vec::as_slice);
            line.is_folded = !below.is_empty() && folded.contains(&entries[line.at].id());
            let depth = (line.depth + 1).min(DEPTH_MAX);
            // The last is taken first.
            for (from_end, at) in below.iter().rev().enumerate() {
                let more = line.more & !(1 << depth) | u64::from(from_end > 0) << depth;
                let child = Line {
                    at: *at,
                    depth,
                    more,
                    is_folded: false,
                };
                open.push((child, is_hidden || line.is_folded));
            }
            if !is_hidden {
                lines.push(line);
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::tests::row;
    use crate::top::columns::named;

    fn entry(pid: i32, parent: i32) -> Entry {
        let mut row = row(pid, 1, None);
        row.process.parent = parent;
        row.process.command = format!("make -j{pid}");
        Entry::new(row, false)
    }

    fn order(tree: Option<&HashSet<Id>>) -> Order<'_> {
        Order {
            column: named("pid"),
            is_inverted: false,
            tree,
        }
    }

    #[test]
    fn a_tree_shows_children_below_their_parents() {
        let parents = [(1, 0), (2, 1), (3, 2), (4, 1), (5, 9)];
        let entries = parents.map(|(pid, parent)| entry(pid, parent));
        let shown = |folded: &HashSet<Id>| {
            let lines = lines(&entries, &Filter::default(), order(Some(folded)));
            let text = |line: &Line| format!("{}{}", line.branches(), line.at + 1);
            lines.iter().map(text).collect::<Vec<_>>()
        };
        assert_eq!(
            shown(&HashSet::new()),
            ["1", "├─ 2", "│  └─ 3", "└─ 4", "5"]
        );
        assert_eq!(shown(&HashSet::from([(2, 0)])), ["1", "├─ 2", "└─ 4", "5"]);
    }

    #[test]
    fn parents_in_a_circle_are_shown_once() {
        let mut entries: Vec<Entry> = (1..=200).map(|pid| entry(pid, pid % 200 + 1)).collect();
        entries.push(entry(201, 201));
        let lines = lines(&entries, &Filter::default(), order(Some(&HashSet::new())));
        assert_eq!(lines.len(), 201);
        assert!(lines.iter().all(|line| line.depth <= DEPTH_MAX));
    }

    #[test]
    fn filters_look_at_user_and_command() {
        let entries = [entry(1, 0), entry(2, 0)];
        let shown = |text: &str, user: Option<&str>, host: Option<&str>| {
            let filter = Filter {
                text: text.to_owned(),
                user: user.map(str::to_owned),
                host: host.map(str::to_owned),
            };
            lines(&entries, &filter, order(None)).len()
        };
        assert_eq!(shown("", None, None), 2);
        assert_eq!(shown("ANN", None, None), 2);
        assert_eq!(shown("J2", None, None), 1);
        assert_eq!(shown("j2|j1|", None, None), 2);
        assert_eq!(shown("cc", None, None), 0);
        assert_eq!(
            (shown("", Some("ann"), None), shown("", Some("an"), None)),
            (2, 0)
        );
        assert_eq!(
            (shown("", None, Some("1")), shown("j1", None, Some("2"))),
            (2, 0)
        );
    }
}
