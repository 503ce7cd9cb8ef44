//! GNU make: its goals, and the variables that name a jobserver.

use std::path::Path;

use sys::invocation::Invocation;

use super::command_line::CommandLine;
use super::user_files::Read;
use super::wish::Wish;

pub(super) const FLAGS: &str = "MAKEFLAGS";
/// cargo and rustc prefer it to the others.
pub(super) const CARGO_FLAGS: &str = "CARGO_MAKEFLAGS";
const VARIABLES: [&str; 3] = [CARGO_FLAGS, FLAGS, "MFLAGS"];
const AUTH: &str = "--jobserver-auth=";

/// Returns what the goals or the makefile ask for.
pub(super) fn wish(line: &CommandLine, directory: &Path, read: Read<'_>) -> Option<Wish> {
    let operands = line.operands.iter().map(|word| &word.text);
    let goals = Vec::from_iter(operands.filter(|word| !word.contains('=')));
    // A parallel make begins all its goals at once, also `clean all`. Object files need no order, nor do kbuild's directories of them.
    let is_object = |goal: &&String| goal.ends_with(".o") || goal.ends_with('/');
    if goals.len() > 1 && !goals.iter().all(is_object) {
        return Some(Wish::InOrder);
    }
    let directory = line
        .values(&["-C", "--directory"])
        .fold(directory.to_owned(), |path, next| path.join(&next.text));
    let named = line
        .values(&["-f", "--file", "--makefile"])
        .map(|file| file.text.as_str());
    let text = named
        .chain(["GNUmakefile", "makefile", "Makefile"])
        .map(|name| read(&directory.join(name)))
        .find(|text| !text.is_empty())?;
    let mut assignments =
        unconditional(&text).filter(|line| line.trim_start_matches("export ").starts_with(FLAGS));
    assignments.find_map(|line| Wish::in_text(line, &["--jobs", "-j"]))
}

/// Returns the lines of a makefile outside its conditionals and definitions. Only make knows whether those apply, and it obeys a `-j` in them by itself.
fn unconditional(makefile: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_u32;
    makefile.lines().filter(move |line| {
        let mut words = line
            .split([' ', '\t', '(', '#'])
            .filter(|word| !["", "export", "override"].contains(word));
        match words.next().filter(|_| !line.trim_start().starts_with('#')) {
            Some("ifdef" | "ifndef" | "ifeq" | "ifneq" | "define") => depth += 1,
            Some("endif" | "endef") => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0
    })
}

/// Splits the value of one of the [`VARIABLES`] into options and definitions.
fn split(value: &[u8]) -> (&[u8], &[u8]) {
    let end = memchr::memmem::find(&[b" ", value].concat(), b" -- ");
    value.split_at(end.map_or(value.len(), |at| at.saturating_sub(1)))
}

/// Returns the jobserver that `variable` names.
pub(super) fn jobserver(call: &Invocation, variable: &str) -> Option<String> {
    let mut words = split(call.get(variable)?).0.rsplit(|byte| *byte == b' ');
    // make 4.4 appends `-2,-2` for a recipe that does not inherit the descriptors.
    let name = words.find_map(|word| {
        word.strip_prefix(AUTH.as_bytes())
            .filter(|name| !name.starts_with(b"-"))
    })?;
    String::from_utf8(name.to_vec()).ok()
}

/// Takes each jobserver that `is_ours` out of the environment, with its `-j`. Returns whether [`FLAGS`] had one.
pub(super) fn remove_jobserver(call: &mut Invocation, is_ours: impl Fn(&str) -> bool) -> bool {
    let mut was_there = false;
    for variable in VARIABLES {
        if jobserver(call, variable).is_some_and(|name| is_ours(&name)) {
            let (options, definitions) = split(call.get(variable).unwrap_or_default());
            let mut words = Vec::from_iter(options.split(|byte| *byte == b' '));
            words.retain(|word| !word.starts_with(b"--jobserver-"));
            // A further one is the user's.
            if let Some(at) = words.iter().position(|word| word.starts_with(b"-j")) {
                words.remove(at);
            }
            match [&words.join(&b' '), definitions].concat() {
                rest if rest.is_empty() && variable == CARGO_FLAGS => call.remove(variable),
                rest => call.set(variable, rest),
            }
            was_there |= variable == FLAGS;
        }
    }
    was_there
}

/// Adds a `number` of processes to the options in `variable`, and the `jobserver` that limits them.
pub(super) fn add_jobs(
    call: &mut Invocation,
    variable: &str,
    number: u32,
    jobserver: Option<&str>,
) {
    let new = match jobserver {
        Some(name) => format!(" -j{} {AUTH}{name}", number.max(2)),
        None => format!(" -j{number}"),
    };
    let (options, definitions) = split(call.get(variable).unwrap_or_default());
    let gap = if definitions.starts_with(b"--") {
        " "
    } else {
        ""
    };
    let value = [options, new.as_bytes(), gap.as_bytes(), definitions].concat();
    call.set(variable, value);
}
