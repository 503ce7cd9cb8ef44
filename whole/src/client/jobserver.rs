//! The jobserver of an outer make or cargo. Its tokens stand for other cores, and cannot cross.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::shared::job::{Inherited, Source, Spec};

/// The variables that have a jobserver, and the words there that name it.
const VARIABLES: [&str; 3] = ["CARGO_MAKEFLAGS", "MAKEFLAGS", "MFLAGS"];
const OPTIONS: [&[u8]; 2] = [b"--jobserver-auth=", b"--jobserver-fds="];
/// A task's jobserver gets free descriptors from this one on: above those that scripts name.
const FIRST_DESCRIPTOR: i32 = 110;

/// Returns the jobserver that a word names.
fn named_by(word: &[u8]) -> Option<&[u8]> {
    OPTIONS.iter().find_map(|option| word.strip_prefix(*option))
}

/// Has `change` edit the options in each variable that names a jobserver.
fn edit(environment: &mut [(OsString, OsString)], mut change: impl FnMut(&mut Vec<Vec<u8>>)) {
    for (_, flags) in environment
        .iter_mut()
        .filter(|(name, _)| VARIABLES.iter().any(|it| name == it))
    {
        let mut options = Vec::from_iter(
            flags
                .as_bytes()
                .split(|byte| *byte == b' ')
                .map(<[u8]>::to_vec),
        );
        let variables = options.split_off(
            options
                .iter()
                .position(|word| word == b"--")
                .unwrap_or(options.len()),
        );
        if options.iter().any(|word| named_by(word).is_some()) {
            change(&mut options);
            *flags = OsString::from_vec([options, variables].concat().join(&b' '));
        }
    }
}

/// Gives a whole job the host's cores instead.
pub(super) fn leave(spec: &mut Spec) {
    edit(&mut spec.environment, |options| {
        options.retain(|word| named_by(word).is_none() && !word.starts_with(b"-j"));
        spec.jobs.get_or_insert(None);
    });
}

/// Gives a task a jobserver of its own instead, for so many `threads`. It has these `open` descriptors. Returns those
/// that it gets for the new jobserver, among which are those of the old.
pub(super) fn replace(
    environment: &mut [(OsString, OsString)],
    open: &[i32],
    threads: u32,
) -> Option<Inherited> {
    let mut free = (FIRST_DESCRIPTOR..).filter(|number| !open.contains(number));
    let (ends, mut numbers) = ([free.next()?, free.next()?], Vec::new());
    edit(environment, |options| {
        for word in options {
            let name = String::from_utf8_lossy(named_by(word).unwrap_or_default()).into_owned();
            let named = Vec::from_iter(name.split(',').filter_map(|number| number.parse().ok()));
            if name.starts_with("fifo:") {
                *word = format!("--jobserver-auth={},{}", ends[0], ends[1]).into_bytes();
                numbers.extend(ends);
            } else if named.iter().all(|number| open.contains(number)) {
                numbers.extend(named);
            }
        }
    });
    (!numbers.is_empty()).then_some(Inherited {
        numbers,
        source: Source::Tokens(threads.saturating_sub(1)),
    })
}

#[test]
fn a_task_gets_a_jobserver_only_where_it_could_use_one() {
    let replaced = |flags: &str, open: &[i32]| {
        let mut environment = [("MAKEFLAGS".into(), flags.into())];
        let numbers = replace(&mut environment, open, 3).map(|it| it.numbers);
        (environment[0].1.to_string_lossy().into_owned(), numbers)
    };
    let by_pipe = "s -j8 --jobserver-auth=3,4 -- A=1";
    assert_eq!(
        replaced(by_pipe, &[3, 4]),
        (by_pipe.into(), Some(vec![3, 4]))
    );
    assert_eq!(replaced(by_pipe, &[]), (by_pipe.into(), None));
    assert_eq!(
        replaced("-j8 --jobserver-auth=fifo:/tmp/x", &[110]),
        ("-j8 --jobserver-auth=111,112".into(), Some(vec![111, 112]))
    );
}
