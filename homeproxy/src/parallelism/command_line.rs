//! Splits a tool's arguments into its options and operands.

use node::tools::{Kind, Tool};

/// The value of an option that asks for all cores.
pub(super) const ALL: &str = "all";

/// Text at the end of the argument with this `index`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Word {
    pub(super) index: usize,
    pub(super) text: String,
}

#[derive(Debug, Default)]
pub(super) struct CommandLine {
    /// Each without the flags before it, and its value, which may be empty.
    pub(super) options: Vec<(String, Word)>,
    pub(super) operands: Vec<Word>,
    /// Index at which further options belong.
    pub(super) room: usize,
}

impl CommandLine {
    /// Reads `words` from index `first` on. `None`: they lack a command that `tool` needs.
    pub(super) fn of(tool: &Tool, words: &[String], first: usize) -> Option<CommandLine> {
        let line = CommandLine::split(tool, words, first);
        let behind = |command: &String| match command.starts_with('-') {
            true => line.values(&[command]).next().map(|_| first),
            false => {
                let named = line.operands.get(..command.split(' ').count())?;
                named
                    .iter()
                    .map(|word| &word.text)
                    .eq(command.split(' '))
                    .then_some(named.last()?.index + 1)
            }
        };
        let mut room = if tool.commands.is_empty() {
            first
        } else {
            tool.commands.iter().find_map(behind)?
        };
        if tool.runs_command
            && let Some(command) = line.operands.iter().find(|word| word.index >= room)
            && command.index + 1 < words.len()
        {
            return CommandLine::of(tool, &words[..=command.index], first);
        }
        // Some options have to be the first, such as -C of go.
        if let Some((name, value)) = line.options.iter().find(|(_, value)| value.index >= room)
            && tool.valued.contains(name)
            && words[room].starts_with(name)
            && !value.text.is_empty()
        {
            room = value.index + 1;
        }
        Some(CommandLine { room, ..line })
    }

    /// Reads `words` from index `first` on, whatever their command is.
    pub(super) fn split(tool: &Tool, words: &[String], first: usize) -> CommandLine {
        let mut line = CommandLine::default();
        let word = |(index, text): (usize, &String)| Word {
            index,
            text: text.clone(),
        };
        let mut rest = words.iter().enumerate().skip(first).map(word).peekable();
        while let Some(word) = rest.next_if(|word| word.text != "--") {
            if !word.text.starts_with('-') || word.text == "-" {
                line.operands.push(word);
                continue;
            }
            let (name, attached) = option(tool, &word.text);
            let is_value = |next: &Word| {
                attached.is_empty()
                    && (tool.valued.contains(&name)
                        || tool.options.contains(&name) && is_number(tool, &next.text))
            };
            let value = rest.next_if(is_value).unwrap_or(Word {
                text: attached,
                ..word
            });
            line.options.push((name, value));
        }
        line.operands.extend(rest.skip(1));
        line
    }

    /// Returns the values of the options with one of these `names`.
    pub(super) fn values<'a>(
        &'a self,
        names: &'a [impl AsRef<str>],
    ) -> impl Iterator<Item = &'a Word> {
        let named = self
            .options
            .iter()
            .filter(|(own, _)| names.iter().any(|name| name.as_ref() == own));
        named.map(|(_, value)| value)
    }

    /// Whether an option has one of these `beginnings`.
    pub(super) fn has_option(&self, beginnings: &[impl AsRef<str>]) -> bool {
        self.options.iter().any(|(name, _)| {
            beginnings
                .iter()
                .any(|start| name.starts_with(start.as_ref()))
        })
    }
}

/// Also such as `+2` and `200%`. To a build, a word is a goal.
fn is_number(tool: &Tool, text: &str) -> bool {
    tool.kind == Kind::Runner && [ALL, "num-cpus"].contains(&text)
        || text
            .trim_start_matches(['+', '-'])
            .starts_with(|c: char| c.is_ascii_digit())
}

/// Returns the name of the last option in `word`, and the value that is attached to it.
fn option(tool: &Tool, word: &str) -> (String, String) {
    let last = word[1..].trim_start_matches(|letter| tool.flags.contains(letter));
    let word = format!("-{last}");
    let is_among = |names: &[String], name: &str| names.iter().any(|own| own == name);
    let (name, value) = match word.split_at_checked(2) {
        Some((name, value))
            if is_among(&tool.valued, name)
                || is_among(&tool.options, name) && is_number(tool, value) =>
        {
            (name, value)
        }
        _ => word.split_once('=').unwrap_or((&word, "")),
    };
    (name.to_owned(), value.to_owned())
}
