//! The steps of `--jobs` in mosexec. The home proxy does the rest.

use std::ffi::OsString;
use std::os::unix::fs::FileTypeExt;

use clap::CommandFactory;
use node::api::job_setup::{JOBS_VARIABLE, Jobs};
use sys::exec::set_variables;

use crate::args::Args;

/// Respells `-j8` and `-j 8` among mosexec's own options as `-j=8`. Any other word after `-j` is the command.
pub(crate) fn respell(mut words: Vec<OsString>) -> Vec<OsString> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let command = Args::command();
    let takes_value = |name| {
        command
            .get_arguments()
            .any(|option| option.get_long() == Some(name) && option.get_action().takes_values())
    };
    let texts = Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned()));
    let mut rest = texts.iter().enumerate().skip(1);
    while let Some((at, word)) = rest
        .next()
        .filter(|(_, word)| word.starts_with('-') && *word != "--")
    {
        let (option, number) =
            word.split_at(word.trim_end_matches(|c: char| c.is_ascii_digit()).len());
        match option.strip_prefix("--") {
            Some("jobs") => {}
            None if option.ends_with('j') => {}
            name => {
                name.is_some_and(takes_value).then(|| rest.next());
                continue;
            }
        }
        if is_number(number) {
            words[at] = format!("{option}={number}").into();
        } else if let Some((_, number)) = rest.next().filter(|(_, next)| is_number(next)) {
            words.splice(at..at + 2, [format!("{option}={number}").into()]);
        }
        break;
    }
    words
}

/// Prepares a job for this `number` of processes, or for the cores of all nodes.
pub(crate) fn begin(number: Option<u32>) -> Jobs {
    set_variables(&[(
        JOBS_VARIABLE,
        number.map_or("auto".to_owned(), |number| number.to_string()),
    )]);
    forget_closed_jobserver();
    let tools = node::tools::of_user()
        .inspect_err(|error| sys::say!("mosexec: -j knows only its built-in tools: {error:#}"));
    Jobs {
        number,
        tools: tools.unwrap_or_default(),
    }
}

/// The same within another job, whose home proxy reads the variable.
pub(crate) fn join(number: Option<u32>, is_implied: bool) {
    if std::env::var_os(JOBS_VARIABLE).is_none() {
        if !is_implied {
            sys::say!(
                "mosexec: -j has no effect within a job that lacks it: give it to the outer mosexec"
            );
        }
        return;
    }
    forget_closed_jobserver();
    if let Some(number) = number {
        set_variables(&[(JOBS_VARIABLE, number.to_string())]);
    }
}

/// An outer make closes its jobserver for a recipe without `+`, but still names it. An inner one would run one process at a time.
fn forget_closed_jobserver() {
    const AUTH: &str = "--jobserver-auth=";
    let flags = std::env::var("MAKEFLAGS").unwrap_or_default();
    let is_pipe = |fd| {
        std::fs::metadata(format!("/proc/self/fd/{fd}"))
            .is_ok_and(|meta| meta.file_type().is_fifo())
    };
    let mut named = flags
        .split(' ')
        .filter_map(|word| word.strip_prefix(AUTH)?.split_once(','));
    if named.any(|(read, _)| !is_pipe(read)) {
        let (options, variables) = flags.split_at(flags.find(" -- ").unwrap_or(flags.len()));
        let others = options
            .split(' ')
            .filter(|word| !word.starts_with("-j") && !word.starts_with(AUTH));
        set_variables(&[("MAKEFLAGS", Vec::from_iter(others).join(" ") + variables)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_taken_as_make_takes_it() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(OsString::from));
        for (typed, meant) in [
            ("m -j8 make -j2", "m -j=8 make -j2"),
            ("m --ssh a -vj 8 make", "m --ssh a -vj=8 make"),
            ("m --lock --jobs 8 7z", "m --lock --jobs=8 7z"),
        ] {
            assert_eq!(respell(words(typed)), words(meant));
        }
        for same in [
            "m -j 7z",
            "m --best make -j8",
            "m -- -j8",
            "m --jobs=3 4",
            "m --stats -j8 make",
        ] {
            assert_eq!(respell(words(same)), words(same));
        }
    }
}
