//! What the user has told a tool: on its command line, in a variable, or in its configuration file.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use image::process_state::mapped_files;
use node::tools::{Special, Tool};
use sys::invocation::Invocation;

use super::command_line::{ALL, CommandLine};
use super::table::Found;
use super::{cargo, make, user_files};

/// Most bytes that are read of a tool's configuration.
const CONFIGURATION_BYTES_MAX: u64 = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    Number(u32),
    /// As many as there are cores.
    All,
    /// One goal after the other.
    InOrder,
    /// Something else, with which the tool is left alone.
    Other,
}

impl Wish {
    /// Returns the wish of a tool that starts in `directory`, if the user has one.
    pub(super) fn of(
        found: &Found,
        call: &Invocation,
        directory: &Path,
        read: user_files::Read<'_>,
    ) -> Option<Wish> {
        let Found { tool, line, .. } = found;
        let typed = match tool.special {
            Some(Special::Cargo) => cargo::wish(tool, call, directory, read),
            _ => Wish::in_line(tool, line),
        };
        let in_variable = |name: &String| call.get(name).map(|_| Wish::parse(&call.text(name)));
        let in_options = |name: &String| {
            let mut words = Vec::from_iter(call.text(name).split_whitespace().map(str::to_owned));
            // In MAKEFLAGS the first word needs no hyphen.
            if let Some(word) = words.first_mut().filter(|word| !word.starts_with('-')) {
                word.insert(0, '-');
            }
            Wish::in_line(tool, &CommandLine::split(tool, &words, 0))
        };
        let mut files = tool
            .files
            .iter()
            .flat_map(|file| paths(file, call, directory));
        let mut variables = tool.variables.iter().chain(tool.environment.keys());
        typed
            .or_else(|| variables.find_map(in_variable))
            .or_else(|| tool.option_variables.iter().find_map(in_options))
            .or_else(|| files.find_map(|file| Wish::in_text(&read(&file), &tool.settings)))
            .or_else(|| {
                (tool.special == Some(Special::Make)).then(|| make::wish(line, directory, read))?
            })
    }

    pub(super) fn parse(value: &str) -> Wish {
        match value.parse() {
            Ok(number @ 1..) if !value.starts_with('+') => Wish::Number(number),
            _ if value == ALL => Wish::All,
            _ => Wish::Other,
        }
    }

    pub(super) fn in_line(tool: &Tool, line: &CommandLine) -> Option<Wish> {
        // nextest takes some of its options behind `--`.
        let mut operands = line.operands.iter();
        if line.has_option(&tool.unless) || operands.any(|word| tool.unless.contains(&word.text)) {
            return Some(Wish::Other);
        }
        Some(Wish::parse(&line.values(&tool.options).last()?.text))
    }

    /// Finds one of these `settings` outside of comments.
    pub(super) fn in_text(text: &str, settings: &[impl AsRef<str>]) -> Option<Wish> {
        text.lines().find_map(|line| {
            let line = line.split('#').next()?.replace([' ', '\t'], "");
            let mut values = settings
                .iter()
                .filter_map(|setting| Some(line.split_once(setting.as_ref())?.1));
            // `-j` in `--joblog` is none.
            let value = values.find(|value| {
                !value.starts_with(|c: char| c.is_ascii_lowercase()) || !line.contains("--j")
            })?;
            let mut words = value.trim_start_matches('=').split(['-', ',', '}']);
            words.next().map(Wish::parse)
        })
    }
}

/// Returns what an entry of [`Tool::files`] stands for, the nearest file first.
pub(super) fn paths(file: &str, call: &Invocation, directory: &Path) -> Vec<PathBuf> {
    let (first, rest) = file.split_at(file.find('/').unwrap_or(file.len()));
    match first.strip_prefix('$').or((first == "~").then_some("HOME")) {
        Some(variable) => Vec::from_iter(
            call.get(variable)
                .map(|start| directory.join(OsStr::from_bytes(&[start, rest.as_bytes()].concat()))),
        ),
        None if first.is_empty() => vec![file.into()],
        None => directory
            .ancestors()
            .map(|above| above.join(file))
            .collect(),
    }
}

/// Returns the beginning of a regular file; nothing if it cannot be read.
pub(super) fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    if path.is_file() {
        recorder::event!("read {}", path.file_name().unwrap_or_default().display());
        let _ = mapped_files::open(path)
            .and_then(|file| file.take(CONFIGURATION_BYTES_MAX).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).replace('\u{feff}', "")
}
