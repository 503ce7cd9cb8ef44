//! The user's number for cargo, which may be in an alias or in its configuration.

use std::path::Path;

use node::tools::Tool;
use sys::invocation::Invocation;
use toml::{Table, Value};

use super::command_line::CommandLine;
use super::make;
use super::user_files::Read;
use super::wish::{Wish, paths};

const FILES: [&str; 6] = [
    ".cargo/config",
    ".cargo/config.toml",
    "$CARGO_HOME/config",
    "$CARGO_HOME/config.toml",
    "~/.cargo/config",
    "~/.cargo/config.toml",
];
/// Most aliases that are followed from one to the next.
const ALIASES_MAX: usize = 8;

pub(super) fn wish(
    tool: &Tool,
    call: &Invocation,
    directory: &Path,
    read: Read<'_>,
) -> Option<Wish> {
    let mut words = call.words();
    let given = CommandLine::split(tool, &words, 1);
    let given = given
        .values(&["--config"])
        .flat_map(|value| [value.text.clone(), read(&directory.join(&value.text))]);
    let mut files = Vec::from_iter(FILES.iter().flat_map(|file| paths(file, call, directory)));
    files.sort_by_key(|file| {
        directory
            .ancestors()
            .position(|above| file.starts_with(above.join(".cargo")))
            .unwrap_or(usize::MAX)
    });
    let texts = given.chain(files.iter().map(|file| read(file)));
    let tables = Vec::<Table>::from_iter(texts.filter_map(|text| text.parse().ok()));
    let setting = |table: &str, key: &str| tables.iter().find_map(|all| all.get(table)?.get(key));
    let alias = |name: &str| {
        let in_words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let variable = format!("CARGO_ALIAS_{}", name.to_uppercase().replace('-', "_"));
        call.get(&variable)
            .map(|_| in_words(&call.text(&variable)))
            .or_else(|| match setting("alias", name)? {
                Value::Array(words) => words
                    .iter()
                    .map(|word| Some(word.as_str()?.to_owned()))
                    .collect(),
                text => text.as_str().map(in_words),
            })
    };
    for _ in 0..ALIASES_MAX {
        // `+nightly` is for rustup.
        let mut operands = CommandLine::split(tool, &words, 1)
            .operands
            .into_iter()
            .filter(|word| !word.text.starts_with('+'));
        let Some(command) = operands.next() else {
            break;
        };
        let Some(meaning) = alias(&command.text) else {
            // The options from there on are those of another program.
            if let ("run" | "r" | "nextest", Some(operand)) =
                (command.text.as_str(), operands.next())
            {
                words.truncate(operand.index);
            }
            break;
        };
        words.splice(command.index..=command.index, meaning);
    }
    let stored = |jobs: &Value| {
        jobs.as_integer()
            .map_or(Wish::Other, |number| Wish::parse(&number.to_string()))
    };
    Wish::in_line(tool, &CommandLine::split(tool, &words, 1))
        .or_else(|| setting("build", "jobs").map(stored))
        .or_else(|| call.get(make::CARGO_FLAGS).map(|_| Wish::Other))
}
