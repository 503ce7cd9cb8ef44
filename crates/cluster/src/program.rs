//! Programs as the scheduler tells them apart: by executable, and by the shape of the arguments.

use std::collections::BTreeSet;

/// Words of one argument of a task that count.
const WORDS_MAX: usize = 1024;
/// Arguments that count, and bytes of each.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 64;

/// A program, identified as far as its needs go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Program {
    pub(crate) executable: u64,
    pub(crate) shape: u64,
}

/// The file of a [`Program`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Executable(u64);

impl Executable {
    /// The same file on a host that has guests beside tasks, and back: each way has its own runtime there.
    pub fn of_other_way(self) -> Executable {
        Executable(!self.0)
    }
}

impl Program {
    /// Its file.
    pub fn executable(self) -> Executable {
        Executable(self.executable)
    }

    /// The program of its forks that execute no other: workers need other things than their parent.
    pub fn forked(self) -> Program {
        Program {
            shape: !self.shape,
            ..self
        }
    }

    /// The program of this executable (a path, or a digest of the content) when called with these
    /// arguments, `argv[0]` not included.
    ///
    /// The shape of arguments: options without their digits, the endings of file names, and how
    /// many there are, roughly. `-O2 a.c` and `-O3 b.c` are the same, `-O2 a.c` and `--version` are
    /// not.
    ///
    /// Node daemons store this value: a change of the calculation is a new version of their file.
    pub fn new<A: AsRef<[u8]>>(executable: &[u8], arguments: &[A]) -> Program {
        let mut shape = Hash::new();
        for argument in arguments.iter().take(ARGUMENTS_MAX) {
            let argument = argument.as_ref();
            let argument = &argument[..argument.len().min(ARGUMENT_BYTES_MAX)];
            let telling = if argument.starts_with(b"-") {
                // `--name=value`: the name; `-j8`: `-j`.
                argument.split(|b| *b == b'=').next().unwrap_or_default()
            } else {
                let name = argument.rsplit(|b| *b == b'/').next().unwrap_or_default();
                name.iter()
                    .rposition(|b| *b == b'.')
                    .map_or(&b""[..], |dot| &name[dot..])
            };
            for byte in telling.iter().filter(|b| !b.is_ascii_digit()) {
                shape.add(*byte);
            }
            shape.add(0);
        }
        shape.add(arguments.len().checked_ilog2().map_or(0, |n| n as u8 + 1));
        let mut name = Hash::new();
        executable.iter().for_each(|byte| name.add(*byte));
        Program {
            executable: name.0,
            shape: shape.0,
        }
    }
}

impl Program {
    /// The program of a task, which stands for all that it starts. So a command for a shell counts by its words.
    /// Programs of one `family` are judged by each other until each has run.
    pub fn of_task<A: AsRef<[u8]>>(family: &[u8], file: &[u8], arguments: &[A]) -> Program {
        let mut traits = BTreeSet::new();
        for argument in arguments.iter().map(AsRef::as_ref) {
            let is_script = argument.iter().any(u8::is_ascii_whitespace);
            let words = argument.split(u8::is_ascii_whitespace);
            traits.extend(words.take(WORDS_MAX).map(|word| trait_of(word, is_script)));
        }
        let (mut name, mut shape) = (Hash::new(), Hash::new());
        let family = b"task ".iter().chain(family);
        family.for_each(|byte| name.add(*byte));
        let parts = [file].into_iter().chain(traits);
        let bytes = parts.flat_map(|part| part.iter().chain(&[0]));
        (bytes.filter(|byte| !byte.is_ascii_digit())).for_each(|byte| shape.add(*byte));
        Program {
            executable: name.0,
            shape: shape.0,
        }
    }
}

/// Returns what a word says of the work: the name of an option, the ending of a file, or a command of a script.
fn trait_of(word: &[u8], is_in_script: bool) -> &[u8] {
    let is_of_name = |byte: &&u8| byte.is_ascii_alphabetic() || **byte == b'-';
    let name = &word[..word.iter().take_while(is_of_name).count()];
    let file = word.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    match word {
        // `-Iinclude` and `-DNAME` have their values attached.
        [b'-', b'A'..=b'Z', ..] => &word[..2],
        [b'-', ..] => name,
        _ if is_in_script && name == word => word,
        _ => (file.iter().rposition(|byte| *byte == b'.')).map_or(&[], |dot| &file[dot..]),
    }
}

/// FNV-1a: the same on all machines and in all releases, which the standard library's is not.
struct Hash(u64);

impl Hash {
    fn new() -> Hash {
        Hash(0xcbf2_9ce4_8422_2325)
    }

    fn add(&mut self, byte: u8) {
        self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_a_shell_are_told_apart_by_their_words() {
        let sh = |script: &str| Program::of_task(b"/bin/sh", b"", &["-c", script]);
        assert_eq!(
            sh("set -e; cc -Wp,-MD,fs/.a.d -Ifs -c fs/a.c"),
            sh("set -e; cc -Wp,-MD,mm/.b.d -Imm -Iinclude -c mm/b.c")
        );
        assert_ne!(sh("cd src && cc"), sh("cd src && make"));
    }

    #[test]
    fn arguments_of_one_shape_are_one_program() {
        let cc = |arguments: &[&str]| Program::new(b"/usr/bin/cc", arguments);
        assert_eq!(
            cc(&["-O2", "-c", "src/a.c", "-o", "a.o"]),
            cc(&["-O3", "-c", "/x/b.c", "-o", "b.o"])
        );
        assert_eq!(cc(&["--jobs=3"]), cc(&["--jobs=44"]));
        assert_ne!(cc(&["-O2", "a.c"]), cc(&["--version"]));
        assert_ne!(cc(&["a.c"]), cc(&["a.o"]));
        assert_ne!(cc(&[]), Program::new::<&str>(b"/usr/bin/ld", &[]));
    }
}
