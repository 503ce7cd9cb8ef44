//! Reads the pages of the documentation.

use std::fs;
use std::path::{Path, PathBuf};

/// The root of the source tree.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// One page.
pub(crate) struct Page {
    /// Path from the root of the source tree.
    pub(crate) name: String,
    lines: Vec<Line>,
}

/// A line, and the block that it is in.
struct Line {
    text: String,
    block: Block,
}

/// Kind of a fenced block.
#[derive(Clone, PartialEq)]
enum Block {
    /// No block: ordinary text.
    None,
    /// Commands to paste.
    Sh { node: Option<String> },
    /// Commands after `$ `, with their output.
    Console { node: Option<String> },
    /// A file that later commands use.
    File { name: String },
    /// Pictures, configurations.
    Other,
}

/// A command that a page shows.
pub(crate) struct Command {
    /// Typed command.
    pub(crate) line: String,
    /// The node of a cluster on which it is typed: the second word after the fence.
    pub(crate) node: Option<String>,
    /// Printed output; `None` where the page does not show it.
    pub(crate) output: Option<String>,
}

/// All pages.
pub(crate) fn pages() -> Vec<Page> {
    let mut names = Vec::new();
    for directory in ["", "docs", "docs/reference", "docs/design"] {
        let entries = fs::read_dir(root().join(directory)).expect("a directory of pages");
        for entry in entries {
            let file = entry.expect("an entry").file_name();
            let name = Path::new(directory).join(file).display().to_string();
            if name.ends_with(".md") {
                names.push(name);
            }
        }
    }
    names.sort();
    names.iter().map(|name| Page::read(name)).collect()
}

impl Page {
    /// Reads the page at this path from the root of the source tree.
    pub(crate) fn read(name: &str) -> Page {
        let text = fs::read_to_string(root().join(name)).expect(name);
        let mut block = Block::None;
        let mut lines = Vec::new();
        for line in text.lines() {
            if let Some(info) = line.trim_start().strip_prefix("```") {
                block = match block {
                    Block::None => Block::begun_by(info),
                    _ => Block::None,
                };
                continue;
            }
            lines.push(Line {
                text: line.to_owned(),
                block: block.clone(),
            });
        }
        assert!(block == Block::None, "{name}: a block has no end");
        let name = name.to_owned();
        Page { name, lines }
    }

    /// The commands that it shows, in order.
    pub(crate) fn commands(&self) -> Vec<Command> {
        let mut commands: Vec<Command> = Vec::new();
        for Line { text, block } in &self.lines {
            match block {
                Block::None | Block::Other => {}
                Block::File { name } => commands.push(Command {
                    line: format!("echo '{}' >> {name}", text.replace('\'', r"'\''")),
                    node: None,
                    output: None,
                }),
                Block::Sh { .. } if text.is_empty() => {}
                Block::Sh { node } => commands.push(Command {
                    line: text.clone(),
                    node: node.clone(),
                    output: None,
                }),
                Block::Console { node } => match text.strip_prefix("$ ") {
                    Some(line) => commands.push(Command {
                        line: line.to_owned(),
                        node: node.clone(),
                        output: Some(String::new()),
                    }),
                    None => {
                        let shown = commands.last_mut().and_then(|last| last.output.as_mut());
                        let shown = shown.expect("a console block begins with a command");
                        shown.push_str(text);
                        shown.push('\n');
                    }
                },
            }
        }
        commands
    }

    /// Words of the text between backticks.
    pub(crate) fn code(&self) -> Vec<&str> {
        let texts = self.texts();
        texts
            .flat_map(|text| text.split('`').skip(1).step_by(2))
            .collect()
    }

    /// Where its links lead.
    pub(crate) fn links(&self) -> Vec<&str> {
        let texts = self.texts();
        let after = texts.flat_map(|text| text.split("](").skip(1));
        after.filter_map(|rest| rest.split(')').next()).collect()
    }

    /// Whether it has a heading with this anchor, which is made as GitHub makes it.
    pub(crate) fn has_anchor(&self, anchor: &str) -> bool {
        let headings = self.texts().filter(|text| text.starts_with('#'));
        headings.into_iter().any(|heading| {
            let title = heading.trim_start_matches('#').trim().to_lowercase();
            let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
            let made: String = title.chars().filter(is_kept).collect();
            made.replace(' ', "-") == anchor
        })
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        let texts = self.lines.iter().filter(|line| line.block == Block::None);
        texts.map(|line| line.text.as_str())
    }
}

impl Block {
    fn begun_by(info: &str) -> Block {
        let mut words = info.split_whitespace();
        let language = words.next();
        let node = words.next().map(str::to_owned);
        match language {
            Some("sh") => Block::Sh { node },
            Some("console") => Block::Console { node },
            Some("python" | "make" | "r") => node.map_or(Block::Other, |name| Block::File { name }),
            _ => Block::Other,
        }
    }
}
