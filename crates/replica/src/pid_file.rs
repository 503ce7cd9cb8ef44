//! Pid files. A process of a job has another id at home than in its container, so each side has the file with its own ids.

use std::ops::Range;

use crate::name::Name;

/// Most bytes of a pid file. PostgreSQL's has two paths.
pub const BYTES_MAX: u64 = 4096;
const WORDS: [&str; 3] = ["pid", "pids", "pidfile"];

/// What the name of a file says of the numbers in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A number that is its first line is a pid, and others may be.
    Pid,
    /// The file is a lock, and may have the pid of its holder.
    Lock,
    /// The same for a symbolic link, whose text has the name of a machine, too.
    LockLink,
}

/// A pid file as a job has written it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PidFile {
    /// What jobs read.
    pub bytes: Vec<u8>,
    /// Whether it is a symbolic link.
    pub is_link: bool,
    /// The pids in it, each with its number at home.
    pub pids: Vec<(i32, i32)>,
}

/// Returns the last run of letters in a text.
pub(crate) fn last_word(text: &[u8]) -> &[u8] {
    let mut words = text.rsplit(|byte| !byte.is_ascii_alphabetic());
    words.find(|word| !word.is_empty()).unwrap_or_default()
}

fn is_about_pids(word: &[u8]) -> bool {
    (WORDS.iter()).any(|other| word.eq_ignore_ascii_case(other.as_bytes()))
}

/// Whether a `name` in a `directory` says that its file has pids.
pub(crate) fn names_pids(name: &[u8], directory: Option<&Name>) -> bool {
    is_about_pids(last_word(name.strip_suffix(b".txt").unwrap_or(name)))
        || directory.is_some_and(|directory| is_about_pids(directory.as_bytes()))
}

impl PidFile {
    /// Returns the numbers that stand where pids do: in a link anywhere, and else before all words of their line, or
    /// behind the word `pid`. So no part of a path or of a version is among them.
    pub fn numbers(&self) -> impl Iterator<Item = (Range<usize>, i32)> {
        let (bytes, mut end) = (&self.bytes[..], 0);
        let runs = bytes.chunk_by(|one, other| one.is_ascii_digit() == other.is_ascii_digit());
        runs.filter_map(move |run| {
            let start = end;
            end += run.len();
            let is_number = matches!(run, [b'1'..=b'9', ..]);
            let number = str::from_utf8(run)
                .ok()
                .filter(|_| is_number)?
                .parse()
                .ok()?;
            let word = last_word(bytes[..start].rsplit(|byte| *byte == b'\n').next()?);
            let is_apart =
                |byte: Option<&u8>| byte.is_none_or(|byte| b" \t\r\n\0\"':=,[]{}".contains(byte));
            let is_alone = is_apart(bytes[..start].last()) && is_apart(bytes.get(end));
            (self.is_link || is_alone && (word.is_empty() || is_about_pids(word)))
                .then_some((start..end, number))
        })
    }

    /// Returns the bytes that home has.
    pub fn at_home(&self) -> Vec<u8> {
        let (mut text, mut copied) = (Vec::new(), 0);
        for (range, number) in self.numbers() {
            if let Some((_, at_home)) = self.pids.iter().find(|(pid, _)| *pid == number) {
                text.extend(&self.bytes[copied..range.start]);
                text.extend(at_home.to_string().bytes());
                copied = range.end;
            }
        }
        [&text, &self.bytes[copied..]].concat()
    }
}

#[test]
fn only_a_number_in_the_place_of_a_pid_is_translated() {
    for (is_link, written, at_home) in [
        (false, "4711", "99"),
        (false, "      4711\r\n", "      99\r\n"),
        (
            false,
            "4711\n/tmp/a.4711/4711\n 5432 4711\n",
            "99\n/tmp/a.4711/4711\n 5432 99\n",
        ),
        (
            false,
            "{\"pid\":4711,\"port\":4711}",
            "{\"pid\":99,\"port\":4711}",
        ),
        (
            false,
            "size = 4711\n1.4711 4711a 04711 -4711 47110",
            "size = 4711\n1.4711 4711a 04711 -4711 47110",
        ),
        (true, "me@box.4711:17", "me@box.99:17"),
    ] {
        let (bytes, pids) = (written.into(), vec![(4711, 99)]);
        let file = PidFile {
            bytes,
            is_link,
            pids,
        };
        assert_eq!(String::from_utf8_lossy(&file.at_home()), at_home);
    }
}
