//! Which file a compiler works on. Its command line has that behind a long path and many options. Pure.

/// Most bytes of a title.
pub const TITLE_BYTES_MAX: usize = 64;

/// Compilers and assemblers whose operand is a source file, without target and version.
const OF_FILES: [&str; 15] = [
    "as",
    "c++",
    "cc",
    "cc1",
    "cc1obj",
    "cc1objplus",
    "cc1plus",
    "clang",
    "clang++",
    "f951",
    "g++",
    "gcc",
    "gfortran",
    "javac",
    "nvcc",
];
/// Endings of their source files.
const SOURCES: [&str; 19] = [
    "C", "F", "F90", "S", "c", "c++", "cc", "cpp", "cu", "cxx", "f", "f90", "f95", "i", "ii",
    "java", "m", "mm", "s",
];
/// Options whose value may look like a source file.
const NO_SOURCE: [&str; 5] = ["-o", "-dumpbase", "-dumpbase-ext", "-include", "-MT"];
/// Compilers of whole crates and packages, each with the option that names one.
const OF_UNITS: [(&str, &str); 3] = [
    ("rustc", "--crate-name"),
    ("clippy-driver", "--crate-name"),
    ("compile", "-p"),
];

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns a compiler's name and its file, crate or package, such as `cc1plus table.cc`. `cmdline` is as in proc_pid_cmdline(5).
/// `None`: the program is no known compiler.
pub fn title(cmdline: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(cmdline);
    let words = Vec::from_iter(text.split('\0'));
    let program = file_name(words.first()?);
    let unit = match OF_UNITS.iter().find(|(name, _)| *name == program) {
        Some((_, option)) => words.windows(2).find(|pair| pair[0] == *option)?[1],
        // As in x86_64-linux-gnu-gcc-12.
        None if program.split('-').any(|part| OF_FILES.contains(&part)) => {
            let is_source = |pair: &&[&str]| {
                let ending = pair[1].rsplit_once('.').map(|(_, ending)| ending);
                !NO_SOURCE.contains(&pair[0])
                    && !pair[1].starts_with('-')
                    && ending.is_some_and(|ending| SOURCES.contains(&ending))
            };
            file_name(words.windows(2).find(is_source)?[1])
        }
        None => return None,
    };
    let mut title = format!("{program} {unit}");
    title.truncate(title.floor_char_boundary(TITLE_BYTES_MAX));
    Some(title)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compiler_is_named_with_its_file() {
        let of = |line: &str| title(line.replace(' ', "\0").as_bytes());
        let includes = "-I /a/long/path ".repeat(100);
        for (line, expected) in [
            (
                &*format!("/usr/lib/gcc/12/cc1plus {includes}-DF=a.c db/table.cc -o /tmp/cc1.s"),
                "cc1plus table.cc",
            ),
            (
                "x86_64-linux-gnu-gcc-12 -S -o out.s in.c",
                "x86_64-linux-gnu-gcc-12 in.c",
            ),
            ("/bin/rustc --crate-name serde src/lib.rs", "rustc serde"),
            (
                "/go/pkg/tool/compile -o a.a -p net/http x.go",
                "compile net/http",
            ),
        ] {
            assert_eq!(of(line).as_deref(), Some(expected));
        }
        for line in ["", "vim main.c", "gcc --version", "rustc --crate-name"] {
            assert_eq!(of(line), None);
        }
        assert_eq!(
            of(&format!("cc {}.c", "ä".repeat(99))).unwrap().len(),
            TITLE_BYTES_MAX - 1
        );
    }
}
