//! What `-j` adds to the environment of a whole job.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// The tools that use one core by default.
pub(crate) const WIDENED: [&str; 4] = ["make", "gmake", "cmake", "ctest"];
/// The variables by which those tools are given more, and the text before the number.
const WORKER_VARIABLES: [(&str, &str); 3] = [
    ("MAKEFLAGS", "-j"),
    ("CTEST_PARALLEL_LEVEL", ""),
    ("CMAKE_BUILD_PARALLEL_LEVEL", ""),
];

/// Lets tools use so many `workers`, unless the user has given them a number.
pub(crate) fn add_workers(environment: &mut Vec<(OsString, OsString)>, workers: u32) {
    for (name, option) in WORKER_VARIABLES {
        let wanted = format!("{option}{workers}");
        match environment.iter_mut().find(|(other, _)| other == name) {
            None => environment.push((name.into(), wanted.into())),
            Some((_, value)) if !option.is_empty() => {
                *value = with_option(value.as_bytes(), &wanted)
            }
            Some(_) => {}
        }
    }
}

/// Adds `-jN` to `MAKEFLAGS`: behind the first word, which may be letters without a dash, and before the user's
/// options, which win.
fn with_option(flags: &[u8], option: &str) -> OsString {
    let first = flags.split(|byte| *byte == b' ').next().unwrap_or_default();
    let letters = if first.iter().all(u8::is_ascii_alphanumeric) {
        first
    } else {
        &[]
    };
    if letters.contains(&b'j') {
        return OsString::from_vec(flags.to_vec());
    }
    OsString::from_vec(
        [
            letters,
            b" ",
            option.as_bytes(),
            b" ",
            flags[letters.len()..].trim_ascii_start(),
        ]
        .concat(),
    )
}

#[test]
fn a_number_of_the_user_wins() {
    let added = [
        ("", " -j8 "),
        ("s", "s -j8 "),
        ("-j2", " -j8 -j2"),
        ("j2", "j2"),
        ("k -- A=1", "k -j8 -- A=1"),
        ("A=1", " -j8 A=1"),
    ];
    for (flags, expected) in added {
        assert_eq!(with_option(flags.as_bytes(), "-j8"), expected);
    }
}
