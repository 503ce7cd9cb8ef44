//! Tells builds and pools, which spread over all nodes, from the programs that use the named host by their threads. Pure.

use node::tools::{Kind, Special};
use sys::invocation::Invocation;

use super::table::{Found, is_named};

/// They stay at home, and each of their commands is judged.
const SHELLS: [&str; 8] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh", "fish"];
/// Programs and scripts that start many processes, but are told no number.
const LAUNCHERS: [&str; 4] = ["configure", "dpkg-buildpackage", "mpirun", "mpiexec"];
/// Interpreters, and the words by which their arguments or their script announce a pool or a build. Libraries count their threads
/// before the pool is made, so what the program does would show it too late.
const POOLS: [(&[&str], &str); 4] = [
    (
        &["python", "pypy"],
        "multiprocessing ProcessPoolExecutor process_map fork joblib loky n_jobs dask distributed ray pytest compileall pip mesonbuild SCons",
    ),
    (
        &["node", "nodejs"],
        "child_process fork jest vitest mocha npm npx pnpm yarn",
    ),
    (
        &["R", "Rscript"],
        "mclapply mcmapply mcparallel makeCluster makeForkCluster doParallel multicore multisession",
    ),
    (&["perl", "ruby"], "fork Parallel"),
];

/// The tools that are above a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Lineage {
    #[default]
    None,
    /// Only its parent, which runs what it has built, one program at a time.
    Cargo,
    GoRun,
    BuildOrPool,
}

/// What a new program is to a job with a named host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Nature {
    /// It starts on that host, and counts its cores. With its name, and that of its script.
    Threaded(String),
    /// It begins a build or a pool.
    Spreads,
    #[default]
    Other,
}

impl Lineage {
    /// Judges a new program, which runs these `tools`, and notes what applies below it. `read` returns the text of a script.
    pub(super) fn enter(
        &mut self,
        call: &Invocation,
        tools: &[Found],
        is_command: bool,
        read: impl Fn(&str) -> String,
    ) -> Nature {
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
            Lineage::BuildOrPool => false,
        };
        *self = Lineage::BuildOrPool;
        if !is_free {
            return Nature::Other;
        }
        let mut operands = arguments.iter().filter(|word| !word.starts_with('-'));
        let first = operands.clone().next().map_or("", String::as_str);
        let pool_words = POOLS.iter().find(|(names, _)| is_among(program, names));
        let is_pool = pool_words.is_some_and(|(_, sought)| {
            // The value of an option may come before the script.
            let script = operands
                .by_ref()
                .take(2)
                .map(|path| read(path))
                .find(|text| !text.is_empty());
            arguments
                .iter()
                .chain(&script)
                .any(|text| mentions(text, sought))
        });
        if is_pool
            || is_among(program, &LAUNCHERS)
            || is_among(first, &LAUNCHERS)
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
            && pool_words.is_none()
            && tools.iter().any(|found| found.tool.kind == Kind::Counter);
        match pool_words {
            _ if counts_for_others || has(Special::Mosexec) || is_among(program, &SHELLS) => {
                Nature::Other
            }
            Some(_) => Nature::Threaded(format!("{program} {first:.256}")),
            None => Nature::Threaded(program.clone()),
        }
    }
}

/// Whether `text` has one of the `sought` words as a whole identifier.
fn mentions(text: &str, sought: &str) -> bool {
    let sought = Vec::from_iter(sought.split(' '));
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .any(|word| sought.contains(&word))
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
            let read = |path: &str| match path {
                "pool.py" => "import numpy\nfrom multiprocessing import Pool".to_owned(),
                "solve.py" => "from numpy import array".to_owned(),
                _ => String::new(),
            };
            nature = lineage.enter(&call, &table.find(&call.words()), depth == 0, read);
        }
        matches!(nature, Nature::Threaded(_))
    }

    #[test]
    fn programs_outside_builds_and_pools_are_threaded() {
        for chain in [
            "nproc",
            "sh -c x > timeout 9 xz > xz -T0",
            "python3.11 solve.py",
            "python3 solve.py > ffmpeg",
            "cargo test > cargo test > CARGO_PKG_NAME=a target/debug/deps/a-12",
            "go run . > /tmp/go-build12/b001/exe/a",
        ] {
            assert!(is_threaded(chain), "{chain}");
        }
    }

    #[test]
    fn builds_and_pools_and_all_below_them_are_not() {
        for chain in [
            "bash script",
            "sh -c x > nproc",
            "make > sh -c x > xz -T0",
            "/bin/sh ./configure > gcc",
            "python3 -W ignore pool.py",
            "python3 -m pytest > python3 solve.py",
            "Rscript -e parallel::mclapply(x,f)",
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
