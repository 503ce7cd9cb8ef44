//! Tells builds and runners, which spread over all nodes, from the programs that use the named host by their threads. Pure.

use node::tools::{Kind, Special};
use sys::invocation::Invocation;

use super::table::Found;
use crate::program_name::is_named;

/// They stay at home, and each of their commands is judged.
const SHELLS: [&str; 8] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh", "fish"];
/// Programs, scripts and modules that start many processes, but are told no number. They are known by the name that is typed.
const LAUNCHERS: [&str; 17] = [
    "configure",
    "dpkg-buildpackage",
    "mpirun",
    "mpiexec",
    "pytest",
    "compileall",
    "pip",
    "meson",
    "mesonbuild",
    "scons",
    "jest",
    "vitest",
    "mocha",
    "npm",
    "npx",
    "pnpm",
    "yarn",
];
/// Each of their scripts is a program of its own.
const INTERPRETERS: [&str; 8] = [
    "python", "pypy", "node", "nodejs", "R", "Rscript", "perl", "ruby",
];

/// The tools that are above a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Lineage {
    #[default]
    None,
    /// Only its parent, which runs what it has built, one program at a time.
    Cargo,
    GoRun,
    BuildOrRunner,
}

/// What a new program is to a job with a named host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Nature {
    /// It starts on that host, and counts its cores. With its name, and that of its script.
    Threaded(String),
    /// It begins a build or a runner.
    Spreads,
    #[default]
    Other,
}

impl Lineage {
    /// Judges a new program, which runs these `tools`, and notes what applies below it.
    pub(super) fn enter(&mut self, call: &Invocation, tools: &[Found], is_command: bool) -> Nature {
        let words = call.words();
        let Some((program, arguments)) = words.split_first() else {
            return Nature::Other;
        };
        let is_among = |word: &str, names: &[&str]| names.iter().any(|name| is_named(word, name));
        let has = |special| {
            tools
                .iter()
                .any(|found| found.tool.special == Some(special))
        };
        let is_set = |name| call.get(name).is_some();
        let is_free = match self {
            Lineage::None => true,
            // rustup's cargo executes the real one. Only compilers and build scripts get the last two variables.
            Lineage::Cargo => {
                has(Special::Cargo)
                    || is_set("CARGO_PKG_NAME")
                        && !is_set("CARGO_CRATE_NAME")
                        && !is_set("NUM_JOBS")
            }
            Lineage::GoRun => program.contains("/go-build"),
            Lineage::BuildOrRunner => false,
        };
        *self = Lineage::BuildOrRunner;
        if !is_free {
            return Nature::Other;
        }
        let first = arguments.iter().find(|word| !word.starts_with('-'));
        let (first, is_interpreter) = (
            first.map_or("", String::as_str),
            is_among(program, &INTERPRETERS),
        );
        // As in `npm-cli.js` or `vitest.mjs`.
        let script = first
            .rsplit('/')
            .next()
            .and_then(|name| name.strip_suffix("js")?.split(['.', '-']).next());
        if is_among(program, &LAUNCHERS)
            || is_among(script.unwrap_or(first), &LAUNCHERS)
            || tools.iter().any(|found| found.tool.drives())
        {
            if has(Special::Cargo) {
                *self = Lineage::Cargo;
            } else if is_named(program, "go") && first == "run" {
                *self = Lineage::GoRun;
            }
            return Nature::Spreads;
        }
        *self = Lineage::None;
        // As in `make -j$(nproc)`.
        let counts_for_others = !is_command
            && !is_interpreter
            && tools.iter().any(|found| found.tool.kind == Kind::Counter);
        match is_interpreter {
            _ if counts_for_others || has(Special::Mosexec) || is_among(program, &SHELLS) => {
                Nature::Other
            }
            true => Nature::Threaded(format!("{program} {first:.256}")),
            false => Nature::Threaded(program.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::Table;
    use super::*;

    /// Whether the last of these programs is threaded. Each is started by the one before it.
    fn is_threaded(chain: &str) -> bool {
        let (table, mut lineage, mut nature) =
            (Table::with(&[]), Lineage::default(), Nature::Other);
        for (depth, line) in chain.split(" > ").enumerate() {
            let (environment, arguments) = line
                .split(' ')
                .map(Vec::from)
                .partition(|word| word.contains(&b'='));
            let call = Invocation {
                arguments,
                environment,
            };
            nature = lineage.enter(&call, &table.find(&call.words()), depth == 0);
        }
        matches!(nature, Nature::Threaded(_))
    }

    #[test]
    fn programs_outside_builds_and_runners_are_threaded() {
        for chain in [
            "nproc",
            "sh -c x > timeout 9 xz > xz -T0",
            "python3.11 solve.py",
            "python3 solve.py > ffmpeg",
            "python3 pip/solve.py --with multiprocessing",
            "Rscript -e parallel::mclapply(x,f)",
            "cargo test > cargo test > CARGO_PKG_NAME=a target/debug/deps/a-12",
            "go run . > /tmp/go-build12/b001/exe/a",
        ] {
            assert!(is_threaded(chain), "{chain}");
        }
    }

    #[test]
    fn builds_and_runners_and_all_below_them_are_not() {
        for chain in [
            "bash script",
            "sh -c x > nproc",
            "make > sh -c x > xz -T0",
            "/bin/sh ./configure > gcc",
            "node /usr/lib/npm/bin/npm-cli.js test",
            "python3 /usr/bin/pip3 install x",
            "python3 -m pytest > python3 solve.py",
            "cargo test > CARGO_PKG_NAME=a CARGO_CRATE_NAME=a rustc",
            "cargo test > CARGO_PKG_NAME=a NUM_JOBS=3 build-script-build",
            "cargo nextest run > cargo-nextest nextest run > CARGO_PKG_NAME=a a-12",
            "make > cargo test > CARGO_PKG_NAME=a a-12",
            "go test > /tmp/go-build12/b001/a.test",
        ] {
            assert!(!is_threaded(chain), "{chain}");
        }
    }
}
